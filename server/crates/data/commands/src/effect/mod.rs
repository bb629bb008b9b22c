//! What commands do to keys, as data: the payload of log records and of replication.
//!
//! An effect is absolute: it names values and times, not differences to what was there, nothing random and no
//! relative expiry. Applying the effects of a slot in order to an empty table gives the table again. (Applying one
//! twice is applying it once, but for a list's, whose places are counted from its head as it is, an edit, a derived value, and an
//! exchange of databases.)

mod changes;
mod codec;
mod derivation;
mod describe;
mod held;
mod interest;
pub(crate) mod inverse;
mod items;
mod partial_copy;
mod pruning;
mod rows;
mod sink;
mod stream;
mod stream_inverse;
#[cfg(test)]
mod tests;
pub(crate) mod watches;

use carousel_extensions::Edits;
use carousel_protocol::Database;
use carousel_store::{KeyHasher, NewValue, Table};

pub(crate) use changes::{Aspect, Cause, Change};
pub use codec::{EffectError, EffectIter, has_shorthand, is_for_any_copy};
pub use derivation::{BitOperation, Derivation};
pub use describe::{describe_changes, relocation_mark};
pub use held::HeldNews;
pub use interest::{DirtyFlag, Interest, KeyPlace, WeakDirtyFlag};
pub use items::{Items, ItemsBuf, ItemsIter, Scored, encode_score};
pub(crate) use partial_copy::parse_reserved_copy;
pub use partial_copy::{partial_copy_name, reserved_copy_name};
pub use pruning::without_deleted_keys;
pub use rows::{NewEntry, Row, Rows, RowsBuf};
pub use sink::{Audience, EffectSink, EffectsBuf, KeyTracker, append_payload, join_payloads};
pub use stream::StreamChange;

/// One change to a slot's keys of one database, which is said apart. Borrows from the request, or from the encoded form.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect<'a> {
    /// The key has this value and this expiry now.
    Set {
        /// The key.
        key: &'a [u8],
        /// All of its value.
        value: &'a [u8],
        /// Unix time in milliseconds; `None` is no expiry.
        expire_at_ms: Option<u64>,
    },
    /// The key is gone.
    Delete {
        /// The key.
        key: &'a [u8],
    },
    /// The key, if it is there, has this expiry now.
    Expire {
        /// The key.
        key: &'a [u8],
        /// Unix time in milliseconds; `None` is no expiry.
        expire_at_ms: Option<u64>,
    },
    /// Part of the key's value was overwritten or appended; zeros fill a gap, and the expiry stays.
    Patch {
        /// The key; a missing one begins as an empty value.
        key: &'a [u8],
        /// Where in the value, in bytes.
        offset: u64,
        /// What is there now.
        bytes: &'a [u8],
    },
    /// All keys of the slot and database are gone.
    Clear,
    /// The key holds this small collection or value of an extension type, and has this expiry now.
    Store {
        /// The key.
        key: &'a [u8],
        /// A packed collection, whole.
        packed: &'a [u8],
        /// Unix time in milliseconds; `None` is no expiry.
        expire_at_ms: Option<u64>,
    },
    /// Ranges of the key's value of an extension type were replaced; the expiry stays.
    Edit {
        /// The key.
        key: &'a [u8],
        /// The type.
        kind: u8,
        /// The ranges, and what they hold now.
        edits: Edits<'a>,
    },
    /// Fields of the key's hash have these values now, and no expiry; the key's expiry stays.
    HashSet {
        /// The key; a missing one begins as an empty hash.
        key: &'a [u8],
        /// Field, value, ...
        pairs: Items<'a>,
    },
    /// Fields of the key's hash are gone, and with the last one the key.
    HashRemove {
        /// The key.
        key: &'a [u8],
        /// The fields.
        fields: Items<'a>,
    },
    /// Fields of the key's hash, if they are there, have these expiries now.
    HashExpire {
        /// The key.
        key: &'a [u8],
        /// Unix time in milliseconds (8 bytes, u64 LE; 0 is no expiry), field, ...
        pairs: Items<'a>,
    },
    /// The key's stream has changed; the expiry stays.
    Stream {
        /// The key.
        key: &'a [u8],
        /// How.
        change: StreamChange<'a>,
    },
    /// The key's set has these members now; the expiry stays.
    SetAdd {
        /// The key; a missing one begins as an empty set.
        key: &'a [u8],
        /// The members.
        members: Items<'a>,
    },
    /// Members of the key's set are gone, and with the last one the key.
    SetRemove {
        /// The key.
        key: &'a [u8],
        /// The members.
        members: Items<'a>,
    },
    /// Members of the key's sorted set have these scores now; the expiry stays.
    Score {
        /// The key; a missing one begins as an empty sorted set.
        key: &'a [u8],
        /// Score (8 bytes, f64 LE, not NaN), member, ...
        pairs: Items<'a>,
    },
    /// Members of the key's sorted set are gone, and with the last one the key.
    Unscore {
        /// The key.
        key: &'a [u8],
        /// The members.
        members: Items<'a>,
    },
    /// The members of the key's sorted set from `first` to `last` are gone, and with the last one the key. Unlike ranks, these bounds
    /// also hold for a copy that has only some of the members.
    UnscoreRange {
        /// The key.
        key: &'a [u8],
        /// The lowest member that is gone.
        first: Scored<'a>,
        /// The highest.
        last: Scored<'a>,
    },
    /// Elements of the key's list were replaced, inserted or removed, and with the last one the key; the expiry stays.
    Splice {
        /// The key; a missing one begins as an empty list.
        key: &'a [u8],
        /// Where, counted from the list's head.
        index: u64,
        /// How many elements from there on are gone.
        removed: u64,
        /// What is there now.
        elements: Items<'a>,
    },
    /// The slot's keys of this database and those of another have changed places. Saying it twice says nothing. Whoever
    /// walks the slot's keys in order while they change must begin again, for what it has passed is ahead of it now.
    Swap {
        /// The other.
        with: Database,
    },
    /// The key has another name now, in this database or another one of the slot, and what had that name is gone. Value and
    /// expiry stay. It is said only of a key that is there.
    Rename {
        /// The key. A copy that grows while a transaction holds the slot has a name until now that need not be one of it.
        key: &'a [u8],
        /// The database that it is in now.
        database: Database,
        /// Its name there.
        to: &'a [u8],
    },
    /// The key has a value now that is made of other keys of the slot. Only a complete copy of the slot can apply this, so it is only
    /// in the records of a slot. See decision 95.
    Derive {
        /// The key.
        key: &'a [u8],
        /// How the value is made.
        derivation: Derivation,
        /// The database of the sources.
        database: Database,
        /// Their names. A missing one is an empty string.
        sources: Items<'a>,
        /// Bytes that mean nothing. They keep the length of a log in proportion to the work of its replay.
        padding: u32,
    },
}

impl<'a> Effect<'a> {
    /// The keys that it changes, if it is an effect on `database`.
    pub fn written_keys(&self, database: Database) -> impl Iterator<Item = (Database, &'a [u8])> + use<'a> {
        let renamed = if let Self::Rename { database, to, .. } = *self { Some((database, to)) } else { None };
        self.key().map(|key| (database, key)).into_iter().chain(renamed)
    }

    /// The key it changes; `None` where it is all of the database. [`Self::Rename`] changes another one too.
    pub fn key(&self) -> Option<&'a [u8]> {
        match *self {
            Self::Set { key, .. }
            | Self::Delete { key }
            | Self::Expire { key, .. }
            | Self::Patch { key, .. }
            | Self::Store { key, .. }
            | Self::Edit { key, .. }
            | Self::HashSet { key, .. }
            | Self::HashRemove { key, .. }
            | Self::HashExpire { key, .. }
            | Self::Stream { key, .. }
            | Self::SetAdd { key, .. }
            | Self::SetRemove { key, .. }
            | Self::Score { key, .. }
            | Self::Unscore { key, .. }
            | Self::UnscoreRange { key, .. }
            | Self::Splice { key, .. }
            | Self::Rename { key, .. }
            | Self::Derive { key, .. } => Some(key),
            Self::Clear | Self::Swap { .. } => None,
        }
    }

    /// Does it to the table of its slot and database; returns how many fields or members are new, or gone.
    ///
    /// # Panics
    /// Where a patch would make a value of 4 GiB or more: [`EffectIter`] yields no such effect. For [`Self::Swap`],
    /// [`Self::Rename`] and [`Self::Derive`], which are about two tables.
    pub fn apply(&self, table: &mut Table, hasher: &KeyHasher) -> usize {
        self.apply_at(table, hasher, self.key().map_or(0, |key| hasher.hash(key)), Database::MAIN)
    }

    /// As [`Self::apply`], the key's hash being known. The lists of the reserved database are never compressed.
    pub(super) fn apply_at(
        &self,
        table: &mut Table,
        hasher: &KeyHasher,
        hash: u64,
        database: Database,
    ) -> usize {
        match *self {
            Self::Set { key, value, expire_at_ms } => {
                table.set(hasher, hash, key, value, expire_at_ms);
                0
            }
            Self::Delete { key } => table.remove(hash, key).into(),
            Self::Expire { key, expire_at_ms } => {
                table.set_expire(hash, key, expire_at_ms);
                0
            }
            Self::Patch { key, offset, bytes } => {
                let offset = usize::try_from(offset).expect("an offset into memory");
                table.patch(hasher, hash, key, offset, bytes);
                0
            }
            Self::Clear => {
                *table = Table::new();
                0
            }
            Self::Store { key, packed, expire_at_ms } => {
                table.set_value(hasher, hash, key, NewValue::Packed(packed), expire_at_ms);
                0
            }
            Self::Edit { key, kind, edits } => {
                table.edit(hash, key, kind, edits);
                0
            }
            Self::HashSet { key, pairs } => table.hash_set(hasher, hash, key, pairs.pairs()),
            Self::HashRemove { key, fields } => table.hash_remove(hasher, hash, key, fields.iter()),
            Self::HashExpire { key, pairs } => {
                table.hash_expire(hasher, hash, key, pairs.expiries());
                0
            }
            Self::Stream { key, ref change } => change.apply(table, hasher, hash, key),
            Self::SetAdd { key, members } => table.set_add(hasher, hash, key, members.iter()),
            Self::SetRemove { key, members } => table.set_remove(hasher, hash, key, members.iter()),
            Self::Score { key, pairs } => {
                let scored = pairs.pairs().map(|(score, member)| {
                    (f64::from_le_bytes(score.try_into().expect("a score has 8 bytes")), member)
                });
                table.sorted_set_set(hasher, hash, key, scored)
            }
            Self::Unscore { key, members } => table.sorted_set_remove(hasher, hash, key, members.iter()),
            Self::UnscoreRange { key, first, last } => {
                table.sorted_set_remove_range(hasher, hash, key, first.pair(), last.pair())
            }
            Self::Splice { key, index, removed, elements } => {
                let [index, removed] =
                    [index, removed].map(|count| usize::try_from(count).unwrap_or(usize::MAX));
                let plain;
                let hasher = if database == Database::RESERVED {
                    plain = hasher.without_compression();
                    &plain
                } else {
                    hasher
                };
                table.list_splice(hasher, hash, key, index, removed, elements.iter());
                0
            }
            Self::Swap { .. } | Self::Rename { .. } | Self::Derive { .. } => {
                unreachable!("it is done where the tables are kept")
            }
        }
    }
}
