//! Which node serves a slot, as far as this client knows.
//!
//! Pure. The knowledge may be old: a wrong guess costs one redirection, which corrects the slot at once; the
//! client then fetches the whole map again.

use carousel_protocol::SlotId;

use crate::topology::ShardEndpoints;
use crate::{Address, SlotRange};

const UNKNOWN: u16 = u16::MAX;

/// Nodes that one map may name; redirections beyond are not remembered, so that a mad server cannot fill memory.
const NODES_MAX: usize = 16_384;

/// What decides the node of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Subject {
    /// The slot that its keys hash to, if it has keys. In an unsharded database, the home takes its place.
    Keys(Option<SlotId>),
    /// A slot that it names by its number, whatever the database's mode is.
    Slot(SlotId),
}

/// The slot map of one client.
#[derive(Debug, Clone)]
pub(crate) struct Router {
    nodes: Vec<Address>,
    /// Index into `nodes` per slot, or [`UNKNOWN`].
    slots: Vec<u16>,
    single: bool,
    /// Those of `nodes` that are shards.
    shards: ShardEndpoints,
    /// If there are such: the nodes of the last map, each once and by its own port.
    whole_nodes: Vec<Address>,
    /// The slot of all keys, if the client's database is unsharded.
    home: Option<SlotId>,
}

impl Router {
    /// Knows nodes to ask but no slot yet.
    pub(crate) fn new(seeds: Vec<Address>) -> Self {
        assert!(!seeds.is_empty(), "a router needs a node to ask");
        let mut nodes: Vec<Address> = Vec::with_capacity(seeds.len());
        for seed in seeds {
            if !nodes.contains(&seed) {
                nodes.push(seed);
            }
        }
        Self {
            nodes,
            slots: vec![UNKNOWN; SlotId::COUNT as usize],
            single: false,
            shards: ShardEndpoints::new(),
            whole_nodes: Vec::new(),
            home: None,
        }
    }

    /// A server that knows no cluster: all slots are its own.
    pub(crate) fn set_single(&mut self, address: Address) {
        self.nodes = vec![address];
        self.slots.fill(0);
        self.single = true;
        self.shards.clear();
    }

    /// All slots are with one server that knows no cluster.
    pub(crate) fn is_single(&self) -> bool {
        self.single
    }

    /// Replaces the map by what a node told. Slots that no range covers become unknown.
    pub(crate) fn learn(&mut self, ranges: &[SlotRange]) {
        self.nodes.clear();
        self.shards.clear();
        self.slots.fill(UNKNOWN);
        for range in ranges {
            let Some(node) = self.intern(&range.primary) else { continue };
            self.slots[range.first.index()..=range.last.index()].fill(node);
        }
        self.single = false;
    }

    /// Notes which endpoints of the map just learnt are shards.
    #[allow(clippy::mutable_key_type, reason = "an address is hashed by its text, which never changes")]
    pub(crate) fn learn_shards(&mut self, shards: ShardEndpoints) {
        self.shards = shards;
        self.whole_nodes.clear();
        for endpoint in &self.nodes {
            let node = self.shards.get(endpoint).unwrap_or(endpoint);
            if !self.whole_nodes.contains(node) {
                self.whole_nodes.push(node.clone());
            }
        }
    }

    /// The slot of all keys, if the client's database is unsharded.
    pub(crate) fn home(&self) -> Option<SlotId> {
        self.home
    }

    pub(crate) fn set_home(&mut self, home: Option<SlotId>) {
        self.home = home;
    }

    /// Whether the map names shards.
    pub(crate) fn has_shards(&self) -> bool {
        !self.shards.is_empty()
    }

    /// The node that an endpoint belongs to.
    pub(crate) fn node_of<'a>(&'a self, endpoint: &'a Address) -> &'a Address {
        self.shards.get(endpoint).unwrap_or(endpoint)
    }

    /// As [`Self::nodes`], with each node in place of its shards.
    pub(crate) fn whole_nodes(&self) -> &[Address] {
        if self.has_shards() { &self.whole_nodes } else { &self.nodes }
    }

    /// A node said that `slot` is at `to`: believed at once.
    pub(crate) fn moved(&mut self, slot: SlotId, to: &Address) {
        if let Some(node) = self.intern(to) {
            self.slots[slot.index()] = node;
        }
        self.single = false;
    }

    /// The node to ask: the one known to serve `subject`; without a slot, or where nobody is known to serve it,
    /// any node (`dice` chooses), which will redirect. `None` only where no node is known at all.
    pub(crate) fn route(&self, subject: Subject, dice: u64) -> Option<&Address> {
        if let Some(primary) = self.primary(subject) {
            return Some(primary);
        }
        // At a shard's port, a command without keys would cover only that shard.
        let nodes = self.whole_nodes();
        if nodes.is_empty() {
            return None;
        }
        Some(&nodes[(dice % nodes.len() as u64) as usize])
    }

    /// The node known to serve `subject`.
    pub(crate) fn primary(&self, subject: Subject) -> Option<&Address> {
        let slot = match subject {
            Subject::Keys(slot) => self.home.or(slot)?,
            Subject::Slot(slot) => slot,
        };
        let endpoint = self.nodes.get(usize::from(self.slots[slot.index()]))?;
        // A shard's port does not serve unsharded databases.
        Some(if self.home.is_some() { self.node_of(endpoint) } else { endpoint })
    }

    /// Whether any slot has a known primary.
    pub(crate) fn knows_slots(&self) -> bool {
        self.slots.iter().any(|node| *node != UNKNOWN)
    }

    /// All nodes known.
    pub(crate) fn nodes(&self) -> &[Address] {
        &self.nodes
    }

    fn intern(&mut self, address: &Address) -> Option<u16> {
        if let Some(found) = self.nodes.iter().position(|node| node == address) {
            return Some(found as u16);
        }
        if self.nodes.len() >= NODES_MAX {
            return None;
        }
        self.nodes.push(address.clone());
        Some((self.nodes.len() - 1) as u16)
    }
}

#[cfg(test)]
mod tests {
    use super::Subject::Keys;
    use super::*;

    fn address(port: u16) -> Address {
        Address::new("h", port).unwrap()
    }

    fn slot(raw: u16) -> SlotId {
        SlotId::new(raw).unwrap()
    }

    fn range(first: u16, last: u16, port: u16) -> SlotRange {
        SlotRange { first: slot(first), last: slot(last), primary: address(port) }
    }

    #[test]
    fn keys_go_to_shards_and_commands_without_keys_to_whole_nodes() {
        let mut router = Router::new(vec![address(10)]);
        router.learn(&[range(0, 15, 11), range(16, 31, 12), range(32, 16383, 20)]);
        router.learn_shards([11, 12].map(|port| (address(port), address(10))).into());
        // This may be a shard too. The next map will tell.
        router.moved(slot(40), &address(31));
        assert_eq!(router.route(Keys(Some(slot(16))), 0), Some(&address(12)));
        assert_eq!(router.whole_nodes(), [address(10), address(20)]);
        assert!((0..8).all(|dice| [10, 20].contains(&router.route(Keys(None), dice).unwrap().port())));
    }

    #[test]
    fn all_commands_of_an_unsharded_database_go_to_the_own_port_of_its_primary() {
        let mut router = Router::new(vec![address(10)]);
        router.learn(&[range(0, 15, 11), range(16, 16383, 20)]);
        router.learn_shards([(address(11), address(10))].into());
        router.set_home(Some(slot(3)));
        for named in [None, Some(slot(3)), Some(slot(99))] {
            assert!((0..4).all(|dice| router.route(Keys(named), dice) == Some(&address(10))));
        }
    }

    #[test]
    fn each_slot_goes_to_the_node_that_was_told() {
        let mut router = Router::new(vec![address(1)]);
        router.learn(&[range(0, 99, 1), range(100, 16383, 2)]);
        assert_eq!(router.route(Keys(Some(slot(99))), 7), Some(&address(1)));
        assert_eq!(router.route(Keys(Some(slot(100))), 7), Some(&address(2)));
    }

    #[test]
    fn moved_corrects_one_slot() {
        let mut router = Router::new(vec![address(1)]);
        router.learn(&[range(0, 16383, 1)]);
        router.moved(slot(5), &address(9));
        assert_eq!(router.route(Keys(Some(slot(5))), 0), Some(&address(9)));
        assert_eq!(router.route(Keys(Some(slot(6))), 0), Some(&address(1)));
        router.learn(&[range(0, 16383, 2)]);
        assert_eq!(router.route(Keys(Some(slot(5))), 0), Some(&address(2)));
        assert_eq!(router.nodes(), [address(2)]);
    }

    #[test]
    fn a_slot_that_nobody_serves_is_asked_for_at_any_node() {
        let mut router = Router::new(vec![address(1), address(2), address(1)]);
        assert_eq!(router.nodes().len(), 2);
        assert_eq!(router.route(Keys(Some(slot(5))), 0), Some(&address(1)));
        assert_eq!(router.route(Keys(Some(slot(5))), 1), Some(&address(2)));
        router.learn(&[range(0, 4, 3), range(6, 16383, 4)]);
        assert_eq!(router.route(Keys(Some(slot(5))), 1), Some(&address(4)));
        assert_eq!(router.route(Keys(None), 2), Some(&address(3)));
        router.learn(&[]);
        assert_eq!(router.route(Keys(Some(slot(5))), 1), None);
    }

    #[test]
    fn a_single_server_has_all_slots_until_it_redirects() {
        let mut router = Router::new(vec![address(1)]);
        router.set_single(address(1));
        assert!(router.is_single());
        assert_eq!(router.route(Keys(Some(slot(16383))), 3), Some(&address(1)));
        router.moved(slot(3), &address(2));
        assert!(!router.is_single());
    }
}
