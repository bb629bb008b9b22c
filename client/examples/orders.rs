//! An order takes an item from the stock and its price from an account, or does neither. Start
//! `cluster-admin playground`, or set `CAROUSEL_NODE`, and run:
//!
//!     cargo run -p carousel-client --example orders -- saga|tcc
//!
//! The stock and the account stand for two services. Here both keep their data in Carousel, in different slots.

mod support;

use carousel_client::ClusterClient;
use carousel_client::coordination::{
    Batch, Marker, MarkerOutcome, SagaSteps, Session, Step, StepError, StepOutcome, TccBranches, Workflows,
};
use support::Result;

/// The steps of an order, whose payload is its price.
pub const STEPS: [&str; 2] = ["stock", "payment"];

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    match std::env::args().nth(1).as_deref() {
        Some("saga") => saga(&support::connect().await?).await,
        Some("tcc") => tcc(&support::connect().await?).await,
        _ => Err("name an example: saga or tcc".into()),
    }
}

/// Each step takes effect at once, and is undone if a later one is refused.
pub async fn saga(client: &ClusterClient) -> Result {
    place_orders(client, &Workflows::saga(client, "example:saga", Shop(client.clone()))).await
}

/// Item and money are only reserved until both are there. Then they count as used.
pub async fn tcc(client: &ClusterClient) -> Result {
    place_orders(client, &Workflows::tcc(client, "example:tcc", Shop(client.clone()))).await
}

/// The account has enough for the first order, but not for the second.
async fn place_orders(client: &ClusterClient, orders: &Workflows<impl TccBranches>) -> Result {
    client.command(&[b"SET", b"{example:stock}free", b"5"]).await?;
    client.command(&[b"SET", b"{example:payment}free", b"100"]).await?;
    let session = Session::new(client);
    for (id, result) in orders.recover(&session).await? {
        println!("order {id} of an earlier run: {:?}", result?);
    }
    for price in ["70", "40"] {
        let id = client
            .command(&[b"INCR", b"example:last-order"])
            .await?
            .as_integer()
            .ok_or("no number")?
            .to_string();
        orders.begin(&id, &STEPS, price).await?;
        println!("order {id} for {price}: {:?}", orders.drive(&session, &id).await?);
    }
    for step in STEPS {
        let left = client.get(format!("{{example:{step}}}free").as_bytes()).await?.unwrap_or_default();
        println!("{step}: {} left", left.escape_ascii());
    }
    Ok(session.close().await?)
}

/// Both services.
pub struct Shop(pub ClusterClient);

impl Shop {
    /// A step's marker, the hash tag of its service, and the amount that it takes.
    fn branch(&self, step: &Step<'_>) -> std::result::Result<(Marker, String, u64), StepError> {
        let tag = format!("{{example:{}}}", step.name);
        let amount = if step.name == "stock" { 1 } else { str::from_utf8(step.payload)?.parse()? };
        Ok((Marker::new(&self.0, format!("{tag}marker/{}", step.id)), tag, amount))
    }
}

impl SagaSteps for Shop {
    async fn run(&self, step: &Step<'_>) -> std::result::Result<StepOutcome, StepError> {
        let (marker, tag, amount) = self.branch(step)?;
        let key = format!("{tag}free");
        loop {
            let seen = self.0.get(key.as_bytes()).await?.unwrap_or_default();
            let Some(left) = str::from_utf8(&seen)?.parse::<u64>()?.checked_sub(amount) else {
                // An earlier run of this step may have taken what is missing.
                return Ok(if marker.has_run().await? { StepOutcome::Done } else { StepOutcome::Refused });
            };
            let take = Batch::new().if_value(&key, &seen).command(["SET", &key, &left.to_string()]);
            match marker.attempt(take).await? {
                MarkerOutcome::Done => return Ok(StepOutcome::Done),
                MarkerOutcome::Refused => return Ok(StepOutcome::Refused),
                MarkerOutcome::ConditionFailed { .. } => {}
                MarkerOutcome::CommandFailed { .. } => return Err(format!("cannot set {key}").into()),
            }
        }
    }

    async fn compensate(&self, step: &Step<'_>) -> std::result::Result<(), StepError> {
        let (marker, tag, amount) = self.branch(step)?;
        let give_back = Batch::new().command(["INCRBY", &format!("{tag}free"), &amount.to_string()]);
        require_done(marker.cancel(give_back).await?)
    }
}

impl TccBranches for Shop {
    async fn try_reserve(&self, branch: &Step<'_>) -> std::result::Result<StepOutcome, StepError> {
        self.run(branch).await
    }

    async fn confirm(&self, branch: &Step<'_>) -> std::result::Result<(), StepError> {
        let (marker, tag, amount) = self.branch(branch)?;
        let use_up = Batch::new().command(["INCRBY", &format!("{tag}used"), &amount.to_string()]);
        require_done(marker.confirm(use_up).await?)
    }

    async fn cancel(&self, branch: &Step<'_>) -> std::result::Result<(), StepError> {
        self.compensate(branch).await
    }
}

fn require_done(outcome: MarkerOutcome) -> std::result::Result<(), StepError> {
    if outcome == MarkerOutcome::Done {
        Ok(())
    } else {
        Err(format!("the marker answered {outcome:?}").into())
    }
}
