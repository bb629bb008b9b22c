//! How a slot stores its part in transactions: four hashes in its reserved database.
//!
//! Fields and values are encoded with postcard, except for names. They are part of the data format.
//!
//! | hash | field | value |
//! |---|---|---|
//! | `x` | the name of a held key | the [`TxnId`] of its holder |
//! | `t` | a [`TxnId`] | its [`Intent`] |
//! | `d` | a [`TxnId`] whose home this is | its [`Record`] |
//! | `o` | the session and number of a `ONCE` request that has a record | empty |

pub(super) use carousel_commands::transaction_items::{HOLDS, INTENTS, RECORDS, REQUESTS};
use carousel_commands::{Effect, ItemsBuf, OnceRequest};
use carousel_protocol::{Database, SlotId};
use carousel_store::{HashRef, View};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::message::{Blob, Decision, Token, TxnId, Work};
use crate::Shard;

/// A slot's part in one transaction.
#[derive(Serialize, Deserialize)]
pub(super) struct Intent {
    pub(super) token: Token,
    pub(super) home: SlotId,
    pub(super) patience_ns: u64,
    pub(super) state: IntentState,
}

#[derive(Serialize, Deserialize)]
pub(super) enum IntentState {
    /// It holds its keys. Its commands will run as of `unix_ms`, so that no key expires after it was checked.
    Prepared { keys: Vec<Blob>, unix_ms: u64, work: Option<Work> },
    /// It has been executed, with these replies.
    Applied(Vec<Blob>),
}

/// What the home stores of a transaction.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    /// That of the home's own intent.
    pub(super) token: Token,
    pub(super) patience_ns: u64,
    pub(super) once: Option<OnceRequest>,
    /// `None` while it is pending.
    pub(super) decision: Option<Decision>,
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("numbers and bytes always encode")
}

impl Shard {
    /// One of the four hashes. `None` if it is empty.
    pub(super) fn stored(&self, slot: SlotId, name: &[u8]) -> Option<HashRef<'_>> {
        let table = self.tables.table(slot, Database::RESERVED);
        if table.is_empty() {
            return None;
        }
        HashRef::of(table.get(self.tables.hasher().hash(name), name)?.value())
    }

    pub(super) fn load<T: DeserializeOwned>(&self, slot: SlotId, name: &[u8], field: &[u8]) -> Option<T> {
        let value = self.stored(slot, name)?.get(self.tables.hasher(), field)?;
        postcard::from_bytes(value.as_bytes()).ok()
    }

    pub(super) fn intent(&self, slot: SlotId, id: TxnId) -> Option<Intent> {
        self.load(slot, INTENTS, &encode(&id))
    }

    /// The databases that prepared transactions may write to, with repeats.
    pub(crate) fn intended_databases(&self) -> impl Iterator<Item = Database> {
        let intents = self.tables.slots_with_held_keys().filter_map(|slot| self.stored(slot, INTENTS));
        intents.flat_map(|intents| intents.iter()).flat_map(|(_, value)| {
            match postcard::from_bytes(value.as_bytes()) {
                Ok(Intent { state: IntentState::Prepared { work: Some(work), .. }, .. }) => {
                    work.databases().collect()
                }
                _ => Vec::new(),
            }
        })
    }

    pub(super) fn record(&self, slot: SlotId, id: TxnId) -> Option<Record> {
        self.load(slot, RECORDS, &encode(&id))
    }

    /// Gives all these fields the same value.
    pub(super) fn store<'f>(
        &mut self,
        (slot, key): (SlotId, &[u8]),
        fields: impl IntoIterator<Item = &'f [u8]>,
        value: &impl Serialize,
    ) {
        let (value, mut pairs) = (encode(value), ItemsBuf::new());
        for field in fields {
            pairs.push(field);
            pairs.push(&value);
        }
        if !pairs.is_empty() {
            self.change_stored(slot, key, &Effect::HashSet { key, pairs: pairs.items() });
        }
    }

    pub(super) fn unstore<'f>(
        &mut self,
        (slot, key): (SlotId, &[u8]),
        fields: impl IntoIterator<Item = &'f [u8]>,
    ) {
        let fields = ItemsBuf::from_iter(fields);
        if !fields.is_empty() && self.stored(slot, key).is_some() {
            self.change_stored(slot, key, &Effect::HashRemove { key, fields: fields.items() });
        }
    }

    fn change_stored(&mut self, slot: SlotId, key: &[u8], effect: &Effect<'_>) {
        let at = self.tables.key_at(slot, Database::RESERVED, key);
        self.tables.change(at, effect, &mut self.effects);
    }
}
