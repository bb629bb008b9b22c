//! Changing the members: `create`, `add-node` and `remove-node`.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use carousel_client::Address;
use carousel_protocol::admin::{Added, Created, MembersChanged, StatusReport};
use clap::Args;

use crate::connect::ask::Target;
use crate::connect::code::is_about_first_rebalance;
use crate::connect::wire::{info_field, keys_by_database};
use crate::manage::bandwidth::Rate;
use crate::manage::moves::{Move, MoveOptions, Wording};
use crate::manage::node_name::NodeName;
use crate::manage::{add_nodes, bandwidth, brief, config, copies, database, mode, wait};
use crate::{Format, Verdict, human};

/// `create`.
#[derive(Debug, Default, Args)]
pub struct CreateArgs {
    /// The nodes, by the addresses that clients will use
    #[arg(required = true, value_name = "HOST:PORT")]
    pub nodes: Vec<Address>,

    /// Copies of each slot, 1 to 5 [default: 3]
    #[arg(long, value_name = "N", value_parser = copies::parse, allow_negative_numbers = true)]
    pub replicas: Option<u8>,

    /// Copies that must hold a write before it is acknowledged, 1 to N [default: a majority of N]
    #[arg(long, value_name = "W", value_parser = copies::parse, allow_negative_numbers = true)]
    pub write_quorum: Option<u8>,

    /// Make every node answer as the same single Redis, so that applications need no change. One node may have keys and clients
    #[arg(long, conflicts_with = "unsharded")]
    pub standalone: bool,

    /// Keep each database in one slot, so that it behaves as one Redis on the proxy port. The nodes must be empty
    #[arg(long)]
    pub unsharded: bool,

    /// What INFO, SLOWLOG and MONITOR cover: node or cluster [default: cluster with --standalone, otherwise node]
    #[arg(long, value_name = "SCOPE", value_parser = ["node", "cluster"], hide_possible_values = true)]
    pub server_scope: Option<String>,

    /// If a node holds keys, stay until the rebalance has spread them, showing progress
    #[arg(long)]
    pub wait: bool,

    /// Bytes per second that each node may send for moves, such as 50mb; set as soon as the cluster exists, and
    /// stays until changed
    #[arg(long, value_name = "RATE", allow_hyphen_values = true)]
    pub max_bandwidth: Option<Rate>,

    /// One JSON document, for programs
    #[arg(long)]
    pub json: bool,
}

/// `add-node`.
#[derive(Debug, Args)]
pub struct AddNodeArgs {
    /// The new nodes, by the addresses that clients will use
    #[arg(required = true, value_name = "HOST:PORT")]
    pub new: Vec<Address>,

    /// Also give them their share of the slots, in one plan
    #[arg(long)]
    pub rebalance: bool,

    /// Give it the slots of this member, which may be down, and remove that member
    #[arg(long, value_name = "NODE", conflicts_with = "rebalance")]
    pub replace: Option<NodeName>,

    /// For the move.
    #[command(flatten)]
    pub options: MoveOptions,
}

/// `remove-node`.
#[derive(Debug, Args)]
pub struct RemoveNodeArgs {
    /// The node that leaves: HOST:PORT, or its id as `status` shows it
    #[arg(value_name = "NODE")]
    pub member: NodeName,

    /// Remove it although it is down, and rebuild its copies from the others
    #[arg(long)]
    pub force: bool,

    /// Remove it although slots are left with fewer copies than the write quorum
    #[arg(long)]
    pub allow_fewer_copies: bool,

    /// For the move.
    #[command(flatten)]
    pub options: MoveOptions,
}

/// A node may have to start its config group and reach all others.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Nodes that have just started on a busy machine may be slow to answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// What `create` and `playground` say of the mode that they have made.
pub const STANDALONE_MODE: &str = "mode: standalone, for any Redis client. To spread the keys over all nodes and use cluster \
                                   clients, leave out --standalone, or run `cluster-admin mode sharded`";
/// See [`STANDALONE_MODE`].
pub const SHARDED_MODE: &str = "mode: sharded, for Redis Cluster clients. For a cluster that behaves as one Redis, which suits \
                                most applications, pass --standalone, or run `cluster-admin mode standalone`";

/// `cluster-admin create`: asks the first node, which does the rest.
pub async fn create(target: &Target, args: &CreateArgs) -> Result<Verdict> {
    let target = &target.clone().with_connect_timeout(CONNECT_TIMEOUT);
    if args.standalone {
        announce_standalone(target, args).await?;
    }
    let mut created = create_cluster(target, args).await?;
    let first = target.at(args.nodes[0].clone());
    let format = Format::of(args.json);
    if let Some(limit) = args.max_bandwidth {
        let done = bandwidth::set(&first, limit).await;
        done.context("the cluster was created, but the limit is not set; use `rebalance --max-bandwidth`")?;
    }
    if args.unsharded {
        let notes = database::unshard_all(&first).await;
        created.notes.extend(
            notes
                .context("the cluster was created, but its databases are sharded; use `database unshard`")?,
        );
    }
    if let Some(scope) = &args.server_scope {
        let done = config::set_scope(&first, scope).await;
        done.context("the cluster was created, but its scope is not set; use `config set server-scope`")?;
    }
    // A node that holds keys starts with all slots, and a rebalance spreads them.
    let mut is_moving = created.nodes.iter().any(|node| node.slots == 0);
    if args.wait {
        let follow =
            async { wait::for_running(&first, first.carousel(&["STATUS"], TIMEOUT).await?, format).await };
        let report: StatusReport = follow.await.context("the cluster was created")?;
        created.nodes = report.status.nodes;
        is_moving = false;
        created.notes.retain(|note| !is_about_first_rebalance(note));
    }
    // Fewer nodes than copies wanted hold one each.
    let there = |wanted: u8| usize::from(wanted).min(created.nodes.len());
    format.text(format!(
        "created cluster {} of {}: {} of each slot, a write is acknowledged once {} it",
        created.cluster_id,
        human::plural(created.nodes.len() as u64, "node"),
        match there(created.replicas) {
            1 => "1 copy".to_owned(),
            copies => format!("{copies} copies"),
        },
        match there(created.write_quorum) {
            1 => "1 node holds".to_owned(),
            nodes => format!("{nodes} nodes hold"),
        },
    ));
    if created.nodes.len() > brief::NODES_LISTED_MAX {
        let shares = created.nodes.iter().map(|node| node.primaries.into());
        format.text(format!("  each node leads {} slots", brief::span(shares, human::count)));
    } else {
        for node in &created.nodes {
            format.text(format!(
                "  {}  leads {}",
                node.address,
                human::plural(u64::from(node.primaries), "slot")
            ));
        }
    }
    format.text(if args.standalone { STANDALONE_MODE } else { SHARDED_MODE });
    format.notes(&created.notes);
    if is_moving {
        format.text(format!("follow the rebalance: cluster-admin --node {} status --wait", first.node));
    }
    format.json(&created)?;
    Ok(Verdict::Good)
}

/// Says what will stop working, and how long a node with keys takes to move them.
async fn announce_standalone(target: &Target, args: &CreateArgs) -> Result<()> {
    let format = Format::of(args.json);
    format.text(mode::LOST_IN_STANDALONE);
    for node in &args.nodes {
        let info = target.at(node.clone()).connect().await?.request(&[b"INFO"]).await?;
        let keys = keys_by_database(&info).iter().map(|(_, keys)| keys).sum();
        let bytes = info_field(&info, "used_memory_dataset").and_then(|bytes| bytes.parse().ok());
        if keys > 0 && info_field(&info, "carousel_cluster_id").is_none() {
            format.text(format!("{node} has {}", database::change::expected_time(keys, bytes.unwrap_or(0))));
        }
    }
    Ok(())
}

/// The request behind [`create`].
pub async fn create_cluster(target: &Target, args: &CreateArgs) -> Result<Created> {
    let nodes = &args.nodes;
    copies::check_quorum("--write-quorum", args.write_quorum, args.replicas)?;
    if let Some(twice) = nodes.iter().enumerate().find(|(i, node)| nodes[..*i].contains(node)) {
        bail!("{} is named twice; name each node once", twice.1);
    }
    // Found out here, the fault names the node; and nothing is half done.
    for node in nodes {
        let connection = target.at(node.clone()).connect().await?;
        if args.unsharded && !keys_by_database(&connection.request(&[b"INFO", b"keyspace"]).await?).is_empty()
        {
            bail!(
                "{node} has keys, and --unsharded needs empty nodes. Nothing was changed. To keep them, use \
                 --standalone, or run `database unshard` after `create --wait`"
            );
        }
    }
    let options = copies::words(&[("REPLICAS", args.replicas), ("WRITE-QUORUM", args.write_quorum)]);
    let (mut words, timeout) = match args.standalone {
        true => (vec!["CREATE", "STANDALONE"], database::change::CHANGE_TIMEOUT),
        false => (vec!["CREATE"], TIMEOUT),
    };
    words.extend(options.iter().map(String::as_str));
    words.extend(nodes.iter().map(Address::as_str));
    let first = target.at(nodes[0].clone());
    match args.standalone {
        true => {
            database::change::with_progress(&first, Format::of(args.json), first.carousel(&words, timeout))
                .await
        }
        false => first.carousel(&words, timeout).await,
    }
}

/// `cluster-admin add-node`.
pub async fn add_node(target: &Target, args: &AddNodeArgs) -> Result<Verdict> {
    let MoveOptions { dry_run, wait, max_bandwidth, .. } = args.options;
    let moves_slots = args.rebalance || args.replace.is_some();
    if !moves_slots && (dry_run || wait || max_bandwidth.is_some()) {
        bail!(
            "add-node alone moves no slot: --dry-run, --wait and --max-bandwidth need --rebalance or --replace"
        );
    }
    let [new] = &args.new[..] else { return add_nodes::run(target, args).await };
    if moves_slots {
        return add_and_move(target, new, args).await;
    }
    let added = join(target, new).await?;
    let format = args.options.format();
    format.text(format!("{} is a member now; it leads no slot yet", added.node.address));
    format.notes(&added.notes);
    format.text(format!("next: cluster-admin --node {} rebalance --wait", target.node));
    format.json(&added)?;
    Ok(Verdict::Good)
}

/// The request behind a plain [`add_node`].
pub async fn join(target: &Target, new: &Address) -> Result<Added> {
    check_newcomer(target, new)?;
    let context = || format!("cannot add {new}");
    target.carousel(&["ADDNODE", new.as_str()], TIMEOUT).await.with_context(context)
}

/// Refuses a node that is to join itself. The member that is asked checks the rest: the newcomer need not
/// know the operator's login.
pub fn check_newcomer(target: &Target, new: &Address) -> Result<()> {
    if *new == target.node {
        bail!("{new} cannot be added to itself; name a member of the cluster with --node HOST:PORT");
    }
    Ok(())
}

async fn add_and_move(target: &Target, new: &Address, args: &AddNodeArgs) -> Result<Verdict> {
    check_newcomer(target, new)?;
    let new = new.as_str();
    let context = || format!("cannot add {new}");
    let old = match &args.replace {
        Some(old) => Some(old.resolve(target).await.with_context(context)?),
        None => None,
    };
    let words = match &old {
        Some(old) => vec!["ADDNODE", new, "REPLACE", old],
        None => vec!["ADDNODE", new, "REBALANCE"],
    };
    let started =
        Move::<MembersChanged>::request(target, &words, args.options).await.with_context(context)?;
    let MembersChanged { address, plan, notes, .. } = &started.reply;
    let state = if args.options.dry_run { "would become a member" } else { "is a member now" };
    args.options.format().text(format!("{address} {state}"));
    let old = plan.nodes.iter().find(|node| Some(&node.id) == old.as_ref());
    let leaver = old.map(|old| match old.address == *address {
        true => (old.id.as_str(), format!("the former node at {address} has been removed")),
        false => (old.id.as_str(), has_left(&old.address)),
    });
    started.conclude(plan, Wording { if_empty: "no slot has to move".into(), notes, leaver }).await
}

/// `cluster-admin remove-node`.
pub async fn remove_node(target: &Target, args: &RemoveNodeArgs) -> Result<Verdict> {
    let request = async {
        let node = args.member.resolve(target).await?;
        let mut words = vec!["REMOVENODE", &node];
        words.extend(args.force.then_some("FORCE"));
        words.extend(args.allow_fewer_copies.then_some("ALLOW-FEWER-COPIES"));
        Move::<MembersChanged>::request(target, &words, args.options).await
    };
    let started = request.await.context("cannot remove the node")?;
    let MembersChanged { id, address, plan, notes } = &started.reply;
    args.options.format().text(match args.options.dry_run {
        true => format!("{address} would be removed"),
        false if args.force => format!("{address} is leaving"),
        false => format!("{address} is leaving; do not stop it while `status` lists it"),
    });
    let leaver = Some((id.as_str(), has_left(address)));
    started.conclude(plan, Wording { if_empty: "no slot has to move".into(), notes, leaver }).await
}

fn has_left(address: &str) -> String {
    format!("{address} has been removed and can be stopped")
}

#[cfg(test)]
mod tests {
    use carousel_client::mock::{Act, MockServer, listener};

    use super::*;

    const CREATED: &str = r#"{"cluster_id":"c","nodes":[],"replicas":3,"write_quorum":2,"notes":[]}"#;

    fn target() -> Target {
        Target::new("127.0.0.1:1".parse().unwrap(), None)
    }

    fn of(nodes: &[Address]) -> CreateArgs {
        CreateArgs { nodes: nodes.to_vec(), ..CreateArgs::default() }
    }

    #[tokio::test]
    async fn create_sends_only_the_options_given_and_no_quorum_above_n() {
        let server = MockServer::start(|_| Act::bulk(CREATED.as_bytes())).await;
        let node = server.address();
        let with =
            |replicas, write_quorum| CreateArgs { replicas, write_quorum, ..of(std::slice::from_ref(node)) };
        let error = create_cluster(&target(), &with(Some(2), Some(3))).await.unwrap_err().to_string();
        assert!(error.starts_with("--write-quorum 3 is more than --replicas 2"), "{error}");
        for args in [with(Some(5), None), with(None, Some(1)), with(Some(2), Some(2))] {
            create_cluster(&target(), &args).await.unwrap();
        }
        let sent: Vec<String> = server.seen().into_iter().map(|seen| seen.words).collect();
        let options = ["REPLICAS 5", "WRITE-QUORUM 1", "REPLICAS 2 WRITE-QUORUM 2"];
        assert_eq!(sent, options.map(|options| format!("CAROUSEL CREATE {options} {node}")));
    }

    #[tokio::test]
    async fn create_asks_the_first_node_named_and_not_the_default() {
        let first = MockServer::start(|_| Act::bulk(CREATED.as_bytes())).await;
        let second = MockServer::start(|_| Act::error("ERR not asked")).await;
        let nodes = [first.address().clone(), second.address().clone()];
        assert_eq!(create_cluster(&target(), &of(&nodes)).await.unwrap().replicas, 3);
        assert_eq!(first.count(&format!("CAROUSEL CREATE {} {}", nodes[0], nodes[1])), 1);
        assert!(second.seen().is_empty());
    }

    #[tokio::test]
    async fn create_asks_nobody_while_a_node_is_missing_or_named_twice() {
        let first = MockServer::start(|_| Act::bulk(CREATED.as_bytes())).await;
        let (down, absent) = listener().await;
        drop(down);
        let error =
            create_cluster(&target(), &of(&[first.address().clone(), absent.clone()])).await.unwrap_err();
        assert!(error.to_string().starts_with(&format!("cannot connect to {absent}: ")), "{error}");
        let error = create_cluster(&target(), &of(&[first.address().clone(), first.address().clone()])).await;
        assert!(error.unwrap_err().to_string().ends_with("is named twice; name each node once"));
        assert!(first.seen().is_empty());
    }

    #[tokio::test]
    async fn a_refusal_to_add_says_what_was_refused() {
        let member = MockServer::start(|_| Act::error("ERR it holds 5 keys; flush it first")).await;
        let new = MockServer::start(|_| Act::ok()).await;
        let target = Target::new(member.address().clone(), None);
        let error = join(&target, new.address()).await.unwrap_err();
        assert_eq!(
            format!("{error:#}"),
            format!("cannot add {}: it holds 5 keys; flush it first", new.address())
        );
        assert!(join(&target, member.address()).await.unwrap_err().to_string().contains("added to itself"));
    }
}
