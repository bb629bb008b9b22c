//! What a turn of the event loop leaves to be sent and logged.
//!
//! Order, kept by the driver: records go to the replicas, then one `write()` to the log, then (at once, or after
//! fdatasync under `appendfsync always`) [`crate::Shard::durable`], then what waits for durability: acks to primaries
//! and replies to clients.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use carousel_cluster::config::SlotRange;
pub use carousel_cluster::controller::ReadyChange;
use carousel_commands::EffectSink;
use carousel_protocol::{NodeId, Position, Seq, ShardId, SlotId};
use carousel_wal::record::{LogPosition, RecordHeader, RecordKind, append_record, append_record_with};
use carousel_wal::slot_read::SlotRead;
use carousel_wal::transactions::Note;

use crate::slot::{LinkId, PeerIndex};
use crate::{CommitWait, ShardConfig};

/// A read that the shard asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogRead {
    /// What to read.
    pub read: SlotRead,
    /// Who gets the records.
    pub purpose: ReadPurpose,
}

/// What a [`LogRead`] is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadPurpose {
    /// This shard loads its own copy of the slot.
    Load(SlotId),
    /// The copies on this link catch up.
    CatchUp(PeerIndex),
    /// This shard looks for the surplus of its copy, for the primary of this attachment.
    Surplus(Asker),
}

/// The attachment in which a primary has asked for a copy's surplus.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Asker {
    pub(crate) slot: SlotId,
    pub(crate) link: LinkId,
    pub(crate) attach: u64,
}

/// Memory that a turn leaves to the next one.
pub(crate) const KEPT_BYTES: usize = 1 << 20;

/// A received record of this length goes to the log from the buffer in which it has arrived.
pub(crate) const UNCOPIED_BYTES_MIN: usize = 16 << 10;

/// A record that this shard has made.
#[derive(Clone, Copy)]
pub(crate) struct Made {
    /// Of its slot.
    pub(crate) index: usize,
    pub(crate) position: Position,
}

/// Records made, or received, since the last turn ended.
#[derive(Default)]
pub struct Turn {
    /// Number of the present turn.
    pub(crate) number: u64,
    /// The last turn whose records are durable.
    pub(crate) durable: u64,
    /// No reply leaves before so many turns are durable. They have the last records from before the first map.
    pub(crate) lone_turns: u64,
    /// Records of this turn, in order.
    pub(crate) log: Vec<u8>,
    /// Where in the shard's log the records of this turn begin.
    pub(crate) log_begins: LogPosition,
    /// Those made here. Of consecutive records of one slot, only the last is listed.
    pub(crate) made: Vec<Made>,
    /// Those made here whose slot has followers to think of, with their place in `log`.
    pub(crate) tails: Vec<(usize, Seq, Range<usize>)>,
    /// Made in turns that are not durable yet.
    pub(crate) unsure: VecDeque<(u64, Vec<Made>)>,
    /// Records of this turn that come before those in `log`.
    pub(crate) frozen: Vec<Bytes>,
    /// Remote shards to dial.
    pub(crate) dial: Vec<(PeerIndex, NodeId, ShardId)>,
    /// Slots whose change may be proposed.
    pub(crate) changes: Vec<ReadyChange>,
    /// Slots that began to be served, or not, or whose commit moved: whoever waits should look again.
    pub(crate) news: bool,
    /// An iteration has become durable.
    pub(crate) log_news: bool,
    /// Commit positions to tell followers of.
    pub(crate) commits: Vec<usize>,
    /// Transfers or changes of sets may be able to go on.
    pub(crate) more: bool,
    /// See [`TurnOutput::can_grant`].
    pub(crate) can_grant: bool,
    /// The targets of changes are to be looked at again.
    pub(crate) retargets: bool,
    /// The log takes no records any more.
    pub(crate) log_lost: bool,
    /// See [`TurnOutput::needs_sync`].
    pub(crate) needs_sync: bool,
    /// See [`TurnOutput::set_aside`].
    pub(crate) set_aside: Vec<u8>,
    /// See [`TurnOutput::no_room`].
    pub(crate) no_room: Option<u64>,
    /// See [`TurnOutput::evicting`].
    pub(crate) evicting: Vec<ShardId>,
    /// See [`TurnOutput::wants_indexing`].
    pub(crate) wants_indexing: bool,
    /// See [`TurnOutput::log_reads`].
    pub(crate) log_reads: Vec<LogRead>,
    /// See [`TurnOutput::quorum_held`].
    pub(crate) quorum_held: Option<(u64, Vec<SlotRange>)>,
}

/// What a turn leaves to its driver, in the order in which it must happen.
#[derive(Default)]
pub struct TurnOutput {
    /// The turn's number, for [`crate::Shard::durable`].
    pub turn: u64,
    /// Remote shards to dial from now on.
    pub dial: Vec<(PeerIndex, NodeId, ShardId)>,
    /// Bytes for remote shards that follow: first.
    pub to_replicas: Vec<(PeerIndex, Vec<u8>)>,
    /// Keys of copies that may hold lost writes, as commands. They must be on disk before `log` is written.
    pub set_aside: Vec<u8>,
    /// Bytes for the log: second.
    pub log: Vec<Bytes>,
    /// The turn is durable only after an fdatasync, whatever `appendfsync` says.
    pub needs_sync: bool,
    /// Bytes for remote primaries: only when the log's are durable.
    pub to_primaries: Vec<(LinkId, Vec<u8>)>,
    /// Changes to propose to the config group.
    pub changes: Vec<ReadyChange>,
    /// A change of W, and the slots for which it can be confirmed to the config group.
    pub quorum_held: Option<(u64, Vec<SlotRange>)>,
    /// The plan for which a copy was refused because it does not fit into memory.
    pub no_room: Option<u64>,
    /// Shards of this node that should run [`crate::Shard::evict`] before their next tick.
    pub evicting: Vec<ShardId>,
    /// Something waits for the search indexes.
    pub wants_indexing: bool,
    /// Reads to begin once `log` is written. Each must be answered with [`crate::view::Log::log_was_read`].
    pub log_reads: Vec<LogRead>,
    /// From now on, call [`crate::view::Peers::send_bulk`] whenever there is time, until it returns false.
    pub can_send_bulk: bool,
    /// The same for [`crate::view::Peers::grant_chunk`], until it returns 0.
    pub can_grant: bool,
    /// There is more to do without any event: call again soon.
    pub more: bool,
}

impl TurnOutput {
    /// Whether it leaves nothing to do, apart from `to_replicas`.
    pub(crate) fn is_empty(&self) -> bool {
        let Self {
            turn: _,
            to_replicas: _,
            dial,
            set_aside,
            log,
            needs_sync,
            to_primaries,
            changes,
            quorum_held,
            no_room,
            evicting,
            wants_indexing,
            log_reads,
            can_send_bulk,
            can_grant,
            more,
        } = self;
        let lengths = [
            dial.len(),
            set_aside.len(),
            log.len(),
            to_primaries.len(),
            changes.len(),
            evicting.len(),
            log_reads.len(),
        ];
        let flags = [
            *needs_sync,
            quorum_held.is_some(),
            no_room.is_some(),
            *wants_indexing,
            *can_send_bulk,
            *can_grant,
            *more,
        ];
        lengths.iter().all(|len| *len == 0) && !flags.contains(&true)
    }
}

impl Turn {
    /// Nothing was logged in it.
    pub(crate) fn is_empty(&self) -> bool {
        self.log.is_empty() && self.frozen.is_empty() && self.made.is_empty()
    }

    /// The log's end is here, but for what the present turn has made: to be told at the start and after each append.
    pub fn set_log_position(&mut self, position: LogPosition) {
        self.log_begins = position;
    }

    /// Where in the log the next record will be.
    pub(crate) fn log_position(&self, config: &ShardConfig, effects: &EffectSink) -> LogPosition {
        if !config.options.log {
            return LogPosition(0);
        }
        LogPosition(self.log_begins.0 + self.log_bytes(effects) as u64)
    }

    /// Makes the driver run [`crate::Shard::evict`] on a shard of this node.
    pub(crate) fn call_to_evict(&mut self, shard: ShardId) {
        if !self.evicting.contains(&shard) {
            self.evicting.push(shard);
        }
    }

    pub(crate) fn log_transaction(&mut self, note: &Note) {
        append_record_with(&mut self.log, &note.header(), |out| note.encode(out));
    }

    /// The wait for the last iteration that is not durable yet.
    #[inline]
    pub fn hold_of_turn(&self) -> CommitWait {
        if self.is_empty() && self.durable >= self.number {
            CommitWait::None
        } else if self.is_empty() {
            // This iteration is empty and may never end, but an earlier one is not durable yet.
            CommitWait::Turn(self.number - 1)
        } else {
            CommitWait::Turn(self.number)
        }
    }

    /// The position behind the last record so far.
    pub(crate) fn log_end(&self, config: &ShardConfig) -> LogPosition {
        LogPosition(if config.options.log { self.log_begins.0 + self.record_bytes() as u64 } else { 0 })
    }

    pub(crate) fn log_install(
        &mut self,
        kind: RecordKind,
        slot: SlotId,
        Position { epoch, seq }: Position,
        payload: &[u8],
    ) {
        self.log_note(RecordHeader { kind, slot, epoch, seq }, payload);
    }

    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        !self.log.is_empty()
            || !self.frozen.is_empty()
            || !self.commits.is_empty()
            || self.news
            || self.log_news
            || self.has_requests()
    }

    /// Whether it asks the driver for more than logging and sending.
    #[inline]
    pub(crate) fn has_requests(&self) -> bool {
        !self.dial.is_empty()
            || !self.changes.is_empty()
            || !self.evicting.is_empty()
            || !self.log_reads.is_empty()
            || self.quorum_held.is_some()
            || self.more
            || self.wants_indexing
            || self.needs_sync
            || self.can_grant
            || self.no_room.is_some()
            || !self.set_aside.is_empty()
    }

    /// Bytes of records that wait for the end of the turn.
    #[inline]
    pub(crate) fn log_bytes(&self, effects: &EffectSink) -> usize {
        self.record_bytes() + effects.len_bytes()
    }

    #[inline]
    fn record_bytes(&self) -> usize {
        self.log.len() + self.frozen.iter().map(Bytes::len).sum::<usize>()
    }

    /// Has anything happened, since the last call, that a waiting request should look at?
    pub fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.news) | std::mem::take(&mut self.log_news)
    }

    /// Whether the news is more than the log's progress, so that a [`crate::CommitWait::Commit`] on a member may have ended.
    pub fn has_slot_news(&self) -> bool {
        self.news
    }

    /// Logs what is not a record of the slot's history: a promise, a drop, a transfer.
    pub(crate) fn log_note(&mut self, header: RecordHeader, payload: &[u8]) {
        append_record(&mut self.log, &header, payload);
    }

    /// Logs a primary's record. A long one is not copied if the earlier records are frozen.
    #[inline]
    pub(crate) fn log_received(&mut self, record: &Bytes) {
        if record.len() >= UNCOPIED_BYTES_MIN && self.log.is_empty() {
            self.frozen.push(record.clone());
        } else {
            self.log.extend_from_slice(record);
        }
    }

    /// Takes back the memory of a turn's records, when they are written, unless tails keep part of it.
    #[inline]
    pub fn recycle(&mut self, log: &mut Vec<Bytes>) {
        if self.log.capacity() == 0
            && let Some(Ok(mut buffer)) = log.pop().map(Bytes::try_into_mut)
        {
            buffer.clear();
            // Only a vector tells the size of the whole allocation.
            let buffer = Vec::from(buffer);
            if buffer.capacity() <= KEPT_BYTES {
                self.log = buffer;
            }
        }
        log.clear();
    }

    /// The number of event-loop iterations whose records are durable.
    pub fn durable_iterations(&self) -> u64 {
        self.durable
    }

    /// Holds all replies until the records that have been made so far are durable.
    pub(crate) fn hold_for_lone_records(&mut self) {
        let last_turn =
            if self.made.is_empty() { self.unsure.back().map(|unsure| unsure.0) } else { Some(self.number) };
        self.lone_turns = last_turn.filter(|_| !self.log_lost).map_or(0, |turn| turn + 1);
    }

    /// The log has failed for good: nothing is acknowledged any more, and nothing expires. Returns false where that was
    /// known. Slots that are led here serve what other nodes confirm, until they are moved or the process ends.
    pub fn lose_log(&mut self) -> bool {
        if std::mem::replace(&mut self.log_lost, true) {
            return false;
        }
        self.unsure.clear();
        self.lone_turns = 0;
        // Replies that wait for it are to look again.
        self.news = true;
        true
    }

    /// See [`Self::lose_log`].
    pub fn has_lost_log(&self) -> bool {
        self.log_lost
    }
}

#[cfg(test)]
mod tests {

    use std::sync::Arc;

    use carousel_cluster::config::ClusterState;
    use carousel_protocol::{Epoch, Incarnation};

    use super::*;
    use crate::fixture::cluster_of;
    use crate::message::{ToPrimary, ToReplica};
    use crate::slot::Serve;
    use crate::testing::{shard_of, write_log};
    use crate::{CommitWaitState, Shard};

    fn state_of_one(me: NodeId) -> Arc<ClusterState> {
        Arc::new(cluster_of(&[me], 1, 1))
    }

    /// The only shard of the only node of a cluster: it leads every slot.
    fn leading_shard() -> Shard {
        let me = NodeId([1; 20]);
        let mut shard = shard_of(me);
        shard.apply_map(state_of_one(me), Some(Incarnation(1)));
        shard.control().grant_lease(1, u64::MAX);
        shard.config.check_lease(crate::testing::NOW);
        write_log(&mut shard);
        assert!(shard.slots.serve.iter().all(|serve| *serve == Serve::Leading));
        while shard.has_output() {
            write_log(&mut shard);
            shard.turn.take_news();
        }
        shard
    }

    #[test]
    fn a_map_that_changes_who_serves_ends_the_turn_although_nothing_is_logged() {
        let mut shard = leading_shard();
        shard.apply_map(state_of_one(NodeId([1; 20])), None);
        assert!(shard.slots.serve.iter().all(|serve| *serve == Serve::Deposed));
        assert!(shard.has_output(), "parked requests are to look again");
        assert!(shard.turn.take_news());
        assert!(!shard.has_output());
    }

    #[test]
    fn of_two_offers_to_a_stale_primary_the_older_is_refused_in_either_order() {
        let slot = SlotId::new(7).unwrap();
        for epochs in [[9, 11], [11, 9]] {
            let mut shard = leading_shard();
            for epoch in epochs {
                let mut bytes = Vec::new();
                ToReplica::Offer { slot, epoch: Epoch(epoch), attach: 1 }.encode(&mut bytes);
                assert!(shard.peers().inbound_up(LinkId(epoch), NodeId([epoch as u8; 20])));
                shard.peers().from_primary(LinkId(epoch), bytes.into()).unwrap();
            }
            let mut refusal = Vec::new();
            ToPrimary::Refuse { slot, attach: 1, promised: Epoch(11) }.encode(&mut refusal);
            assert_eq!(shard.end_turn().to_primaries, [(LinkId(9), refusal)]);
            assert_eq!(shard.slots[7].replication_mut().offer.map(|offer| offer.epoch), Some(Epoch(11)));
        }
    }

    #[test]
    fn a_transaction_whose_slot_fails_over_while_it_is_locked_has_an_unknown_outcome() {
        let mut shard = leading_shard();
        let slot = SlotId::new(7).unwrap();
        let id = shard.new_transaction();
        assert_eq!(shard.transactions().try_lock(id, &crate::LockRequest::Slots(vec![slot]), true), Ok(true));
        shard.make_record(slot, RecordKind::Effects, &[]);
        shard.end_reign(7);
        let states: Vec<_> = shard
            .locks
            .copies_for(&shard.config, &shard.slots, id)
            .into_iter()
            .map(|hold| shard.hold_state(hold))
            .collect();
        assert_eq!(states, [CommitWaitState::Lost]);
    }

    #[test]
    fn a_tail_keeps_no_buffer_that_is_full_of_other_records() {
        let mut shard = leading_shard();
        let slot = SlotId::new(7).unwrap();
        for (other_bytes, is_slice) in [(1 << 20, false), (0, true)] {
            shard.turn.log = Vec::with_capacity(other_bytes + 1200);
            shard.turn.log.resize(other_bytes, 0);
            shard.make_record(slot, RecordKind::Effects, &[0; 1000]);
            shard.primary.freeze_log(&shard.config, &mut shard.slots, &mut shard.turn);
            let buffer = shard.turn.frozen.pop().unwrap();
            let slot = &shard.slots[7];
            let tail = shard
                .primary
                .tails()
                .after(slot.replication.as_ref().unwrap().tail, Seq(slot.last_seq.0 - 1))
                .unwrap();
            let record = &tail.last().unwrap().record;
            assert_eq!(record[..], buffer[other_bytes..]);
            assert_eq!(buffer.as_ptr_range().contains(&record.as_ptr()), is_slice);
        }
    }

    #[test]
    fn a_shard_that_lost_its_log_counts_its_own_copy_for_nothing_new() {
        let mut shard = leading_shard();
        assert!(shard.turn.lose_log());
        assert!(!shard.turn.lose_log(), "it is known");
        let slot = SlotId::new(7).unwrap();
        let commit = shard.slot(slot).commit;
        for _ in 0..5 {
            shard.make_record(slot, RecordKind::Effects, &[]);
            shard.end_turn();
        }
        assert!(shard.turn.unsure.is_empty(), "nothing waits for what cannot come");
        shard.durable(shard.turn.number);
        assert_eq!(shard.slot(slot).commit, commit);
        shard.log().end_log();
        assert!(!shard.turn.has_lost_log(), "it is without a log now, as others are");
    }

    #[test]
    fn what_was_committed_is_confirmed_also_after_the_slot_has_gone() {
        let mut shard = leading_shard();
        let slot = SlotId::new(7).unwrap();
        let hold_of_record = |shard: &mut Shard| {
            shard.make_record(slot, RecordKind::Effects, &[]);
            shard.slots.hold_of(&shard.config, slot)
        };
        let committed = hold_of_record(&mut shard);
        write_log(&mut shard);
        let open = hold_of_record(&mut shard);
        shard.end_reign(7);
        assert_eq!(
            [committed, open].map(|hold| shard.hold_state(hold)),
            [CommitWaitState::Released, CommitWaitState::Lost]
        );
    }

    #[test]
    fn a_reply_waits_for_the_copies_of_others_when_the_log_is_lost_and_for_nothing_that_cannot_come() {
        let mut shard = leading_shard();
        let slot = SlotId::new(7).unwrap();
        shard.make_record(slot, RecordKind::Effects, &[]);
        let hold = shard.slots.hold_of(&shard.config, slot);
        assert_eq!(shard.hold_state(hold), CommitWaitState::Held);
        shard.turn.lose_log();
        assert_eq!(shard.hold_state(hold), CommitWaitState::Unlogged);
        let lead = shard.slots[7].lead_mut().unwrap();
        lead.set.push(NodeId([2; 20]));
        assert_eq!(
            shard.hold_state(hold),
            CommitWaitState::Held,
            "one copy is enough, and another node has one"
        );
    }
}
