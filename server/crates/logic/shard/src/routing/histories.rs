//! Runs the passes that [bound the event histories](crate::sessions::histories).

use carousel_commands::{Now, drop_oldest_events, history_extent};

use crate::Shard;
use crate::sessions::histories::{Measured, budget_bytes};
use crate::slot::Serve;

const MEASURED_PER_STEP: usize = 1024;
const CUTS_PER_STEP: usize = 256;
/// A step ends once it has removed events of this size.
const CUT_BYTES_PER_STEP: u64 = 256 * 1024;

impl Shard {
    /// Does one step of removing old events; to be called every few dozen milliseconds. Returns whether another step is due.
    pub fn shorten_histories(&mut self, now: Now) -> bool {
        if !self.tables.has_coordination() || self.turn.has_lost_log() || self.cut.is_closed() {
            return false;
        }
        let copies = self.cluster().map_or(1, |state| state.copies_wanted());
        let budget = budget_bytes(self.memory.limit_bytes(), self.config.options.shard_count, copies);
        self.histories.was_full |= self.memory.is_any_node_full();
        if self.histories.begin_if_due(now.mono_ns, self.tables.coordination.event_bytes, budget) {
            self.histories.unmeasured = self.tables.coordinated_slots();
        }
        if self.histories.unmeasured.is_empty() {
            self.cut_histories(now);
            return !self.histories.cuts.is_empty();
        }
        self.measure_histories();
        if self.histories.unmeasured.is_empty() {
            self.histories.choose_cuts(now.unix_us(), budget);
        }
        true
    }

    fn measure_histories(&mut self) {
        for _ in 0..MEASURED_PER_STEP {
            let Some(index) = self.histories.unmeasured.pop() else { return };
            let slot = self.slot_at(index);
            if self.slots.serve[index] == Serve::Leading
                && let Some(extent) = history_extent(&self.tables, slot)
            {
                self.histories.measured.push(Measured {
                    newest_us: extent.newest,
                    slot,
                    bytes: extent.bytes,
                });
            }
        }
    }

    fn cut_histories(&mut self, now: Now) {
        self.config.check_lease(now);
        let mut cut_bytes = 0;
        for _ in 0..CUTS_PER_STEP {
            let Some((slot, bytes)) = self.histories.cuts.pop() else { return };
            // The next pass finds a slot that is busy now.
            if self.admit(slot, true).and_then(|()| self.admit_whole(slot)).is_ok() {
                drop_oldest_events(&mut self.tables, &mut self.effects, now, slot, bytes);
                self.record_as_one();
                cut_bytes += bytes;
            }
            if cut_bytes >= CUT_BYTES_PER_STEP {
                return;
            }
        }
    }
}
