//! The rows of the commands on connections, the server and the cluster.

use super::Arity::{AtLeast, Exactly};
use super::Tip::{
    AllSucceed, NondeterministicOrder, NondeterministicOutput, OwnAggregate, ToAllNodes, ToAllShards,
};
use super::flags::{ALWAYS, NOSCRIPT_ALWAYS};
use super::{
    CommandId, CommandSpec, Coverage, Flags, Keys, Place, Scoped, SubcommandSpec, Tip, command, subcommand,
};

const FAST: &[Flags] = &[Flags::FAST];
const STALE: &[Flags] = &[Flags::STALE];
const FAST_ALWAYS: &[Flags] = &[Flags::LOADING, Flags::STALE, Flags::FAST];
const ADMIN: &[Flags] = &[Flags::ADMIN, Flags::NOSCRIPT];
const ADMIN_ALWAYS: &[Flags] = &[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE];
const CLUSTER_ADMIN: &[Flags] = &[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING];
const BEFORE_AUTH: &[Flags] =
    &[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::FAST, Flags::NOAUTH, Flags::ALLOW_BUSY];
const INFO_FLAGS: &[Flags] = &[Flags::LOADING, Flags::STALE, Flags::DANGEROUS];
const SHUTDOWN_FLAGS: &[Flags] =
    &[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::NO_MULTI, Flags::ALLOW_BUSY];

/// To be told to every node of a cluster.
const ON_ALL_NODES: &[Tip] = &[ToAllNodes, AllSucceed];

const SAVE_FLAGS: &[Flags] = &[Flags::ADMIN, Flags::NOSCRIPT, Flags::NO_ASYNC_LOADING, Flags::NO_MULTI];
const BGSAVE_FLAGS: &[Flags] = &[Flags::ADMIN, Flags::NOSCRIPT, Flags::NO_ASYNC_LOADING];
const LASTSAVE_FLAGS: &[Flags] = &[Flags::LOADING, Flags::STALE, Flags::FAST, Flags::ADMIN_CATEGORY];

pub(super) const ROWS: &[CommandSpec] = &[
    command(CommandId::Ping, "PING", AtLeast(1), Keys::NONE, Place::Connection, FAST)
        .tips(&[ToAllShards, AllSucceed])
        .group("connection")
        .also(&[Flags::NO_EFFECT])
        .docs("1.0.0", "Replies PONG, or the message if one is given."),
    command(CommandId::Echo, "ECHO", Exactly(2), Keys::NONE, Place::Connection, FAST_ALWAYS)
        .group("connection")
        .also(&[Flags::NO_EFFECT])
        .docs("1.0.0", "Sends its argument back."),
    command(CommandId::Quit, "QUIT", AtLeast(1), Keys::NONE, Place::Connection, BEFORE_AUTH)
        .group("connection")
        .also(&[Flags::NEVER_QUEUED])
        .docs("1.0.0", "Replies OK and disconnects."),
    command(CommandId::Reset, "RESET", Exactly(1), Keys::NONE, Place::Connection, BEFORE_AUTH)
        .group("connection")
        .also(&[Flags::NEVER_QUEUED])
        .docs("6.2.0", "Puts this connection back into the state of a new one."),
    command(CommandId::Hello, "HELLO", AtLeast(1), Keys::NONE, Place::Connection, BEFORE_AUTH)
        .group("connection")
        .docs("6.0.0", "Chooses RESP2 or RESP3 and describes the server. It can also log in."),
    command(CommandId::Auth, "AUTH", AtLeast(2), Keys::NONE, Place::Connection, BEFORE_AUTH)
        .group("connection")
        .docs("1.0.0", "Logs in with a password."),
    command(CommandId::Select, "SELECT", Exactly(2), Keys::NONE, Place::Connection, FAST_ALWAYS)
        .group("connection")
        .docs("1.0.0", "Chooses the database that this connection's commands use."),
    command(CommandId::Client, "CLIENT", AtLeast(2), Keys::NONE, Place::Connection, &[])
        .subcommands(CLIENT)
        .group("connection")
        .docs("2.4.0", "Inspects and controls connections."),
    command(CommandId::Command, "COMMAND", AtLeast(1), Keys::NONE, Place::Connection, ALWAYS)
        .tips(&[NondeterministicOrder])
        .subcommands(COMMAND)
        .docs("2.8.13", "Describes the commands that this server supports."),
    command(CommandId::Config, "CONFIG", AtLeast(2), Keys::NONE, Place::Connection, &[])
        .subcommands(CONFIG)
        .docs("2.0.0", "Reads and changes this node's settings."),
    command(CommandId::Info, "INFO", AtLeast(1), Keys::NONE, Place::Connection, INFO_FLAGS)
        .tips(&[NondeterministicOutput, ToAllShards, OwnAggregate])
        .also(&[Flags::COUNTERS])
        .covers(Coverage::Scoped(Scoped::Info))
        .docs("1.0.0", "Reports this node's state and counters, by section."),
    command(CommandId::Time, "TIME", Exactly(1), Keys::NONE, Place::Connection, FAST_ALWAYS)
        .tips(&[NondeterministicOutput])
        .also(&[Flags::NO_EFFECT, Flags::OVERTAKES])
        .docs("2.6.0", "Reads this node's clock as Unix seconds and microseconds."),
    command(CommandId::ReadOnly, "READONLY", Exactly(1), Keys::NONE, Place::Connection, FAST_ALWAYS)
        .group("cluster")
        .docs("3.0.0", "Lets replicas answer this connection's reads."),
    command(CommandId::ReadWrite, "READWRITE", Exactly(1), Keys::NONE, Place::Connection, FAST_ALWAYS)
        .group("cluster")
        .docs("3.0.0", "Undoes READONLY, so that only primaries answer reads."),
    command(CommandId::Asking, "ASKING", Exactly(1), Keys::NONE, Place::Connection, FAST)
        .group("cluster")
        .docs("3.0.0", "Replies OK and changes nothing. Cluster clients send it after an ASK reply."),
    command(CommandId::Cluster, "CLUSTER", AtLeast(2), Keys::NONE, Place::Connection, &[])
        .subcommands(CLUSTER)
        .group("cluster")
        .covers(Coverage::SlotMap)
        .docs("3.0.0", "Shows nodes and slots in the form that cluster clients expect."),
    command(CommandId::Save, "SAVE", Exactly(1), Keys::NONE, Place::Control, SAVE_FLAGS)
        .docs("1.0.0", "Takes a checkpoint and replies when it is on disk."),
    command(CommandId::BgSave, "BGSAVE", AtLeast(1), Keys::NONE, Place::Control, BGSAVE_FLAGS)
        .also(&[Flags::BEGINS_LATER])
        .covers(Coverage::Scoped(Scoped::Save))
        .docs("1.0.0", "Starts a checkpoint and replies at once."),
    command(CommandId::BgRewriteAof, "BGREWRITEAOF", Exactly(1), Keys::NONE, Place::Control, BGSAVE_FLAGS)
        .also(&[Flags::BEGINS_LATER])
        .covers(Coverage::Scoped(Scoped::Save))
        .docs("1.0.0", "Starts a checkpoint, which lets older log files be deleted."),
    command(CommandId::LastSave, "LASTSAVE", Exactly(1), Keys::NONE, Place::Connection, LASTSAVE_FLAGS)
        .tips(&[NondeterministicOutput])
        .covers(Coverage::Scoped(Scoped::LastSave))
        .docs("1.0.0", "Reports when the latest checkpoint finished, in Unix seconds."),
    command(CommandId::Shutdown, "SHUTDOWN", AtLeast(1), Keys::NONE, Place::Control, SHUTDOWN_FLAGS)
        .docs("1.0.0", "Stops this node cleanly."),
    command(CommandId::Carousel, "CAROUSEL", AtLeast(2), Keys::NONE, Place::Control, ADMIN)
        .subcommands(CAROUSEL)
        .docs("0.1.0", "Administers the cluster. The cluster-admin tool sends these subcommands."),
];

const CLIENT: &[SubcommandSpec] = &[
    subcommand("CACHING", Exactly(3), Place::Connection, NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Includes or excludes the next command's keys under OPTIN or OPTOUT tracking."),
    subcommand("FORWARD", Exactly(3), Place::Connection, NOSCRIPT_ALWAYS).docs(
        "0.1.0",
        "Chooses whether commands on keys of unsharded databases are forwarded instead of refused.",
    ),
    subcommand("GETNAME", Exactly(2), Place::Connection, NOSCRIPT_ALWAYS)
        .docs("2.6.9", "Reads the label set by CLIENT SETNAME."),
    subcommand("GETREDIR", Exactly(2), Place::Connection, NOSCRIPT_ALWAYS)
        .docs("6.0.0", "Replies 0 if tracking is on and -1 if it is off. Redirection is not supported."),
    subcommand("ID", Exactly(2), Place::Connection, NOSCRIPT_ALWAYS)
        .docs("5.0.0", "Reports the number that identifies this connection on this node."),
    subcommand("INFO", Exactly(2), Place::Connection, NOSCRIPT_ALWAYS)
        .tips(&[NondeterministicOutput])
        .docs("6.2.0", "Shows this connection's line of CLIENT LIST."),
    subcommand("KILL", AtLeast(3), Place::Connection, ADMIN_ALWAYS)
        .covers(Coverage::EveryNode)
        .docs("2.4.0", "Disconnects the clients that match an address or filters."),
    subcommand("LIST", AtLeast(2), Place::Connection, ADMIN_ALWAYS)
        .tips(&[NondeterministicOutput])
        .covers(Coverage::EveryNode)
        .docs("2.4.0", "Describes this node's clients, one per line."),
    subcommand("NO-EVICT", Exactly(3), Place::Connection, ADMIN_ALWAYS)
        .docs("7.0.0", "Chooses whether this connection is exempt from maxmemory-clients."),
    subcommand("NO-TOUCH", Exactly(3), Place::Connection, NOSCRIPT_ALWAYS)
        .docs("7.2.0", "Chooses whether this connection's commands mark keys as used."),
    subcommand("PAUSE", AtLeast(3), Place::Connection, ADMIN_ALWAYS)
        .also(&[Flags::IGNORES_PAUSE])
        .covers(Coverage::EveryNode)
        .docs("3.0.0", "Holds back all commands, or only writes, for the given milliseconds."),
    subcommand("QUORUM", AtLeast(2), Place::Connection, NOSCRIPT_ALWAYS)
        .docs("0.1.0", "Sets or returns the write and read quorums of the connection."),
    subcommand("REPLY", Exactly(3), Place::Connection, NOSCRIPT_ALWAYS)
        .docs("3.2.0", "Turns this connection's replies on or off, or skips the next one."),
    subcommand("SETINFO", Exactly(4), Place::Connection, NOSCRIPT_ALWAYS)
        .tips(ON_ALL_NODES)
        .docs("7.2.0", "Records the client library's name or version for CLIENT LIST."),
    subcommand("SETNAME", Exactly(3), Place::Connection, NOSCRIPT_ALWAYS)
        .tips(ON_ALL_NODES)
        .docs("2.6.9", "Labels this connection in CLIENT LIST and the slow log."),
    subcommand("TRACKING", AtLeast(3), Place::Connection, NOSCRIPT_ALWAYS)
        .also(&[Flags::STARTS_PUSHES])
        .covers(Coverage::Tracking)
        .docs("6.0.0", "Turns invalidation messages for cached keys on or off."),
    subcommand("TRACKINGINFO", Exactly(2), Place::Connection, NOSCRIPT_ALWAYS)
        .docs("6.2.0", "Shows this connection's tracking mode and prefixes."),
    subcommand("UNBLOCK", AtLeast(3), Place::Connection, ADMIN_ALWAYS)
        .covers(Coverage::EveryNode)
        .docs("5.0.0", "Ends another client's wait with a timeout reply or an error."),
    subcommand("UNPAUSE", Exactly(2), Place::Connection, ADMIN_ALWAYS)
        .also(&[Flags::IGNORES_PAUSE])
        .covers(Coverage::EveryNode)
        .docs("6.2.0", "Ends a CLIENT PAUSE early."),
    subcommand("HELP", Exactly(2), Place::Connection, ALWAYS).docs("5.0.0", "Explains how to use CLIENT."),
];

const COMMAND: &[SubcommandSpec] = &[
    subcommand("COUNT", Exactly(2), Place::Connection, ALWAYS)
        .docs("2.8.13", "Reports how many commands this server supports."),
    subcommand("DOCS", AtLeast(2), Place::Connection, ALWAYS)
        .tips(&[NondeterministicOrder])
        .docs("7.0.0", "Shows the summary, history and arguments of commands."),
    subcommand("GETKEYS", AtLeast(3), Place::Connection, ALWAYS)
        .docs("2.8.13", "Shows which arguments of a command line are keys."),
    subcommand("GETKEYSANDFLAGS", AtLeast(3), Place::Connection, ALWAYS)
        .docs("7.0.0", "Shows which arguments of a command line are keys, and how each is used."),
    subcommand("INFO", AtLeast(2), Place::Connection, ALWAYS)
        .tips(&[NondeterministicOrder])
        .docs("2.8.13", "Shows the arity, flags and key positions of commands."),
    subcommand("LIST", AtLeast(2), Place::Connection, ALWAYS)
        .tips(&[NondeterministicOrder])
        .docs("7.0.0", "Names the supported commands, optionally filtered."),
    subcommand("HELP", Exactly(2), Place::Connection, ALWAYS).docs("5.0.0", "Explains how to use COMMAND."),
];

const CONFIG: &[SubcommandSpec] = &[
    subcommand("GET", AtLeast(3), Place::Connection, ADMIN_ALWAYS)
        .docs("2.0.0", "Reads the settings whose names fit the given glob patterns."),
    subcommand("RESETSTAT", Exactly(2), Place::Connection, ADMIN_ALWAYS)
        .tips(ON_ALL_NODES)
        .also(&[Flags::COUNTERS])
        .covers(Coverage::Scoped(Scoped::ResetStats))
        .docs("2.0.0", "Sets the counters in INFO back to zero."),
    subcommand("REWRITE", Exactly(2), Place::Connection, ADMIN_ALWAYS)
        .tips(ON_ALL_NODES)
        .covers(Coverage::Scoped(Scoped::Rewrite))
        .docs("2.8.0", "Saves the current settings in the file that this node started with."),
    subcommand("SET", AtLeast(4), Place::Connection, ADMIN_ALWAYS)
        .tips(ON_ALL_NODES)
        .covers(Coverage::Scoped(Scoped::Configure))
        .docs("2.0.0", "Changes settings on this node without a restart."),
    subcommand("HELP", Exactly(2), Place::Connection, ALWAYS).docs("5.0.0", "Explains how to use CONFIG."),
];

const CLUSTER: &[SubcommandSpec] = &[
    subcommand("COUNTKEYSINSLOT", Exactly(3), Place::Slot, STALE)
        .docs("3.0.0", "Counts this node's keys in a slot."),
    subcommand("GETKEYSINSLOT", Exactly(4), Place::Slot, STALE)
        .tips(&[NondeterministicOutput])
        .docs("3.0.0", "Lists this node's keys in a slot, up to a count."),
    subcommand("INFO", Exactly(2), Place::Connection, STALE)
        .tips(&[NondeterministicOutput])
        .docs("3.0.0", "Reports the cluster's health, size and epoch as this node sees them."),
    subcommand("KEYSLOT", Exactly(3), Place::Connection, STALE)
        .docs("3.0.0", "Computes which slot a key belongs to."),
    subcommand("LINKS", Exactly(2), Place::Connection, STALE)
        .tips(&[NondeterministicOutput])
        .docs("7.0.0", "Replies with an empty list, because Carousel has no Redis cluster bus."),
    subcommand("MEET", AtLeast(4), Place::Control, CLUSTER_ADMIN)
        .docs("3.0.0", "Connects this node with another one."),
    subcommand("MYID", Exactly(2), Place::Connection, STALE).docs("3.0.0", "Reports this node's ID."),
    subcommand("MYSHARDID", Exactly(2), Place::Connection, STALE)
        .tips(&[NondeterministicOutput])
        .docs("7.2.0", "Reports this node's ID, or on the replica port that of its primary."),
    subcommand("REPLICAS", Exactly(3), Place::Connection, &[Flags::ADMIN, Flags::STALE])
        .tips(&[NondeterministicOutput])
        .docs("5.0.0", "Describes the replica ports that are listed under a primary."),
    subcommand("SLAVES", Exactly(3), Place::Connection, &[Flags::ADMIN, Flags::STALE])
        .tips(&[NondeterministicOutput])
        .docs("3.0.0", "Describes the replica ports that are listed under a primary."),
    subcommand("NODES", Exactly(2), Place::Connection, STALE)
        .tips(&[NondeterministicOutput])
        .docs("3.0.0", "Describes each node and the slots that it leads, one node per line."),
    subcommand("SHARDS", Exactly(2), Place::Connection, ALWAYS)
        .tips(&[NondeterministicOutput])
        .docs("7.0.0", "Lists each node as a shard, with the slots that it leads."),
    subcommand("SLOTS", Exactly(2), Place::Connection, ALWAYS)
        .tips(&[NondeterministicOutput])
        .docs("3.0.0", "Lists slot ranges with the addresses that serve them."),
    subcommand("ADDSLOTS", AtLeast(3), Place::Control, CLUSTER_ADMIN)
        .also(&[Flags::CHANGES_SLOTS])
        .docs("3.0.0", "Notes slots that this node will lead when it forms a cluster."),
    subcommand("ADDSLOTSRANGE", AtLeast(4), Place::Control, CLUSTER_ADMIN)
        .also(&[Flags::CHANGES_SLOTS])
        .docs("7.0.0", "Notes ranges of slots that this node will lead when it forms a cluster."),
    subcommand("BUMPEPOCH", Exactly(2), Place::Control, CLUSTER_ADMIN)
        .tips(&[NondeterministicOutput])
        .docs("3.0.0", "Reports this node's epoch, which only the config group raises."),
    subcommand("CANCELSLOTMIGRATIONS", Exactly(2), Place::Control, CLUSTER_ADMIN)
        .docs("9.0.0", "Cancels the slot migrations from this node."),
    subcommand("DELSLOTS", AtLeast(3), Place::Control, CLUSTER_ADMIN)
        .also(&[Flags::CHANGES_SLOTS])
        .docs("3.0.0", "Takes back slots that CLUSTER ADDSLOTS has noted."),
    subcommand("DELSLOTSRANGE", AtLeast(4), Place::Control, CLUSTER_ADMIN)
        .also(&[Flags::CHANGES_SLOTS])
        .docs("7.0.0", "Takes back ranges of slots that CLUSTER ADDSLOTS has noted."),
    subcommand("FLUSHSLOTS", Exactly(2), Place::Control, CLUSTER_ADMIN)
        .also(&[Flags::CHANGES_SLOTS])
        .docs("3.0.0", "Takes back all slots that CLUSTER ADDSLOTS has noted."),
    subcommand("FORGET", Exactly(3), Place::Control, CLUSTER_ADMIN)
        .docs("3.0.0", "Moves the copies of a node that leads no slot, then removes it."),
    subcommand("GETSLOTMIGRATIONS", Exactly(2), Place::Control, CLUSTER_ADMIN)
        .docs("9.0.0", "Lists the running and recent slot migrations from this node."),
    subcommand("MIGRATESLOTS", AtLeast(4), Place::Control, CLUSTER_ADMIN)
        .also(&[Flags::CHANGES_SLOTS])
        .docs("9.0.0", "Starts to hand ranges of this node's slots to other nodes."),
    subcommand("REPLICATE", Exactly(3), Place::Control, CLUSTER_ADMIN)
        .also(&[Flags::CHANGES_SLOTS])
        .docs("3.0.0", "Gives this node a copy of every slot that another node leads."),
    subcommand("RESET", AtLeast(2), Place::Control, &[Flags::ADMIN, Flags::NOSCRIPT, Flags::STALE])
        .also(&[Flags::CHANGES_SLOTS])
        .docs("3.0.0", "Confirms that this node is in no cluster, and takes back its noted slots."),
    subcommand("SAVECONFIG", Exactly(2), Place::Control, CLUSTER_ADMIN)
        .docs("3.0.0", "Replies OK, because every change of the cluster is stored at once."),
    subcommand("SET-CONFIG-EPOCH", Exactly(3), Place::Control, CLUSTER_ADMIN)
        .docs("3.0.0", "Replies OK on a lone node. The config group assigns the epochs."),
    subcommand("SETSLOT", AtLeast(4), Place::Control, CLUSTER_ADMIN)
        .also(&[Flags::CHANGES_SLOTS])
        .docs("3.0.0", "Hands a slot to another node."),
    subcommand("SLOT-STATS", AtLeast(4), Place::Control, STALE)
        .tips(&[NondeterministicOutput, ToAllShards])
        .docs("8.2.0", "Counts the keys of each slot that this node leads."),
    subcommand("HELP", Exactly(2), Place::Connection, ALWAYS).docs("5.0.0", "Explains how to use CLUSTER."),
];

const CAROUSEL: &[SubcommandSpec] = &[
    subcommand("CREATE", AtLeast(3), Place::Control, ADMIN)
        .docs("0.1.0", "Founds a cluster of this node and others."),
    subcommand("ADDNODE", AtLeast(3), Place::Control, ADMIN).docs("0.1.0", "Takes a node into the cluster."),
    subcommand("REBALANCE", AtLeast(2), Place::Control, ADMIN)
        .docs("0.1.0", "Moves slots until every node has its share, or shows what would move."),
    subcommand("REMOVENODE", AtLeast(3), Place::Control, ADMIN)
        .docs("0.1.0", "Moves a node's copies to other nodes, then ends its membership."),
    subcommand("SETWEIGHT", AtLeast(4), Place::Control, ADMIN)
        .docs("0.1.0", "Sets a node's weight and moves slots to match."),
    subcommand("MIGRATE", AtLeast(4), Place::Control, ADMIN)
        .docs("0.1.0", "Makes a node the primary of some slots."),
    subcommand("BANDWIDTH", AtLeast(2), Place::Control, ADMIN)
        .docs("0.1.0", "Sets or returns the bandwidth limit of slot moves."),
    subcommand("RECOVERCONFIG", AtLeast(3), Place::Control, ADMIN)
        .docs("0.1.0", "Restarts the config group on this node after most voters are lost."),
    subcommand("STATUS", Exactly(2), Place::Control, ADMIN)
        .docs("0.1.0", "Returns the cluster as this node sees it."),
    subcommand("QUORUM", AtLeast(2), Place::Control, ADMIN)
        .docs("0.1.0", "Sets or returns the number of copies and the write and read quorums."),
    subcommand("FAILOVER", AtLeast(3), Place::Control, ADMIN)
        .docs("0.1.0", "Moves a node's primary slots to other copies."),
    subcommand("SLOTS", Exactly(2), Place::Control, ADMIN)
        .docs("0.1.0", "Returns the replica set of every slot."),
    subcommand("DIGEST", Exactly(4), Place::Control, ADMIN)
        .docs("0.1.0", "Returns digests of this node's copies of a range of slots."),
    subcommand("READSLOT", AtLeast(4), Place::Control, ADMIN)
        .docs("0.1.0", "Reads a slot in steps, for a backup."),
    subcommand("REVISION", Exactly(4), Place::Control, ADMIN)
        .docs("0.1.0", "Raises a slot's revision above a number, after a restore."),
    subcommand("TOP", AtLeast(2), Place::Control, ADMIN)
        .docs("0.1.0", "Returns the busiest and largest keys and slots of the cluster."),
    subcommand("DATABASE", AtLeast(2), Place::Control, ADMIN)
        .docs("0.1.0", "Lists the databases, or changes their mode or the cluster's."),
    subcommand("PREFIXES", AtLeast(2), Place::Control, ADMIN).docs(
        "0.5.0",
        "Returns the sizes of the key prefixes of unsharded databases, and how they are used together.",
    ),
    subcommand("COMPRESSION", Exactly(2), Place::Control, ADMIN)
        .docs("0.6.0", "Estimates the memory that compression would save on this node."),
    subcommand("LOCKS", AtLeast(2), Place::Control, ADMIN)
        .docs("0.5.0", "Returns a page of the cluster's locks, with their holders and waiters."),
    subcommand("SETTINGS", AtLeast(2), Place::Control, ADMIN)
        .docs("0.1.0", "Changes or returns the settings that the cluster stores for all nodes."),
    subcommand("ROTATESECRET", Exactly(2), Place::Control, ADMIN)
        .docs("0.7.0", "Replaces the secret that the cluster has made for its peer port."),
    subcommand("FEED", AtLeast(2), Place::Control, ADMIN)
        .docs("0.1.0", "Returns a shard's committed records, or lists the shards."),
    subcommand("CUT", AtLeast(2), Place::Control, ADMIN)
        .docs("0.1.0", "Returns the position of every slot at one moment."),
    subcommand("INDEXES", Exactly(2), Place::Control, ADMIN)
        .docs("0.1.0", "Returns the definitions of all search indexes."),
    subcommand("SETINDEXES", Exactly(3), Place::Control, ADMIN)
        .docs("0.1.0", "Replaces the definitions of all search indexes."),
    subcommand("STANDBY", AtLeast(4), Place::Control, ADMIN)
        .docs("0.1.0", "Closes a slot to clients' writes, gives it another cluster's changes, or opens it."),
];
