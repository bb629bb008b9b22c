//! Under load, frames that no reply waits for are *lazy*: they cause no send of their own.
//!
//! A send, a wake-up and a write to a disk cost more than the record that they carry. Two kinds of frames are lazy: commit positions,
//! and records for the replicas beyond those that the write quorum needs. They stay in the link's buffer, in order, until an urgent
//! frame follows, the buffer is large, or their [deadline](crate::lazy_deadline) has come. To the protocol this is a slower network.
//!
//! The quorum's records go to the replicas whose acks have most recently committed a record. After each tick, one iteration
//! sends to all replicas at once, so that a faster one can take over. While the primary's own disk is the slowest, one more replica
//! gets the records at once.

use bytes::Bytes;
use carousel_protocol::NodeId;

use super::Primary;
use crate::ShardConfig;
use crate::lazy_deadline::{LazyDeadline, Progress};
use crate::links::Peer;
use crate::slot::{Change, Lead, PeerIndex};
use crate::turn::Turn;

/// The lazy frames of a link are sent once they have this many bytes.
const LAZY_BYTES_MAX: usize = 64 * 1024;
/// Small batches vary much in length, and growing a buffer costs more than their records.
const BUFFER_BYTES_MIN: usize = 1024;

/// The shard's state.
#[derive(Default)]
pub(crate) struct Batching {
    /// Records made since the last tick.
    records: usize,
    /// Enough records were made between the last two ticks.
    is_busy: bool,
    /// The next records go to all replicas at once.
    is_racing: bool,
    /// Since the last tick: how many more commits by an ack came before this node's log had the record than after.
    late_lead: isize,
    /// That was positive at the last tick, so the replicas alone make the quorum.
    is_own_log_late: bool,
    /// The highest rank of any link.
    top_rank: u64,
    /// See [`Primary::take_faster_node`].
    faster: Option<PeerIndex>,
    deadline: LazyDeadline,
}

impl Batching {
    pub(crate) fn count_record(&mut self) {
        self.records += 1;
    }

    /// The buffer that follows one of `len` bytes. Under load it has room for as many, so that it need not grow in steps.
    pub(crate) fn next_buffer(&self, len: usize) -> Vec<u8> {
        Vec::with_capacity(if self.is_busy {
            (len + len / 4).clamp(BUFFER_BYTES_MIN, LAZY_BYTES_MAX)
        } else {
            0
        })
    }
}

impl Primary {
    /// Whether frames may be lazy. If not, there is no [deadline](crate::view::Peers::lazy_deadline_ns).
    #[inline]
    pub fn is_batching(&self) -> bool {
        self.batching.is_busy
    }

    fn has_lazy(&self) -> bool {
        self.peers.iter().any(|peer| peer.batching.lazy_bytes > 0)
    }

    /// See [`crate::view::Peers::lazy_deadline_ns`].
    pub(crate) fn lazy_deadline_ns(&mut self, turn: &Turn, now_ns: u64) -> Option<u64> {
        let has_lazy = self.has_lazy();
        let deadline = &mut self.batching.deadline;
        let logged = turn.unsure.back().map_or(0, |(iteration, _)| iteration + 1);
        let mut oldest_ns = deadline.watch_log(Progress { done: turn.durable, wanted: logged }, now_ns);
        for peer in &mut self.peers {
            let acks = Progress { done: peer.acked(), wanted: peer.batching.last_chosen };
            let since_ns = deadline.watch_acks(&mut peer.batching.awaited, acks, now_ns);
            oldest_ns = oldest_ns.into_iter().chain(since_ns).min();
        }
        deadline.due_ns(has_lazy, oldest_ns, now_ns)
    }

    /// Lets the lazy frames go with the next output.
    pub fn release_lazy(&mut self) {
        self.peers.iter_mut().for_each(|peer| peer.batching.lazy_bytes = 0);
        self.batching.deadline.restart();
    }

    /// Whether the links have no urgent frames but new records, whose commit needs this node's own log too.
    #[inline]
    pub(crate) fn has_only_records_to_send(&self) -> bool {
        let has_no_other = |peer: &Peer| {
            peer.shared.is_empty() && peer.out.len() == peer.batching.lazy_bytes + peer.batching.record_bytes
        };
        !self.batching.is_own_log_late && self.peers.iter().all(has_no_other)
    }

    pub(crate) fn tick_batching(&mut self, config: &ShardConfig) {
        self.batching.is_busy =
            std::mem::take(&mut self.batching.records) >= config.options.limits.busy_records;
        self.batching.is_racing = true;
        self.batching.is_own_log_late = std::mem::take(&mut self.batching.late_lead) > 0;
        if !self.batching.is_busy {
            self.peers.iter_mut().for_each(|peer| peer.out.shrink_to(BUFFER_BYTES_MIN));
        }
    }

    /// Whether a link's buffer must be sent now. Nothing waits while a client asks for more copies than the quorum.
    #[inline]
    fn is_urgent(&self, peer: PeerIndex) -> bool {
        let link = &self.peers[peer];
        if link.out.is_empty() || !link.shared.is_empty() {
            return !link.shared.is_empty();
        }
        let may_wait = self.batching.is_busy && !self.rounds.are_acks_watched();
        let waiting_max = if may_wait { link.batching.lazy_bytes.min(LAZY_BYTES_MAX) } else { 0 };
        link.out.len() > waiting_max
    }

    /// The followers of a slot whose next record may wait, as bits by their position.
    #[inline]
    pub(super) fn lazy_followers(&self, config: &ShardConfig, lead: &Lead) -> u64 {
        if !self.batching.is_busy || self.batching.is_racing || !matches!(lead.change, Change::None) {
            return 0;
        }
        // At W = 1 no ack is needed, but a write that has left the node survives the death of its process.
        let own_copies = usize::from(!self.batching.is_own_log_late);
        let needed = (config.write_quorum_of(lead.set.len()) - own_copies).max(1);
        let order = |peer: PeerIndex| (self.peers[peer].batching.rank, peer);
        let mut lazy = 0;
        for (position, follower) in lead.followers.iter().enumerate() {
            let better = lead.in_step().filter(|other| order(other.peer) > order(follower.peer)).count();
            lazy |= u64::from(better >= needed) << position;
        }
        // The commit waits for the holders of read leases.
        if self.grants.is_empty() { lazy } else { lazy & !self.grants.holders_among(lead) }
    }

    /// The ack of the record with this count has committed it, perhaps before this node's own log had it.
    pub(crate) fn note_committing_ack(&mut self, peer: PeerIndex, count: u64, is_own_log_late: bool) {
        self.batching.late_lead += if is_own_log_late { 1 } else { -1 };
        if count > self.peers[peer].batching.last_chosen {
            self.batching.faster = Some(peer);
        }
        self.batching.top_rank += 1;
        self.peers[peer].batching.rank = self.batching.top_rank;
    }

    /// A node that has committed a record without a head start, since the last call.
    pub fn take_faster_node(&mut self) -> Option<NodeId> {
        let peer = self.batching.faster.take()?;
        self.peer_index.iter().find(|(_, index)| **index == peer).map(|((node, _), _)| *node)
    }

    /// Sends the quorum's records to this node. Shards that share connections save sends if they all choose the same one.
    pub fn prefer_node(&mut self, node: NodeId) {
        self.batching.top_rank += 1;
        for (_, peer) in self.peer_index.iter().filter(|((of, _), _)| *of == node) {
            self.peers[*peer].batching.rank = self.batching.top_rank;
        }
    }

    /// Whether any link has frames that must be sent now.
    #[inline]
    pub(crate) fn has_urgent(&self) -> bool {
        (0..self.peers.len()).any(|peer| self.is_urgent(peer))
    }

    /// Gives `send` each buffer that must be sent now. It must leave an empty one.
    #[inline]
    pub(crate) fn send_urgent(&mut self, mut send: impl FnMut(PeerIndex, Vec<Bytes>, &mut Vec<u8>)) {
        // The race after a tick ends once an iteration's records have gone to all replicas.
        self.batching.is_racing &= self.batching.records == 0;
        for peer in 0..self.peers.len() {
            if self.is_urgent(peer) {
                let link = &mut self.peers[peer];
                link.batching.lazy_bytes = 0;
                link.batching.record_bytes = 0;
                send(peer, std::mem::take(&mut link.shared), &mut link.out);
            }
        }
    }
}

#[cfg(test)]
mod tests {

    use std::sync::Arc;

    use carousel_protocol::{Incarnation, ShardId};

    use super::*;
    use crate::Shard;
    use crate::fixture::{LINK, NODES, SHARDS, SLOT, cluster_of};
    use crate::limits::BUSY_RECORDS;
    use crate::testing::{NOW, one_of_shards, run};

    const MS: u64 = 1_000_000;

    /// A busy primary and its two replicas.
    struct Trio {
        primary: Shard,
        replicas: [Shard; 2],
        /// Bytes that the primary has sent, and that have not arrived.
        sent: [Vec<u8>; 2],
        is_own_disk_slow: bool,
    }

    impl Trio {
        fn new(write_quorum: u8) -> Self {
            let state = cluster_of(&NODES, SHARDS, write_quorum);
            let [primary, first, second] = NODES.map(|node| {
                let mut shard = one_of_shards(node, ShardId(0), SHARDS);
                shard.apply_map(Arc::new(state.clone()), Some(Incarnation(1)));
                shard.control().grant_lease(1, u64::MAX);
                shard
            });
            let mut trio = Self {
                primary,
                replicas: [first, second],
                sent: Default::default(),
                is_own_disk_slow: false,
            };
            for peer in 0..2 {
                assert!(trio.replicas[peer].peers().inbound_up(LINK, NODES[0]));
                trio.primary.peers().link_up(peer);
            }
            trio.settle();
            (0..BUSY_RECORDS).for_each(|_| _ = trio.write());
            trio.settle();
            trio.primary.upkeep().tick_replication(NOW);
            trio
        }

        /// Ends the primary's iteration. Returns the replicas to which it has sent something.
        fn send(&mut self) -> Vec<PeerIndex> {
            while self.primary.peers().send_bulk() {}
            let output = self.primary.end_turn();
            if !self.is_own_disk_slow {
                self.primary.durable(output.turn);
            }
            output.to_replicas.iter().for_each(|(peer, bytes)| self.sent[*peer].extend(bytes));
            output.to_replicas.iter().map(|(peer, _)| *peer).collect()
        }

        fn write(&mut self) -> Vec<PeerIndex> {
            assert_eq!(run(&mut self.primary, "SET {06S} v"), "+OK|");
            self.send()
        }

        fn answer(&mut self, peer: PeerIndex) {
            self.replicas[peer]
                .peers()
                .from_primary(LINK, std::mem::take(&mut self.sent[peer]).into())
                .unwrap();
            for (_, bytes) in self.replicas[peer].end_turn().to_primaries {
                self.primary.peers().from_replica(NOW, peer, bytes.into()).unwrap();
            }
        }

        fn settle(&mut self) {
            for _ in 0..5 {
                self.send();
                (0..2).for_each(|peer| self.answer(peer));
            }
        }

        /// The deadline of the lazy frames, as the driver gets it at this time.
        fn deadline_ms(&mut self, now_ms: u64) -> Option<u64> {
            self.primary.peers().lazy_deadline_ns(now_ms * MS).map(|due_ns| due_ns / MS)
        }

        /// Ends the race after the tick in favour of replica 0.
        fn prefer_first(&mut self) {
            self.write();
            (0..2).for_each(|peer| self.answer(peer));
        }

        fn is_committed(&self) -> bool {
            self.primary.slot(SLOT).commit == self.primary.slot(SLOT).last_seq
        }
    }

    #[test]
    fn a_write_costs_one_send_to_the_faster_replica_and_the_other_catches_up() {
        for faster in 0..2 {
            let mut trio = Trio::new(2);
            assert_eq!(trio.write(), [0, 1], "the race after a tick");
            trio.answer(faster);
            trio.answer(1 - faster);
            for _ in 0..10 {
                assert_eq!(trio.write(), [faster]);
                trio.answer(faster);
                assert!(trio.is_committed() && trio.send().is_empty(), "the commit position waits");
            }
            assert!(trio.primary.primary.has_lazy());
            trio.primary.primary.release_lazy();
            assert!(trio.primary.has_output());
            trio.settle();
            let last_seq = trio.primary.slot(SLOT).last_seq;
            assert!(trio.replicas.iter().all(|replica| replica.slot(SLOT).commit == last_seq));
        }
    }

    #[test]
    fn the_other_replica_takes_over_from_one_that_stalls() {
        let mut trio = Trio::new(2);
        trio.write();
        trio.answer(0);
        assert_eq!(trio.write(), [0]);
        trio.primary.primary.release_lazy();
        trio.send();
        trio.answer(1);
        assert!(trio.is_committed());
        assert_eq!(trio.write(), [1]);
    }

    #[test]
    fn lazy_frames_have_one_deadline_from_the_oldest_on() {
        let mut trio = Trio::new(2);
        assert_eq!(trio.deadline_ms(0), None);
        trio.prefer_first();
        for now_ms in 100..110 {
            trio.write();
            trio.answer(0);
            assert_eq!(trio.deadline_ms(now_ms), Some(117));
        }
        trio.primary.primary.release_lazy();
        assert_eq!(trio.deadline_ms(117), None);
    }

    #[test]
    fn the_deadline_is_early_while_an_ack_is_later_than_usual() {
        for (usual_ms, patience_ms) in [(0, 2), (3, 8)] {
            let mut trio = Trio::new(2);
            trio.prefer_first();
            for now_ms in (0..1000).step_by(10) {
                trio.write();
                trio.deadline_ms(now_ms);
                trio.answer(0);
                trio.deadline_ms(now_ms + usual_ms);
            }
            trio.primary.primary.release_lazy();
            trio.send();
            trio.write();
            assert_eq!(trio.deadline_ms(1000), Some(1000 + patience_ms));
            trio.write();
            assert_eq!(trio.deadline_ms(1001), Some(1000 + patience_ms), "the oldest record counts");
            trio.answer(0);
            assert_eq!(trio.deadline_ms(1002), Some(1017));
        }
    }

    #[test]
    fn the_third_copy_gets_its_records_at_once_when_the_link_to_the_second_ends() {
        let mut trio = Trio::new(2);
        trio.prefer_first();
        assert_eq!(trio.write(), [0]);
        trio.primary.peers().link_down(0);
        assert_eq!(trio.send(), [1]);
        trio.answer(1);
        assert!(trio.is_committed());
    }

    #[test]
    fn the_deadline_is_early_while_the_own_log_is_late() {
        let mut trio = Trio::new(2);
        trio.prefer_first();
        trio.is_own_disk_slow = true;
        trio.write();
        trio.answer(0);
        assert!(!trio.is_committed(), "a lazy record counts for no copy");
        assert_eq!(trio.deadline_ms(100), Some(102));
        trio.primary.primary.release_lazy();
        trio.send();
        trio.answer(1);
        assert!(trio.is_committed());
    }

    #[test]
    fn an_iteration_may_stay_open_only_with_a_few_records_and_nothing_else() {
        let mut trio = Trio::new(2);
        trio.prefer_first();
        assert!(!trio.primary.peers().has_only_records(), "it is empty");
        run(&mut trio.primary, "SET {06S} v");
        assert!(trio.primary.peers().has_only_records());
        let shard = &mut trio.primary;
        shard.primary.start_round(&mut shard.slots, SLOT, false);
        assert!(!shard.peers().has_only_records(), "a read waits for the confirmation");

        trio.settle();
        run(&mut trio.primary, &format!("SET {{06S}} {}", "v".repeat(100_000)));
        assert!(!trio.primary.peers().has_only_records());
    }

    #[test]
    fn both_replicas_get_the_records_at_once_while_the_own_disk_is_slow() {
        let mut trio = Trio::new(2);
        for (is_slow, receivers) in [(true, 2), (false, 1)] {
            trio.is_own_disk_slow = is_slow;
            for _ in 0..BUSY_RECORDS {
                trio.write();
                trio.primary.primary.release_lazy();
                trio.settle();
                assert!(trio.is_committed());
            }
            trio.primary.upkeep().tick_replication(NOW);
            trio.write();
            assert_eq!(trio.write().len(), receivers);
            run(&mut trio.primary, "SET {06S} v");
            assert_eq!(trio.primary.peers().has_only_records(), !is_slow, "no record waits for a slow disk");
        }
    }

    #[test]
    fn at_least_one_replica_and_the_whole_quorum_get_a_record_at_once() {
        for (write_quorum, receivers) in [(1, 1), (2, 1), (3, 2)] {
            let mut trio = Trio::new(write_quorum);
            trio.write();
            trio.settle();
            assert_eq!(trio.write().len(), receivers, "W = {write_quorum}");
        }
    }

    #[test]
    fn nothing_waits_on_a_quiet_shard_or_while_a_client_waits_for_replicas() {
        let mut trio = Trio::new(2);
        trio.write();
        assert_eq!(trio.write().len(), 1);
        trio.primary.stats().mark_writes(None);
        assert_eq!(trio.send().len(), 1);
        assert_eq!(trio.write(), [0, 1]);
        (0..3).for_each(|_| trio.primary.upkeep().tick_replication(NOW));
        assert_eq!([trio.write(), trio.write()], [[0, 1]; 2]);
    }
}
