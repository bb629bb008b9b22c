//! `mode`: whether the cluster is standalone or sharded.

use anyhow::Result;
use clap::{Args, ValueEnum};

use crate::connect::ask::Target;
use crate::manage::database::{announce, change, list};
use crate::{Format, Verdict};

/// What works on a lone node or in a sharded cluster, and not in a standalone one.
pub const LOST_IN_STANDALONE: &str =
    "these do not work in a standalone cluster: SWAPDB, MIGRATE, and clients in cluster mode";
const LOST_IN_SHARDED: &str = "in a sharded cluster the client port answers MOVED and CROSSSLOT: applications need cluster \
    mode, or proxy-port";

/// `mode`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  cluster-admin mode
  cluster-admin mode standalone --dry-run
  cluster-admin mode standalone

A switch changes all databases and keeps their keys. It moves them piece by piece while they serve, and needs all nodes.
To change only some databases, use `database`. `database cancel` takes a running switch back.")]
pub struct ModeArgs {
    /// The mode to switch to
    mode: Option<Mode>,

    /// Only check that the switch can begin, and say how much memory and time it takes
    #[arg(long, requires = "mode")]
    dry_run: bool,

    /// Let a full cache evict keys to make room for each piece
    #[arg(long, requires = "mode")]
    evict: bool,

    /// One JSON document, for programs
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Mode {
    /// Every node answers as the same single Redis. Each database must fit into one node
    Standalone,
    /// Keys are spread over all nodes, which answer as a Redis Cluster
    Sharded,
}

/// `cluster-admin mode`.
pub async fn run(target: &Target, args: &ModeArgs) -> Result<Verdict> {
    let format = Format::of(args.json);
    let mut all = list(target).await?;
    if let Some(mode) = args.mode {
        let is_standalone = mode == Mode::Standalone;
        let (word, lost) =
            if is_standalone { ("STANDALONE", LOST_IN_STANDALONE) } else { ("SHARDED", LOST_IN_SHARDED) };
        if is_standalone != all.is_standalone {
            format.text(lost);
        }
        announce(&all, |one| one.slot.is_some() != is_standalone, format);
        let mut words = vec![word.into()];
        words.extend(args.evict.then(|| "EVICT".into()));
        all = change(target, &words, args.dry_run, format).await?;
    }
    format.text(if all.is_standalone { "the cluster is standalone" } else { "the cluster is sharded" });
    for one in all.databases.iter().filter(|one| one.slot.is_some() != all.is_standalone) {
        format.text(format!("database {} is {}", one.number, one.mode));
    }
    format.notes(&all.notes);
    format.json(&all)?;
    Ok(Verdict::Good)
}
