//! Where the other members' peer ports are now.
//!
//! The agreed state has each member's address, but a member that has moved can change it only through a working config group.
//! So nodes also collect candidates: what a member says of itself, and where others reach it. A candidate is used only after
//! the member has answered there, which makes the age of a claim irrelevant.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use carousel_cluster::config::{ClusterState, PEER_VERSION_MIN, host_port};
use carousel_protocol::NodeId;
use tokio::sync::watch;

use super::ADDRESS_BYTES_MAX;

/// Nodes that have an entry before those of non-members are dropped.
const ENTRIES_MAX: usize = 4096;
/// Untried suggestions per node.
const SUGGESTIONS_MAX: usize = 8;

/// See the module.
pub struct AddressBook {
    state: watch::Receiver<Arc<ClusterState>>,
    entries: Mutex<BTreeMap<NodeId, Entry>>,
}

#[derive(Default)]
struct Entry {
    /// Where the node answered when its registered address did not work.
    found: Option<String>,
    /// What the node last said of itself. It says so only when it connects, so this is kept.
    announced: Option<String>,
    /// From other sources. Each is tried once.
    suggested: BTreeSet<String>,
    /// See [`AddressBook::note_protocol`].
    outdated_protocol: Option<u16>,
}

impl AddressBook {
    pub fn new(state: watch::Receiver<Arc<ClusterState>>) -> Self {
        Self { state, entries: Mutex::default() }
    }

    /// The peer protocol to dial with. The old members of an outdated cluster refuse it.
    pub(super) fn peer_version(&self) -> u16 {
        self.state.borrow().peer_version().max(PEER_VERSION_MIN)
    }

    /// A member has connected with this outdated protocol, or with `None` a supported one.
    pub fn note_protocol(&self, node: NodeId, outdated: Option<u16>) {
        if self.registered(node).is_some() {
            self.entries().entry(node).or_default().outdated_protocol = outdated;
        }
    }

    /// The members that last connected with an outdated protocol, each with that.
    pub fn outdated_members(&self) -> Vec<(NodeId, u16)> {
        self.entries().iter().filter_map(|(node, entry)| Some((*node, entry.outdated_protocol?))).collect()
    }

    /// The address to dial.
    pub fn current(&self, node: NodeId) -> Option<String> {
        let registered = self.registered(node);
        let mut entries = self.entries();
        let Some(entry) = entries.get_mut(&node) else { return registered };
        if entry.found == registered {
            entry.found = None;
        }
        entry.found.clone().or(registered)
    }

    /// The address in the agreed state.
    pub fn registered(&self, node: NodeId) -> Option<String> {
        let state = self.state.borrow();
        state.members.get(&node).map(|member| host_port(&member.spec.host, member.spec.peer_port))
    }

    /// Whether this node expects the member `node` at `address`.
    pub(super) fn expects(&self, node: NodeId, address: &str) -> bool {
        self.registered(node).is_some() && self.current(node).as_deref() == Some(address)
    }

    /// A node that connected from `source` says that it listens at `address`. An unspecified IP address stands for `source`.
    pub fn note_announced(&self, node: NodeId, address: &str, source: IpAddr) {
        let address = match address.parse::<SocketAddr>() {
            Ok(any) if any.ip().is_unspecified() => {
                SocketAddr::new(source.to_canonical(), any.port()).to_string()
            }
            _ => address.to_owned(),
        };
        self.change(node, address, |entry, address| entry.announced = Some(address));
    }

    /// The node may be at this address.
    pub fn suggest(&self, node: NodeId, address: String) {
        self.change(node, address, |entry, address| {
            if entry.suggested.len() == SUGGESTIONS_MAX {
                entry.suggested.clear();
            }
            entry.suggested.insert(address);
        });
    }

    /// The addresses to try if the current one does not work.
    pub fn take_candidates(&self, node: NodeId) -> BTreeSet<String> {
        let mut candidates: BTreeSet<String> = self.registered(node).into_iter().collect();
        if let Some(entry) = self.entries().get_mut(&node) {
            candidates.append(&mut entry.suggested);
            candidates.extend(entry.announced.clone());
        }
        if let Some(current) = self.current(node) {
            candidates.remove(&current);
        }
        candidates
    }

    /// The node has answered at this address.
    pub fn note_found(&self, node: NodeId, address: String) {
        self.change(node, address, |entry, address| entry.found = Some(address));
    }

    fn change(&self, node: NodeId, address: String, change: impl FnOnce(&mut Entry, String)) {
        if address.len() > ADDRESS_BYTES_MAX || !address.bytes().all(|byte| byte.is_ascii_graphic()) {
            return;
        }
        let mut entries = self.entries();
        // Non-members are kept while there is room: this node's state may be behind.
        if entries.len() >= ENTRIES_MAX {
            let state = self.state.borrow();
            entries.retain(|node, _| state.members.contains_key(node));
        }
        change(entries.entry(node).or_default(), address);
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<NodeId, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId([1; 20]);

    fn book() -> AddressBook {
        AddressBook::new(watch::channel(Arc::default()).1)
    }

    #[test]
    fn a_claim_is_only_a_candidate_until_the_node_has_answered() {
        let book = book();
        book.note_announced(NODE, "0.0.0.0:7", "::ffff:127.0.0.2".parse().unwrap());
        book.suggest(NODE, "other:7".into());
        assert_eq!(book.current(NODE), None);
        assert_eq!(book.take_candidates(NODE), ["127.0.0.2:7".to_owned(), "other:7".to_owned()].into());
        assert_eq!(book.take_candidates(NODE), ["127.0.0.2:7".to_owned()].into());
        book.note_found(NODE, "127.0.0.2:7".into());
        assert_eq!((book.current(NODE), book.take_candidates(NODE)), (Some("127.0.0.2:7".into()), [].into()));
    }

    #[test]
    fn claims_take_bounded_memory() {
        let book = book();
        for number in 0..2 * ENTRIES_MAX as u16 {
            let mut node = NodeId([0; 20]);
            node.0[..2].copy_from_slice(&number.to_le_bytes());
            book.suggest(node, "a:7".into());
            book.suggest(NODE, format!("a:{number}"));
        }
        book.suggest(NODE, "a".repeat(ADDRESS_BYTES_MAX + 1));
        assert!(book.entries().len() <= ENTRIES_MAX);
        let candidates = book.take_candidates(NODE);
        assert!(candidates.len() <= SUGGESTIONS_MAX && candidates.iter().all(|address| address.len() < 10));
    }
}
