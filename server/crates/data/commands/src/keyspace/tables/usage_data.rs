//! Carries what eviction knows of keys to their copies in other slots.
//!
//! Each key has an [`Effect::Set`] that is never applied. Its value is the idle time in seconds (4 bytes, big-endian), and the
//! frequency counter.

use carousel_protocol::{Database, SlotId};

use super::Tables;
use crate::{Effect, EffectIter, EffectsBuf, SaidUse, Tracking};

impl Tables {
    /// Appends a key's usage data, if that is kept. Call [`Self::begin_command`] first.
    pub fn export_usage(&self, slot: SlotId, database: Database, key: &[u8], out: &mut EffectsBuf) {
        if self.tracking() != Tracking::Off
            && let Some((idle_s, frequency)) = self.use_of(self.key_at(slot, database, key), key)
        {
            let [a, b, c, d] = (idle_s as u32).to_be_bytes();
            out.push(database, &Effect::Set { key, value: &[a, b, c, d, frequency], expire_at_ms: None });
        }
    }

    /// Gives the keys of a slot the usage data that was exported for them. Call [`Self::begin_command`] first.
    pub fn import_usage(&mut self, slot: SlotId, exported: &[u8]) {
        for (database, effect) in EffectIter::new(exported).map_while(Result::ok) {
            let Effect::Set { key, value: &[a, b, c, d, frequency], .. } = effect else { continue };
            let said = match self.tracking() {
                Tracking::Frequency { .. } => SaidUse::Frequency(frequency),
                _ => SaidUse::Idle(u32::from_be_bytes([a, b, c, d]).into()),
            };
            let at = self.key_at(slot, database, key);
            if self.use_of(at, key).is_some() {
                self.note_said(at, key, said);
            }
        }
    }
}
