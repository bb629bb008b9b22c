//! Routes the steps of a [flush with one moment](crate::feed::flush_cut).

use carousel_commands::Now;
use carousel_protocol::SlotId;
use carousel_protocol::resp::Version;

use crate::command::{OwnedCommand, ReserveLog};
use crate::feed::cut::is_drained;
use crate::feed::flush_cut::{FlushAnswer, FlushStep, LAPSED};
use crate::receipts::Stamp;
use crate::slot_list::Listed;
use crate::{Refusal, Shard};

impl From<Refusal> for FlushAnswer {
    fn from(refusal: Refusal) -> Self {
        let is_transient = refusal.is_transient();
        let text = refusal.into_relayed_text().into();
        if is_transient { Self::Failed(text) } else { Self::Refused(text) }
    }
}

impl Shard {
    /// Does a step of the flush with this id.
    pub fn flush_step(&mut self, now: Now, id: u64, step: FlushStep) -> FlushAnswer {
        let is_done = match step {
            FlushStep::Drain => {
                self.cut.flushes.join(now, id, false);
                if !is_drained(&self.slots, &self.tables) {
                    return FlushAnswer::Wait;
                }
                // No shard is closed for a flush that this one would refuse.
                if let Err(refusal) = self.admit_write_on_all_slots() {
                    return refusal.into();
                }
                !self.locks.has_locks()
            }
            FlushStep::Close if !self.cut.flushes.has(id) => return FlushAnswer::Failed(LAPSED.into()),
            FlushStep::Close => {
                let closes = !self.cut.is_for_backup();
                self.cut.flushes.join(now, id, closes);
                closes && !self.locks.has_locks()
            }
            FlushStep::Release => {
                self.end_flush_cut(id);
                true
            }
        };
        if is_done { FlushAnswer::Done } else { FlushAnswer::Wait }
    }

    /// As [`Self::execute_on_list`], for the flush with this id. The shard then opens again.
    ///
    /// # Errors
    /// The shard is not closed for the flush, and has not executed it before.
    pub fn flush_in_cut(
        &mut self,
        now: Now,
        id: u64,
        command: (&OwnedCommand, Version),
        (slots, stamp): (&[SlotId], &Stamp),
        room: &ReserveLog<'_>,
    ) -> Result<Listed, Refusal> {
        if !self.end_flush_cut(id) && !self.unflushed(slots, stamp).is_empty() {
            return Err(Refusal::Unavailable(LAPSED.into()));
        }
        let other_flushes = std::mem::take(&mut self.cut.flushes);
        let listed = self.execute_on_list(now, command, (slots, stamp), room);
        self.cut.flushes = other_flushes;
        Ok(listed)
    }

    /// Returns whether the flush had closed the shard.
    pub(crate) fn end_flush_cut(&mut self, id: u64) -> bool {
        let was_closed = self.cut.flushes.end(id);
        self.turn.news = true;
        self.resume_hand_overs();
        was_closed
    }
}
