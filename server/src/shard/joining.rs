//! A lone shard's way into a cluster: the reservation that keeps clients out, and the first map.

use carousel_protocol::{Epoch, Seq};

use super::lease::Lease;
use super::slot::{Role, Serve, Slot};
use super::{FOR_ANYBODY, Reservation, Shard, Standing};

impl Shard {
    /// Keeps the node's keys away from clients until it has joined a cluster, or is [released](Self::release). A shard that holds
    /// keys cannot be reserved, nor one that is reserved by another `token`.
    pub fn reserve(&mut self, token: u64) -> Reservation {
        match self.standing {
            Standing::Member { .. } => return Reservation::Member,
            Standing::Reserved { token: other } if other != token && other != FOR_ANYBODY => {
                return Reservation::Taken;
            }
            Standing::Lone if self.has_locks() => return Reservation::Busy,
            Standing::Lone if self.tables.keys_total() > 0 => return Reservation::HoldsKeys,
            Standing::Lone | Standing::Reserved { .. } => {}
        }
        self.standing = Standing::Reserved { token };
        self.serve.fill(Serve::Elsewhere);
        Reservation::Made
    }

    /// Lets clients in again where `token` has reserved the shard; elsewhere it changes nothing.
    pub fn release(&mut self, token: u64) {
        if matches!(self.standing, Standing::Reserved { token: own } if own == token) {
            self.set_lone();
        }
    }

    fn set_lone(&mut self) {
        self.standing = Standing::Lone;
        let outside = |slot: &Slot| slot.replication.as_ref().is_none_or(|r| r.role == Role::Outside);
        assert!(self.slots.iter().all(outside), "a lone node is in no set");
        self.serve.fill(Serve::Leading);
        self.turn.news = true;
    }

    pub(super) fn leave_lone_life(&mut self) {
        self.effects.set_recording(true);
        self.lease = Lease::NONE;
        for slot in self.tables.slots() {
            // Seqs of a life without a cluster compare with nobody's. (A restarted member's copies, just read from
            // its log, have epochs.)
            let had = self.slot(slot).replication.as_ref();
            if self.slot(slot).last_seq > Seq(0) && had.is_none_or(|had| had.history.last_epoch() == Epoch(0))
            {
                let keys = self.tables.keys_of(slot);
                if keys > 0 {
                    tracing::error!(%slot, keys, "keys written while the node was joining are dropped");
                }
                self.drop_copy(slot);
            }
            let index = self.index(slot);
            self.serve[index] = Serve::Elsewhere;
        }
    }
}
