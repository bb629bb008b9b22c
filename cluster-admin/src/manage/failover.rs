//! `failover`: moves a node's primary slots to other copies.

use std::time::Duration;

use anyhow::{Context as _, Result};
use carousel_protocol::admin::FailedOver;

use crate::connect::ask::Target;
use crate::manage::node_name::NodeName;
use crate::{Verdict, human, note, say};

/// `failover`.
#[derive(Debug, clap::Args)]
pub struct FailoverArgs {
    /// The node that gives up its primary slots: HOST:PORT, or its id as `status` shows it
    #[arg(value_name = "NODE", required_unless_present = "accept_data_loss")]
    pub member: Option<NodeName>,

    /// Promote the best remaining copy even if it may lack acknowledged writes; without NODE, for every slot
    /// that is down
    #[arg(long)]
    pub accept_data_loss: bool,
}

/// The node replies when the failover is done, within about 30 s.
const TIMEOUT: Duration = Duration::from_secs(60);

const NO_FENCING: &str = "warning: --accept-data-loss fences nobody. The missing nodes must be stopped first: \
    one that still runs can keep serving the same slots, and the writes that it takes will be lost";

/// `cluster-admin failover`.
pub async fn run(target: &Target, args: &FailoverArgs) -> Result<Verdict> {
    if args.accept_data_loss {
        note(NO_FENCING);
    }
    let done = request(target, args).await.context("cannot fail over")?;
    say(show(&done, args.member.is_some()));
    Ok(Verdict::Good)
}

async fn request(target: &Target, args: &FailoverArgs) -> Result<FailedOver> {
    let node = match &args.member {
        None => "ALL".to_owned(),
        Some(member) => member.resolve(target).await?,
    };
    let mut words = vec!["FAILOVER", &node];
    words.extend(args.accept_data_loss.then_some("ACCEPT-DATA-LOSS"));
    target.carousel(&words, TIMEOUT).await
}

fn show(done: &FailedOver, is_one_node: bool) -> String {
    let slots = human::plural(u64::from(done.slots), "slot");
    let mut lines = vec![match (done.slots, is_one_node) {
        (0, true) => format!("nothing to do: {} is the primary of no slot", done.address),
        (0, false) => "nothing to do: no slot is down".to_owned(),
        (_, true) => format!("failed over {slots} from {}", done.address),
        (_, false) => format!("failed over {slots}"),
    }];
    if done.possible_data_loss {
        lines.push("POSSIBLE DATA LOSS: the new primaries may lack acknowledged writes".to_owned());
    }
    lines.extend(done.notes.iter().map(|note| format!("note: {note}")));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Command;
    use crate::manage::follow::tests::{answer, node, status};
    use carousel_client::mock::MockServer;
    use carousel_protocol::admin::NodeStatus;

    fn done(slots: u32, possible_data_loss: bool) -> FailedOver {
        FailedOver { id: String::new(), address: "h:1".into(), slots, possible_data_loss, notes: vec![] }
    }

    /// The last request of such a command line, or its error.
    async fn sent(line: &str) -> Result<String, String> {
        let member = NodeStatus { id: format!("{:0<40}", "12345678"), ..node("h:1", 0, 0) };
        let members = status(vec![member], None);
        let server = MockServer::start(move |seen| match seen.words.as_str() {
            "CAROUSEL STATUS" => answer(&members),
            _ => answer(&done(1, false)),
        })
        .await;
        let cli = crate::cli::tests::parse(&format!("cluster-admin failover {line}"))?;
        let Command::Failover(args) = cli.command else { panic!("{cli:?}") };
        let target = Target::new(server.address().clone(), None);
        request(&target, &args).await.map_err(|error| error.to_string())?;
        Ok(server.seen().pop().unwrap().words)
    }

    #[tokio::test]
    async fn a_node_is_named_by_address_or_id_and_no_node_means_all() {
        let id = format!("{:0<40}", "12345678");
        for (line, words) in [
            ("h:1", id.as_str()),
            ("h:2 --accept-data-loss", "h:2 ACCEPT-DATA-LOSS"),
            ("--accept-data-loss", "ALL ACCEPT-DATA-LOSS"),
            ("12345678", &id),
            (&id, &id),
        ] {
            assert_eq!(sent(line).await, Ok(format!("CAROUSEL FAILOVER {words}")));
        }
    }

    #[test]
    fn possible_data_loss_is_reported() {
        assert_eq!(show(&done(5461, false), true), "failed over 5,461 slots from h:1");
        assert!(show(&done(7, true), false).starts_with("failed over 7 slots\nPOSSIBLE DATA LOSS: "));
        assert_eq!(show(&done(0, false), false), "nothing to do: no slot is down");
    }
}
