//! Counts the [strays](crate::keyspace::modes::Modes::is_stray) of a change of mode, so that `DBSIZE` can leave them out.
//!
//! In a database's home, strays and other keys share a table. They also do in its other slots, if a rule keeps some keys there. So the
//! change keeps their number in the slot's reserved database, under the kind `y` and the database's number (2 bytes, big-endian). The value is 8 bytes, big-endian.

use carousel_protocol::{Database, SlotId};

use super::Tables;
use crate::effect::{Effect, EffectsBuf};
use crate::keyspace::coordination::state_name;

const STRAY_COUNT: u8 = b'y';

/// Appends the effect that stores the number of a database's strays in a slot.
pub fn store_stray_count(database: Database, count: u64, out: &mut EffectsBuf) {
    let key = &state_name(STRAY_COUNT, database, b"");
    out.push(Database::RESERVED, &Effect::Set { key, value: &count.to_be_bytes(), expire_at_ms: None });
}

/// The database whose strays this item of the reserved database counts.
pub fn stray_count_subject(name: &[u8]) -> Option<Database> {
    let &[STRAY_COUNT, high, low] = name else { return None };
    Database::new(u16::from_be_bytes([high, low]))
}

impl Tables {
    /// What [`store_stray_count`] has stored, or 0.
    pub fn stored_stray_count(&self, slot: SlotId, database: Database) -> u64 {
        let name = state_name(STRAY_COUNT, database, b"");
        let item = self.reserved_item(slot, &name);
        item.and_then(|item| item.string()?.try_into().ok()).map_or(0, u64::from_be_bytes)
    }

    /// The number of a database's keys in a slot, without strays.
    #[inline]
    pub fn own_len(&self, slot: SlotId, database: Database) -> usize {
        let len = self.table(slot, database).len();
        match self.modes.division_of(database).filter(|division| division.split.has_strays_in(slot)) {
            None => len,
            Some(division) if division.has_strays_among_keys_in(slot) => {
                len.saturating_sub(self.stored_stray_count(slot, database) as usize)
            }
            Some(_) => 0,
        }
    }
}
