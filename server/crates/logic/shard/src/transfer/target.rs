//! Receiving half of a transfer: a fresh copy is built beside the old one, which stays until the swap. For a big one, see `loading`.

use carousel_commands::SlotKeys;
use carousel_protocol::{Position, SlotId};
use carousel_wal::record::RecordKind;

use super::is_big;
pub use crate::budget::{headroom, tolerance};
use crate::context::Context;
use crate::key_set::KeySet;
use crate::slot::{Incoming, LinkId};

/// Prepares for the parts of a transfer. With the keys of a surplus, that is a rewind.
pub(crate) fn transfer_began(
    cx: &mut Context<'_>,
    link: LinkId,
    slot: SlotId,
    attach: u64,
    surplus: Option<KeySet>,
) {
    let index = cx.slots.index(slot);
    assert!(cx.slots[index].lead().is_none(), "no transfer replaces a primary's copy");
    let logged_from = cx.turn.log_end(cx.config);
    let is_on_disk = surplus.is_some() || is_big(cx.config, cx.tables, cx.tables.full_bytes_of(slot));
    let kind = if surplus.is_some() { RecordKind::RewindBegin } else { RecordKind::InstallBegin };
    cx.slots[index].replication_mut().incoming =
        Some(Box::new(Incoming { link, attach, keys: SlotKeys::new(), logged_from, is_on_disk, surplus }));
    cx.turn.log_install(kind, slot, Position::default(), &attach.to_le_bytes());
}
