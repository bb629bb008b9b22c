//! The rows of the commands by which operators watch a server.

use super::Arity::{AtLeast, Exactly};
use super::Tip::{AddUp, AllSucceed, Least, NondeterministicOutput, OwnAggregate, ToAllNodes, ToAllShards};
use super::{CommandId, CommandSpec, Flags, Keys, Place, SubcommandSpec, Tip};

const ALWAYS: &[Flags] = &[Flags::LOADING, Flags::STALE];
const NOSCRIPT_ALWAYS: &[Flags] = &[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE];
const ADMIN_ALWAYS: &[Flags] = &[Flags::ADMIN, Flags::LOADING, Flags::STALE];
const ADMIN_NOSCRIPT_ALWAYS: &[Flags] = &[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE];
const REPLICATES: &[Flags] = &[Flags::ADMIN, Flags::NOSCRIPT, Flags::STALE, Flags::NO_ASYNC_LOADING];

/// Each node of a cluster has something else to tell.
const OF_ALL_NODES: &[Tip] = &[NondeterministicOutput, ToAllNodes, OwnAggregate];
/// To be told to every node of a cluster.
const ON_ALL_NODES: &[Tip] = &[ToAllNodes, AllSucceed];

pub(super) const ROWS: &[CommandSpec] = &[
    CommandSpec::new(CommandId::Monitor, "MONITOR", Exactly(1), Keys::NONE, Place::Connection)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("server", "1.0.0", "Streams the commands that this node runs to this connection."),
    CommandSpec::new(CommandId::SlowLog, "SLOWLOG", AtLeast(2), Keys::NONE, Place::Connection)
        .subcommands(SLOWLOG)
        .docs("server", "2.2.12", "Inspects this node's record of slow commands."),
    CommandSpec::new(CommandId::Latency, "LATENCY", AtLeast(2), Keys::NONE, Place::Connection)
        .subcommands(LATENCY)
        .docs("server", "2.8.13", "Inspects latency spikes and command timings."),
    CommandSpec::new(CommandId::Debug, "DEBUG", AtLeast(2), Keys::NONE, Place::Connection)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .subcommands(DEBUG)
        .docs("server", "1.0.0", "Provides hooks for tests and troubleshooting."),
    CommandSpec::new(CommandId::LolWut, "LOLWUT", AtLeast(1), Keys::NONE, Place::Connection)
        .flags(&[Flags::READONLY, Flags::FAST])
        .docs("server", "5.0.0", "Draws a carousel and shows the server's version."),
    CommandSpec::new(CommandId::Role, "ROLE", Exactly(1), Keys::NONE, Place::Connection)
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::FAST, Flags::ADMIN_CATEGORY])
        .docs("server", "2.8.12", "Always replies master, because replication is per slot, not per node."),
    CommandSpec::new(CommandId::ReplicaOf, "REPLICAOF", Exactly(3), Keys::NONE, Place::Connection)
        .flags(REPLICATES)
        .docs("server", "5.0.0", "Accepts only NO ONE, because the cluster places replicas itself."),
    CommandSpec::new(CommandId::SlaveOf, "SLAVEOF", Exactly(3), Keys::NONE, Place::Connection)
        .flags(REPLICATES)
        .docs("server", "1.0.0", "Older name of REPLICAOF."),
    CommandSpec::new(CommandId::Failover, "FAILOVER", AtLeast(1), Keys::NONE, Place::Connection)
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::STALE])
        .docs("server", "6.2.0", "Always replies with an error. Use CAROUSEL FAILOVER instead."),
    CommandSpec::new(CommandId::Wait, "WAIT", Exactly(3), Keys::NONE, Place::Connection)
        .tips(&[ToAllShards, Least])
        .docs(
            "generic",
            "3.0.0",
            "Waits until enough replicas hold this connection's writes, or a timeout passes.",
        ),
    CommandSpec::new(CommandId::WaitAof, "WAITAOF", Exactly(4), Keys::NONE, Place::Connection)
        .tips(&[ToAllShards, Least])
        .flags(&[Flags::NOSCRIPT])
        .docs("generic", "7.2.0", "Waits until enough copies have synced this connection's writes to disk."),
    CommandSpec::new(CommandId::Acl, "ACL", AtLeast(2), Keys::NONE, Place::Connection).subcommands(ACL).docs(
        "server",
        "6.0.0",
        "Manages users and their permissions.",
    ),
];

const LATENCY: &[SubcommandSpec] = &[
    SubcommandSpec::new("DOCTOR", Exactly(2), Place::Connection)
        .tips(OF_ALL_NODES)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("2.8.13", "Explains the recorded spikes in plain text."),
    SubcommandSpec::new("GRAPH", Exactly(3), Place::Connection)
        .tips(OF_ALL_NODES)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("2.8.13", "Draws one event's spikes as a text chart."),
    SubcommandSpec::new("HISTOGRAM", AtLeast(2), Place::Connection)
        .tips(OF_ALL_NODES)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("7.0.0", "Counts each command's calls by how long they took."),
    SubcommandSpec::new("HISTORY", Exactly(3), Place::Connection)
        .tips(OF_ALL_NODES)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("2.8.13", "Lists when each spike of an event happened and how long it lasted."),
    SubcommandSpec::new("LATEST", Exactly(2), Place::Connection)
        .tips(OF_ALL_NODES)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("2.8.13", "Shows the newest and the longest spike of each event."),
    SubcommandSpec::new("RESET", AtLeast(2), Place::Connection)
        .tips(&[ToAllNodes, AddUp])
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("2.8.13", "Forgets the spikes of the given events, or of all events."),
    SubcommandSpec::new("HELP", Exactly(2), Place::Connection)
        .flags(ALWAYS)
        .docs("2.8.13", "Explains how to use LATENCY."),
];

/// Only what does not execute on the connection; the others are in no table of Redis' either.
const DEBUG: &[SubcommandSpec] = &[
    SubcommandSpec::new("OBJECT", Exactly(3), Place::Slot)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("1.0.0", "Describes how a key is stored."),
    SubcommandSpec::new("DIGEST-VALUE", AtLeast(3), Place::Slot)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("5.0.0", "Returns fingerprints of the values of keys."),
];

const ACL: &[SubcommandSpec] = &[
    SubcommandSpec::new("CAT", AtLeast(2), Place::Connection)
        .flags(NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Names the command categories, or the commands in one of them."),
    SubcommandSpec::new("DELUSER", AtLeast(3), Place::Control)
        .tips(ON_ALL_NODES)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Deletes users on all nodes and disconnects their clients."),
    SubcommandSpec::new("DRYRUN", AtLeast(4), Place::Connection)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("7.0.0", "Tells whether a user may run a command, without running it."),
    SubcommandSpec::new("GENPASS", AtLeast(2), Place::Connection)
        .flags(NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Makes a random password."),
    SubcommandSpec::new("GETUSER", Exactly(3), Place::Connection)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Shows a user's flags, password hashes and permissions."),
    SubcommandSpec::new("LIST", Exactly(2), Place::Connection)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Shows each user as one line of rules."),
    SubcommandSpec::new("LOAD", Exactly(2), Place::Control)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Replaces the users of all nodes with those in this node's ACL file."),
    SubcommandSpec::new("LOG", AtLeast(2), Place::Connection)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Lists this node's latest denials and failed logins."),
    SubcommandSpec::new("SAVE", Exactly(2), Place::Control)
        .tips(ON_ALL_NODES)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Writes the users to this node's ACL file."),
    SubcommandSpec::new("SETUSER", AtLeast(3), Place::Control)
        .tips(ON_ALL_NODES)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Creates or changes a user on all nodes."),
    SubcommandSpec::new("USERS", Exactly(2), Place::Connection)
        .flags(ADMIN_NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Names all users."),
    SubcommandSpec::new("WHOAMI", Exactly(2), Place::Connection)
        .flags(NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Names this connection's user."),
    SubcommandSpec::new("HELP", Exactly(2), Place::Connection)
        .flags(ALWAYS)
        .docs("6.0.0", "Explains how to use ACL."),
];

const SLOWLOG: &[SubcommandSpec] = &[
    SubcommandSpec::new("GET", AtLeast(2), Place::Connection)
        .tips(&[ToAllNodes, NondeterministicOutput])
        .flags(ADMIN_ALWAYS)
        .docs("2.2.12", "Lists the recorded slow commands, newest first."),
    SubcommandSpec::new("LEN", Exactly(2), Place::Connection)
        .tips(&[ToAllNodes, AddUp, NondeterministicOutput])
        .flags(ADMIN_ALWAYS)
        .docs("2.2.12", "Counts the recorded slow commands."),
    SubcommandSpec::new("RESET", Exactly(2), Place::Connection)
        .tips(ON_ALL_NODES)
        .flags(ADMIN_ALWAYS)
        .docs("2.2.12", "Forgets the recorded slow commands."),
    SubcommandSpec::new("HELP", Exactly(2), Place::Connection)
        .flags(ALWAYS)
        .docs("6.2.0", "Explains how to use SLOWLOG."),
];
