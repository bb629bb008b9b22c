//! All that this crate knows of clusters before [`PEER_VERSION_MIN`].
//!
//! Their snapshots are decoded here, and their log entries have the results that they had. A leader keeps such entries and sends them to
//! members that lag, so this holds on every node. The state that results may be [outdated](is_outdated). A node serves nothing in such
//! a state: it only takes part in the config group, until the leader has committed the [entries](next_entry) that end it.

mod password;
mod relocation;
mod snapshots;

pub(super) use password::{implied_password, store_implied_password};
pub(super) use relocation::Relocation;
pub use relocation::RelocationChange;
pub use snapshots::decode_snapshot;

use super::{ClusterState, ConfigCommand, DatabaseChange, PEER_VERSION_MIN};

/// The protocol of a cluster that has stored none.
pub(super) const UNSTORED_PROTOCOL: u16 = 2;
/// The release whose newest protocol is [`PEER_VERSION_MIN`].
pub(crate) const LAST_RELEASE: &str = "0.7.0";

/// Whether a node must wait for [`next_entry`] before it loads its data.
pub fn is_outdated(state: &ClusterState) -> bool {
    next_entry(state, 0).is_some()
}

/// The next entry that an outdated cluster needs. The leader must have applied all earlier ones. `hash_seed` is its own.
///
/// Only nodes that speak [`PEER_VERSION_MIN`] talk to that leader, so an entry commits only if a majority of the voters do.
pub fn next_entry(state: &ClusterState, hash_seed: u64) -> Option<ConfigCommand> {
    state.cluster_id?;
    if state.databases.has_old_change() {
        Some(ConfigCommand::ChangeDatabases(DatabaseChange::EndOldChange))
    } else if state.peer_version() < PEER_VERSION_MIN {
        Some(ConfigCommand::RaisePeerVersion(PEER_VERSION_MIN))
    } else if state.hash_seed.is_none() {
        Some(ConfigCommand::SetHashSeed(hash_seed))
    } else {
        None
    }
}

/// Whether a registration begins a timeline. Before protocol 6, none did.
pub(super) fn has_timelines(state: &ClusterState) -> bool {
    state.peer_version() >= 6
}

/// Names an old protocol for an operator: `version 0.5.0 (peer protocol 9)`.
pub fn describe(protocol: u16) -> String {
    let release = match protocol {
        ..=5 => "0.1.0",
        6 => "0.2.0",
        7 => "0.3.0",
        8 => "0.4.0",
        9 => "0.5.0",
        10 => "0.6.0",
        _ => LAST_RELEASE,
    };
    format!("version {release} (peer protocol {protocol})")
}

/// What an operator is told of a node or a cluster whose protocol this build does not speak. It follows the subject.
pub fn advice(protocol: u16) -> String {
    format!(
        "{}. Either stop all nodes, and start them all with this version. Or, while this node's cluster still uses the old protocol, \
         put the old version back and first upgrade one node at a time, through each release, until all members run {LAST_RELEASE}",
        both_versions(protocol)
    )
}

/// The same for a member that has stayed behind in a cluster which has been migrated.
pub fn advice_on_member(protocol: u16) -> String {
    format!("{}. Restart it with this version: the cluster has no way back", both_versions(protocol))
}

/// The same for a node that does not understand a signed call on its client port, and so does not tell its version.
pub fn advice_on_callee() -> String {
    let own = env!("CARGO_PKG_VERSION");
    format!(
        "is not a Carousel node, or is of version 0.6.0 or older, but this node is version {own} and needs {LAST_RELEASE} or later. \
         Upgrade that node first"
    )
}

fn both_versions(protocol: u16) -> String {
    let own = env!("CARGO_PKG_VERSION");
    format!(
        "is of {}, but this node is version {own} and needs peer protocol {PEER_VERSION_MIN} or later",
        describe(protocol)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::apply;
    use crate::config::testing::cluster_of_three;

    #[test]
    fn the_oldest_cluster_gets_a_supported_protocol_and_a_hash_seed() {
        assert!(!is_outdated(&ClusterState::default()), "a lone node has nothing to migrate");
        let mut state = cluster_of_three(2);
        assert_eq!(state.peer_version(), UNSTORED_PROTOCOL);
        for _ in 0..2 {
            let entry = next_entry(&state, 7).unwrap();
            apply(&mut state, &entry);
        }
        assert!(!is_outdated(&state));
        assert_eq!((state.peer_version(), state.hash_seed), (PEER_VERSION_MIN, Some(7)));
    }

    #[test]
    fn the_advice_names_both_versions_and_both_ways() {
        let text = advice(10);
        for part in
            ["0.6.0 (peer protocol 10)", env!("CARGO_PKG_VERSION"), "stop all nodes", "one node at a time"]
        {
            assert!(text.contains(part), "{text}");
        }
    }
}
