//! Counts what a request across slots has cost, for each prefix of its spread keys.

use carousel_node::metrics::{Cost, UsedPrefixes};
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::Outcome;

use crate::worker::ShardHandle;

/// What a transaction has done on copies of its keys.
#[derive(Clone, Default)]
pub(super) struct OnCopies {
    /// The sum of all its attempts.
    pub(super) copied_bytes: u64,
    /// The prefixes that the scripts of the last attempt have used.
    pub(super) prefixes: UsedPrefixes,
}

/// Counts a request with these commands. It has no `outcome` if it goes back to its primary.
pub(super) fn count_costs(
    handle: &ShardHandle,
    commands: &[OwnedCommand],
    on_copies: &OnCopies,
    outcome: Option<&Outcome>,
) {
    let mut prefixes = UsedPrefixes::default();
    for command in commands {
        prefixes.add_command(command.borrowed());
    }
    prefixes.add_all(&on_copies.prefixes);
    // A refusal is a RESP error, whose code names its kind.
    let has_met_limit = matches!(outcome, Some(Outcome::Refused(text)) if text.starts_with("LIMIT "));
    let cost = Cost {
        requests: 1,
        scripts: commands.iter().any(|command| command.spec.is_script()).into(),
        copied_bytes: on_copies.copied_bytes,
        limit_errors: has_met_limit.into(),
    };
    handle.node.sharding_costs.add(&prefixes, cost, handle.now());
}
