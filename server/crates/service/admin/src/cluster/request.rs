//! Parses the `CLUSTER` subcommands that Redis' and Valkey's cluster tools send.

use std::collections::BTreeSet;

use carousel_cluster::config::SlotRange;
use carousel_protocol::SlotId;
use carousel_protocol::resp::{Argv, Version};

const SYNTAX: &str = "ERR syntax error";
/// Slots that `SLOT-STATS ORDERBY` lists without a `LIMIT`.
const STATS_LIMIT_DEFAULT: usize = 16;

/// A request of this module. Its answer is a complete reply in the client's protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterRequest {
    pub command: Command,
    pub version: Version,
}

/// Nodes are named by the text that the client gave.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// `ADDSLOTS`, `ADDSLOTSRANGE`
    AddSlots(BTreeSet<SlotId>),
    /// `DELSLOTS`, `DELSLOTSRANGE`, `FLUSHSLOTS`
    DelSlots(BTreeSet<SlotId>),
    SetConfigEpoch,
    BumpEpoch,
    SaveConfig,
    Forget(String),
    Replicate(String),
    Reset,
    SetSlot(SlotId, SlotAction),
    /// Ranges in the client's order, each group with its target.
    MigrateSlots(Vec<(Vec<SlotRange>, String)>),
    GetSlotMigrations,
    CancelSlotMigrations,
    SlotStats(StatsFilter),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SlotAction {
    Importing(String),
    Migrating(String),
    Node(String),
    Stable,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StatsFilter {
    Range(SlotRange),
    /// `metric` is an index into [`STATS_METRICS`].
    OrderBy {
        metric: usize,
        limit: usize,
        is_ascending: bool,
    },
}

/// What `CLUSTER SLOT-STATS` reports. All but the first need `cluster-slot-stats-enabled`.
pub const STATS_METRICS: [&str; 4] = ["key-count", "cpu-usec", "network-bytes-in", "network-bytes-out"];
pub const UNKNOWN_METRIC: &str = "ERR Unrecognized sort metric for ORDERBY.";

impl ClusterRequest {
    /// The planner has checked that the subcommand exists, and its arity.
    pub(crate) fn parse(argv: Argv<'_>) -> Result<Self, String> {
        let words: Vec<_> = argv.iter().skip(1).map(String::from_utf8_lossy).collect();
        let command = parse(&words.iter().map(|word| &**word).collect::<Vec<_>>())?;
        Ok(Self { command, version: Version::default() })
    }
}

fn parse(words: &[&str]) -> Result<Command, String> {
    let (name, words) = words.split_first().ok_or(SYNTAX)?;
    let name = name.to_ascii_lowercase();
    Ok(match (name.as_str(), words) {
        ("addslots", _) => Command::AddSlots(single_slots(words)?),
        ("delslots", _) => Command::DelSlots(single_slots(words)?),
        ("addslotsrange" | "delslotsrange", _) if words.len() % 2 == 1 => {
            return Err(format!("ERR wrong number of arguments for 'cluster|{name}' command"));
        }
        ("addslotsrange", _) => Command::AddSlots(distinct(&ranges(words)?)?),
        ("delslotsrange", _) => Command::DelSlots(distinct(&ranges(words)?)?),
        ("flushslots", []) => Command::DelSlots(SlotId::all().collect()),
        ("set-config-epoch", [epoch]) => match epoch.parse::<u64>() {
            Ok(_) => Command::SetConfigEpoch,
            Err(_) => return Err(format!("ERR Invalid config epoch specified: {epoch}")),
        },
        ("bumpepoch", []) => Command::BumpEpoch,
        ("saveconfig", []) => Command::SaveConfig,
        ("forget", [node]) => Command::Forget((*node).into()),
        ("replicate", [node]) => Command::Replicate((*node).into()),
        ("reset", []) => Command::Reset,
        ("reset", [how]) if is(how, "SOFT") || is(how, "HARD") => Command::Reset,
        ("setslot", [number, action @ ..]) => Command::SetSlot(slot(number)?, slot_action(action)?),
        ("migrateslots", _) => Command::MigrateSlots(migrations(words)?),
        ("getslotmigrations", []) => Command::GetSlotMigrations,
        ("cancelslotmigrations", []) => Command::CancelSlotMigrations,
        ("slot-stats", _) => Command::SlotStats(stats_filter(words)?),
        _ => return Err(SYNTAX.into()),
    })
}

/// valkey-cli 9.1 sends `SLOTSRANGE` with a zero byte at its end.
fn is(word: &str, name: &str) -> bool {
    word.trim_end_matches('\0').eq_ignore_ascii_case(name)
}

fn slot(word: &str) -> Result<SlotId, String> {
    word.parse().ok().and_then(SlotId::new).ok_or_else(|| "ERR Invalid or out of range slot".into())
}

fn range(first: &str, last: &str) -> Result<SlotRange, String> {
    match (slot(first)?, slot(last)?) {
        (first, last) if first <= last => Ok(SlotRange { first, last }),
        _ => Err(format!("ERR Start slot number {first} is greater than end slot number {last}")),
    }
}

fn ranges(words: &[&str]) -> Result<Vec<SlotRange>, String> {
    words.chunks(2).map(|pair| range(pair[0], pair.get(1).unwrap_or(&""))).collect()
}

fn single_slots(words: &[&str]) -> Result<BTreeSet<SlotId>, String> {
    distinct(&words.iter().map(|word| range(word, word)).collect::<Result<Vec<_>, _>>()?)
}

fn distinct<'a>(ranges: impl IntoIterator<Item = &'a SlotRange>) -> Result<BTreeSet<SlotId>, String> {
    let mut slots = BTreeSet::new();
    match ranges.into_iter().flat_map(|range| range.slots()).find(|slot| !slots.insert(*slot)) {
        Some(twice) => Err(format!("ERR Slot {twice} specified multiple times")),
        None => Ok(slots),
    }
}

fn slot_action(words: &[&str]) -> Result<SlotAction, String> {
    // Valkey's limit on the wait for a node's replicas. Nothing here waits for those.
    let words = match words {
        [words @ .., option, ms] if is(option, "TIMEOUT") && ms.parse::<u64>().is_ok() => words,
        _ => words,
    };
    match words {
        [action, node] if is(action, "IMPORTING") => Ok(SlotAction::Importing((*node).into())),
        [action, node] if is(action, "MIGRATING") => Ok(SlotAction::Migrating((*node).into())),
        [action, node] if is(action, "NODE") => Ok(SlotAction::Node((*node).into())),
        [action] if is(action, "STABLE") => Ok(SlotAction::Stable),
        _ => Err("ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP".into()),
    }
}

/// `SLOTSRANGE first last [first last ...] NODE id`, once or more.
fn migrations(mut words: &[&str]) -> Result<Vec<(Vec<SlotRange>, String)>, String> {
    let mut groups = Vec::new();
    while !words.is_empty() {
        let at = words.iter().position(|word| is(word, "NODE")).ok_or(SYNTAX)?;
        let ([keyword, numbers @ ..], [_, node, rest @ ..]) = words.split_at(at) else {
            return Err(SYNTAX.into());
        };
        if !is(keyword, "SLOTSRANGE") || numbers.is_empty() {
            return Err(SYNTAX.into());
        }
        groups.push((ranges(numbers)?, (*node).to_owned()));
        words = rest;
    }
    distinct(groups.iter().flat_map(|(ranges, _)| ranges))?;
    Ok(groups)
}

fn stats_filter(words: &[&str]) -> Result<StatsFilter, String> {
    let (metric, mut options) = match words {
        [keyword, first, last] if is(keyword, "SLOTSRANGE") => {
            return range(first, last).map(StatsFilter::Range);
        }
        [keyword, metric, options @ ..] if is(keyword, "ORDERBY") => (
            STATS_METRICS.iter().position(|name| name.eq_ignore_ascii_case(metric)).ok_or(UNKNOWN_METRIC)?,
            options,
        ),
        _ => {
            return Err(
                "ERR unknown subcommand or wrong number of arguments for 'SLOT-STATS'. Try CLUSTER HELP."
                    .into(),
            );
        }
    };
    let mut limit = None;
    let mut is_ascending = None;
    while !options.is_empty() {
        let is_repeated;
        (is_repeated, options) = match options {
            [word, number, rest @ ..] if is(word, "LIMIT") => {
                let number = number.parse().ok().filter(|number| (1..=SlotId::COUNT).contains(number));
                let number: u16 =
                    number.ok_or("ERR Limit has to lie in between 1 and 16384 (maximum number of slots).")?;
                (limit.replace(usize::from(number)).is_some(), rest)
            }
            [word, rest @ ..] if is(word, "ASC") || is(word, "DESC") => {
                (is_ascending.replace(is(word, "ASC")).is_some(), rest)
            }
            _ => return Err(SYNTAX.into()),
        };
        if is_repeated {
            return Err("ERR Multiple filters of the same type are disallowed.".into());
        }
    }
    Ok(StatsFilter::OrderBy {
        metric,
        limit: limit.unwrap_or(STATS_LIMIT_DEFAULT),
        is_ascending: is_ascending.unwrap_or(false),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Command, String> {
        parse(&line.split(' ').collect::<Vec<_>>())
    }

    #[test]
    fn migrations_keep_their_groups_and_the_order_of_their_ranges() {
        let of = |first, last| range(first, last).unwrap();
        let groups = vec![(vec![of("9", "9"), of("0", "5")], "a".into()), (vec![of("6", "7")], "b".into())];
        assert_eq!(
            parsed("MIGRATESLOTS slotsrange 9 9 0 5 node a SLOTSRANGE\0 6 7 NODE b"),
            Ok(Command::MigrateSlots(groups))
        );
        assert_eq!(
            parsed("SETSLOT 7 node a TIMEOUT 100"),
            Ok(Command::SetSlot(slot("7").unwrap(), SlotAction::Node("a".into())))
        );
    }

    #[test]
    fn malformed_requests_are_refused() {
        for (line, why) in [
            ("ADDSLOTS 1 16384", "out of range"),
            ("ADDSLOTS 1 2 1", "Slot 1 specified multiple times"),
            ("ADDSLOTSRANGE 1 2 3", "wrong number of arguments"),
            ("DELSLOTSRANGE 5 1", "greater than"),
            ("SET-CONFIG-EPOCH -1", "Invalid config epoch"),
            ("RESET now", "syntax"),
            ("SETSLOT 1 MIGRATING", "Invalid CLUSTER SETSLOT action"),
            ("MIGRATESLOTS SLOTSRANGE 1 2", "syntax"),
            ("MIGRATESLOTS SLOTSRANGE NODE a", "syntax"),
            ("MIGRATESLOTS SLOTSRANGE 1 2 NODE", "syntax"),
            ("MIGRATESLOTS SLOTSRANGE 1 2 3 NODE a", "out of range"),
            ("MIGRATESLOTS SLOTSRANGE 1 5 NODE a SLOTSRANGE 5 6 NODE b", "Slot 5 specified multiple times"),
            ("SLOT-STATS ORDERBY memory", "Unrecognized sort metric"),
            ("SLOT-STATS ORDERBY key-count LIMIT 0", "Limit has to lie"),
            ("SLOT-STATS ORDERBY key-count ASC DESC", "Multiple filters"),
            ("SLOT-STATS SLOTSRANGE 1", "wrong number of arguments"),
        ] {
            assert!(parsed(line).unwrap_err().contains(why), "{line}");
        }
    }
}
