//! The commands as data: everything about a command that is not its execution.
//!
//! One row per command: in the file of its group. From these rows come the arity check,
//! the keys and with them the slot and shard, whether a write needs a quorum, and the replies of `COMMAND`.
//! The facts are those of Redis 7.2 where the command exists there, and otherwise those of Redis 8 or Valkey.

mod arguments;
mod bitmaps;
mod conditional;
pub mod coordination;
mod coverage;
mod docs;
mod entries;
mod extensions;
mod flags;
mod generic;
mod geo;
mod group;
mod hash_expiry;
mod hashes;
mod hyperloglog;
mod key_descriptions;
mod key_specs;
mod keys;
mod lists;
mod lookup;
#[cfg(test)]
mod manual_tests;
mod operators;
mod pubsub;
mod scripting;
mod search;
mod server;
mod sets;
mod sorted_sets;
mod streams;
mod strings;
#[cfg(test)]
mod tests;
mod tips;
mod transactions;

use std::iter::{Chain, StepBy};
use std::ops::Range;

use crate::resp::Argv;
pub use arguments::{Argument, Times, arguments_of};
pub use coverage::{Coverage, Scoped};
pub use docs::{Change, complexity_of, deprecation_of, doc_flags_of, history_of};
pub use entries::{ENTRY_COUNT, EntryId};
pub use flags::Flags;
pub use group::Group;
pub use key_descriptions::{KeyDescription, SearchStep, SearchValue};
pub use key_specs::{KeyAccess, KeyPlaces, KeySpec};
pub use keys::{KeyOption, Keys};
pub use lookup::lookup;
pub use tips::Tip;

/// How many arguments a command takes, its name included.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Arity {
    /// No more and no fewer.
    Exactly(u8),
    /// So many or more.
    AtLeast(u8),
}

impl Arity {
    /// Whether a request of `argc` arguments, the name included, fits.
    #[inline]
    pub const fn fits(self, argc: usize) -> bool {
        match self {
            Self::Exactly(count) => argc == count as usize,
            Self::AtLeast(count) => argc >= count as usize,
        }
    }

    /// As `COMMAND` shows it: negative for "or more".
    pub const fn signed(self) -> i64 {
        match self {
            Self::Exactly(count) => count as i64,
            Self::AtLeast(count) => -(count as i64),
        }
    }
}

/// Where a command executes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place {
    /// On the connection's own thread: it needs only the connection and the node's published facts.
    Connection,
    /// On the shard that owns its key or keys.
    Key,
    /// On the shard named by a slot argument or a SCAN cursor.
    Slot,
    /// On every shard; the answers are merged.
    AllShards,
    /// On the node's control thread, or for a search on all shards of the cluster. The answer comes later.
    Control,
    /// On the shard that owns its keys, as soon as one of them has what it asks for.
    Blocking,
    /// On the shards that own its keys and, meanwhile, on another server.
    Remote,
    /// In the connection's loop: it is about the requests before and after it.
    Transaction,
}

/// How the answers of several shards become one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Merge {
    /// There is only ever one: keys on several shards are refused.
    None,
    /// The sum of integers (DEL, EXISTS, DBSIZE).
    Sum,
    /// `+OK` when all said so (MSET, FLUSHALL).
    Ok,
    /// An array with one element per key, in the order of the keys (MGET).
    PerKey,
    /// The arrays' elements, one after the other (KEYS).
    Concat,
    /// Any one that is not null, or null (RANDOMKEY).
    Any,
}

macro_rules! command_ids {
    ($($name:ident)*) => {
        /// Names a command, for `match` and as an index: the position of its row in [`all`].
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[repr(u16)]
        #[allow(missing_docs, reason = "each is documented by the summary of its row")]
        pub enum CommandId { $($name),* }

        /// How many commands there are.
        pub const COMMAND_COUNT: usize = [$(CommandId::$name),*].len();
    };
}

command_ids! {
    Get Set MGet MSet MSetNx SetNx SetEx PSetEx GetSet GetDel GetEx SetRange GetRange Substr Append StrLen
    Incr Decr IncrBy DecrBy IncrByFloat Lcs
    LPush RPush LPushX RPushX LPop RPop LLen LRange LIndex LSet LInsert LRem LTrim LPos LMove RPopLPush LMPop
    BLPop BRPop BLMove BRPopLPush BLMPop
    SetBit GetBit BitCount BitPos BitOp BitField BitFieldRo
    Del Unlink Exists Type Expire PExpire ExpireAt PExpireAt Ttl PTtl ExpireTime PExpireTime Persist
    Scan Keys DbSize FlushAll FlushDb Touch RandomKey Object Memory
    Sort SortRo
    Copy Rename RenameNx Dump Restore RestoreAsking Move SwapDb Migrate
    HSet HSetNx HMSet HGet HMGet HGetAll HDel HLen HStrLen HExists HKeys HVals HIncrBy HIncrByFloat HRandField HScan
    SAdd SRem SIsMember SMIsMember SCard SMembers SPop SRandMember SMove SInter SInterCard SInterStore SUnion SUnionStore SDiff SDiffStore SScan
    ZAdd ZRem ZScore ZMScore ZIncrBy ZCard ZCount ZLexCount ZRange ZRangeStore ZRangeByScore ZRevRangeByScore ZRangeByLex ZRevRangeByLex ZRevRange ZRank
    ZRevRank ZRemRangeByRank ZRemRangeByScore ZRemRangeByLex ZPopMin ZPopMax ZMPop ZRandMember ZScan
    ZUnion ZInter ZDiff ZUnionStore ZInterStore ZDiffStore ZInterCard
    BZPopMin BZPopMax BZMPop
    Multi Exec Discard Watch Unwatch
    Ping Echo Quit Reset Hello Auth Select Client Command Config Info Time
    ReadOnly ReadWrite Asking Cluster Save BgSave BgRewriteAof LastSave Shutdown Carousel
    Monitor SlowLog Latency Debug LolWut Role ReplicaOf SlaveOf Failover Wait WaitAof Acl
    ClusterScan
    Eval EvalSha EvalRo EvalShaRo FCall FCallRo Script Function
    Subscribe Unsubscribe PSubscribe PUnsubscribe SSubscribe SUnsubscribe Publish SPublish PubSub
    XAdd XLen XRange XRevRange XDel XTrim XSetId XRead XReadGroup XAck XPending XClaim XAutoClaim XGroup XInfo XDelEx
    XAckDel
    PfAdd PfCount PfMerge
    GeoAdd GeoPos GeoDist GeoHash GeoSearch GeoSearchStore GeoRadius GeoRadiusRo GeoRadiusByMember GeoRadiusByMemberRo
    HExpire HPExpire HExpireAt HPExpireAt HTtl HPTtl HExpireTime HPExpireTime HPersist HGetEx HSetEx HGetDel
    DelEx DelIfEq MSetEx Digest
    CoOpen CoPing CoClose CoPut CoGet CoWatch CoExec CoLock CoUnlock CoWait CoPoll CoCancel
    JsonSet JsonGet JsonMSet JsonMGet JsonMerge JsonDel JsonForget JsonClear JsonToggle
    JsonNumIncrBy JsonNumMultBy JsonNumPowBy JsonStrAppend JsonStrLen JsonArrAppend JsonArrInsert JsonArrPop JsonArrTrim
    JsonArrIndex JsonArrLen JsonObjKeys JsonObjLen JsonType JsonResp
    BfReserve BfAdd BfMAdd BfInsert BfExists BfMExists BfCard BfInfo BfScanDump
    BfLoadChunk
    CfReserve CfAdd CfAddNx CfInsert CfInsertNx CfExists CfMExists CfCount CfDel
    CfInfo CfScanDump CfLoadChunk
    CmsInitByDim CmsInitByProb CmsIncrBy CmsQuery CmsMerge CmsInfo
    TopKReserve TopKAdd TopKIncrBy TopKQuery TopKCount TopKList TopKInfo
    TDigestCreate TDigestReset TDigestAdd TDigestMerge TDigestMin TDigestMax TDigestQuantile TDigestCdf TDigestRank
    TDigestRevRank TDigestByRank TDigestByRevRank TDigestTrimmedMean TDigestInfo
    JsonDebug Module
    FtCreate FtAlter FtDropIndex FtAliasAdd FtAliasUpdate FtAliasDel FtList FtInfo FtSearch FtAggregate FtCursor
    FtTagVals FtConfig FtHybrid
    IncrEx XNack XCfgSet
}

impl CommandId {
    /// The command's position in [`all`].
    #[inline]
    pub const fn index(self) -> usize {
        self as usize
    }

    /// The command's row.
    #[inline]
    pub fn spec(self) -> &'static CommandSpec {
        &TABLE[self as usize]
    }
}

/// One command.
#[derive(Clone, Copy, Debug)]
pub struct CommandSpec {
    /// Names it in code.
    pub id: CommandId,
    /// Names it in requests, in upper case.
    pub name: &'static str,
    /// Arguments it takes.
    pub arity: Arity,
    /// Which of them are keys.
    pub keys: Keys,
    /// What it does and when it is allowed.
    pub flags: Flags,
    /// Where it executes; see [`Self::place_for`].
    pub place: Place,
    /// How several shards' answers become one.
    pub merge: Merge,
    /// See [`Self::coverage_for`].
    coverage: Coverage,
    /// Its chapter in the documentation: `string`, `generic`, ...
    pub group: &'static str,
    /// The same as a type.
    group_id: Group,
    /// The version of Redis that had it first; of Carousel for its own.
    pub since: &'static str,
    /// One sentence.
    pub summary: &'static str,
    /// What it does to its keys, if that is not what its flags suggest; see [`Self::key_specs`].
    access: &'static [KeyAccess],
    /// Hints that do not follow from how it executes; see [`Self::all_tips`].
    tips: &'static [Tip],
    /// Its subcommands; empty where the second argument is none.
    pub subcommands: &'static [SubcommandSpec],
}

/// Starts a row with the facts that every command has.
const fn command(
    id: CommandId,
    name: &'static str,
    arity: Arity,
    keys: Keys,
    place: Place,
    flags: &[Flags],
) -> CommandSpec {
    CommandSpec {
        id,
        name,
        arity,
        keys,
        flags: Flags::all_of(flags),
        place,
        merge: Merge::None,
        coverage: Coverage::Own,
        group: "",
        since: "",
        summary: "",
        access: &[],
        tips: &[],
        subcommands: &[],
        // `table` sets it.
        group_id: Group::Generic,
    }
}

impl CommandSpec {
    /// Whether a request of `argc` arguments, the name included, has enough, not too many, and a value for each key.
    #[inline]
    pub const fn arity_ok(&self, argc: usize) -> bool {
        self.arity.fits(argc)
            && (self.keys.step < 2 || self.keys.count_at > 0 || self.keys.groups_are_whole(argc))
    }

    /// The indices of the keys in a request.
    #[inline]
    pub fn key_indices(&self, argv: Argv<'_>) -> Chain<StepBy<Range<usize>>, Range<usize>> {
        match self.keys.first {
            // Most commands have one key, and this needs no division by the step.
            first @ 1.. if self.keys.is_one() => {
                (0..0).step_by(1).chain(first as usize..argv.len().min(first as usize + 1))
            }
            _ => self.keys.indices(argv.len(), |index| argv.get(index)),
        }
    }

    /// The subcommand of that name, in any case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static SubcommandSpec> {
        self.subcommands.iter().find(|sub| sub.name.as_bytes().eq_ignore_ascii_case(name))
    }

    /// The subcommands that it is known for. Those of DEBUG are nobody's business: its row has only what executes
    /// elsewhere than on the connection.
    pub const fn shown_subcommands(&self) -> &'static [SubcommandSpec] {
        if matches!(self.id, CommandId::Debug) { &[] } else { self.subcommands }
    }

    /// Where this request executes: where its subcommand says, if it has a known one.
    #[inline]
    pub fn place_for(&self, argv: Argv<'_>) -> Place {
        if self.subcommands.is_empty() || argv.len() < 2 {
            return self.place;
        }
        self.subcommand(argv.get(1)).map_or(self.place, |sub| sub.place)
    }

    /// What this request does and when it is allowed: as its subcommand says, if it has a known one.
    #[inline]
    pub fn flags_for(&self, argv: Argv<'_>) -> Flags {
        if self.subcommands.is_empty() || argv.len() < 2 {
            return self.flags;
        }
        self.subcommand(argv.get(1)).map_or(self.flags, |sub| sub.flags)
    }

    /// The nodes that this request concerns, for a client that sees the cluster as one server.
    #[inline]
    pub fn coverage_for(&self, argv: Argv<'_>) -> Coverage {
        if self.subcommands.is_empty() || argv.len() < 2 {
            return self.coverage;
        }
        self.subcommand(argv.get(1)).and_then(|sub| sub.coverage).unwrap_or(self.coverage)
    }

    /// Whether it has the flag [`Flags::WRITE`].
    #[inline]
    pub const fn is_write(&self) -> bool {
        self.flags.contains(Flags::WRITE)
    }

    /// Whether it runs a script or a function.
    #[inline]
    pub const fn is_script(&self) -> bool {
        self.flags.contains(Flags::SCRIPT)
    }

    /// Whether it writes, or is a script that may.
    #[inline]
    pub const fn may_write(&self) -> bool {
        self.is_write() || self.is_script() && !self.flags.contains(Flags::READONLY)
    }

    /// Whether it publishes a message.
    #[inline]
    pub const fn is_publish(&self) -> bool {
        self.flags.contains(Flags::PUBLISH)
    }

    /// Whether it only reads search indexes. `FT.CURSOR` does not count, because a cursor belongs to one node.
    #[inline]
    pub const fn is_query(&self) -> bool {
        matches!(self.group_id, Group::Search) && self.flags.contains(Flags::READONLY)
    }

    /// The categories that `COMMAND` and ACLs show, such as `@read`.
    pub fn acl_categories(&self) -> impl Iterator<Item = &'static str> {
        let others: &[_] = match self.id {
            CommandId::Sort | CommandId::SortRo => &["@set", "@sortedset", "@list"],
            _ => &[],
        };
        // Containers leave it to their subcommands, as in Redis.
        let subject = self.subject().filter(|_| !self.is_container());
        // A read-only script is still a script: permission to read does not cover it.
        let is_script = self.group_id == Group::Scripting;
        let implied =
            self.shown_flags().acl_categories().filter(move |name| !(is_script && *name == "@read"));
        implied.chain(subject).chain(others.iter().copied())
    }

    /// The flags that `COMMAND` shows. For XGROUP and XINFO only the subcommands show any.
    pub const fn shown_flags(&self) -> Flags {
        if matches!(self.id, CommandId::XGroup | CommandId::XInfo) { Flags::NONE } else { self.flags }
    }

    /// Whether what [`Self::keys`] names is only routed like a key: a sharded channel, or the cursor of CLUSTERSCAN.
    pub const fn routes_by_other_than_keys(&self) -> bool {
        matches!(
            self.id,
            CommandId::ClusterScan | CommandId::SSubscribe | CommandId::SUnsubscribe | CommandId::SPublish
        )
    }

    /// The categories of one of its subcommands.
    pub fn acl_categories_of(&self, sub: &SubcommandSpec) -> impl Iterator<Item = &'static str> {
        sub.flags.acl_categories().chain(self.subject())
    }

    /// The category of what it is about, as opposed to what it does.
    fn subject(&self) -> Option<&'static str> {
        match (self.id, self.group_id) {
            (CommandId::DbSize | CommandId::FlushAll | CommandId::FlushDb | CommandId::SwapDb, _)
            | (CommandId::RestoreAsking | CommandId::ClusterScan, _) => Some("@keyspace"),
            (CommandId::Command | CommandId::ReadOnly | CommandId::ReadWrite, _) => Some("@connection"),
            (CommandId::Asking | CommandId::Wait | CommandId::WaitAof, _) => Some("@connection"),
            (CommandId::Sort | CommandId::SortRo, _) => None,
            (_, Group::String) => Some("@string"),
            (_, Group::List) => Some("@list"),
            (_, Group::Hash) => Some("@hash"),
            (_, Group::Set) => Some("@set"),
            (_, Group::SortedSet) => Some("@sortedset"),
            (_, Group::Bitmap) => Some("@bitmap"),
            (_, Group::Stream) => Some("@stream"),
            (_, Group::HyperLogLog) => Some("@hyperloglog"),
            (_, Group::Geo) => Some("@geo"),
            (_, Group::Coordination) => Some("@coordination"),
            (_, Group::Search) => Some("@search"),
            (_, Group::Scripting) => Some("@scripting"),
            (_, Group::Generic) => Some("@keyspace"),
            (_, Group::Transactions) => Some("@transaction"),
            (_, Group::Connection) => Some("@connection"),
            _ => extensions::CATEGORIES
                .iter()
                .find(|(group, _)| *group == self.group_id)
                .map(|(_, category)| *category),
        }
    }

    /// Whether it does nothing without a subcommand.
    pub const fn is_container(&self) -> bool {
        !self.subcommands.is_empty() && !self.arity.fits(1)
    }

    /// Adds flags to those that the row shares with others.
    const fn also(mut self, flags: &[Flags]) -> Self {
        self.flags = Flags::all_of(&[self.flags, Flags::all_of(flags)]);
        self
    }

    const fn covers(mut self, coverage: Coverage) -> Self {
        self.coverage = coverage;
        self
    }

    const fn merge(mut self, merge: Merge) -> Self {
        self.merge = merge;
        self
    }

    const fn access(mut self, access: &'static [KeyAccess]) -> Self {
        self.access = access;
        self
    }

    const fn tips(mut self, tips: &'static [Tip]) -> Self {
        self.tips = tips;
        self
    }

    const fn group(mut self, group: &'static str) -> Self {
        self.group = group;
        self
    }

    const fn docs(mut self, since: &'static str, summary: &'static str) -> Self {
        self.since = since;
        self.summary = summary;
        self
    }

    const fn subcommands(mut self, subcommands: &'static [SubcommandSpec]) -> Self {
        self.subcommands = subcommands;
        self
    }
}

/// One subcommand, such as `CLIENT SETNAME`.
#[derive(Clone, Copy, Debug)]
pub struct SubcommandSpec {
    /// Its own name, in upper case.
    pub name: &'static str,
    /// Arguments it takes, both names included.
    pub arity: Arity,
    /// Which of them are keys, counted from the command's name.
    pub keys: Keys,
    /// What it does to them.
    access: &'static [KeyAccess],
    /// What it does and when it is allowed.
    pub flags: Flags,
    /// Where it executes.
    pub place: Place,
    /// `None` if it is that of its command.
    coverage: Option<Coverage>,
    /// The version of Redis that had it first; of Carousel for its own.
    pub since: &'static str,
    /// One sentence.
    pub summary: &'static str,
    /// Hints for clients of several nodes.
    pub tips: &'static [Tip],
    /// A hint for which [`Tip`] has no variant; see [`Self::tip_names`].
    response_policy: Option<&'static str>,
}

/// Starts a row with the facts that every subcommand has.
const fn subcommand(name: &'static str, arity: Arity, place: Place, flags: &[Flags]) -> SubcommandSpec {
    SubcommandSpec {
        name,
        arity,
        keys: Keys::NONE,
        access: &[],
        flags: Flags::all_of(flags),
        place,
        coverage: None,
        since: "",
        summary: "",
        tips: &[],
        response_policy: None,
    }
}

impl SubcommandSpec {
    /// Adds flags to those that the row shares with others.
    const fn also(mut self, flags: &[Flags]) -> Self {
        self.flags = Flags::all_of(&[self.flags, Flags::all_of(flags)]);
        self
    }

    const fn covers(mut self, coverage: Coverage) -> Self {
        self.coverage = Some(coverage);
        self
    }

    const fn response_policy(mut self, tip: &'static str) -> Self {
        self.response_policy = Some(tip);
        self
    }

    const fn keys(mut self, keys: Keys, access: &'static [KeyAccess]) -> Self {
        self.keys = keys;
        self.access = access;
        self
    }

    const fn tips(mut self, tips: &'static [Tip]) -> Self {
        self.tips = tips;
        self
    }

    const fn docs(mut self, since: &'static str, summary: &'static str) -> Self {
        self.since = since;
        self.summary = summary;
        self
    }
}

/// All commands, in the order of [`CommandId`].
pub fn all() -> &'static [CommandSpec] {
    &TABLE
}

static TABLE: [CommandSpec; COMMAND_COUNT] = table();

/// The rows of all files; that they are in the order of [`CommandId`] is checked when this is compiled.
const fn table() -> [CommandSpec; COMMAND_COUNT] {
    // Each list comes with the group of those rows that name none.
    let files = [
        ("string", strings::ROWS),
        ("list", lists::ROWS),
        ("bitmap", bitmaps::ROWS),
        ("generic", generic::ROWS),
        ("hash", hashes::ROWS),
        ("set", sets::ROWS),
        ("sorted-set", sorted_sets::ROWS),
        ("transactions", transactions::ROWS),
        ("server", server::ROWS),
        ("server", operators::ROWS),
        ("cluster", generic::CLUSTER_ROWS),
        ("scripting", scripting::ROWS),
        ("pubsub", pubsub::ROWS),
        ("stream", streams::ROWS),
        ("hyperloglog", hyperloglog::ROWS),
        ("geo", geo::ROWS),
        ("hash", hash_expiry::ROWS),
        ("string", conditional::ROWS),
        (coordination::GROUP, coordination::ROWS),
        ("json", extensions::ROWS),
        ("json", extensions::CONTAINERS),
        ("search", search::ROWS),
        ("string", strings::LAST_ROWS),
        ("stream", streams::LAST_ROWS),
    ];
    let mut table = [strings::ROWS[0]; COMMAND_COUNT];
    let mut file = 0;
    let mut count = 0;
    while file < files.len() {
        let (group, rows) = files[file];
        let mut row = 0;
        while row < rows.len() {
            assert!(rows[row].id as usize == count, "rows are in the order of CommandId");
            let spec = if rows[row].group.is_empty() { rows[row].group(group) } else { rows[row] };
            table[count] = CommandSpec { group_id: Group::named(spec.group), ..spec };
            row += 1;
            count += 1;
        }
        file += 1;
    }
    assert!(count == COMMAND_COUNT, "every CommandId has a row");
    table
}
