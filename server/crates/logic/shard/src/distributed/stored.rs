//! How a slot stores its part in transactions: five hashes in its reserved database.
//!
//! Fields and values are encoded with postcard, except for names. They are part of the data format.
//!
//! | hash | field | value |
//! |---|---|---|
//! | `x` | the name of a held key | the [`TxnId`] of its holder |
//! | `t` | a [`TxnId`] | its [`Intent`] |
//! | `d` | a [`TxnId`] whose decider this is | its [`Record`] |
//! | `o` | the session and number of a `ONCE` request that has a record | empty |
//! | `p` | the name of a [partial copy](super::partial) | its transaction, and how many pieces it has |

pub(crate) use carousel_commands::transaction_items::{HOLDS, INTENTS, PARTIAL_COPIES, RECORDS, REQUESTS};
use carousel_commands::{Effect, EffectSink, ItemsBuf, OnceRequest, Tables};
use carousel_protocol::{Database, SlotId};
use carousel_store::{HashRef, View};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::message::{Blob, Decision, Token, TxnId, Work};

/// A slot's part in one transaction.
#[derive(Serialize, Deserialize)]
pub(crate) struct Intent {
    pub(crate) token: Token,
    pub(crate) decider: SlotId,
    pub(crate) patience_ns: u64,
    pub(crate) state: IntentState,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum IntentState {
    /// It holds its keys. Its commands will run as of `unix_ms`, so that no key expires after it was checked.
    Prepared { keys: Vec<Blob>, unix_ms: u64, work: Option<Work> },
    /// It has been executed, with these replies.
    Applied(Vec<Blob>),
}

/// What the decider stores of a transaction.
#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    /// That of the decider's own intent.
    pub(crate) token: Token,
    pub(crate) patience_ns: u64,
    pub(crate) once: Option<OnceRequest>,
    /// `None` while it is pending.
    pub(crate) decision: Option<Decision>,
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("numbers and bytes always encode")
}

/// One of the five hashes. `None` if it is empty.
pub(crate) fn stored<'a>(tables: &'a Tables, slot: SlotId, name: &[u8]) -> Option<HashRef<'a>> {
    if tables.table(slot, Database::RESERVED).is_empty() {
        return None;
    }
    HashRef::of(tables.reserved_item(slot, name)?.value())
}

pub(crate) fn load<T: DeserializeOwned>(
    tables: &Tables,
    slot: SlotId,
    name: &[u8],
    field: &[u8],
) -> Option<T> {
    let value = stored(tables, slot, name)?.get(tables.hasher(), field)?;
    postcard::from_bytes(value.as_bytes()).ok()
}

pub(crate) fn intent_of(tables: &Tables, slot: SlotId, id: TxnId) -> Option<Intent> {
    load(tables, slot, INTENTS, &encode(&id))
}

/// Whether the intent with this token holds its keys, and has been neither staged nor decided.
pub(crate) fn awaits_work(tables: &Tables, slot: SlotId, id: TxnId, token: Token) -> bool {
    intent_of(tables, slot, id).is_some_and(|intent| {
        intent.token == token && matches!(intent.state, IntentState::Prepared { work: None, .. })
    })
}

/// The databases that prepared transactions may write to, with repeats.
pub(crate) fn intended_databases(tables: &Tables) -> impl Iterator<Item = Database> {
    let intents = tables.slots_with_held_keys().filter_map(|slot| stored(tables, slot, INTENTS));
    intents.flat_map(|intents| intents.iter()).flat_map(|(_, value)| {
        match postcard::from_bytes(value.as_bytes()) {
            Ok(Intent { state: IntentState::Prepared { work: Some(work), .. }, .. }) => {
                work.databases().collect()
            }
            _ => Vec::new(),
        }
    })
}

pub(crate) fn record_of(tables: &Tables, slot: SlotId, id: TxnId) -> Option<Record> {
    load(tables, slot, RECORDS, &encode(&id))
}

/// Changes what one slot stores. The changes become part of its next record.
pub(crate) struct Stored<'a> {
    pub(crate) tables: &'a mut Tables,
    pub(crate) effects: &'a mut EffectSink,
    pub(crate) slot: SlotId,
}

impl Stored<'_> {
    /// Gives all these fields the same value.
    pub(crate) fn store<'f>(
        &mut self,
        key: &[u8],
        fields: impl IntoIterator<Item = &'f [u8]>,
        value: &impl Serialize,
    ) {
        let (value, mut pairs) = (encode(value), ItemsBuf::new());
        for field in fields {
            pairs.push(field);
            pairs.push(&value);
        }
        if !pairs.is_empty() {
            self.change_stored(key, &Effect::HashSet { key, pairs: pairs.items() });
        }
    }

    pub(crate) fn unstore<'f>(&mut self, key: &[u8], fields: impl IntoIterator<Item = &'f [u8]>) {
        let fields = ItemsBuf::from_iter(fields);
        if !fields.is_empty() && stored(self.tables, self.slot, key).is_some() {
            self.change_stored(key, &Effect::HashRemove { key, fields: fields.items() });
        }
    }

    fn change_stored(&mut self, key: &[u8], effect: &Effect<'_>) {
        let at = self.tables.key_at(self.slot, Database::RESERVED, key);
        self.tables.change(at, effect, self.effects);
    }
}
