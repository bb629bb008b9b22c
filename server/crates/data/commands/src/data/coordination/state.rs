//! How a slot's coordination state is stored.
//!
//! Every item is a key of the slot's reserved database. Its name is one byte for the kind. Except for the first two
//! kinds, the user's database (2 bytes, big-endian) and a key or a session's number (8 bytes, big-endian) follow.
//! Structures are encoded with postcard. They are part of the data format.
//!
//! | kind | of | type | contents |
//! |---|---|---|---|
//! | `r` | the slot | string | [`Head`] |
//! | `h` | the slot | list | the history: one `Event` per element, oldest first |
//! | `k` | a key | string | [`Tracked`] |
//! | `i` | a database | sorted set | the tracked keys that have a hash tag, all with score 0, for prefix reads |
//! | `s` | a session | string | `Session` |
//! | `f` | a session | string | Nothing reads it. Versions up to 0.7.0 stored it for `NOFLUSH`, and it ends with its session. |
//! | `q` | a session | string | the milliseconds that it has left, only if it has not been heard since its timer was restarted |
//! | `v` | a session | string | `true`, only if it was revoked |
//! | `a` | a session | string | `Owner`, only if `CO.OPEN` has named any part of it |
//! | `e` | a session | set | the names of its ephemeral keys |
//! | `l` | a session | hash | request number (8 bytes, big-endian) to `OwnEntry` |
//! | `n` | a session | hash | request number to the request's digest (16 bytes) and its RESP2 reply |
//!
//! The hashes in [`crate::transaction_items`] belong to transactions over several slots, and the shard defines them.
//! So do the partial copies of kind `c`: see [`crate::reserved_copy_name`].
//! An item of kind `y` counts the strays of a change of mode: see [`crate::store_stray_count`].
//! A lock's queue is the user's key itself; see [`super::lock`].

use carousel_protocol::{Database, SlotId};
use carousel_store::{EntryRef, KeyHasher, KeyRef, View};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Now;
use crate::data::exec::Exec;
pub(super) use crate::effect::watches::HISTORY;
use crate::effect::{Effect, EffectSink};
use crate::keyspace::coordination::{OpenRevision, TRACKED, state_name};
use crate::keyspace::tables::{KeyAt, Tables};

pub(super) const HEAD: &[u8] = b"r";
pub(super) const INDEX: u8 = b'i';
pub(super) const SESSION: u8 = b's';
const UNUSED_MARKER: u8 = b'f';
pub(super) const TIME_LEFT: u8 = b'q';
pub(super) const REVOKED: u8 = b'v';
pub(super) const OWNER: u8 = b'a';
pub(super) const EPHEMERAL_KEYS: u8 = b'e';
pub(super) const LOCK_ENTRIES: u8 = b'l';
pub(super) const REPLIES: u8 = b'n';
/// The kinds of item that belong to a session.
pub(super) const SESSION_KINDS: [u8; 8] =
    [SESSION, UNUSED_MARKER, TIME_LEFT, REVOKED, OWNER, EPHEMERAL_KEYS, LOCK_ENTRIES, REPLIES];
/// Not stored: the name that a blocked `CO.LOCK` waits on.
pub(super) const GRANT: u8 = b'w';

/// A later clock is ignored, so that revisions stay below 2^53 and any client can hold them in a double.
pub(super) const CLOCK_US_MAX: u64 = 1 << 52;

/// What a slot has once. It exists from the slot's first revision on, and no flush removes it.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) revision: u64,
    /// The slot's first revision. A lower cursor, other than 0, is from state that was lost.
    pub(super) first: u64,
    /// The newest revision whose events are no longer in the history; 0 if none was cut.
    pub(super) floor: u64,
    /// The epoch of the last lossy recovery that this state has been reset for.
    pub(super) loss_epoch: u64,
}

/// What is kept of a tracked key.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Tracked {
    pub(super) version: u64,
    pub(super) created: u64,
    /// The revision of the session whose ephemeral key it is.
    pub(super) owner: Option<u64>,
    pub(super) is_lock: bool,
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("numbers and bytes always encode")
}

/// Reads the state of one slot, for one of its databases.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) tables: &'a Tables,
    pub(super) slot: SlotId,
    pub(super) database: Database,
}

impl<'a> Reader<'a> {
    pub(super) fn of(exec: &'a Exec<'_>) -> Self {
        Self { tables: exec.tables, slot: exec.slot, database: exec.database }
    }

    pub(super) fn hasher(self) -> &'a KeyHasher {
        self.tables.hasher()
    }

    pub(super) fn name(self, kind: u8, rest: &[u8]) -> Vec<u8> {
        state_name(kind, self.database, rest)
    }

    fn item(self, name: &[u8]) -> Option<EntryRef<'a>> {
        self.tables.reserved_item(self.slot, name)
    }

    pub(super) fn collection<V: View<'a>>(self, name: &[u8]) -> Option<V> {
        V::of(self.item(name)?.value())
    }

    pub(super) fn structure<T: DeserializeOwned>(self, name: &[u8]) -> Option<T> {
        postcard::from_bytes(self.item(name)?.string()?).ok()
    }

    pub(super) fn head(self) -> Head {
        self.structure(HEAD).unwrap_or_default()
    }

    /// The database has no event in this slot up to this revision, because its keys were in other slots.
    pub(super) fn revision_floor(self) -> u64 {
        self.tables.coordination.revision_floors.get(&self.database.get()).copied().unwrap_or(0)
    }

    /// The cursor of a reader that has seen everything so far.
    pub(super) fn cursor(self) -> u64 {
        self.head().revision.max(self.revision_floor())
    }

    pub(super) fn tracked(self, key: &[u8]) -> Option<Tracked> {
        self.structure(&self.name(TRACKED, key))
    }

    /// A user's key, even if it has expired.
    pub(super) fn key(self, key: &[u8]) -> Option<KeyRef<'a>> {
        self.tables.table(self.slot, self.database).get(self.hasher().hash(key), key)
    }
}

/// Changes the state of one slot, for one of its databases.
pub(super) struct Writer<'a> {
    pub(super) tables: &'a mut Tables,
    pub(super) effects: &'a mut EffectSink,
    pub(super) now: Now,
    pub(super) slot: SlotId,
    pub(super) database: Database,
}

impl<'a> Writer<'a> {
    pub(super) fn of(exec: &'a mut Exec<'_>) -> Self {
        let now = exec.now;
        let slot = exec.slot;
        let database = exec.database;
        Self { tables: exec.tables, effects: exec.effects, now, slot, database }
    }

    pub(super) fn read(&self) -> Reader<'_> {
        Reader { tables: self.tables, slot: self.slot, database: self.database }
    }

    pub(super) fn name(&self, kind: u8, rest: &[u8]) -> Vec<u8> {
        self.read().name(kind, rest)
    }

    fn place(&self, name: &[u8]) -> KeyAt {
        self.tables.key_at(self.slot, Database::RESERVED, name)
    }

    /// Changes an item of the state.
    pub(super) fn change(&mut self, effect: Effect<'_>) {
        let at = self.place(effect.key().expect("the effect is on one key"));
        self.tables.change(at, &effect, self.effects);
    }

    pub(super) fn store(&mut self, name: &[u8], value: &impl Serialize) {
        self.change(Effect::Set { key: name, value: &encode(value), expire_at_ms: None });
    }

    pub(super) fn remove(&mut self, name: &[u8]) {
        self.tables.remove(self.place(name), name, self.effects);
    }

    /// Changes a user's key. The caller gives it its version and its event.
    pub(super) fn change_key(&mut self, effect: Effect<'_>) {
        let at =
            self.tables.key_at(self.slot, self.database, effect.key().expect("the effect is on one key"));
        let noted = self.tables.coordination.writes.len();
        self.tables.change(at, &effect, self.effects);
        self.tables.coordination.writes.truncate(noted);
    }

    /// The revision of the record that is being made. The first call takes it.
    pub(super) fn revision(&mut self) -> u64 {
        match self.tables.coordination.open.get(&self.slot) {
            Some(open) => open.revision,
            None => self.unique_revision(),
        }
    }

    /// Takes a new revision even within a record, for a session id or a token.
    pub(super) fn unique_revision(&mut self) -> u64 {
        let clock = Some(self.now.unix_us()).filter(|clock| *clock < CLOCK_US_MAX).unwrap_or(0);
        let stored: Option<Head> = self.read().structure(HEAD);
        // The databases of one record share its revision, so it is above the floors of all.
        let floor = self.tables.coordination.revision_floors.values().copied().max().unwrap_or(0);
        let revision = (stored.map_or(0, |head| head.revision).max(floor) + 1).max(clock);
        let head = stored.unwrap_or(Head {
            revision,
            first: revision,
            floor: 0,
            loss_epoch: self.tables.coordination.loss_epoch,
        });
        self.store(HEAD, &Head { revision, ..head });
        self.tables.coordination.open.insert(self.slot, OpenRevision { revision, names: 0 });
        revision
    }
}

/// Reserves log space for the state that a command changes, beyond its arguments. Each of `names` is a key that gets a
/// version and an event.
pub(super) fn reserve<'n>(
    exec: &Exec<'_>,
    names: impl IntoIterator<Item = &'n [u8]>,
) -> crate::data::exec::Outcome {
    /// The head and a session.
    const FIXED_BYTES: usize = 512;
    /// An event's value, a lock's label, and the effects' own bytes.
    const PER_KEY_BYTES: usize = 3 * 1024;
    /// A name is written to the key, its version, the index, the history and its owners.
    const NAME_COPIES: usize = 6;
    let keys: usize = names.into_iter().map(|name| PER_KEY_BYTES + NAME_COPIES * name.len()).sum();
    exec.room.reserve(FIXED_BYTES + keys)
}
