//! A saga's driver is a process that gets SIGKILL before or after each action. The steps are those of the `orders`
//! example. The test's own binary is the driver.

use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;

use carousel_client::coordination::{
    Outcome, SagaSteps, Session, SessionOptions, Step, StepError, StepOutcome, Workflows,
};
use carousel_client::{ClusterClient, Options};
use carousel_tests::{LIMIT, Server, eventually, same, within};
use tokio::process::Command;

use super::examples::orders::Shop;
use super::{lone_node, seconds};

const TEST: &str = "a_saga_whose_driver_is_killed_at_any_step_is_completed_or_compensated";
/// Makes the test a driver. It holds the node's address, the order's id and the point to stop at.
const DRIVER: &str = "CAROUSEL_TEST_SAGA_DRIVER";

/// An order takes its price from three accounts, which start with these amounts.
const FUNDS: [&str; 3] = ["100", "100", "50"];
/// Each point of an order for 30, with the amounts there.
const ACCEPTED: [(&str, &str); 6] = [
    ("before run 0", "100 100 50"),
    ("after run 0", "70 100 50"),
    ("before run 1", "70 100 50"),
    ("after run 1", "70 70 50"),
    ("before run 2", "70 70 50"),
    ("after run 2", "70 70 20"),
];
/// The same for an order for 60, whose last step is refused.
const REFUSED: [(&str, &str); 12] = [
    ("before run 0", "100 100 50"),
    ("after run 0", "40 100 50"),
    ("before run 1", "40 100 50"),
    ("after run 1", "40 40 50"),
    ("before run 2", "40 40 50"),
    ("after run 2", "40 40 50"),
    ("before compensate 2", "40 40 50"),
    ("after compensate 2", "40 40 50"),
    ("before compensate 1", "40 40 50"),
    ("after compensate 1", "40 100 50"),
    ("before compensate 0", "40 100 50"),
    ("after compensate 0", "100 100 50"),
];

/// A shop that stops at one point, and reports that in the key `stopped`.
struct Stopping {
    shop: Shop,
    point: String,
}

impl Stopping {
    async fn pass(&self, when: &str, step: &Step<'_>) {
        if self.point == format!("{when} {}", step.id.rsplit('/').next().unwrap()) {
            self.shop.0.command(&[b"SET", b"stopped", step.workflow.as_bytes()]).await.unwrap();
            tokio::time::sleep(LIMIT).await;
            panic!("the driver was not killed");
        }
    }
}

impl SagaSteps for Stopping {
    async fn run(&self, step: &Step<'_>) -> Result<StepOutcome, StepError> {
        self.pass("before run", step).await;
        let outcome = self.shop.run(step).await?;
        self.pass("after run", step).await;
        Ok(outcome)
    }

    async fn compensate(&self, step: &Step<'_>) -> Result<(), StepError> {
        self.pass("before compensate", step).await;
        self.shop.compensate(step).await?;
        self.pass("after compensate", step).await;
        Ok(())
    }
}

async fn drive_until_killed(task: &str) {
    let [address, id, point] = task.splitn(3, ' ').collect::<Vec<_>>()[..] else {
        panic!("{DRIVER} is {task}")
    };
    let client = ClusterClient::connect(vec![address.parse().unwrap()], Options::default()).await.unwrap();
    let orders = Workflows::saga(&client, "o", Stopping { shop: Shop(client.clone()), point: point.into() });
    // On a busy machine, so short a session can end early.
    let outcome = eventually("the driver stops", async || {
        Box::pin(orders.drive(&Session::with_options(&client, SessionOptions::ttl(seconds(1))), id)).await
    })
    .await;
    panic!("order {id} is {outcome:?} without passing the point {point}");
}

async fn start_and_kill_driver(node: &Server, client: &ClusterClient, id: &str, point: &str) {
    let module = module_path!().split_once("::").unwrap().1;
    let mut driver = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", &format!("{module}::{TEST}"), "--nocapture"])
        .env(DRIVER, format!("{} {id} {point}", node.address()))
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    eventually(format!("the driver of order {id} stops {point}"), async || {
        same(client.get(b"stopped").await.unwrap().is_some_and(|order| order == id.as_bytes()), true)
    })
    .await;
    driver.start_kill().unwrap();
    assert_eq!(within("the driver ends", driver.wait()).await.unwrap().signal(), Some(9));
}

/// Each order has accounts of its own, so that all can wait for their drivers' sessions to end at the same time.
fn steps(id: &str) -> [String; 3] {
    [0, 1, 2].map(|index| format!("{id}-{index}"))
}

fn account(step: &str) -> Vec<u8> {
    format!("{{example:{step}}}free").into_bytes()
}

async fn amounts(client: &ClusterClient, id: &str) -> String {
    let mut values = Vec::new();
    for step in steps(id) {
        values.push(client.get(&account(&step)).await.unwrap().unwrap().escape_ascii().to_string());
    }
    values.join(" ")
}

#[tokio::test]
async fn a_saga_whose_driver_is_killed_at_any_step_is_completed_or_compensated() {
    if let Ok(task) = std::env::var(DRIVER) {
        return Box::pin(drive_until_killed(&task)).await;
    }
    let (node, client) = lone_node().await;
    let orders = Workflows::saga(&client, "o", Shop(client.clone()));
    let mut expected = Vec::new();
    for (price, points, end) in [
        ("30", &ACCEPTED[..], (Some(Outcome::Completed), "70 70 20")),
        ("60", &REFUSED[..], (Some(Outcome::Undone), "100 100 50")),
    ] {
        for (point, amounts_there) in points {
            let id = format!("{price}-{}", point.replace(' ', "-"));
            let steps = steps(&id);
            for (step, amount) in steps.iter().zip(FUNDS) {
                client.command(&[b"SET", &account(step), amount.as_bytes()]).await.unwrap();
            }
            assert!(orders.begin(&id, &steps.each_ref().map(String::as_str), price).await.unwrap());
            start_and_kill_driver(&node, &client, &id, point).await;
            assert_eq!(amounts(&client, &id).await, *amounts_there, "order {id} at the kill");
            expected.push((id, end));
        }
    }
    assert_eq!(orders.unfinished().await.unwrap().len(), expected.len());

    let successor = Session::new(&client);
    eventually("all orders end", async || {
        for (_, result) in Box::pin(orders.recover(&successor)).await.unwrap() {
            result.unwrap();
        }
        same(orders.unfinished().await.unwrap(), Vec::new())
    })
    .await;
    for (id, end) in expected {
        let found = (orders.outcome(&id).await.unwrap(), amounts(&client, &id).await);
        assert_eq!((found.0, found.1.as_str()), end, "order {id}");
    }
}
