//! The command line as clap reads it.

use clap::{Parser, Subcommand};

use crate::connect::access::AccessArgs;
use crate::connect::ask::Nodes;
use crate::data::backup::create::BackupArgs;
use crate::data::backup::export::ExportArgs;
use crate::data::import::ImportArgs;
use crate::data::restore::RestoreArgs;
use crate::explore::load::LoadArgs;
use crate::explore::lock::LockArgs;
use crate::explore::playground::PlaygroundArgs;
use crate::explore::prompt::PromptArgs;
use crate::explore::watch::WatchArgs;
use crate::manage::check::CheckArgs;
use crate::manage::config::ConfigArgs;
use crate::manage::failover::FailoverArgs;
use crate::manage::membership::{AddNodeArgs, CreateArgs, RemoveNodeArgs};
use crate::manage::quorum::QuorumArgs;
use crate::manage::rebalance::{MigrateArgs, RebalanceArgs, SetWeightArgs};
use crate::manage::recover_config::RecoverConfigArgs;
use crate::manage::ring::RingArgs;
use crate::manage::status::StatusArgs;
use crate::manual::{CompletionsArgs, ManPagesArgs};

const AFTER_HELP: &str = "\
Start here:
  cluster-admin playground                 start three local nodes; Ctrl-C stops them
  cluster-admin --node 127.0.0.1:7000 load --fill --keys 1000000
  cluster-admin --node 127.0.0.1:7000 cli  open a prompt for commands such as SET and GET
  cluster-admin playground add             start a fourth node, from a second terminal
  cluster-admin --node 127.0.0.1:7000 rebalance --wait

Exit codes:
  0  success
  1  the command failed, or `cli` got an error reply
  2  the command line is invalid
  3  the command found a problem: slots or nodes are down (status), a check failed (check, doctor),
     requests failed or returned wrong values (load), or a copy is incomplete (import)
`lock` passes on the exit code of its command; see `lock --help`.";

/// The headings of `--help`, each with the first command under it.
const GROUPS: [(&str, &str); 4] = [
    ("Manage a cluster", "create"),
    ("Move data", "import"),
    ("Try it out", "playground"),
    ("Other commands", "completions"),
];

/// The layout of `--help`. Clap itself lists all commands under one heading.
fn help_template() -> String {
    let mut all = Command::augment_subcommands(clap::Command::new(""));
    all = all.subcommand(clap::Command::new("help").about("Print this message or the help of a command"));
    let header = all.get_styles().get_header();
    let literal = all.get_styles().get_literal();
    let width = all.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for command in all.get_subcommands() {
        let name = command.get_name();
        let about = command.get_about().unwrap_or_default();
        if let Some((heading, _)) = GROUPS.iter().find(|(_, first)| *first == name) {
            text += &format!("\n{header}{heading}:{header:#}\n");
        }
        text += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
    }
    text + &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}")
}

/// Carousel's operators' command line.
#[derive(Debug, Parser)]
#[command(
    name = "cluster-admin",
    version,
    about = "Create, grow, shrink, repair, watch, load and query a Carousel cluster",
    help_template = help_template(),
    after_help = AFTER_HELP
)]
pub struct Cli {
    /// Any member of the cluster: its address, a redis:// or rediss:// URL, or the path of its Unix socket. Further addresses after commas are tried in turn
    #[arg(
        long,
        global = true,
        display_order = 100,
        value_name = "HOST:PORT|PATH",
        env = "CAROUSEL_NODE",
        hide_env_values = true,
        default_value = "127.0.0.1:6379"
    )]
    pub node: Nodes,

    /// Password. Prefer the environment variable CAROUSEL_PASSWORD, because other users can see arguments
    #[arg(long, global = true, display_order = 101, value_name = "PASSWORD")]
    pub password: Option<String>,

    /// The user and TLS.
    #[command(flatten)]
    pub access: AccessArgs,

    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands, in the order of [`GROUPS`].
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a cluster from running nodes; one of them may hold keys
    #[command(after_help = "\
Examples:
  cluster-admin create 10.0.0.1:6379 10.0.0.2:6379 10.0.0.3:6379
  cluster-admin create --replicas 2 --write-quorum 2 10.0.0.1:6379 10.0.0.2:6379 10.0.0.3:6379
  cluster-admin create --wait db-1:6379 db-2:6379 db-3:6379          db-1 holds keys; wait until they are spread

The nodes must be running and in no cluster. One of them may hold keys: it keeps serving them, and a
rebalance spreads them over the others.

Each slot gets N copies on different nodes, or one on every node if there are fewer. W copies must hold a
write before it is acknowledged. `cluster-admin quorum` changes both later.")]
    Create(CreateArgs),

    /// Add running, empty nodes; optionally rebalance, or replace another node
    #[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 add-node 10.0.0.4:6379 --rebalance --wait
  cluster-admin --node 10.0.0.1:6379 add-node 10.0.0.{4,5,6}:6379 --rebalance --wait
  cluster-admin --node 10.0.0.1:6379 add-node 10.0.0.4:6379 --replace 10.0.0.2:6379 --wait
  cluster-admin --node 10.0.0.1:6379 add-node 10.0.0.2:6379 --replace 10.0.0.2:6379      after a lost disk
  cluster-admin --node 10.0.0.1:6379 add-node [fd00::4]:6379         no slots until the next rebalance

Name all new nodes at once, so that no slot moves twice. If one cannot join, repeat the command: members are left out.")]
    AddNode(AddNodeArgs),

    /// Move a node's slots to the other members, then remove it from the cluster
    #[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 remove-node 10.0.0.4:6379 --dry-run
  cluster-admin --node 10.0.0.1:6379 remove-node 10.0.0.4:6379 --wait --max-bandwidth 50mb
  cluster-admin --node 10.0.0.1:6379 remove-node 3f9a61c2 --force --wait     a node that is gone for good

Keep the node running until it is removed; --wait returns then. `rebalance --cancel` cancels the removal.
A removed node can join again only with an empty data directory.")]
    RemoveNode(RemoveNodeArgs),

    /// Create, grow, shrink or repair a cluster until its members are the given nodes
    Reconcile(crate::manage::reconcile::ReconcileArgs),

    /// Exit with 0 if a node is a member and its copies are complete
    Ready(crate::manage::reconcile::ready::ReadyArgs),

    /// Empty the data directory of a stopped node, if that node was removed from its cluster
    ClearRemoved(crate::manage::reconcile::clear::ClearArgs),

    /// Change a node's weight, and move slots until the shares follow the weights
    #[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 set-weight 10.0.0.4:6379 200 --wait
  cluster-admin --node 10.0.0.1:6379 set-weight 10.0.0.4:6379 0          a member without slots
  cluster-admin --node 10.0.0.1:6379 set-weight 10.0.0.4:6379 default    back to the node's own setting

`status` shows the present weights. A weight that is set here survives restarts of the node.")]
    SetWeight(SetWeightArgs),

    /// Move slots until each node holds its share, while the cluster keeps serving
    #[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 rebalance --dry-run     what would move
  cluster-admin --node 10.0.0.1:6379 rebalance --wait        move, and watch until it is done
  cluster-admin --node 10.0.0.1:6379 rebalance --by memory --dry-run
  cluster-admin --node 10.0.0.1:6379 rebalance --regroup --wait      when doctor suggests it
  cluster-admin --node 10.0.0.1:6379 rebalance --max-bandwidth 50mb
  cluster-admin --node 10.0.0.1:6379 rebalance --cancel

Without --wait the command returns once the plan is agreed; `status` shows how far it has come.
Interrupting --wait does not stop the rebalance; `status --wait` follows it again.

While a move runs, whichever command started it, --max-bandwidth only changes its limit and --cancel ends it.")]
    Rebalance(RebalanceArgs),

    /// Make a node the primary of the given slots
    #[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 migrate --slots 0-999,5000 --to 10.0.0.4:6379 --wait
  cluster-admin --node 10.0.0.1:6379 migrate --slots 866 --to db-4:6379 --dry-run

A node that has no copy of a slot gets one in place of another node's. The slots are not pinned: a later
rebalance may move them again.")]
    Migrate(MigrateArgs),

    /// Show or change the number of copies (N), the write quorum (W) and the read quorum (R)
    #[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 quorum                          show N, W and R
  cluster-admin --node 10.0.0.1:6379 quorum --replicas 5 --write-quorum 3 --wait
  cluster-admin --node 10.0.0.1:6379 quorum --read-quorum 1          reads at replicas may be stale
  cluster-admin --node 10.0.0.1:6379 quorum --read-quorum default    R follows N and W again

The cluster keeps serving during a change. Reads at replicas are strong if R is at least 2.
Reads at the primary are always strong. With W = 1, a failover can lose acknowledged writes.")]
    Quorum(QuorumArgs),

    /// Move a node's primary slots to other copies, or force slots that are down back into service
    #[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 failover 10.0.0.2:6379          hand over its slots; nothing is lost
  cluster-admin --node 10.0.0.1:6379 failover 10.0.0.2:6379 --accept-data-loss
  cluster-admin --node 10.0.0.1:6379 failover --accept-data-loss     every slot that is down

The cluster fails over by itself when a node dies, and a node that gets SIGTERM hands over its slots first.
The command returns when the slots have their new primaries.

Use --accept-data-loss only if `status` shows slots that stay down and the missing nodes cannot be restarted.
It fences nobody: stop the missing nodes first, or they may keep serving the same slots.")]
    Failover(FailoverArgs),

    /// Restart the config group after more than half of its voters are gone for good
    #[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 recover-config --dry-run        which nodes are missing
  cluster-admin --node 10.0.0.1:6379 recover-config --accept-data-loss

Use it only if `status` shows NO LEADER and the missing nodes cannot be restarted. The latest changes of the
cluster may be lost. Afterwards run `failover --accept-data-loss` if slots are down, and `remove-node --force`
or `add-node --replace` for each missing node.

It fences nobody: stop the missing nodes first, or they may form a second cluster that serves the same slots.")]
    RecoverConfig(RecoverConfigArgs),

    /// Show the members, their slots, keys and replica lag, and what is wrong
    #[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 status
  cluster-admin --node 10.0.0.1:6379 status --json | jq .slots_down
  cluster-admin --node 10.0.0.1:6379 status --wait           follow a running move to its end

Exits with 3 when slots or nodes are down. With --wait, exits with 1 if the move is cancelled or stops.")]
    Status(StatusArgs),

    /// Show the busiest and largest keys and slots of the cluster, live
    Top(crate::manage::top::TopArgs),

    /// List the locks with their holders and waiters, or take one from a stuck holder
    Locks(crate::manage::locks::LocksArgs),

    /// Draw the ring of slots, with each node's arcs and share
    #[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 ring
  cluster-admin --node 10.0.0.1:6379 ring --arcs             also list the copies of every slot range
  cluster-admin --node 10.0.0.1:6379 ring --json | jq '.nodes[].primary_share'

The circle shows the primary of each slot, clockwise from the top. An arc of fewer than about 150 slots may
be too short to appear in it.")]
    Ring(RingArgs),

    /// Verify the slot map on every member; with --deep, also compare the copies of each slot
    #[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 check
  cluster-admin --node 10.0.0.1:6379 check --deep
  cluster-admin --node 10.0.0.1:6379 check --deep --json | jq .problems

Checks that all members answer and agree, that every slot is assigned once and is served, and that every
replica set has the right number of distinct members.

--deep makes each node read all of its data. A slot that is written throughout the check cannot be compared:
it is reported as busy, which is not a problem.

Exits with 3 if it finds a problem.")]
    Check(CheckArgs),

    /// Find what will cause trouble later, such as too little memory or an expiring certificate
    Doctor(crate::manage::doctor::DoctorArgs),

    /// Show or change the settings of all nodes
    Config(ConfigArgs),

    /// Replace the secret with which the nodes keep strangers out of their peer ports
    #[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 rotate-secret

The cluster keeps serving. Established connections stay open, so restart the nodes in turn if the old secret has leaked.")]
    RotateSecret,

    /// Show whether the cluster is standalone or sharded, or switch it with its keys in place
    Mode(crate::manage::mode::ModeArgs),

    /// List the databases, or make some unsharded or sharded
    Database(crate::manage::database::DatabaseArgs),

    /// Copy a dump file, or a running Redis or Valkey, into the cluster
    Import(Box<ImportArgs>),

    /// Copy all keys and function libraries of a running cluster or lone node into a directory or a bucket
    #[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 backup /var/backups/carousel/monday
  cluster-admin --node 10.0.0.1:6379 backup backups/tuesday --max-bandwidth 50mb --json
  cluster-admin --node 10.0.0.1:6379,10.0.0.2:6379 backup s3://bucket/shop --keep 14d --encrypt-to age1ql3z...

The cluster keeps serving. All slots are saved as of one moment, and the backup has every write that was
acknowledged before it began. Locks, sessions and ephemeral keys are not saved.")]
    Backup(BackupArgs),

    /// List the backups of a repository, and the times that its archive covers
    Backups(crate::data::catalogue::BackupsArgs),

    /// Load a backup, or a moment of an archive, into a lone node or a cluster of any size
    #[command(after_help = "\
Examples:
  cluster-admin --node 10.0.1.1:6379 restore backups/monday
  cluster-admin --node 10.0.1.1:6379 restore backups/monday --replace      delete the target's data first
  cluster-admin restore --check backups/monday                            only check the files
  cluster-admin --node 10.0.1.1:6379 restore archive --to '10m ago'        a moment of an archive
  cluster-admin --node 10.0.1.1:6379 restore s3://bucket/shop/latest --identity key.txt

The whole backup is checked before anything is written. Keep applications away from the target until the
command has finished. Exits with 3 if the target has refused some keys.")]
    Restore(RestoreArgs),

    /// Record every change in a directory or a bucket until stopped, so that any second can be restored
    Archive(crate::data::archive::ArchiveArgs),

    /// Keep this cluster at a recent moment of another, or promote it
    Standby(Box<crate::data::standby::StandbyArgs>),

    /// Keep a Redis or Valkey up to date with this cluster, or switch to it
    Bridge(Box<crate::data::bridge::BridgeArgs>),

    /// Print the committed changes of keys as JSON lines
    Changes(crate::data::changes::ChangesArgs),

    /// Write all keys and function libraries to an RDB file that Redis or Valkey loads
    #[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 export --rdb dump.rdb
  cluster-admin --node 10.0.0.1:6379 export --rdb dump.rdb --for valkey-9

The cluster keeps serving. All slots are saved as of one moment. Locks and ephemeral keys are left out.
Redis loads the file from its directory when it starts with `appendonly no`.")]
    Export(ExportArgs),

    /// Run a local cluster for experiments
    Playground(PlaygroundArgs),

    /// Generate load, measure latency and verify values
    Load(LoadArgs),

    /// Send commands to a node, from the arguments, a file or a prompt
    Cli(PromptArgs),

    /// Run a command while holding a lock, and stop it if the lock is lost
    Lock(LockArgs),

    /// Print the changes of a key, a lock or a prefix as they happen
    Watch(WatchArgs),

    /// Print a shell completion script
    Completions(CompletionsArgs),

    /// Write the manual pages to a directory
    ManPages(ManPagesArgs),
}

#[cfg(test)]
pub mod tests {
    use clap::CommandFactory;

    use super::*;

    /// Parses a command line.
    pub fn parse(line: &str) -> Result<Cli, String> {
        Cli::try_parse_from(line.split(' ')).map_err(|error| error.to_string())
    }

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_node_may_be_named_before_or_after_the_command() {
        for line in ["cluster-admin --node h:7000 status", "cluster-admin status --node h:7000"] {
            assert_eq!(parse(line).unwrap().node.first.as_str(), "h:7000");
        }
        assert_eq!(parse("cluster-admin status").unwrap().node.first.as_str(), "127.0.0.1:6379");
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (line, part) in [
            ("cluster-admin create", "<HOST:PORT>"),
            ("cluster-admin create localhost", "'localhost' is not HOST:PORT, for example 127.0.0.1:6379"),
            ("cluster-admin rebalance --dry-run --wait", "cannot be used with"),
            ("cluster-admin status --json --wait", "cannot be used with"),
            ("cluster-admin --node 7000 status", "'7000' is not HOST:PORT"),
            ("cluster-admin failover", "<NODE>"),
            ("cluster-admin rebalance --cancel --wait", "cannot be used with"),
            ("cluster-admin add-node h:1 --rebalance --replace h:2", "cannot be used with"),
            ("cluster-admin migrate --to h:1", "--slots"),
            ("cluster-admin cli --raw --no-raw", "cannot be used with"),
            ("cluster-admin cli -x", "<COMMAND>"),
            ("cluster-admin cli -n three", "invalid value 'three'"),
        ] {
            let error = parse(line).unwrap_err();
            assert!(error.contains(part), "{line}: {error}");
        }
    }

    #[test]
    fn what_follows_the_name_of_a_servers_command_is_not_read_as_options() {
        let cli = parse("cluster-admin cli --raw --node h:7000 SET k -1 --node --raw").unwrap();
        assert_eq!(cli.node.first.as_str(), "h:7000");
        let Command::Cli(args) = cli.command else { panic!("{:?}", cli.command) };
        assert_eq!(args.words, ["SET", "k", "-1", "--node", "--raw"]);
        let Command::Cli(args) = parse("cluster-admin cli help").unwrap().command else { panic!() };
        assert_eq!(args.words, ["help"]);
    }

    #[test]
    fn every_command_has_examples() {
        for command in Cli::command().get_subcommands_mut() {
            let help = command.render_help().to_string();
            assert!(help.contains("Examples:"), "{}", command.get_name());
        }
    }
}
