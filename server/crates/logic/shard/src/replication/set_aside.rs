//! Keeps a copy that may have writes which a lossy recovery gave up.
//!
//! Before such a copy is replaced or dropped, its keys are written out as `RESTORE` commands. The driver makes them
//! durable before the log says that the copy is gone.

use carousel_commands::Tables;
use carousel_protocol::resp::encode_request;
use carousel_protocol::{Epoch, SlotId};
use carousel_store::{KeyRef, Scratch, rdb};

use crate::Slots;
use crate::key_set::KeySet;

pub(crate) fn is_from_before(slots: &Slots, slot: SlotId, epoch: Epoch) -> bool {
    slots
        .slot(slot)
        .replication
        .as_ref()
        .is_some_and(|copy| copy.complete && copy.history.last_epoch() < epoch)
}

/// Appends the commands that restore the slot's keys, or `only` some of them.
pub(crate) fn keys_as_commands(tables: &Tables, slot: SlotId, only: Option<&KeySet>, out: &mut Vec<u8>) {
    let mut payload = Vec::new();
    for (database, table) in tables.tables_of(slot).filter(|(_, table)| !table.is_empty()) {
        let mut is_selected = false;
        let append = |entry: KeyRef<'_>| {
            if !std::mem::replace(&mut is_selected, true) {
                encode_request(out, &[b"SELECT", database.get().to_string().as_bytes()]);
            }
            payload.clear();
            rdb::save(entry.open(&mut Scratch::new()).value(), &mut payload, usize::MAX);
            let expiry = entry.expire_at_ms().unwrap_or(0).to_string();
            encode_request(out, &[b"RESTORE", entry.key(), expiry.as_bytes(), &payload, b"ABSTTL"]);
        };
        match only {
            Some(keys) => {
                keys.of(database).filter_map(|key| table.get(tables.hasher().hash(key), key)).for_each(append)
            }
            None => table.iter().for_each(append),
        }
    }
}
