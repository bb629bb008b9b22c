//! What the rows of a [`PrefixSummary`] stand for.

use carousel_protocol::prefixes::{Prefix, PrefixSummary, Rule};
use carousel_protocol::text::printable;

/// A prefix as operators see it.
pub fn shown(prefix: &str) -> String {
    if prefix.is_empty() { "(other keys)".into() } else { printable(prefix) }
}

/// Whether every key that begins with a row's prefix counts in that row or a longer one. Other separators end a prefix only if none
/// of these follows.
pub(super) fn is_closed(row: &Prefix) -> bool {
    row.prefix.ends_with([':', '/', '|', '#'])
}

/// Whether a rule spreads any key that the requests of a row use.
pub(super) fn is_reached(summary: &PrefixSummary, row: &Prefix, rule: &Rule) -> bool {
    let name = row.prefix.as_str();
    let is_in_longer_row = |spread: &str| {
        let mut longer = summary.prefixes.iter().filter(|other| other.prefix.len() > name.len());
        longer.any(|other| is_closed(other) && spread.starts_with(&other.prefix))
    };
    match rule {
        // A command on all keys also uses those of longer rows.
        Rule::Only(spread) if !row.uses.uses_all_keys => spread.iter().any(|spread| {
            name.starts_with(spread)
                || !name.is_empty() && spread.starts_with(name) && !is_in_longer_row(spread)
        }),
        _ => rule.spreads_any(name.as_bytes()),
    }
}

/// Whether a script or a lock of a row may have been forgotten.
pub(super) fn is_untracked(summary: &PrefixSummary, row: &Prefix) -> bool {
    summary.is_incomplete && !row.is_tracked
}

/// The commands on a row that cannot be divided by key.
pub(super) fn whole_commands(row: &Prefix) -> impl Iterator<Item = &str> {
    row.uses.commands.iter().filter(|(_, is_whole)| **is_whole).map(|(name, _)| name.as_str())
}

/// Whether such commands would slow down so that it matters.
pub(super) fn has_costly_commands(row: &Prefix) -> bool {
    !row.is_cost_negligible && whole_commands(row).next().is_some()
}
