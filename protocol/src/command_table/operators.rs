//! The rows of the commands by which operators watch a server.

use super::Arity::{AtLeast, Exactly};
use super::Tip::{AddUp, AllSucceed, Least, NondeterministicOutput, OwnAggregate, ToAllNodes, ToAllShards};
use super::flags::{ALWAYS, NOSCRIPT_ALWAYS};
use super::{
    CommandId, CommandSpec, Coverage, Flags, Keys, Place, Scoped, SubcommandSpec, Tip, command, subcommand,
};

const ADMIN_ALWAYS: &[Flags] = &[Flags::ADMIN, Flags::LOADING, Flags::STALE];
const ADMIN_NOSCRIPT_ALWAYS: &[Flags] = &[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE];
const REPLICATES: &[Flags] = &[Flags::ADMIN, Flags::NOSCRIPT, Flags::STALE, Flags::NO_ASYNC_LOADING];

/// Each node of a cluster has something else to tell.
const OF_ALL_NODES: &[Tip] = &[NondeterministicOutput, ToAllNodes, OwnAggregate];
/// To be told to every node of a cluster.
const ON_ALL_NODES: &[Tip] = &[ToAllNodes, AllSucceed];

pub(super) const ROWS: &[CommandSpec] = &[
    command(CommandId::Monitor, "MONITOR", Exactly(1), Keys::NONE, Place::Connection, ADMIN_NOSCRIPT_ALWAYS)
        .also(&[Flags::STARTS_PUSHES])
        .covers(Coverage::Scoped(Scoped::Monitor))
        .docs("1.0.0", "Streams the commands that this node runs to this connection."),
    command(CommandId::SlowLog, "SLOWLOG", AtLeast(2), Keys::NONE, Place::Connection, &[])
        .subcommands(SLOWLOG)
        .docs("2.2.12", "Inspects this node's record of slow commands."),
    command(CommandId::Latency, "LATENCY", AtLeast(2), Keys::NONE, Place::Connection, &[])
        .subcommands(LATENCY)
        .docs("2.8.13", "Inspects latency spikes and command timings."),
    command(CommandId::Debug, "DEBUG", AtLeast(2), Keys::NONE, Place::Connection, ADMIN_NOSCRIPT_ALWAYS)
        .subcommands(DEBUG)
        .docs("1.0.0", "Provides hooks for tests and troubleshooting."),
    command(
        CommandId::LolWut,
        "LOLWUT",
        AtLeast(1),
        Keys::NONE,
        Place::Connection,
        &[Flags::READONLY, Flags::FAST],
    )
    .docs("5.0.0", "Draws a carousel and shows the server's version."),
    command(
        CommandId::Role,
        "ROLE",
        Exactly(1),
        Keys::NONE,
        Place::Connection,
        &[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::FAST, Flags::ADMIN_CATEGORY],
    )
    .docs("2.8.12", "Always replies master, because replication is per slot, not per node."),
    command(CommandId::ReplicaOf, "REPLICAOF", Exactly(3), Keys::NONE, Place::Connection, REPLICATES)
        .docs("5.0.0", "Accepts only NO ONE, because the cluster places replicas itself."),
    command(CommandId::SlaveOf, "SLAVEOF", Exactly(3), Keys::NONE, Place::Connection, REPLICATES)
        .docs("1.0.0", "Older name of REPLICAOF."),
    command(
        CommandId::Failover,
        "FAILOVER",
        AtLeast(1),
        Keys::NONE,
        Place::Connection,
        &[Flags::ADMIN, Flags::NOSCRIPT, Flags::STALE],
    )
    .docs("6.2.0", "Always replies with an error. Use CAROUSEL FAILOVER instead."),
    command(CommandId::Wait, "WAIT", Exactly(3), Keys::NONE, Place::Connection, &[])
        .tips(&[ToAllShards, Least])
        .group("generic")
        .also(&[Flags::AWAITS_REPLICAS, Flags::OVERTAKES])
        .docs("3.0.0", "Waits until enough replicas hold this connection's writes, or a timeout passes."),
    command(CommandId::WaitAof, "WAITAOF", Exactly(4), Keys::NONE, Place::Connection, &[Flags::NOSCRIPT])
        .tips(&[ToAllShards, Least])
        .group("generic")
        .also(&[Flags::AWAITS_REPLICAS])
        .docs("7.2.0", "Waits until enough copies have synced this connection's writes to disk."),
    command(CommandId::Acl, "ACL", AtLeast(2), Keys::NONE, Place::Connection, &[])
        .subcommands(ACL)
        .docs("6.0.0", "Manages users and their permissions."),
];

const LATENCY: &[SubcommandSpec] = &[
    subcommand("DOCTOR", Exactly(2), Place::Connection, ADMIN_NOSCRIPT_ALWAYS)
        .tips(OF_ALL_NODES)
        .docs("2.8.13", "Explains the recorded spikes in plain text."),
    subcommand("GRAPH", Exactly(3), Place::Connection, ADMIN_NOSCRIPT_ALWAYS)
        .tips(OF_ALL_NODES)
        .docs("2.8.13", "Draws one event's spikes as a text chart."),
    subcommand("HISTOGRAM", AtLeast(2), Place::Connection, ADMIN_NOSCRIPT_ALWAYS)
        .tips(OF_ALL_NODES)
        .docs("7.0.0", "Counts each command's calls by how long they took."),
    subcommand("HISTORY", Exactly(3), Place::Connection, ADMIN_NOSCRIPT_ALWAYS)
        .tips(OF_ALL_NODES)
        .docs("2.8.13", "Lists when each spike of an event happened and how long it lasted."),
    subcommand("LATEST", Exactly(2), Place::Connection, ADMIN_NOSCRIPT_ALWAYS)
        .tips(OF_ALL_NODES)
        .docs("2.8.13", "Shows the newest and the longest spike of each event."),
    subcommand("RESET", AtLeast(2), Place::Connection, ADMIN_NOSCRIPT_ALWAYS)
        .tips(&[ToAllNodes, AddUp])
        .docs("2.8.13", "Forgets the spikes of the given events, or of all events."),
    subcommand("HELP", Exactly(2), Place::Connection, ALWAYS).docs("2.8.13", "Explains how to use LATENCY."),
];

/// Only what does not execute on the connection; the others are in no table of Redis' either.
const DEBUG: &[SubcommandSpec] = &[
    subcommand("OBJECT", Exactly(3), Place::Slot, ADMIN_NOSCRIPT_ALWAYS)
        .docs("1.0.0", "Describes how a key is stored."),
    subcommand("DIGEST-VALUE", AtLeast(3), Place::Slot, ADMIN_NOSCRIPT_ALWAYS)
        .docs("5.0.0", "Returns fingerprints of the values of keys."),
];

const ACL: &[SubcommandSpec] = &[
    subcommand("CAT", AtLeast(2), Place::Connection, NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Names the command categories, or the commands in one of them."),
    subcommand("DELUSER", AtLeast(3), Place::Control, ADMIN_NOSCRIPT_ALWAYS)
        .tips(ON_ALL_NODES)
        .docs("6.0.0", "Deletes users on all nodes and disconnects their clients."),
    subcommand("DRYRUN", AtLeast(4), Place::Connection, ADMIN_NOSCRIPT_ALWAYS)
        .docs("7.0.0", "Tells whether a user may run a command, without running it."),
    subcommand("GENPASS", AtLeast(2), Place::Connection, NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Makes a random password."),
    subcommand("GETUSER", Exactly(3), Place::Connection, ADMIN_NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Shows a user's flags, password hashes and permissions."),
    subcommand("LIST", Exactly(2), Place::Connection, ADMIN_NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Shows each user as one line of rules."),
    subcommand("LOAD", Exactly(2), Place::Control, ADMIN_NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Replaces the users of all nodes with those in this node's ACL file."),
    subcommand("LOG", AtLeast(2), Place::Connection, ADMIN_NOSCRIPT_ALWAYS)
        .covers(Coverage::Scoped(Scoped::Log))
        .docs("6.0.0", "Lists this node's latest denials and failed logins."),
    subcommand("SAVE", Exactly(2), Place::Control, ADMIN_NOSCRIPT_ALWAYS)
        .tips(ON_ALL_NODES)
        .docs("6.0.0", "Writes the users to this node's ACL file."),
    subcommand("SETUSER", AtLeast(3), Place::Control, ADMIN_NOSCRIPT_ALWAYS)
        .tips(ON_ALL_NODES)
        .docs("6.0.0", "Creates or changes a user on all nodes."),
    subcommand("USERS", Exactly(2), Place::Connection, ADMIN_NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Names all users."),
    subcommand("WHOAMI", Exactly(2), Place::Connection, NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Names this connection's user."),
    subcommand("HELP", Exactly(2), Place::Connection, ALWAYS).docs("6.0.0", "Explains how to use ACL."),
];

const SLOWLOG: &[SubcommandSpec] = &[
    subcommand("GET", AtLeast(2), Place::Connection, ADMIN_ALWAYS)
        .tips(&[ToAllNodes, NondeterministicOutput])
        .covers(Coverage::Scoped(Scoped::Log))
        .docs("2.2.12", "Lists the recorded slow commands, newest first."),
    subcommand("LEN", Exactly(2), Place::Connection, ADMIN_ALWAYS)
        .tips(&[ToAllNodes, AddUp, NondeterministicOutput])
        .covers(Coverage::Scoped(Scoped::Log))
        .docs("2.2.12", "Counts the recorded slow commands."),
    subcommand("RESET", Exactly(2), Place::Connection, ADMIN_ALWAYS)
        .tips(ON_ALL_NODES)
        .covers(Coverage::Scoped(Scoped::Log))
        .docs("2.2.12", "Forgets the recorded slow commands."),
    subcommand("HELP", Exactly(2), Place::Connection, ALWAYS).docs("6.2.0", "Explains how to use SLOWLOG."),
];
