//! `mode`: whether the cluster is standalone or sharded.

use anyhow::Result;
use carousel_protocol::prefixes::Rule;
use clap::{Args, ValueEnum};

use crate::connect::ask::Target;
use crate::manage::database::change::{ChangeArgs, Changed, change};
use crate::manage::database::prefixes::AllAdvice;
use crate::manage::database::{list, mode_of};
use crate::{Format, Verdict};

/// What works on a lone node or in a sharded cluster, and not in a standalone one.
pub const LOST_IN_STANDALONE: &str =
    "these do not work in a standalone cluster: SWAPDB, MIGRATE, and clients in cluster mode";
const LOST_IN_SHARDED: &str = "in a sharded cluster the client port answers MOVED and CROSSSLOT: applications need cluster \
    mode, or proxy-port";

/// `mode`.
#[derive(Debug, Args)]
#[command(mut_arg("dry_run", |arg| arg.requires("mode")), mut_arg("evict", |arg| arg.requires("mode")))]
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

    #[command(flatten)]
    change: ChangeArgs,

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
    let mut changed = Changed { all: list(target).await?, advice: AllAdvice::default() };
    if let Some(mode) = args.mode {
        let (word, lost, rule) = match mode {
            Mode::Standalone => ("STANDALONE", LOST_IN_STANDALONE, Rule::NONE),
            Mode::Sharded => ("SHARDED", LOST_IN_SHARDED, Rule::ALL),
        };
        if (mode == Mode::Standalone) != changed.all.is_standalone {
            format.text(lost);
        }
        changed = change(target, &[word.into()], (|_| true, &rule), &args.change, format).await?;
    }
    let all = &changed.all;
    format.text(if all.is_standalone { "the cluster is standalone" } else { "the cluster is sharded" });
    for one in
        all.databases.iter().filter(|one| one.slot.is_some() != all.is_standalone || one.rule.is_some())
    {
        format.text(format!("database {} is {}", one.number, mode_of(one)));
    }
    format.notes(&all.notes);
    format.json(&changed)?;
    Ok(Verdict::Good)
}
