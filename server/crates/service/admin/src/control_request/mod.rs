//! What connections and shards ask of the control thread.

pub mod acl;
pub mod function;
mod locks;
mod settings;

pub use acl::AclRequest;
use carousel_cluster::config::{IndexChange, SlotRange, WantedModes};
use carousel_cluster::controller::Event;
use carousel_cluster::limits::{BANDWIDTH_MIN, REPLICAS_SETTING_MAX, WEIGHT_MAX};
use carousel_protocol::SlotId;
use carousel_protocol::balance::{Measure, TOP_COUNT_MAX};
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::mode_change::FollowedLayout;
use carousel_protocol::prefixes::{DatabaseRules, PREFIXES_MAX, Rule};
use carousel_protocol::resp::{Argv, Version};
use carousel_settings::SettingsChange;
pub use function::FunctionRequest;
use futures::channel::oneshot;
pub use locks::{LockCursor, LocksRequest};
pub use settings::SettingsRequest;

pub use crate::cluster::meet::JoinRequest;
use crate::cluster::request::ClusterRequest;

/// The entries of each list of `CAROUSEL TOP`.
pub const TOP_COUNT_DEFAULT: usize = 10;

/// The subcommand of `CAROUSEL` with which nodes call each other. It needs no login, because it carries its own proof.
pub const NODE_CALL: &str = "NODECALL";

/// A message to the control thread.
pub enum ToControl {
    /// A client's request; the answer is a bulk string, or an error with its code.
    Request {
        /// What is asked.
        request: ControlRequest,
        /// Gets the answer.
        reply: oneshot::Sender<Result<String, String>>,
    },
    /// Something that a shard has prepared for the config group.
    Controller(Event),
    /// A shard's log failed for good.
    LogFailed,
}

/// A request that only the control thread can answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ControlRequest {
    /// `CAROUSEL CREATE [REPLICAS n] [WRITE-QUORUM w] host:port...`
    Create(Vec<String>, QuorumOptions),
    /// `CAROUSEL QUORUM [REPLICAS n] [WRITE-QUORUM w] [READ-QUORUM r | DEFAULT]`
    Quorum(QuorumOptions),
    /// `CAROUSEL FAILOVER node [ACCEPT-DATA-LOSS]`
    Failover {
        /// The node's id or address.
        node: String,
        /// Recover slots that are down from whatever copies are left.
        accept_data_loss: bool,
    },
    /// `CAROUSEL SLOTS`
    Slots,
    /// `CAROUSEL DIGEST first last`
    Digest(SlotRange),
    /// `CAROUSEL ADDNODE host:port`
    AddNode(String),
    /// `CAROUSEL REBALANCE [DRYRUN]`
    Rebalance {
        /// Only say what would be done.
        dry_run: bool,
    },
    /// `CAROUSEL REBALANCE REGROUP [DRYRUN]`
    Regroup {
        /// Only say what would be done.
        dry_run: bool,
    },
    /// `CAROUSEL REBALANCE WITH host:port... DRYRUN`
    PlanWith(Vec<String>),
    /// `CAROUSEL REBALANCE BY MEMORY | LOAD [DRYRUN]`
    RebalanceBy {
        /// What to even out.
        by: Measure,
        /// Only say what would be done.
        dry_run: bool,
    },
    /// `CAROUSEL TOP [count]`
    Top(usize),
    /// `CAROUSEL COMPRESSION`
    Compression,
    /// `CAROUSEL TOP COSTS`
    ShardingCosts,
    /// The last minutes of every member, for the web console.
    History,
    /// `CAROUSEL ADDNODE host:port REBALANCE | REPLACE node [DRYRUN]`
    AddNodeAndMove {
        /// The new node.
        address: String,
        /// Id or address of the member that it replaces.
        replace: Option<String>,
        /// Only say what would be done.
        dry_run: bool,
    },
    /// `CAROUSEL REMOVENODE node [FORCE] [ALLOW-FEWER-COPIES] [DRYRUN]`
    RemoveNode(String, RemoveOptions),
    /// `CAROUSEL SETWEIGHT node weight | DEFAULT [DRYRUN]`
    SetWeight {
        /// The node's id or address.
        node: String,
        /// `None` for the node's own setting.
        weight: Option<u32>,
        /// Only say what would be done.
        dry_run: bool,
    },
    /// `CAROUSEL MIGRATE ranges node [DRYRUN]`
    Migrate {
        /// The slots, in order.
        slots: Vec<SlotRange>,
        /// Id or address of their new primary.
        to: String,
        /// Only say what would be done.
        dry_run: bool,
    },
    /// `CAROUSEL REBALANCE CANCEL`
    CancelRebalance,
    /// `CAROUSEL BANDWIDTH [bytes-per-second]`
    Bandwidth(Option<u64>),
    /// `CAROUSEL BANDWIDTH bytes-per-second IFEQ expected`
    ReplaceBandwidth {
        /// The limit that must be in force.
        expected: u64,
        /// The new one.
        limit: u64,
    },
    /// `CAROUSEL RECOVERCONFIG ACCEPT-DATA-LOSS [DRYRUN]`
    RecoverConfig {
        /// Only say what would be done.
        dry_run: bool,
    },
    /// `CAROUSEL SETTINGS [SET name value... | UNSET name...]`
    Settings(SettingsRequest),
    /// `CAROUSEL ROTATESECRET`
    RotateSecret,
    /// `CAROUSEL NODECALL [call]`: a challenge, or a request that another node has signed with the password.
    NodeCall(Option<String>),
    /// `CAROUSEL DATABASE [STANDALONE | SHARDED | SHARD number... [ONLY | EXCEPT count prefix...] | UNSHARD number[:slot]...] [EVICT] [DRYRUN]`
    Databases {
        /// Which of their keys are to be spread.
        rule: Rule,
        /// The default only lists the databases. A mode of the cluster applies to all of them.
        wanted: WantedModes,
        /// A full cache may evict keys for the change.
        may_evict: bool,
        /// Only check whether the change could begin.
        dry_run: bool,
    },
    /// `CAROUSEL DATABASE CHANGE`: the running change of mode
    ModeChange,
    /// `CAROUSEL DATABASE CANCEL`
    CancelModeChange,
    /// `CAROUSEL DATABASE FOLLOW json [json]`, with the `homes` and the `change` of a cut of a standby's source, and then its rules
    FollowModes(Box<(FollowedLayout, Option<DatabaseRules>)>),
    /// `CAROUSEL PREFIXES [prefix...]`
    Prefixes(Vec<String>),
    /// `CAROUSEL LOCKS [cursor] [COUNT n]`
    Locks(LocksRequest),
    /// `CAROUSEL DATABASE PAUSE`
    PauseStandby,
    /// `CAROUSEL CREATE STANDALONE`, followed by the arguments of [`Self::Create`]
    CreateStandalone(Vec<String>, QuorumOptions),
    /// `CAROUSEL FEED`
    FeedSources,
    /// `CAROUSEL CUT [ARCHIVE | STANDBY unix-ms]`, with the last moment that the caller has stored
    Cut(Option<(Follower, u64)>),
    /// `CAROUSEL CUT BACKED-UP unix-ms`: a backup of this moment is complete. It takes no cut.
    BackedUp(u64),
    /// As [`Self::Cut`], with `LAYOUT` at its end
    CutWithLayout(Option<(Follower, u64)>),
    /// Either of those with `RULES` at its end, and whether it has `LAYOUT`
    CutWithRules(Option<(Follower, u64)>, bool),
    /// `CAROUSEL INDEXES`, or a change by `CAROUSEL SETINDEXES`, a search command or a flush
    Indexes(Option<IndexChange>),
    /// `CAROUSEL STATUS`
    Status,
    /// The load of every member, for the web console.
    Activity,
    /// `CAROUSEL PROBE`: a node that is to be joined says who it is.
    Probe,
    /// `CAROUSEL RESERVE milliseconds token`: keep clients out until the node has joined.
    Reserve {
        /// For how long; 0 lets clients in again.
        ms: u64,
        /// Number of the process that lets the node join: only that one can prolong or end it.
        token: u64,
    },
    /// `CLUSTER MEET`, `CAROUSEL SETASIDE`
    Join(JoinRequest),
    /// The other `CLUSTER` subcommands that change or inspect the placement of slots
    Cluster(ClusterRequest),
    /// `SAVE`, `BGSAVE`, `BGREWRITEAOF`
    Save(SaveRequest),
    /// `CONFIG SET` on a port that stands for this node, of what takes more than new values
    Configure(SettingsChange),
    /// `CONFIG SET` on a port that stands for one server.
    ConfigureCluster(SettingsChange),
    /// `CONFIG REWRITE` on all nodes.
    RewriteEverywhere,
    /// `FUNCTION LOAD | DELETE | FLUSH | RESTORE`
    Function(FunctionRequest),
    /// `ACL SETUSER | DELUSER | LOAD | SAVE`
    Acl(AclRequest),
    /// `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE]`
    Shutdown {
        /// Take a checkpoint first; `None`: if the settings ask for any and there is no log.
        save: Option<bool>,
        /// Stop also where it fails.
        force: bool,
        /// Do not hand over slots first.
        now: bool,
    },
}

/// What stores moments of the cluster elsewhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Follower {
    /// `cluster-admin archive`
    Archive,
    /// `cluster-admin standby`
    Standby,
    /// `cluster-admin backup`
    Backup,
}

/// The options of `CAROUSEL REMOVENODE`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RemoveOptions {
    /// The node may be down.
    pub force: bool,
    /// Slots may be left with fewer than W copies.
    pub allow_fewer_copies: bool,
    /// Only say what would be done.
    pub dry_run: bool,
}

/// The quorum settings that a request names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QuorumOptions {
    /// N.
    pub replicas: Option<u8>,
    /// W.
    pub write_quorum: Option<u8>,
    /// R, or `Some(None)` for its default.
    pub read_quorum: Option<Option<u8>>,
}

impl QuorumOptions {
    /// Reads the options at the start of `words`; also returns the other words.
    fn parse(mut words: &[String]) -> Result<(Self, &[String]), String> {
        let mut options = Self::default();
        while let [name, value, rest @ ..] = words {
            let number = || {
                let name = name.to_ascii_lowercase();
                value.parse().map_err(|_| {
                    format!("ERR {name} must be a number from 1 to {REPLICAS_SETTING_MAX}, not '{value}'")
                })
            };
            match name.to_ascii_uppercase().as_str() {
                "REPLICAS" => options.replicas = Some(number()?),
                "WRITE-QUORUM" => options.write_quorum = Some(number()?),
                "READ-QUORUM" if value.eq_ignore_ascii_case("DEFAULT") => options.read_quorum = Some(None),
                "READ-QUORUM" => options.read_quorum = Some(Some(number()?)),
                _ => break,
            }
            words = rest;
        }
        Ok((options, words))
    }
}

/// A request for a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SaveRequest {
    /// `SAVE`: answered when there is one.
    Save,
    /// `BGSAVE [SCHEDULE]`
    BgSave {
        /// After a rewrite of the log, if there is one under way.
        schedule: bool,
    },
    /// `BGSAVE` within a transaction: after whatever is being taken.
    BgSaveLater,
    /// `FLUSHALL`, `DEBUG RELOAD`: answered when there is one that has begun since.
    BegunSince,
    /// `BGREWRITEAOF`
    BgRewriteAof,
}

impl ControlRequest {
    /// The answer is a status, not a bulk string.
    pub fn answers_status(&self) -> bool {
        match self {
            Self::Acl(_) => !self.answers_count(),
            Self::Function(request) => !matches!(request, FunctionRequest::Load { .. }),
            _ => matches!(self, Self::Save(_) | Self::Configure(_) | Self::Join(_)),
        }
    }

    /// The answer is an integer.
    pub fn answers_count(&self) -> bool {
        matches!(self, Self::Acl(AclRequest::DeleteUsers(_)))
    }

    /// Sets the client's protocol, if the answer is an encoded reply. Returns whether it is.
    pub fn encode_answer_in(&mut self, version: Version) -> bool {
        let Self::Cluster(request) = self else { return false };
        request.version = version;
        true
    }

    /// What a request of a client means.
    ///
    /// # Errors
    /// The text of an error reply.
    pub fn parse(spec: &CommandSpec, argv: Argv<'_>) -> Result<Self, String> {
        if let Some(request) = JoinRequest::parse(spec, argv)? {
            return Ok(Self::Join(request));
        }
        match spec.id {
            CommandId::Acl => return AclRequest::parse(argv).map(Self::Acl),
            CommandId::Cluster => return ClusterRequest::parse(argv).map(Self::Cluster),
            CommandId::Function => return FunctionRequest::parse(argv).map(Self::Function),
            CommandId::Shutdown => return parse_shutdown(argv),
            CommandId::Save => return Ok(Self::Save(SaveRequest::Save)),
            CommandId::BgRewriteAof => return Ok(Self::Save(SaveRequest::BgRewriteAof)),
            CommandId::BgSave => {
                return match argv.len() {
                    1 => Ok(Self::Save(SaveRequest::BgSave { schedule: false })),
                    2 if is(argv.get(1), "SCHEDULE") => {
                        Ok(Self::Save(SaveRequest::BgSave { schedule: true }))
                    }
                    _ => Err("ERR syntax error".into()),
                };
            }
            _ => {}
        }
        let sub = argv.get(1);
        let rest: Vec<String> =
            argv.iter().skip(2).map(|arg| String::from_utf8_lossy(arg).into_owned()).collect();
        if let Some(request) = parse_move(sub, &rest)? {
            return Ok(request);
        }
        match rest.as_slice() {
            [first, ..] if is(sub, "CREATE") => {
                let is_standalone = first.eq_ignore_ascii_case("STANDALONE");
                let create = if is_standalone { Self::CreateStandalone } else { Self::Create };
                match QuorumOptions::parse(&rest[usize::from(is_standalone)..])? {
                    (options @ QuorumOptions { read_quorum: None, .. }, nodes @ [_, ..]) => {
                        Ok(create(nodes.into(), options))
                    }
                    _ => Err("ERR syntax error".into()),
                }
            }
            _ if is(sub, "QUORUM") => match QuorumOptions::parse(&rest)? {
                (options, []) => Ok(Self::Quorum(options)),
                _ => Err("ERR syntax error".into()),
            },
            [node] if is(sub, "FAILOVER") => {
                Ok(Self::Failover { node: node.clone(), accept_data_loss: false })
            }
            [node, word] if is(sub, "FAILOVER") && word.eq_ignore_ascii_case("ACCEPT-DATA-LOSS") => {
                Ok(Self::Failover { node: node.clone(), accept_data_loss: true })
            }
            [] if is(sub, "SLOTS") => Ok(Self::Slots),
            [first, last] if is(sub, "DIGEST") => {
                match [first, last].map(|text| text.parse().ok().and_then(SlotId::new)) {
                    [Some(first), Some(last)] if first <= last => Ok(Self::Digest(SlotRange { first, last })),
                    _ => Err("ERR Invalid or out of range slot".into()),
                }
            }
            [address] if is(sub, "ADDNODE") => Ok(Self::AddNode(address.clone())),
            _ if is(sub, "SETTINGS") => SettingsRequest::parse(argv).map(Self::Settings),
            [] if is(sub, "ROTATESECRET") => Ok(Self::RotateSecret),
            [] | [_] if is(sub, NODE_CALL) => Ok(Self::NodeCall(rest.first().cloned())),
            _ if is(sub, "DATABASE")
                && let Some(request) = parse_databases(&rest)? =>
            {
                Ok(request)
            }
            [] if is(sub, "INDEXES") => Ok(Self::Indexes(None)),
            [json] if is(sub, "SETINDEXES") => match serde_json::from_str(json) {
                Ok(all) => Ok(Self::Indexes(Some(IndexChange::ReplaceAll(all)))),
                Err(error) => Err(format!("ERR the indexes are not as CAROUSEL INDEXES gives them: {error}")),
            },
            _ if is(sub, "LOCKS") => LocksRequest::parse(&rest).map(Self::Locks),
            [] if is(sub, "FEED") => Ok(Self::FeedSources),
            _ if is(sub, "PREFIXES") && rest.len() <= PREFIXES_MAX => Ok(Self::Prefixes(rest)),
            [words @ .., last] if is(sub, "CUT") && last.eq_ignore_ascii_case("RULES") => {
                let with_layout = words.last().is_some_and(|word| word.eq_ignore_ascii_case("LAYOUT"));
                Ok(Self::CutWithRules(
                    parse_follower(&words[..words.len() - usize::from(with_layout)])?,
                    with_layout,
                ))
            }
            [word, unix_ms] if is(sub, "CUT") && word.eq_ignore_ascii_case("BACKED-UP") => {
                unix_ms.parse().map(Self::BackedUp).map_err(|_| "ERR syntax error".into())
            }
            [] | [_, _] if is(sub, "CUT") => parse_follower(&rest).map(Self::Cut),
            [words @ .., last] if is(sub, "CUT") && last.eq_ignore_ascii_case("LAYOUT") => {
                parse_follower(words).map(Self::CutWithLayout)
            }
            [] if is(sub, "TOP") => Ok(Self::Top(TOP_COUNT_DEFAULT)),
            [word] if is(sub, "TOP") && word.eq_ignore_ascii_case("COSTS") => Ok(Self::ShardingCosts),
            [count] if is(sub, "TOP") => match count.parse() {
                Ok(count @ 1..=TOP_COUNT_MAX) => Ok(Self::Top(count)),
                _ => Err(format!("ERR the count is a number from 1 to {TOP_COUNT_MAX}")),
            },
            [] if is(sub, "COMPRESSION") => Ok(Self::Compression),
            [] if is(sub, "STATUS") => Ok(Self::Status),
            [] if is(sub, "PROBE") => Ok(Self::Probe),
            [ms, token] if is(sub, "RESERVE") => {
                let number =
                    |text: &str| text.parse().map_err(|_| "ERR value is not an integer or out of range");
                Ok(Self::Reserve { ms: number(ms)?, token: number(token)? })
            }
            _ => Err(format!(
                "ERR unknown subcommand or wrong number of arguments for '{}'. Use cluster-admin, or CAROUSEL CREATE \
                 host:port..., ADDNODE host:port, REBALANCE [DRYRUN], STATUS, QUORUM, FAILOVER node, SLOTS, DIGEST first last, \
                 REMOVENODE node, SETWEIGHT node weight, MIGRATE ranges node, BANDWIDTH, SETTINGS, DATABASE.",
                String::from_utf8_lossy(sub)
            )),
        }
    }
}

/// The words before a final `DRYRUN`, and whether there is one.
fn split_dry_run(words: &[String]) -> (&[String], bool) {
    match words {
        [words @ .., last] if last.eq_ignore_ascii_case("DRYRUN") => (words, true),
        _ => (words, false),
    }
}

/// The follower that a `CAROUSEL CUT` names, with the last moment that it has stored.
fn parse_follower(words: &[String]) -> Result<Option<(Follower, u64)>, String> {
    let [follower, unix_ms] = words else {
        return if words.is_empty() { Ok(None) } else { Err("ERR syntax error".into()) };
    };
    match (&follower.to_ascii_uppercase()[..], unix_ms.parse()) {
        ("ARCHIVE", Ok(unix_ms)) => Ok(Some((Follower::Archive, unix_ms))),
        ("STANDBY", Ok(unix_ms)) => Ok(Some((Follower::Standby, unix_ms))),
        _ => Err("ERR syntax error".into()),
    }
}

/// The arguments of `CAROUSEL DATABASE`; `None` if they have no known form.
fn parse_databases(words: &[String]) -> Result<Option<ControlRequest>, String> {
    match words {
        [word] if word.eq_ignore_ascii_case("CHANGE") => return Ok(Some(ControlRequest::ModeChange)),
        [word] if word.eq_ignore_ascii_case("CANCEL") => return Ok(Some(ControlRequest::CancelModeChange)),
        [word] if word.eq_ignore_ascii_case("PAUSE") => return Ok(Some(ControlRequest::PauseStandby)),
        [word, json, rules @ ..] if word.eq_ignore_ascii_case("FOLLOW") && rules.len() < 2 => {
            let no_layout = |error| format!("ERR that is no layout: {error}");
            let layout = serde_json::from_str(json).map_err(no_layout)?;
            let rules =
                rules.first().map(|json| serde_json::from_str(json)).transpose().map_err(no_layout)?;
            return Ok(Some(ControlRequest::FollowModes(Box::new((layout, rules)))));
        }
        _ => {}
    }
    let (words, rule) = split_rule(words)?;
    let words = &words[..];
    let (words, dry_run) = split_dry_run(words);
    let (words, may_evict) = match words {
        [words @ .., last] if !words.is_empty() && last.eq_ignore_ascii_case("EVICT") => (words, true),
        _ => (words, false),
    };
    let mut wanted = WantedModes::default();
    if let [mode, numbers @ ..] = words {
        (wanted.is_unsharded, wanted.is_standalone) = match (mode.to_ascii_uppercase().as_str(), numbers) {
            ("STANDALONE", []) => (true, Some(true)),
            ("SHARDED", []) => (false, Some(false)),
            ("UNSHARD", [_, ..]) => (true, None),
            ("SHARD", [_, ..]) => (false, None),
            _ => return Ok(None),
        };
        for text in numbers {
            let (number, slot) =
                text.split_once(':').map_or((&text[..], None), |(number, slot)| (number, Some(slot)));
            let number = number.parse().map_err(|_| "ERR DB index is out of range")?;
            wanted.numbers.insert(number);
            if let Some(slot) = slot {
                let slot =
                    slot.parse().ok().and_then(SlotId::new).ok_or("ERR Invalid or out of range slot")?;
                wanted.homes.insert(number, slot);
            }
        }
    }
    let rule = rule.unwrap_or(if wanted.is_unsharded { Rule::NONE } else { Rule::ALL });
    Ok(Some(ControlRequest::Databases { wanted, rule, may_evict, dry_run }))
}

/// Takes `ONLY count prefix...` or `EXCEPT count prefix...` out of the arguments of `CAROUSEL DATABASE SHARD`.
fn split_rule(words: &[String]) -> Result<(Vec<String>, Option<Rule>), String> {
    let is_keyword =
        |word: &String| ["ONLY", "EXCEPT"].iter().any(|keyword| word.eq_ignore_ascii_case(keyword));
    let Some(at) = words.iter().position(is_keyword).filter(|_| words[0].eq_ignore_ascii_case("SHARD"))
    else {
        return Ok((words.into(), None));
    };
    let count = words.get(at + 1).and_then(|count| count.parse().ok()).filter(|count| *count > 0);
    let (prefixes, rest) =
        count.and_then(|count| words[at + 2..].split_at_checked(count)).ok_or("ERR syntax error")?;
    if rest.iter().any(is_keyword) {
        return Err("ERR a database takes either ONLY or EXCEPT, once".into());
    } else if prefixes.iter().any(|prefix| prefix.contains(char::REPLACEMENT_CHARACTER)) {
        return Err("ERR a prefix must be text in UTF-8".into());
    }
    let rule =
        if words[at].eq_ignore_ascii_case("ONLY") { Rule::Only } else { Rule::Except }(prefixes.into());
    Ok(([&words[..at], rest].concat(), Some(rule.checked().map_err(|error| format!("ERR {error}"))?)))
}

/// The subcommands of `CAROUSEL` that move slots or change the membership; `None` for any other.
fn parse_move(sub: &[u8], words: &[String]) -> Result<Option<ControlRequest>, String> {
    let is_word = |word: &String, name| word.eq_ignore_ascii_case(name);
    let (words, dry_run) = split_dry_run(words);
    Ok(Some(match words {
        [] if is(sub, "REBALANCE") => ControlRequest::Rebalance { dry_run },
        [word] if is(sub, "REBALANCE") && is_word(word, "REGROUP") => ControlRequest::Regroup { dry_run },
        [word, addresses @ ..] if is(sub, "REBALANCE") && is_word(word, "WITH") && dry_run => {
            ControlRequest::PlanWith(addresses.to_vec())
        }
        [word, measure] if is(sub, "REBALANCE") && is_word(word, "BY") => {
            let by = match measure.to_ascii_uppercase().as_str() {
                "MEMORY" => Measure::Memory,
                "LOAD" => Measure::Load,
                _ => return Err("ERR a rebalance is by MEMORY or by LOAD".into()),
            };
            ControlRequest::RebalanceBy { by, dry_run }
        }
        [word] if is(sub, "REBALANCE") && is_word(word, "CANCEL") && !dry_run => {
            ControlRequest::CancelRebalance
        }
        [address, word] if is(sub, "ADDNODE") && is_word(word, "REBALANCE") => {
            ControlRequest::AddNodeAndMove { address: address.clone(), replace: None, dry_run }
        }
        [address, word, old] if is(sub, "ADDNODE") && is_word(word, "REPLACE") => {
            ControlRequest::AddNodeAndMove { address: address.clone(), replace: Some(old.clone()), dry_run }
        }
        [node, flags @ ..] if is(sub, "REMOVENODE") => {
            let mut options = RemoveOptions { dry_run, ..RemoveOptions::default() };
            for flag in flags {
                match flag.to_ascii_uppercase().as_str() {
                    "FORCE" => options.force = true,
                    "ALLOW-FEWER-COPIES" => options.allow_fewer_copies = true,
                    "DRYRUN" => options.dry_run = true,
                    _ => return Err("ERR syntax error".into()),
                }
            }
            ControlRequest::RemoveNode(node.clone(), options)
        }
        [node, weight] if is(sub, "SETWEIGHT") => {
            let number = weight.parse().ok().filter(|weight| *weight <= WEIGHT_MAX);
            if number.is_none() && !is_word(weight, "DEFAULT") {
                return Err(format!("ERR a weight is a number from 0 to {WEIGHT_MAX}, not '{weight}'"));
            }
            ControlRequest::SetWeight { node: node.clone(), weight: number, dry_run }
        }
        [slots, to] if is(sub, "MIGRATE") => {
            let slots = SlotRange::parse_list(slots).map_err(|why| format!("ERR {why}"))?;
            ControlRequest::Migrate { slots, to: to.clone(), dry_run }
        }
        [] if is(sub, "BANDWIDTH") && !dry_run => ControlRequest::Bandwidth(None),
        [limit] if is(sub, "BANDWIDTH") && !dry_run => {
            ControlRequest::Bandwidth(Some(parse_bandwidth(limit)?))
        }
        [limit, word, expected] if is(sub, "BANDWIDTH") && is_word(word, "IFEQ") && !dry_run => {
            ControlRequest::ReplaceBandwidth {
                expected: parse_bandwidth(expected)?,
                limit: parse_bandwidth(limit)?,
            }
        }
        [word] if is(sub, "RECOVERCONFIG") && is_word(word, "ACCEPT-DATA-LOSS") => {
            ControlRequest::RecoverConfig { dry_run }
        }
        _ => return Ok(None),
    }))
}

fn parse_bandwidth(text: &str) -> Result<u64, String> {
    text.parse().ok().filter(|bytes| *bytes == 0 || *bytes >= BANDWIDTH_MIN).ok_or_else(|| {
        format!(
            "ERR the bandwidth is 0 for no limit, or at least {BANDWIDTH_MIN} bytes per second, not '{text}'"
        )
    })
}

/// `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] | ABORT`. A stop that has begun cannot be called off.
fn parse_shutdown(argv: Argv<'_>) -> Result<ControlRequest, String> {
    let mut save = false;
    let mut nosave = false;
    let mut now = false;
    let mut force = false;
    let mut abort = false;
    for word in argv.skip(1).iter() {
        match () {
            () if is(word, "SAVE") => save = true,
            () if is(word, "NOSAVE") => nosave = true,
            () if is(word, "NOW") => now = true,
            () if is(word, "FORCE") => force = true,
            () if is(word, "ABORT") => abort = true,
            () => return Err("ERR syntax error".into()),
        }
    }
    if save && nosave || abort && (save || nosave || now || force) {
        return Err("ERR syntax error".into());
    }
    if abort {
        return Err("ERR No shutdown in progress.".into());
    }
    Ok(ControlRequest::Shutdown { save: (save || nosave).then_some(save), force, now })
}

fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}
