//! Effects as the changes that applications read: see `docs/reference/data-types.md`.
//!
//! `docs/internals/feed.md` has the encoding.

use carousel_extensions::type_of_kind;
use carousel_protocol::Database;
use carousel_protocol::feed::put_bytes;
use carousel_protocol::resp::double_text;
use carousel_store::{KeyHasher, StreamId, Table, Value};

use super::partial_copy::{destination_of, parse_reserved_copy};
use super::{Effect, EffectIter, EffectsBuf, Items, StreamChange};
use crate::{Case, glob_match};

/// The kind of an item of the reserved database that is never stored. Deleting it only marks a record.
const RELOCATION: u8 = b'm';

/// The first effect of each record that moves keys because their database changes its mode.
pub fn relocation_mark(database: Database) -> Vec<u8> {
    let [high, low] = database.get().to_be_bytes();
    let mut mark = EffectsBuf::default();
    mark.push(Database::RESERVED, &Effect::Delete { key: &[RELOCATION, high, low] });
    mark.take()
}

/// Appends the changes that a record's effects make to the keys that match `pattern`, or to whole databases.
pub fn describe_changes(effects: &[u8], pattern: &[u8], hasher: &KeyHasher, out: &mut Vec<u8>) {
    let matches_name = |name| glob_match(pattern, name, Case::Sensitive);
    // The reader of a key needs the items that it gets under a temporary name.
    let matches = |key| pattern == b"*" || matches_name(key) || destination_of(key).is_some_and(matches_name);
    for (database, effect) in EffectIter::new(effects).map_while(Result::ok) {
        if database == Database::RESERVED {
            if let Effect::Delete { key: &[RELOCATION, high, low] } = effect {
                // Slots have no common order, so a reader could not keep its copy exact. An older one sees a gap.
                return put_bytes(out, &[low, high]);
            }
            // Readers see a partial copy in the database that it is meant for.
            if let Some((database, key)) = effect.key().and_then(parse_reserved_copy)
                && matches(key)
            {
                Changes { database, key: Some(key), out }.describe(&effect, hasher);
            }
        } else if effect.key().is_none() || effect.written_keys(database).any(|(_, key)| matches(key)) {
            Changes { database, key: effect.key(), out }.describe(&effect, hasher);
        }
    }
}

struct Changes<'a> {
    database: Database,
    key: Option<&'a [u8]>,
    out: &'a mut Vec<u8>,
}

impl Changes<'_> {
    fn add(&mut self, operation: &str, arguments: impl IntoIterator<Item = impl AsRef<[u8]>>) {
        let mut change = self.database.get().to_le_bytes().to_vec();
        change.push(self.key.is_some().into());
        put_bytes(&mut change, self.key.unwrap_or_default());
        put_bytes(&mut change, operation.as_bytes());
        arguments.into_iter().for_each(|argument| put_bytes(&mut change, argument.as_ref()));
        put_bytes(self.out, &change);
    }

    fn add_plain(&mut self, operation: &str) {
        self.add(operation, [b""; 0]);
    }

    fn add_expiry(&mut self, expire_at_ms: Option<u64>) {
        if let Some(at) = expire_at_ms {
            self.add("pexpireat", [at.to_string()]);
        }
    }

    /// Texts, and then items.
    fn add_after(&mut self, operation: &str, first: &[String], items: Items<'_>) {
        self.add(
            operation,
            first.iter().map(String::as_bytes).chain(items.iter().map(|item| -> &[u8] { item })),
        );
    }

    fn describe(&mut self, effect: &Effect<'_>, hasher: &KeyHasher) {
        match *effect {
            Effect::Set { value, expire_at_ms: None, .. } => self.add("set", [value]),
            Effect::Set { value, expire_at_ms: Some(at), .. } => {
                self.add("set", [value, b"PXAT", at.to_string().as_bytes()]);
            }
            Effect::Delete { .. } => self.add_plain("del"),
            Effect::Expire { expire_at_ms: Some(at), .. } => self.add("pexpireat", [at.to_string()]),
            Effect::Expire { expire_at_ms: None, .. } => self.add_plain("persist"),
            Effect::Patch { offset, bytes, .. } => {
                self.add("setrange", [offset.to_string().as_bytes(), bytes])
            }
            Effect::Clear => self.add_plain("flush"),
            Effect::Swap { with } => self.add("swap", [with.to_string()]),
            Effect::Rename { database, to, .. } => self.add("rename", [database.to_string().as_bytes(), to]),
            Effect::Edit { kind, .. } => {
                self.add("edit", type_of_kind(kind).map(|of_type| of_type.names().name))
            }
            Effect::Store { packed, expire_at_ms, .. }
                if let Value::Extension(value) = Value::packed(packed) =>
            {
                let of_type = value.value_type();
                let text = of_type.is_portable().then(|| of_type.save(value.bytes));
                self.add("store", [of_type.names().name.as_bytes()].into_iter().chain(text.as_deref()));
                self.add_expiry(expire_at_ms);
            }
            Effect::Store { expire_at_ms, .. } => {
                let mut table = Table::new();
                effect.apply(&mut table, hasher);
                self.add_plain("del");
                table.iter().for_each(|entry| self.add_collection(entry.value()));
                self.add_expiry(expire_at_ms);
            }
            Effect::HashSet { pairs, .. } => self.add("hset", pairs.iter()),
            Effect::HashRemove { fields, .. } => self.add("hdel", fields.iter()),
            Effect::HashExpire { pairs, .. } => {
                for (at, field) in pairs.expiries() {
                    match at {
                        Some(at) => {
                            self.add("hpexpireat", [at.to_string().as_bytes(), b"FIELDS", b"1", field])
                        }
                        None => self.add("hpersist", [b"FIELDS", &b"1"[..], field]),
                    }
                }
            }
            Effect::SetAdd { members, .. } => self.add("sadd", members.iter()),
            Effect::SetRemove { members, .. } => self.add("srem", members.iter()),
            Effect::Score { pairs, .. } => {
                let score = |bytes: &[u8]| f64::from_le_bytes(bytes.try_into().expect("a score has 8 bytes"));
                self.add("zadd", pairs.pairs().flat_map(|(bytes, member)| scored(score(bytes), member)));
            }
            Effect::Unscore { members, .. } => self.add("zrem", members.iter()),
            // The feed has no such record.
            Effect::UnscoreRange { .. } | Effect::Derive { .. } => {}
            Effect::Splice { index, removed, elements, .. } => {
                self.add_after("splice", &[index.to_string(), removed.to_string()], elements);
            }
            Effect::Stream { change, .. } => self.add_stream(change),
        }
    }

    fn add_collection(&mut self, value: Value<'_>) {
        match value {
            Value::Hash(hash) => {
                self.add(
                    "hset",
                    hash.iter()
                        .flat_map(|(field, value)| [field, value].map(|item| item.as_bytes().to_vec())),
                );
            }
            Value::Set(set) => self.add("sadd", set.iter().map(|member| member.as_bytes().to_vec())),
            Value::SortedSet(set) => {
                self.add(
                    "zadd",
                    set.iter_from(0).flat_map(|(score, member)| scored(score, member.as_bytes())),
                );
            }
            Value::List(list) => {
                let elements = list.to_vecs(0..list.len());
                self.add("splice", [b"0".to_vec(), b"0".to_vec()].into_iter().chain(elements));
            }
            Value::String(_) | Value::Stream(_) | Value::Extension(_) => {
                unreachable!("these are no packed collections")
            }
        }
    }

    fn add_stream(&mut self, change: StreamChange<'_>) {
        let text = |id: StreamId| format!("{}-{}", id.ms, id.seq);
        match change {
            StreamChange::Append { entries } => {
                entries.iter().for_each(|(id, pairs)| self.add_after("xadd", &[text(id)], pairs));
            }
            StreamChange::Remove { ids } => self.add("xdel", ids.iter().map(text)),
            StreamChange::Trim { through } => self.add("xtrim", [text(through)]),
            StreamChange::Header(_) => self.add_plain("xsetid"),
            StreamChange::Group { group, .. }
            | StreamChange::DropGroup { group }
            | StreamChange::Consumer { group, .. }
            | StreamChange::DropConsumer { group, .. }
            | StreamChange::Pending { group, .. }
            | StreamChange::Release { group, .. }
            | StreamChange::Ack { group, .. } => self.add("xgroup", [group]),
            // No reader of the stream sees these.
            StreamChange::Idempotence(_)
            | StreamChange::Remember(_)
            | StreamChange::Forget { .. }
            | StreamChange::DropProducers => {}
        }
    }
}

fn scored(score: f64, member: &[u8]) -> [Vec<u8>; 2] {
    [double_text(score).into_bytes(), member.to_vec()]
}
