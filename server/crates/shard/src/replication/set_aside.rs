//! Keeps a copy that may have writes which a lossy recovery gave up.
//!
//! Before such a copy is replaced or dropped, its keys are written out as `RESTORE` commands. The driver makes them
//! durable before the log says that the copy is gone.

use carousel_protocol::resp::encode_request;
use carousel_protocol::{Epoch, Seq, SlotId};
use carousel_store::rdb;

use crate::Shard;

impl Shard {
    /// The epoch of the slot's last lossy recovery; zero if there was none.
    pub(crate) fn loss_epoch(&self, slot: SlotId) -> Epoch {
        self.cluster().and_then(|state| state.losses.get(slot)).unwrap_or_default()
    }

    /// Whether any copy dates from before a lossy recovery of its slot.
    pub fn may_hold_lost_writes(&self) -> bool {
        self.tables.slots().any(|slot| self.is_from_before(slot, self.loss_epoch(slot)))
    }

    fn is_from_before(&self, slot: SlotId, epoch: Epoch) -> bool {
        self.slot(slot)
            .replication
            .as_ref()
            .is_some_and(|copy| copy.complete && copy.history.last_epoch() < epoch)
    }

    /// Sets the copy aside if it dates from before the lossy recovery of `loss_epoch`.
    pub(crate) fn set_aside(&mut self, slot: SlotId, loss_epoch: Epoch) {
        let index = self.index(slot);
        if !self.is_from_before(slot, loss_epoch) {
            return;
        }
        self.apply_up_to(index, Seq(u64::MAX));
        let mut out = std::mem::take(&mut self.turn.set_aside);
        self.keys_as_commands(slot, &mut out);
        self.turn.set_aside = out;
    }

    /// Appends the commands that restore the slot's keys.
    pub(crate) fn keys_as_commands(&self, slot: SlotId, out: &mut Vec<u8>) {
        let mut payload = Vec::new();
        for (database, table) in self.tables.tables_of(slot).filter(|(_, table)| !table.is_empty()) {
            encode_request(out, &[b"SELECT", database.get().to_string().as_bytes()]);
            for entry in table.iter() {
                payload.clear();
                rdb::save(entry.value(), &mut payload, usize::MAX);
                let expiry = entry.expire_at_ms().unwrap_or(0).to_string();
                encode_request(out, &[b"RESTORE", entry.key(), expiry.as_bytes(), &payload, b"ABSTTL"]);
            }
        }
    }
}
