//! The cluster as this node sees it, and the replies that follow from it alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use carousel_cluster::config::{ClusterState, Member};
use carousel_protocol::resp::Version;
use carousel_protocol::{Epoch, NodeId, SlotId, SlotRun};
use carousel_settings::{EndpointType, Settings};

/// Forms of a reply: per protocol version, endpoint type and transport.
const FORMS: usize = 4 * EndpointType::ALL.len();

/// A state of the cluster, this node in it, and whom it does not reach. Never changes: a new one is published.
pub struct MapView {
    /// The agreed state.
    pub state: Arc<ClusterState>,
    /// This node.
    pub me: NodeId,
    /// Members that this node does not reach now.
    pub unreachable: BTreeSet<NodeId>,
    /// The state names this very process. Before, the node leads nothing, whatever the state says.
    pub registered: bool,
    /// The voters of the config group.
    voters: BTreeSet<NodeId>,
    pairs: OnceLock<BTreeMap<NodeId, NodeId>>,
    loss_mark: OnceLock<u64>,
    rendered: Rendered,
}

/// Replies made once per view: they are long in a big cluster, and every client asks for them after a change.
#[derive(Default)]
pub struct Rendered {
    slots: [OnceLock<Vec<u8>>; FORMS],

    shards: [OnceLock<Vec<u8>>; FORMS],
    /// For plain text and for TLS, without the flag `myself`.
    pub nodes: [OnceLock<String>; 2],
}

impl Rendered {
    /// `CLUSTER SLOTS`, in one of its forms.
    pub fn slots(&self, version: Version, preferred: EndpointType, is_tls: bool) -> &OnceLock<Vec<u8>> {
        &self.slots[2 * index(version, preferred) + usize::from(is_tls)]
    }

    /// `CLUSTER SHARDS`, in one of its forms.
    pub fn shards(&self, version: Version, preferred: EndpointType, is_tls: bool) -> &OnceLock<Vec<u8>> {
        &self.shards[2 * index(version, preferred) + usize::from(is_tls)]
    }
}

fn index(version: Version, preferred: EndpointType) -> usize {
    2 * preferred as usize
        + match version {
            Version::Resp2 => 0,
            Version::Resp3 => 1,
        }
}

/// Neighbouring slots of one primary, as clients see them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PrimaryRange {
    /// First slot.
    pub first: SlotId,
    /// Last slot, inclusive.
    pub last: SlotId,
    /// The node that orders their writes.
    pub primary: NodeId,
}

/// The counts of `CLUSTER INFO`. The first four are slots.
pub struct Coverage {
    pub assigned: usize,
    pub ok: usize,
    pub suspect: usize,
    pub recovering: usize,
    pub members: usize,
    /// Members that have primary slots.
    pub primaries: usize,
    /// Whether `cluster_state` is `ok`.
    pub is_ok: bool,
}

impl MapView {
    /// The view of node `me`, whose process is registered.
    pub fn new(state: Arc<ClusterState>, me: NodeId, unreachable: BTreeSet<NodeId>) -> Self {
        Self {
            state,
            me,
            unreachable,
            registered: true,
            voters: BTreeSet::new(),
            pairs: OnceLock::new(),
            loss_mark: OnceLock::new(),
            rendered: Rendered::default(),
        }
    }

    /// The view of a node that knows the config group's voters.
    pub fn with_voters(self, voters: BTreeSet<NodeId>) -> Self {
        Self { voters, ..self }
    }

    /// The view of a node whose process may not be registered yet.
    pub fn with_registered(self, registered: bool) -> Self {
        Self { registered, ..self }
    }

    /// Does nobody serve the run for now, although its primary is not known to have lost its copy?
    pub fn is_suspect(&self, run: &SlotRun) -> bool {
        let primary = run.primary();
        !run.recovering && (self.unreachable.contains(&primary) || (primary == self.me && !self.registered))
    }

    /// The view of a node that belongs to no cluster: all slots are its own.
    pub fn lone(me: NodeId) -> Self {
        Self::new(Arc::default(), me, BTreeSet::new())
    }

    /// Is this node a member of a cluster? A node that is just being added may know the cluster's state for a moment
    /// before that state knows the node; until then it is a lone node.
    pub fn joined(&self) -> bool {
        self.state.cluster_id.is_some() && self.state.members.contains_key(&self.me)
    }

    /// Has this node seen the entry that removed it? Then the state is the last map that it got.
    pub fn has_left(&self) -> bool {
        self.state.removed.contains(&self.me)
    }

    /// Whether the rest of the cluster may be going on without this member: it reaches no other, or it is in a minority.
    ///
    /// A majority of the voters can take over all slots, and a majority of the members keeps serving its own. So either is enough.
    pub fn is_cut_off(&self) -> bool {
        let is_reached = |node: &&NodeId| !self.unreachable.contains(node);
        let members = self.state.members.keys().filter(is_reached).count();
        let voters = self.voters.iter().filter(is_reached).count();
        let has_majority = 2 * members > self.state.members.len() || 2 * voters > self.voters.len();
        self.state.members.len() > 1 && (members <= 1 || !has_majority)
    }

    /// The primary under which a member's replica port is listed.
    pub fn primary_of_replica(&self, node: NodeId) -> Option<NodeId> {
        self.pairs
            .get_or_init(|| carousel_cluster::pairs::primaries_by_replica(&self.state))
            .get(&node)
            .copied()
    }

    /// A number that changes with each recovery that may have lost acknowledged writes.
    pub fn loss_mark(&self) -> u64 {
        *self.loss_mark.get_or_init(|| self.state.losses.iter().map(|(_, epoch)| epoch.0).sum())
    }

    /// The cluster's W, as far as it has the nodes for that.
    pub fn write_quorum(&self) -> usize {
        carousel_cluster::quorum::effective(self.state.write_quorum, self.state.copies_wanted().max(1))
    }

    /// The member of that id.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.state.members.get(&id)
    }

    /// The run that holds `slot`; `None` on a lone node, which holds everything.
    pub fn run_of(&self, slot: SlotId) -> Option<&SlotRun> {
        if self.joined() { self.state.slots.run_of(slot) } else { None }
    }

    /// Runs of neighbouring slots with the same primary, whatever their replicas and epochs: what clients see.
    pub fn primary_ranges(&self) -> Vec<PrimaryRange> {
        let mut ranges: Vec<PrimaryRange> = Vec::new();
        for run in self.state.slots.runs() {
            match ranges.last_mut() {
                Some(range) if range.primary == run.primary() && range.last.get() + 1 == run.first.get() => {
                    range.last = run.last;
                }
                _ => ranges.push(PrimaryRange { first: run.first, last: run.last, primary: run.primary() }),
            }
        }
        ranges
    }

    /// Counts slots and members. A node that refuses data claims no slot.
    pub fn coverage(&self, settings: &Settings, is_refusing: bool, has_lease: bool) -> Coverage {
        let runs = if self.joined() && !is_refusing { self.state.slots.runs() } else { &[] };
        let count = |wanted: &dyn Fn(&SlotRun) -> bool| -> usize {
            runs.iter().filter(|run| wanted(run)).map(|run| run.len()).sum()
        };
        let all = usize::from(SlotId::COUNT);
        let assigned = if self.joined() || is_refusing { count(&|_| true) } else { all };
        let recovering = count(&|run| run.recovering);
        let suspect = count(&|run| self.is_suspect(run));
        let ok = assigned - recovering - suspect;
        let is_served = if settings.cluster_require_full_coverage { ok == all } else { ok > 0 };
        let leads = |id: &&NodeId| runs.iter().any(|run| run.primary() == **id);
        // A node that is cut off still serves the reads of its slots until its lease ends.
        let is_out = self.is_cut_off() && !(has_lease && leads(&&self.me));
        let (members, primaries) = if self.joined() {
            (self.state.members.len(), self.state.members.keys().filter(leads).count())
        } else {
            (1, 1)
        };
        Coverage {
            assigned,
            ok,
            suspect,
            recovering,
            members,
            primaries,
            is_ok: is_served && self.registered && !is_out,
        }
    }

    /// The highest epoch among the slots that `node` leads; zero for none.
    pub fn epoch_of(&self, node: NodeId) -> Epoch {
        let led = self.state.slots.runs().iter().filter(|run| run.primary() == node);
        led.map(|run| run.epoch).max().unwrap_or_default()
    }

    pub fn rendered(&self) -> &Rendered {
        &self.rendered
    }
}
