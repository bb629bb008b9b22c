//! Routes what replicas send to this shard as their primary.

use bytes::Bytes;
use carousel_commands::Now;
use carousel_protocol::{Epoch, Incarnation, Position, SlotId};

use crate::Shard;
use crate::context::context;
use crate::message::{MessageError, ToPrimary};
use crate::replication::commit::Committed;
use crate::replication::primary::{Ack, Attached};
use crate::replication::progress::WriteMark;
use crate::slot::{FollowerId, FollowerState, PeerIndex};
use crate::transfer::catch_up::queue_catch_up;
use crate::transfer::rewind::{ask_for_surplus, take_surplus};
use crate::transfer::source::queue_transfer;
use crate::view::{Peers, Upkeep};

impl Peers<'_> {
    /// The link to a remote shard is up: positions begin anew, so nothing is in step on it.
    pub fn link_up(&mut self, peer: PeerIndex) {
        self.link_down(peer);
        self.0.primary.open_link(&mut self.0.slots, peer);
    }

    /// The link to a remote shard has gone.
    pub fn link_down(&mut self, peer: PeerIndex) {
        let shard = &mut *self.0;
        shard.memory.forget_room(peer);
        shard.primary.set_log_full(peer, false);
        shard.primary.peers[peer].reset();
        // Replies may now wait for the records that were lazy.
        shard.primary.release_lazy();
        shard.primary.grants.note_link_down(peer);
        for index in 0..shard.slots.len() {
            let Some(replication) = shard.slots[index].replication.as_mut() else { continue };
            let Some(follower) = replication.follower_mut(peer) else { continue };
            follower.state = FollowerState::Detached;
            shard.follower_changed(index);
        }
    }

    /// Bytes from a remote shard that follows; `now` was read after they arrived.
    ///
    /// # Errors
    /// The bytes make no sense; close the link.
    pub fn from_replica(&mut self, now: Now, peer: PeerIndex, bytes: Bytes) -> Result<(), MessageError> {
        self.0.primary.peers[peer].frames.push(bytes);
        self.handle_frames(now, peer)
    }

    /// As [`Self::from_replica`]. It may leave the buffer to the caller.
    ///
    /// # Errors
    /// The bytes make no sense; close the link.
    pub fn take_from_replica(
        &mut self,
        now: Now,
        peer: PeerIndex,
        input: &mut Vec<u8>,
    ) -> Result<(), MessageError> {
        self.0.primary.peers[peer].frames.take_from(input);
        self.handle_frames(now, peer)
    }

    fn handle_frames(&mut self, now: Now, peer: PeerIndex) -> Result<(), MessageError> {
        while let Some(message) = self.0.primary.peers[peer].frames.next_to_primary()? {
            self.0.handle_to_primary(now, peer, message);
        }
        Ok(())
    }

    /// Asks the replicas to sync their logs, where one has not reported the marked records as synced.
    pub fn ask_to_sync(&mut self, marks: &[WriteMark]) {
        self.0.primary.ask_to_sync(&mut self.0.slots, marks);
    }
}

impl Upkeep<'_> {
    /// Periodic work of replication; to be called every few dozen milliseconds.
    pub fn tick_replication(&mut self, now: Now) {
        let shard = &mut *self.0;
        shard.primary.tick_batching(&shard.config);
        shard.tick_read_leases(now);
        if !shard.config.active() {
            return;
        }
        shard.config.check_lease(now);
        shard.release_stranded_waiters(now);
        shard.transfers.tick(&mut context!(shard), &shard.primary, now);
        shard.changes.tick(&shard.config, &mut shard.turn, shard.transfers.has_clients, now.mono_ns);
        shard.primary.tick_links(now);
        // A draining node's best successor may change without a new map.
        if std::mem::take(&mut shard.turn.retargets) || shard.config.is_draining() {
            shard.adopt_plan();
        }
        shard.primary.confirm_quorum_change(&mut context!(shard), now);
    }

    /// Sets the bytes of records that are kept for replicas that have fallen behind.
    pub fn set_tail_bytes(&mut self, bytes: usize) {
        if std::mem::replace(&mut self.0.config.options.limits.tail_bytes, bytes) != bytes {
            self.0.primary.trim_tails(&self.0.config);
            self.0.replica.resize_recent(bytes);
        }
    }
}

impl Shard {
    fn handle_to_primary(&mut self, now: Now, peer: PeerIndex, message: ToPrimary) {
        match message {
            ToPrimary::Ack { count } => self.follower_acked(now, peer, count),
            ToPrimary::Standing { slot, attach, incarnation, copy } => {
                self.follower_stands(FollowerId { slot, peer, attach }, incarnation, copy)
            }
            ToPrimary::Surplus { slot, attach, surplus } => {
                if self.slots.own_index(slot).is_some() {
                    take_surplus(
                        &mut context!(self),
                        &mut self.primary,
                        FollowerId { slot, peer, attach },
                        surplus,
                    );
                }
            }
            ToPrimary::Refuse { slot, attach, promised } => {
                self.follower_refused(peer, slot, attach, promised)
            }
            ToPrimary::Confirmed { slot, attach, round, synced } => {
                let from = FollowerId { slot, peer, attach };
                if let Some(index) = self.primary.follower_confirmed(&mut context!(self), from, round, synced)
                {
                    self.turn.news = true;
                    self.advance_change(index);
                }
            }
            ToPrimary::Probe { slot, probe } => {
                if self.slots.own_index(slot).is_some() {
                    self.config.check_lease(now);
                    self.primary.follower_probes(&mut context!(self), now, peer, slot, probe);
                }
            }
            ToPrimary::Loading { slot, attach, is_loading } => {
                self.follower_loads(FollowerId { slot, peer, attach }, is_loading)
            }
            ToPrimary::Grant { count } => {
                self.primary.peers[peer].ungranted.get_or_insert_default().grant(count);
                self.turn.more = true;
            }
            ToPrimary::ReadLease(frame) => self.handle_lease_to_primary(now, peer, frame),
            ToPrimary::LogFull(is_full) => self.primary.set_log_full(peer, is_full),
            ToPrimary::Room(allowance) => {
                self.memory.replica_reported_room(&mut context!(self), &mut self.primary, peer, allowance);
            }
            ToPrimary::Flushed { scope, hold_ms } => {
                if self.flushes.follower_flushed(&context!(self), now, peer, scope, hold_ms) {
                    self.resume_hand_overs();
                }
            }
        }
    }

    fn follower_stands(&mut self, from: FollowerId, incarnation: Incarnation, copy: Option<Position>) {
        let Some(index) = self.slots.own_index(from.slot) else { return };
        self.primary.freeze_log(&self.config, &mut self.slots, &mut self.turn);
        match self.primary.attach(&mut self.slots, from, incarnation, copy) {
            None => {}
            Some(Attached::InStep) => {
                self.turn.commits.push(index);
                self.follower_changed(index);
            }
            Some(Attached::Behind(seq)) => {
                queue_catch_up(&mut context!(self), &mut self.primary, from, seq, None)
            }
            Some(Attached::WithoutPrefix) if copy.is_some() => {
                ask_for_surplus(&mut context!(self), &mut self.primary, from)
            }
            Some(Attached::WithoutPrefix) => queue_transfer(&mut context!(self), &mut self.primary, from),
        }
    }

    fn follower_refused(&mut self, peer: PeerIndex, slot: SlotId, attach: u64, promised: Epoch) {
        let Some(index) = self.slots.own_index(slot) else { return };
        let Some(replication) = self.slots[index].replication.as_mut() else { return };
        let Some(epoch) = replication.lead.as_ref().map(|lead| lead.epoch) else { return };
        let Some(follower) = replication.follower_mut(peer) else { return };
        // Attachment zero is whatever there is: the replica knows of none.
        if (attach != 0 && follower.attach != attach) || follower.state == FollowerState::Detached {
            return;
        }
        follower.state = FollowerState::Detached;
        if promised > epoch {
            // Somebody seals the slot for a successor, or the map is late here: what this node executes from
            // now on could be lost.
            self.depose(index);
        }
        self.follower_changed(index);
        if promised <= epoch {
            self.primary.offer(&mut self.slots, slot, peer);
        }
    }

    fn follower_acked(&mut self, now: Now, peer: PeerIndex, count: u64) {
        let mut ack = Ack { peer, count, handled: 0 };
        let before = self.primary.peers[peer].transfer_bytes;
        let has_holders = !self.primary.grants.is_empty();
        while let Some((index, seq, frame)) =
            self.primary.next_acked(&mut self.slots, &mut self.turn, &mut ack)
        {
            let commit = self.slots[index].commit;
            // An ack of committed records, usually the third copy's, cannot advance the commit position.
            if seq > commit {
                self.recompute_commit(index);
            }
            if self.slots[index].commit > commit {
                let is_own_log_late = self.slots[index].lead().is_some_and(|lead| lead.own_seq < seq);
                self.primary.note_committing_ack(peer, frame, is_own_log_late);
            }
            if has_holders {
                self.time_holders(now, self.slot_at(index), seq);
            }
            self.advance_change(index);
        }
        if has_holders {
            self.review_holders(now);
        }
        let link = &mut self.primary.peers[peer];
        link.window.note_acked(now.mono_ns, count, before.saturating_sub(link.transfer_bytes));
    }

    /// Advances the slot's commit position and then its change of set.
    pub(crate) fn recompute_commit(&mut self, index: usize) {
        if let Some(committed) =
            self.slots.advance_commit(&self.config, &self.primary.grants, &mut self.turn, index)
        {
            self.turn.more |= committed == Committed::Barrier && self.changes.waiting() > 0;
            self.advance_change(index);
        }
    }

    /// A follower came into step or left it.
    pub(crate) fn follower_changed(&mut self, index: usize) {
        if let Some(lead) = self.slots[index].lead() {
            self.primary.grants.recall_out_of_sync(&mut self.primary.peers, self.slots.slot_at(index), lead);
        }
        self.slots.refresh_serve(&self.config, &mut self.turn, index);
        self.recompute_commit(index);
        self.advance_change(index);
    }

    /// The primary's side: it hands the slot to no follower that is loading, and repeats the commit position afterwards.
    pub(crate) fn follower_loads(&mut self, from: FollowerId, is_loading: bool) {
        let Some(index) = self.slots.own_index(from.slot) else { return };
        if let Some(follower) = self.slots.follower_mut(from) {
            follower.is_loading = is_loading;
            self.turn.commits.push(index);
            self.follower_changed(index);
        }
    }
}
