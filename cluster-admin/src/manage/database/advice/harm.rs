//! The warnings about a rule.

use std::collections::BTreeSet;

use carousel_protocol::prefixes::{Prefix, PrefixSummary, Rule};

use super::rows::{has_costly_commands, is_reached, is_untracked, shown, whole_commands};
use crate::human;

/// A transaction across nodes copies at most this much.
const COPIED_BYTES_MAX: u64 = 64 << 20;
/// A warning names so many prefixes.
const NAMED_MAX: usize = 8;

/// Nothing watches the requests of a sharded database.
const UNWATCHED_TAGS: &str = "a rule parts keys with one hash tag if it spreads only some of them. Scripts on such keys then slow down, because each call copies them between nodes";

pub(super) struct Harm {
    pub(super) of_scripts: Vec<String>,
    pub(super) of_others: Vec<String>,
}

/// The rows that a rule would newly spread.
struct Spread<'a> {
    rows: Vec<&'a Prefix>,
    goal: &'a Rule,
}

impl Harm {
    pub(super) fn of(summary: &PrefixSummary, present: &Rule, goal: &Rule) -> Self {
        let is_newly_spread =
            |row: &&Prefix| is_reached(summary, row, goal) && !present.spreads_all(row.prefix.as_bytes());
        let spread = Spread { rows: summary.prefixes.iter().filter(is_newly_spread).collect(), goal };
        let commands =
            spread.rows.iter().filter(|row| has_costly_commands(row)).flat_map(|row| whole_commands(row));
        let commands = Vec::from_iter(commands.collect::<BTreeSet<_>>()).join(", ");
        let of_others = [
            spread
                .names(has_costly_commands)
                .map(|names| format!("{commands} on {names} would slow down, as transactions across nodes")),
            spread.names(|row| spread.parts_tag(row) && !row.is_cost_negligible).map(|names| {
                format!("keys of {names} would be parted from keys with the same hash tag that they are used with")
            }),
            spread.names(|row| row.uses.has_locks && *goal != Rule::ALL).map(|names| {
                format!("locks and tracked keys on {names} would be refused, because they must stay in the home")
            }),
            spread.names(|row| is_untracked(summary, row)).map(|names| {
                format!("it is unknown whether scripts or locks use {names}, because there are too many prefixes to track")
            }),
            (*present == Rule::ALL).then(|| UNWATCHED_TAGS.into()),
        ];
        Self { of_scripts: spread.harm_to_scripts(), of_others: of_others.into_iter().flatten().collect() }
    }
}

impl Spread<'_> {
    fn harm_to_scripts(&self) -> Vec<String> {
        let exceeds_limit = |row: &Prefix| self.copied_bytes(row) > Some(COPIED_BYTES_MAX);
        let slows_down = |row: &Prefix| {
            self.copied_bytes(row).is_some()
                && !exceeds_limit(row)
                && !row.uses.uses_all_keys
                && !row.is_cost_negligible
        };
        let most_copied = |holds: &dyn Fn(&Prefix) -> bool| {
            let sizes = self.rows.iter().filter(|row| holds(row)).filter_map(|row| self.copied_bytes(row));
            human::bytes(sizes.max().unwrap_or(0))
        };
        let warnings = [
            self.names(|row| row.uses.uses_all_keys)
                .map(|names| format!("scripts on {names} would fail, because they call KEYS or another command on all keys")),
            self.names(exceeds_limit).map(|names| {
                let copied = most_copied(&exceeds_limit);
                format!("scripts on {names} would fail with LIMIT, because a call would copy up to {copied} between nodes")
            }),
            self.names(slows_down).map(|names| {
                let copied = most_copied(&slows_down);
                format!("scripts on {names} would slow down, because each call would copy their keys between nodes: up to {copied} so far")
            }),
        ];
        warnings.into_iter().flatten().collect()
    }

    /// Whether keys that share a hash tag with those of a row stay in the home.
    fn parts_tag(&self, row: &Prefix) -> bool {
        row.uses.shares_tag_with.iter().any(|prefix| !self.goal.spreads_all(prefix.as_bytes()))
    }

    /// The most that a script of a row would copy between nodes. `None` if all its scripts stay in one slot.
    fn copied_bytes(&self, row: &Prefix) -> Option<u64> {
        let of_plain = (!row.uses.scripts.is_empty()).then_some(row.uses.copied_bytes);
        let of_tagged =
            (!row.tagged.scripts.is_empty() && self.parts_tag(row)).then_some(row.tagged.copied_bytes);
        of_plain.max(of_tagged)
    }

    /// The names of some of the rows, as a warning lists them. `None` if there is none.
    fn names(&self, holds: impl Fn(&Prefix) -> bool) -> Option<String> {
        let rows = self.rows.iter().filter(|row| holds(row));
        let mut names: Vec<_> = rows.map(|row| format!("'{}'", shown(&row.prefix))).collect();
        if names.len() > NAMED_MAX {
            let more = format!("{} more", names.len() - NAMED_MAX);
            names.splice(NAMED_MAX.., [more]);
        }
        (!names.is_empty()).then(|| names.join(", "))
    }
}
