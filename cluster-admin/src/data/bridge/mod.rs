//! `bridge`: keeps Redis or Valkey up to date with a cluster. See `docs/reference/migration.md`, and decision 72.
//!
//! | job | module |
//! |---|---|
//! | reads a moment of the cluster each second | [`source`] |
//! | a thread that takes those moments, and owns all data | [`worker`] |
//! | one copy of the data, and the commands for its changes | [`mirror`], [`translate`], [`definitions`] |
//! | `--listen` | [`primary`] |
//! | `--to` | [`to`] |
//! | what the followers have, and what survives a restart | [`progress`], [`directory`] |
//! | whether the followers can work as primaries | [`fitness`] |
//! | `--status` and `--finish`, in the bridge and in their own process | [`control`], [`finish`] |

mod args;
mod control;
mod definitions;
mod directory;
mod finish;
mod fitness;
mod key_set;
mod mirror;
mod primary;
mod progress;
mod source;
mod to;
mod translate;
mod worker;

use std::sync::Arc;

use anyhow::{Result, ensure};
use tokio::sync::{mpsc, watch};

pub use self::args::BridgeArgs;
use self::directory::Directory;
use self::fitness::Facts;
use self::mirror::Rules;
use self::primary::{Listener, Stream};
use self::progress::Progress;
use self::source::Source;
use self::to::RedisTarget;
use self::worker::{Job, Outlet};
use crate::connect::ask::Target;
use crate::data::flavour::{Abilities, DATABASES_DEFAULT, Flavour};
use crate::data::standby::refused;
use crate::signal::until_stopped;
use crate::{Format, Verdict};

/// What the tasks of a running bridge share.
#[derive(Clone)]
struct Bridge {
    progress: watch::Sender<Progress>,
    jobs: mpsc::Sender<Job>,
    facts: Arc<Facts>,
    /// The latest findings of [`fitness`].
    warnings: watch::Sender<Vec<String>>,
}

/// `cluster-admin bridge`.
///
/// # Errors
/// The followers cannot be kept exact. They keep what they have.
pub async fn run(node: &Target, args: &BridgeArgs) -> Result<Verdict> {
    if args.status {
        finish::status(args).await?.show(Format::of(args.json))
    } else if args.force {
        finish::force(args).await?.show(Format::of(args.json))
    } else if args.finish {
        Box::pin(finish::finish(node, args)).await?.show(Format::of(args.json))
    } else {
        Box::pin(serve(node, args)).await
    }
}

/// Runs until a signal comes, or `--finish` has succeeded.
async fn serve(node: &Target, args: &BridgeArgs) -> Result<Verdict> {
    let directory = Directory::open(&args.dir)?;
    ensure!(
        directory.state().finished.is_none(),
        "the bridge of {} has finished, so its followers may have newer data than the cluster. Nothing was written",
        args.dir.display()
    );
    let listener = match &args.listen {
        Some(address) => Some(Listener::bind(address, &args.listener).await?),
        None => None,
    };
    let requests = control::bind(&directory)?;
    let source = Box::pin(Source::open(node, &directory)).await?;
    let mut progress = Progress::new(source.id());
    let (outlet, rules) = match &args.to {
        Some(address) => {
            let target =
                Box::pin(RedisTarget::connect(address, args, directory.state())).await.map_err(refused)?;
            let rules = target.rules;
            progress.add_target(address.as_str());
            (Outlet::Target(target), rules)
        }
        None => {
            let abilities = Abilities::new(args.flavour.unwrap_or(Flavour::Redis70), &args.with);
            let databases = args.databases.unwrap_or(DATABASES_DEFAULT);
            progress.known_replicas.clone_from(&directory.state().replicas);
            let stream = Stream::new(&args.dir, args.listener.backlog, abilities)?;
            (Outlet::Replicas(stream), Rules { abilities, databases, may_leave_out: args.leave_out })
        }
    };
    let (jobs, queue) = mpsc::channel(1);
    let destination = match &outlet {
        Outlet::Target(target) => Some(target.destination.clone()),
        Outlet::Replicas(_) => None,
    };
    let facts = Arc::new(Facts::new(source.nodes().to_vec(), destination, rules.abilities));
    let bridge =
        Bridge { progress: watch::Sender::new(progress), jobs, facts, warnings: watch::Sender::default() };
    if let (Some(listener), Outlet::Replicas(stream)) = (listener, &outlet) {
        tokio::spawn(listener.serve(bridge.clone(), stream.backlog(), rules.abilities.flavour));
    }
    tokio::spawn(control::serve(requests, bridge.clone()));
    let worker = worker::spawn(directory, outlet, rules, bridge.progress.clone(), queue)?;
    until_stopped(Box::pin(async {
        tokio::select! {
            ended = worker => ended?,
            error = source.read(&bridge) => Err(error),
            never = fitness::watch(args, &bridge) => match never {},
        }
    }))
    .await?;
    let is_complete = bridge.progress.borrow().left_out.keys_left_out == 0;
    Ok(if is_complete { Verdict::Good } else { Verdict::Bad })
}

/// 40 random hexadecimal digits.
fn random_id() -> String {
    hex::encode(carousel_runtime::random::random_bytes::<20>())
}
