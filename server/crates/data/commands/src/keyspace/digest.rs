//! `DEBUG DIGEST-VALUE` and `DEBUG DIGEST`: fingerprints of a value and of all keys, those that Redis makes of them, so that
//! data on several servers can be compared. Source: `xorObjectDigest` and `computeDatasetDigest` of Redis' `debug.c`.

use std::collections::BTreeMap;

use carousel_protocol::resp::shortest_text;
use carousel_protocol::{Database, SlotId};
use carousel_store::{HashRef, ScanPosition, Scratch, StreamId, Value};
use sha1::{Digest as _, Sha1};

use super::tables::{Tables, is_due};

/// Keys after which [`DataDigest::take_in`] stops.
const KEYS_PER_STEP: usize = 4096;

/// A SHA-1 sum, or several that were put together.
type Digest = [u8; 20];

/// The fingerprint of a value; `expires` says whether its time is limited, but not by when.
pub(crate) fn of_value(value: Value<'_>, expires: bool) -> Digest {
    let mut digest = [0; 20];
    mix_value(&mut digest, value, expires);
    digest
}

/// Takes a value in behind all before.
fn mix_value(digest: &mut Digest, value: Value<'_>, expires: bool) {
    // Types have the numbers that they have in Redis.
    let begin = |digest: &mut Digest, kind: u32| mix(digest, &kind.to_be_bytes());
    match value {
        Value::String(text) => {
            begin(digest, 0);
            mix(digest, text);
        }
        Value::List(list) => {
            begin(digest, 1);
            list.visit(0..list.len(), |element| mix(digest, element.as_bytes()));
        }
        Value::Set(set) => {
            begin(digest, 2);
            set.iter().for_each(|member| add(digest, member.as_bytes()));
        }
        Value::SortedSet(set) => {
            begin(digest, 3);
            for (score, member) in set.iter_from(0) {
                add(digest, &of_pair(member.as_bytes(), shortest_text(score).as_bytes()));
            }
        }
        Value::Extension(value) => {
            begin(digest, value.kind.into());
            mix(digest, value.bytes);
        }
        Value::Stream(stream) => {
            begin(digest, 6);
            for entry in stream.entries().iter_from(StreamId::ZERO) {
                mix(digest, format!("{}.{}", entry.id.ms, entry.id.seq).as_bytes());
                entry.items().for_each(|item| mix(digest, item.as_bytes()));
            }
        }
        Value::Hash(HashRef::Expiring { hash, .. }) => {
            begin(digest, 4);
            for field in hash.fields().iter() {
                let mut pair = of_pair(field.name, field.value);
                if field.expire_at_ms.is_some() {
                    add(&mut pair, b"!!hexpire!!");
                }
                add(digest, &pair);
            }
        }
        Value::Hash(hash) => {
            begin(digest, 4);
            for (field, value) in hash.iter() {
                add(digest, &of_pair(field.as_bytes(), value.as_bytes()));
            }
        }
    }
    if expires {
        add(digest, b"!!expire!!");
    }
}

fn of_pair(first: &[u8], second: &[u8]) -> Digest {
    let mut digest = [0; 20];
    mix(&mut digest, first);
    mix(&mut digest, second);
    digest
}

/// Takes `bytes` in, whatever the order of those that are taken in so.
fn add(digest: &mut Digest, bytes: &[u8]) {
    digest.iter_mut().zip(Sha1::digest(bytes)).for_each(|(byte, other)| *byte ^= other);
}

/// Takes `bytes` in behind all before.
fn mix(digest: &mut Digest, bytes: &[u8]) {
    add(digest, bytes);
    *digest = Sha1::digest(*digest).into();
}

/// A fingerprint of all keys, however they lie on shards.
#[derive(Default)]
pub struct DataDigest(BTreeMap<Database, Digest>);

impl DataDigest {
    /// Takes in the keys of a shard's slots that `counts`, from the slot of that number on, without those whose time has
    /// passed. Returns where to go on: some thousand keys are a step.
    pub fn take_in(
        &mut self,
        tables: &Tables,
        from: usize,
        counts: &dyn Fn(SlotId) -> bool,
        now_ms: u64,
    ) -> Option<usize> {
        let slots = tables.local_slots();
        let mut keys = 0;
        let mut scratch = Scratch::new();
        for index in from..slots.len() {
            let slot = slots.slot_at(index).filter(|slot| counts(*slot));
            for (database, table) in slot.into_iter().flat_map(|slot| tables.tables_of(slot)) {
                keys += table.len();
                table.scan(tables.hasher(), ScanPosition::START, usize::MAX, &mut |entry| {
                    if !is_due(&entry, now_ms) {
                        let mut digest = [0; 20];
                        mix(&mut digest, entry.key());
                        mix_value(&mut digest, entry.open(&mut scratch).value(), entry.is_volatile());
                        add(self.0.entry(database).or_default(), &digest);
                    }
                });
            }
            if keys >= KEYS_PER_STEP {
                return Some(index + 1);
            }
        }
        None
    }

    /// In hexadecimal digits.
    pub fn into_text(self) -> String {
        let mut all = [0; 20];
        for (database, keys) in self.0 {
            mix(&mut all, &u32::from(database.get()).to_be_bytes());
            all.iter_mut().zip(keys).for_each(|(byte, other)| *byte ^= other);
        }
        hex::encode(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_has_the_fingerprint_that_redis_gives_it() {
        let text = |expires| hex::encode(of_value(Value::String(b"v"), expires));
        assert_eq!(text(false), "d79ee9fe5d5ad902d7f6620efc3b07b75ddd742f");
        assert_ne!(text(true), text(false));
    }
}
