//! Replaces a big copy without having two in memory.
//!
//! The transfer goes only to the log, so the old copy serves any recovery until the new one is complete. Then the old one is freed, and the
//! new one is read from the log. Meanwhile the slot's records are logged and acknowledged as usual, and are read back behind the transfer.

use std::sync::Arc;

use carousel_protocol::{Seq, SlotId};
use carousel_wal::LogPosition;
use carousel_wal::slot_read::{SlotRead, Start};

use crate::context::Context;
use crate::turn::{LogRead, ReadPurpose};

/// Asks for the next part. All records so far are before its end, so `pending` keeps only later ones.
pub(crate) fn load_from(cx: &mut Context<'_>, slot: SlotId, from: LogPosition) {
    let index = cx.slots.index(slot);
    let arrived: usize =
        cx.slots[index].replication_mut().pending.drain(..).map(|(_, record)| record.len()).sum();
    let read = SlotRead {
        first_seqs: Arc::new([(slot, Seq(0))].into()),
        start: Start::At(from),
        end: cx.turn.log_end(cx.config),
        // Twice what has arrived since the last read, so that it ends under any rate of writes.
        bytes: cx.config.options.limits.window_bytes + 2 * arrived,
    };
    cx.turn.log_reads.push(LogRead { read, purpose: ReadPurpose::Load(slot) });
}
