//! Tracked keys: `CO.PUT`, `CO.GET`, and the versions and events of writes by other commands.

use std::borrow::Cow;
use std::collections::BTreeSet;

use carousel_protocol::has_hash_tag;
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_store::{KeyRef, SetRef, SortedSetRef};

use super::state::{EPHEMERAL_KEYS, INDEX, Reader, Tracked, Writer, reserve};
use super::{Options, check_prefix, count_of, lock, session};
use crate::Now;
use crate::data::exec::{Exec, Outcome, integer};
use crate::effect::{Effect, EffectSink, ItemsBuf, encode_score};
use crate::error::CommandError;
use crate::keyspace::coordination::{TRACKED, TrackedWrite};
use crate::keyspace::tables::Tables;
use crate::limits::{SESSION_ITEMS_MAX, SESSION_NAME_BYTES_MAX};

/// The version that an untracked key shows. No condition matches it.
const UNTRACKED: i64 = -1;
/// Sequential names in one record: their counter has four digits.
const NAMES_PER_REVISION: u16 = 10_000;

/// Gives the tracked keys that were written since the last call their new versions and their events.
#[cold]
pub fn version_tracked_writes(tables: &mut Tables, effects: &mut EffectSink, now: Now) {
    let writes = std::mem::take(&mut tables.coordination.writes);
    let mut seen = BTreeSet::new();
    for &TrackedWrite { slot, database, ref key, has_expired } in &writes {
        if !seen.insert((database, key)) {
            continue;
        }
        let mut state = Writer { tables, effects, now, slot, database };
        let Some(tracked) = state.read().tracked(key) else { continue };
        if has_expired || state.read().key(key).is_none() {
            state.untrack(key, tracked);
        } else {
            state.track(key, Some(tracked), tracked.owner, tracked.is_lock);
        }
    }
}

impl Writer<'_> {
    /// Gives a key the record's revision as its version, with an event. `before` is what was kept of it.
    pub(super) fn track(
        &mut self,
        key: &[u8],
        before: Option<Tracked>,
        owner: Option<u64>,
        is_lock: bool,
    ) -> u64 {
        let version = self.revision();
        let created = before.map_or(version, |before| before.created);
        self.store(&self.name(TRACKED, key), &Tracked { version, created, owner, is_lock });
        if before.is_none() {
            self.add_to_index(key);
        }
        self.change_owner(key, before.and_then(|before| before.owner), owner);
        self.append_event(key, false);
        version
    }

    /// Lets prefix reads find a tracked key.
    pub(super) fn add_to_index(&mut self, key: &[u8]) {
        if has_hash_tag(key) {
            let pairs = ItemsBuf::from_iter([&encode_score(0.0)[..], key]);
            self.change(Effect::Score { key: &self.name(INDEX, b""), pairs: pairs.items() });
        }
    }

    /// Forgets a key that has been deleted, with an event.
    pub(super) fn untrack(&mut self, key: &[u8], tracked: Tracked) {
        self.remove(&self.name(TRACKED, key));
        if has_hash_tag(key) {
            let members = ItemsBuf::from_iter([key]);
            self.change(Effect::Unscore { key: &self.name(INDEX, b""), members: members.items() });
        }
        self.change_owner(key, tracked.owner, None);
        self.append_event(key, true);
    }

    fn change_owner(&mut self, key: &[u8], from: Option<u64>, to: Option<u64>) {
        if from == to {
            return;
        }
        let members = ItemsBuf::from_iter([key]);
        if let Some(from) = from {
            let name = self.name(EPHEMERAL_KEYS, &from.to_be_bytes());
            self.change(Effect::SetRemove { key: &name, members: members.items() });
        }
        if let Some(to) = to {
            let name = self.name(EPHEMERAL_KEYS, &to.to_be_bytes());
            self.change(Effect::SetAdd { key: &name, members: members.items() });
        }
    }
}

/// Removes the key if it has expired, so that its version is current. Returns whether it exists.
pub(super) fn refresh(exec: &mut Exec<'_>, key: &[u8]) -> bool {
    let exists = exec.find(exec.tables.key_at(exec.slot, exec.database, key), key).is_some();
    version_tracked_writes(exec.tables, exec.effects, exec.now);
    exists
}

/// A read returns the slot's revision as a cursor. So later writes of the same record must take a higher one.
pub(super) fn close_revision(exec: &mut Exec<'_>) {
    exec.tables.coordination.open.remove(&exec.slot);
}

/// The version of a key that exists or not.
fn version_of(exists: bool, tracked: Option<Tracked>) -> i64 {
    if exists { tracked.map_or(UNTRACKED, |tracked| tracked.version as i64) } else { 0 }
}

/// Whether a key has the version that a condition names.
pub(super) fn has_version(exec: &mut Exec<'_>, key: &[u8], version: i64) -> bool {
    let exists = refresh(exec, key);
    version != UNTRACKED && version == version_of(exists, Reader::of(exec).tracked(key))
}

/// `CO.PUT key [VALUE v] [IFVERSION n] [SESSION s] [SEQUENTIAL]`
pub(super) fn put(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let [value, wanted, owner, sequential] =
        Options::parse(argv.skip(2), ["VALUE ", "IFVERSION ", "SESSION ", "SEQUENTIAL"])?.values;
    let wanted = wanted.map(integer).transpose()?;
    let owner = owner.map(|id| session::find(Reader::of(exec), id)).transpose()?.map(|(id, _)| id);
    if owner.is_some() && argv.get(1).len() > SESSION_NAME_BYTES_MAX {
        return Err(CommandError::Limit("the name of an ephemeral key has at most 4096 bytes"));
    }
    reserve(exec, [argv.get(1)])?;
    let name = match sequential {
        Some(_) => Cow::Owned(sequential_name(exec, argv.get(1))?),
        None => Cow::Borrowed(argv.get(1)),
    };
    let exists = refresh(exec, &name);
    let reader = Reader::of(exec);
    let before = reader.tracked(&name);
    let is_other_type = reader.key(&name).is_some_and(|entry| entry.string_len().is_none());
    if before.is_some_and(|before| before.is_lock) || value.is_some() && is_other_type {
        return Err(CommandError::WrongType);
    }
    let current = version_of(exists, before);
    if wanted.is_some_and(|wanted| wanted == UNTRACKED || wanted != current) {
        return reply_put(&mut exec.reply, false, current, &name);
    }
    if !exists && value.is_none() {
        return Err(CommandError::NoSuchKey);
    }
    let old_owner = before.and_then(|before| before.owner);
    if let Some(new) = owner.filter(|_| owner != old_owner) {
        let owned = reader.collection::<SetRef<'_>>(&reader.name(EPHEMERAL_KEYS, &new.to_be_bytes()));
        if owned.is_some_and(|owned| owned.len() >= SESSION_ITEMS_MAX) {
            return Err(CommandError::Limit("the session has 1024 ephemeral keys"));
        }
    }
    let mut state = Writer::of(exec);
    if let Some(value) = value {
        state.change_key(Effect::Set { key: &name, value, expire_at_ms: None });
    }
    let version = state.track(&name, before, owner.or(old_owner), false);
    reply_put(&mut exec.reply, true, version as i64, &name)
}

fn reply_put(reply: &mut ReplyWriter<'_>, is_done: bool, version: i64, name: &[u8]) -> Outcome {
    reply.array(3);
    reply.integer(is_done.into());
    reply.integer(version);
    reply.bulk(name);
    Ok(())
}

/// The prefix, followed by the record's revision and a counter.
fn sequential_name(exec: &mut Exec<'_>, prefix: &[u8]) -> Result<Vec<u8>, CommandError> {
    check_prefix(prefix)?;
    if !exec.tables.coordination.is_once {
        return Err(CommandError::Argument("SEQUENTIAL is allowed only inside CO.EXEC with ONCE"));
    }
    // The batch takes a revision anyway, to store its reply.
    Writer::of(exec).revision();
    let open = exec.tables.coordination.open.get_mut(&exec.slot).expect("just taken");
    if open.names == NAMES_PER_REVISION {
        return Err(CommandError::Limit("one batch can create at most 10000 sequential keys"));
    }
    open.names += 1;
    Ok([prefix, format!("{:016}{:04}", open.revision, open.names - 1).as_bytes()].concat())
}

/// `CO.GET key [PREFIX [AFTER name] [COUNT n]]`
pub(super) fn get(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let [prefix, after, count] = Options::parse(argv.skip(2), ["PREFIX", "AFTER ", "COUNT "])?.values;
    let (at, key) = exec.first_key(argv);
    if prefix.is_some() {
        check_prefix(key)?;
    } else if after.is_some() || count.is_some() {
        return Err(CommandError::Syntax);
    } else {
        exec.read(at, key);
        version_tracked_writes(exec.tables, exec.effects, exec.now);
    }
    let count = count_of(count)?;
    close_revision(exec);
    let tables = &*exec.tables;
    let now_ms = exec.now.unix_ms;
    let reader = Reader { tables, slot: exec.slot, database: exec.database };
    let live = |name: &[u8]| tables.peek(tables.key_at(at.slot, at.database, name), name, now_ms);
    let entries: Vec<_> = match reader.collection::<SortedSetRef<'_>>(&reader.name(INDEX, b"")) {
        _ if prefix.is_none() => live(key).into_iter().collect(),
        None => Vec::new(),
        Some(index) => {
            let first =
                index.partition_point(|_, name| name < key || after.is_some_and(|after| name <= after));
            let names = index.iter_from(first).take_while(|(_, name)| name.as_bytes().starts_with(key));
            names.filter_map(|(_, name)| live(name.as_bytes())).take(count).collect()
        }
    };
    exec.reply.array(2);
    exec.reply.integer(reader.cursor() as i64);
    exec.reply.array(entries.len());
    entries.into_iter().for_each(|entry| reply_key(&mut exec.reply, reader, entry));
    Ok(())
}

/// `[name, version, created, owner, value]`
fn reply_key(reply: &mut ReplyWriter<'_>, reader: Reader<'_>, entry: KeyRef<'_>) {
    let tracked = reader.tracked(entry.key());
    reply.array(5);
    reply.bulk(entry.key());
    reply.integer(version_of(true, tracked));
    reply.integer(tracked.map_or(UNTRACKED, |tracked| tracked.created as i64));
    match tracked.and_then(|tracked| tracked.owner) {
        Some(owner) => reply.bulk(session::text_of(reader.slot, owner).as_bytes()),
        None => reply.null(),
    }
    match entry.string() {
        Some(value) => reply.bulk(&value),
        None if tracked.is_some_and(|tracked| tracked.is_lock) => {
            lock::reply_holders(reply, reader, entry.key())
        }
        None => reply.null(),
    }
}
