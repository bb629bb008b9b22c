//! Makes the value of an [`Effect::Derive`], on a primary and on its replicas alike.

use carousel_protocol::{Database, SlotId};
use carousel_store::{KeyRef, Scratch};

use super::{KeyAt, Tables};
use crate::bit_operation::combine;
use crate::effect::{Derivation, Effect, EffectIter, EffectSink, EffectsBuf, Items};
use crate::keyspace::access::Tracking;
use crate::keyspace::effects_of::effects_as;
use crate::limits::COPY_STEP_BYTES;

/// A shorter value is recorded as it is.
const DERIVED_BYTES_MIN: usize = 512;
/// A record has one byte for so many of the value.
const BYTES_PER_PADDING: usize = 128;

/// A value that a command is about to make of keys of its own slot.
pub(crate) struct Derived<'a> {
    pub(crate) derivation: Derivation,
    /// The database of the sources.
    pub(crate) database: Database,
    pub(crate) sources: Items<'a>,
    /// About the size of the value.
    pub(crate) bytes: usize,
}

impl Derived<'_> {
    pub(crate) fn is_worth_it(&self) -> bool {
        self.bytes >= DERIVED_BYTES_MIN
    }

    /// What its record takes beyond the names.
    pub(crate) fn padding(&self) -> usize {
        self.bytes / BYTES_PER_PADDING
    }
}

impl Tables {
    /// Gives a key a derived value, with an effect. No source may be due.
    pub(crate) fn derive(&mut self, at: KeyAt, key: &[u8], derived: &Derived<'_>, effects: &mut EffectSink) {
        let Derived { derivation, database, sources, .. } = *derived;
        let padding = u32::try_from(derived.padding()).expect("the log has had room for it");
        let effect = Effect::Derive { key, derivation, database, sources, padding };
        let existed = self.table(at.slot, at.database).get(at.hash, key).is_some();
        self.note_write(at, key, false);
        self.apply(at.slot, at.database, &effect);
        effects.push_as(at.slot, at.database, &Effect::Set { key, value: &[], expire_at_ms: None }, &effect);
        if self.access.tracking() != Tracking::Off {
            self.note_written(at, key, existed);
        }
    }

    pub(super) fn apply_derivation(
        &mut self,
        at: KeyAt,
        key: &[u8],
        derivation: Derivation,
        database: Database,
        sources: Items<'_>,
    ) {
        let source = |name| self.stored(at.slot, database, name);
        match derivation {
            Derivation::Bits(operation) => {
                let value = &combine(operation, sources.iter().map(source));
                self.apply(at.slot, at.database, &Effect::Set { key, value, expire_at_ms: None });
            }
            Derivation::Copy => {
                let Some(source) = sources.iter().next().and_then(source) else { return };
                let Some(copy) = source.duplicate(key) else {
                    let mut effects = EffectsBuf::default();
                    self.spell_out(source, at.database, key, &mut effects);
                    return self.apply_all(at.slot, &effects.take());
                };
                self.change_table((at.slot, at.database, key), |table, hasher| {
                    table.put(hasher, at.hash, key, copy)
                });
                self.compress_renamed(at);
            }
        }
    }

    /// Adds the effects that give a key the value that it has now, for a reader that cannot derive it.
    pub fn spell_out_key(&self, slot: SlotId, database: Database, key: &[u8], effects: &mut EffectsBuf) {
        if let Some(entry) = self.stored(slot, database, key) {
            self.spell_out(entry, database, key, effects);
        }
    }

    fn spell_out(&self, entry: KeyRef<'_>, database: Database, key: &[u8], effects: &mut EffectsBuf) {
        if entry.is_big() {
            effects.push(database, &Effect::Delete { key });
        }
        let mut scratch = Scratch::new();
        let push = &mut |effect: Effect<'_>| effects.push(database, &effect);
        effects_as(entry.open(&mut scratch), key, &self.hasher, COPY_STEP_BYTES, push);
    }

    fn apply_all(&mut self, slot: SlotId, effects: &[u8]) {
        for effect in EffectIter::new(effects) {
            let (database, effect) = effect.expect("own effects decode");
            self.apply(slot, database, &effect);
        }
    }

    /// A key, also if its time has passed.
    fn stored(&self, slot: SlotId, database: Database, key: &[u8]) -> Option<KeyRef<'_>> {
        self.table(slot, database).get(self.hasher.hash(key), key)
    }
}
