//! A lone shard's way into a cluster: the reservation, and the first map.

use carousel_protocol::{Epoch, Seq, SlotId};

use crate::lease::Lease;
use crate::replication::set_aside::keys_as_commands;
use crate::slot::{Role, Serve, Slot};
use crate::view::Control;
use crate::{FOR_ANYBODY, Membership, Reservation, Shard};

/// Keys are saved in pieces of about this size.
const SAVED_BYTES_PER_WRITE: usize = 8 << 20;

impl Control<'_> {
    /// Keeps clients out until the node has joined a cluster, or is [released](Self::release). A shard that holds keys cannot be
    /// reserved, nor one that is reserved by another `token`.
    pub fn reserve(&mut self, token: u64) -> Reservation {
        if let Some(obstacle) = self.0.obstacle_to(token) {
            return obstacle;
        }
        if self.0.tables.keys_total() > 0 {
            return Reservation::HoldsKeys;
        }
        self.0.config.standing = Membership::Reserved { token };
        self.0.slots.set_serve_where(|_| true, Serve::Elsewhere);
        Reservation::Made
    }

    /// As [`Self::reserve`], but the shard may hold keys and goes on serving them. Only transactions that need locks wait, because
    /// the first map must not find a slot locked.
    pub fn reserve_with_keys(&mut self, token: u64) -> Reservation {
        self.0.obstacle_to(token).unwrap_or_else(|| {
            self.0.config.standing = Membership::Reserved { token };
            Reservation::Made
        })
    }

    /// Lets clients in again where `token` has reserved the shard; elsewhere it changes nothing.
    pub fn release(&mut self, token: u64) {
        if matches!(self.0.config.standing, Membership::Reserved { token: own } if own == token) {
            self.0.set_lone();
        }
    }
}

impl Shard {
    fn obstacle_to(&self, token: u64) -> Option<Reservation> {
        match self.config.standing {
            Membership::Member { .. } => Some(Reservation::Member),
            Membership::Reserved { token: other } if other != token && other != FOR_ANYBODY => {
                Some(Reservation::Taken)
            }
            Membership::Lone if self.locks.has_locks() => Some(Reservation::Busy),
            Membership::Lone | Membership::Reserved { .. } => None,
        }
    }

    fn set_lone(&mut self) {
        self.config.standing = Membership::Lone;
        let outside = |slot: &Slot| slot.replication.as_ref().is_none_or(|r| r.role == Role::Outside);
        assert!(self.slots.states.iter().all(outside), "a lone node is in no set");
        let serve = self.config.serve_when_unlocked();
        self.slots.set_serve_where(|old| old != Serve::Locked, serve);
        self.turn.news = true;
    }

    /// Gives all keys to `write`, as `SELECT` and `RESTORE` commands.
    pub fn save_lone_keys<E>(&self, mut write: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut commands = Vec::new();
        for slot in self.tables.slots() {
            keys_as_commands(&self.tables, slot, None, &mut commands);
            if commands.len() >= SAVED_BYTES_PER_WRITE {
                write(&std::mem::take(&mut commands))?;
            }
        }
        if commands.is_empty() { Ok(()) } else { write(&commands) }
    }

    /// Prepares for the first map. That decides what becomes of the keys from before: the slots that it gives to this node start
    /// with them, and the others lose them like any copy that is not needed.
    pub(crate) fn leave_lone_life(&mut self) {
        self.feed.stop();
        self.cut.note_change();
        self.effects.set_recording(true);
        self.config.lease = Lease::NONE;
        self.config.refusals.of_data = None;
        // From here on the slots count those records as committed.
        self.turn.hold_for_lone_records();
        for slot in self.tables.slots() {
            let index = self.slots.index(slot);
            // A restarted member's copies, just read from its log, have epochs.
            let had = self.slots[index].replication.as_ref();
            if had.is_none_or(|had| had.history.last_epoch() == Epoch(0)) {
                if !self.tables.is_empty(slot) {
                    self.make_copy_of_lone_keys(index);
                    // Slots may move away only after the log says that they were in the cluster.
                    self.turn.needs_sync = true;
                } else if self.slots[index].last_seq > Seq(0) {
                    self.drop_emptied_copy(slot);
                }
            }
            self.slots.set_serve(index, Serve::Elsewhere);
        }
    }

    /// The slot's seqs begin again. Replies that still wait for the old ones are released as those of an ended reign are.
    fn drop_emptied_copy(&mut self, slot: SlotId) {
        let index = self.slots.index(slot);
        let last_seq = self.slots[index].last_seq;
        let replication = self.slots[index].replication_mut();
        replication.reign += 1;
        replication.reign_committed = last_seq;
        self.drop_copy(slot);
    }

    /// Makes a slot's keys a complete copy at epoch 0, which checkpoints keep and any copy of a cluster supersedes.
    pub(crate) fn make_copy_of_lone_keys(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        // Without a log nothing was counted, and seq 0 would pass for an empty copy.
        slot.last_seq = slot.last_seq.max(Seq(1));
        slot.commit = slot.last_seq;
        slot.replication_mut().complete = true;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use carousel_protocol::{Incarnation, key_slot};
    use carousel_wal::record::{RecordHeader, RecordKind};

    use super::*;
    use crate::fixture::{NODES, cluster_of};
    use crate::testing::{lone_shard, run, shard_of, try_run};
    use crate::{CommitWait, CommitWaitState, LockRequest, Refusal};

    /// The shard that a start builds from a rewritten log of this one.
    fn rewritten(shard: &Shard) -> Shard {
        let mut next = lone_shard();
        shard.dump(&mut |header, payload| next.log().replay(header, payload).unwrap());
        next.log().replay_done();
        next
    }

    #[test]
    fn lone_keys_outlive_restarts_between_the_first_seal_and_the_first_barrier() {
        let slot = key_slot(b"k");
        let mut shard = lone_shard();
        run(&mut shard, "SET k v");

        let mut restarted = rewritten(&shard);
        let promise = RecordHeader { kind: RecordKind::Promise, slot, epoch: Epoch(2), seq: Seq(0) };
        restarted.log().replay(promise, &slot.get().to_le_bytes()).unwrap();
        restarted.log().replay_done();
        assert_eq!(rewritten(&restarted).tables.keys_of(slot), 1);

        shard.apply_map(Arc::default(), None);
        shard.log().begin(true);
        assert!(shard.control().seal(Epoch(2), &[slot])[0].copy.is_some());
        assert_eq!(rewritten(&shard).tables.keys_of(slot), 1);
    }

    /// A shard that has founded a cluster before its writes to `k` were durable.
    struct Founder {
        shard: Shard,
        last_reply: CommitWait,
        lone_turn: u64,
        barrier_turn: u64,
    }

    impl Founder {
        fn after(writes: &[&str]) -> Self {
            let mut shard = shard_of(NODES[0]);
            writes.iter().for_each(|write| _ = run(&mut shard, write));
            let last_reply = shard.slots.commit_hold_of(key_slot(b"k"));
            let lone_turn = shard.end_turn().turn;
            shard.apply_map(cluster_of(&NODES[..1], 1, 1).into(), Some(Incarnation(1)));
            let barrier_turn = shard.end_turn().turn;
            Self { shard, last_reply, lone_turn, barrier_turn }
        }
    }

    #[test]
    fn a_late_sync_of_a_dropped_copy_commits_nothing_of_the_new_one() {
        let Founder { mut shard, lone_turn, barrier_turn, .. } = Founder::after(&["SET k v", "DEL k"]);
        shard.durable(lone_turn);
        assert_eq!(shard.slot(key_slot(b"k")).commit, Seq(0));
        shard.durable(barrier_turn);
        assert_eq!(shard.slot(key_slot(b"k")).commit, Seq(1));
    }

    #[test]
    fn a_reply_from_before_the_first_map_leaves_when_its_write_is_durable() {
        for writes in [&["SET k v"][..], &["SET k v", "DEL k"]] {
            let Founder { mut shard, last_reply, lone_turn, .. } = Founder::after(writes);
            assert_eq!(shard.hold_state(last_reply), CommitWaitState::Held, "{writes:?}");
            shard.durable(lone_turn);
            assert_eq!(shard.hold_state(last_reply), CommitWaitState::Released, "{writes:?}");
        }
    }

    #[test]
    fn a_shard_that_is_reserved_with_its_keys_serves_them_and_gives_no_lock() {
        let mut shard = lone_shard();
        run(&mut shard, "SET k v");
        assert_eq!(
            [shard.control().reserve(1), shard.control().reserve_with_keys(1)],
            [Reservation::HoldsKeys, Reservation::Made]
        );
        assert_eq!(run(&mut shard, "GET k"), "$1|v|");
        let id = shard.new_transaction();
        assert_eq!(shard.transactions().try_lock(id, &LockRequest::All, true), Ok(false));
        shard.control().release(1);
        assert_eq!(shard.transactions().try_lock(id, &LockRequest::All, true), Ok(true));
    }

    #[test]
    fn a_refusal_of_data_outlasts_a_lock_and_a_reservation() {
        let mut shard = lone_shard();
        let id = shard.new_transaction();
        assert_eq!(
            shard.transactions().try_lock(id, &LockRequest::Slots(vec![key_slot(b"k")]), true),
            Ok(true)
        );
        shard.control().refuse_data("CLUSTERDOWN no".into());
        shard.transactions().unlock(id);
        let refused = Err(Refusal::Unavailable("CLUSTERDOWN no".into()));
        assert_eq!(try_run(&mut shard, "GET k"), refused);
        assert_eq!(shard.control().reserve(1), Reservation::Made);
        shard.control().release(1);
        assert_eq!(try_run(&mut shard, "GET k"), refused);
    }
}
