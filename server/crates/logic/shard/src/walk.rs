//! A walk through a slot's keys that writers do not wait for.
//!
//! It gives the keys in steps, database by database in the order of their hashes, as effects that make them. Between steps the table
//! changes, and [`Walk::follow`] says which effects of those changes must be given as well: those on what was given
//! before. What is still ahead will be given as it is then. So whoever applies everything in the order in which it was
//! given has, at each moment, exactly the part of the slot that the walk has gone over, and in the end all of it.
//! Nothing is copied in advance, and nobody remembers what has changed.
//!
//! A big collection is gone over item by item, over many steps, and the same rule holds within it:
//!
//! - A hash's fields, and the members of a set or of a sorted set, are walked in the order of their hashes. Whether an
//!   item was given is seen by its name, so an effect is cut down to the items that were. A range of scores is passed on as it is.
//! - A list is walked from its head: the first `given` elements are there already. A splice among those is passed on,
//!   one behind them is not, and of one that lies across, what concerns the given ones is: the elements that it brings
//!   are given with it. `given` then counts what is there now.
//! - A stream is walked entry by entry, then group by group. Every change is passed on but new entries ahead of the walk;
//!   see `StreamPosition::passed`. Until the walk ends, the other side may have parts of groups that are still ahead.
//! - The expiry is given at the end, so whatever becomes of it before does not matter.
//! - A key that gets another name is passed on so if all of it was given and the new name is behind the walk too;
//!   otherwise neither name is there at the other side, and it will be given under the new one.
//! - When the key is replaced or deleted, that is passed on, and it is no key in the walk's hands any more. An effect
//!   that fits none of this makes the key begin anew: it is deleted at the other side and will be given again. So does
//!   the whole walk where two databases are exchanged.
//!
//! A walk *of some keys* repairs a copy that has all the others. Only those keys are ahead of it.

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{
    Effect, EffectIter, EffectsBuf, ITEM_COST, ItemPosition, ItemsBuf, Tables, WalkPosition, expiry_effect,
    next_items, whole_effect,
};
use carousel_protocol::{Database, SlotId};
use carousel_store::{EntryRef, KeyHasher, KeyRef, ScanPosition, Scratch, Value};

use crate::key_set::KeySet;
use crate::limits::ShardLimits;

/// See the module. A walk is of one slot, and must be told of all changes to its keys.
#[derive(PartialEq, Eq, Debug)]
pub struct Walk {
    /// Keys before it have been given, but for those in `inside`. `None`: all keys.
    next: Option<WalkPosition>,
    /// The last of the users' databases of which anything may have been given.
    reached: Database,
    /// Whether any coordination state may have been given.
    has_reached_reserved: bool,
    /// Big collections before `next` that have not been given whole.
    inside: Vec<Inside>,
    /// In a walk of some keys, those that are still ahead. The other side may have anything under their names.
    stale: Option<KeySet>,
}

/// The keys that a walk gives. The caller of [`Walk::follow_effect`] must leave out the effects on all others.
pub(crate) trait Selection {
    /// Whether any key of this database may be selected.
    fn has_table(&self, database: Database) -> bool;

    fn has_key(&self, database: Database, key: &[u8]) -> bool;
}

struct AllKeys;

impl Selection for AllKeys {
    fn has_table(&self, _: Database) -> bool {
        true
    }

    fn has_key(&self, _: Database, _: &[u8]) -> bool {
        true
    }
}

/// What it costs to pass over a key, in the unit of [`Chunk::cost`].
pub(crate) const SKIP_COST: usize = 16;

/// What a step of a walk gives.
#[derive(Debug, Default)]
pub struct Chunk {
    /// Encoded effects, to be applied in this order. Each part fits a record.
    pub parts: Vec<Vec<u8>>,
    /// Number of keys that begin in it.
    pub keys: u64,
    /// What the step has cost, in bytes and their like; see [`ITEM_COST`].
    pub cost: usize,
}

/// A big collection that a walk stands in.
#[derive(PartialEq, Eq, Debug)]
struct Inside {
    database: Database,
    key: Box<[u8]>,
    /// `None`: nothing of it has been given.
    given: Option<Given>,
}

/// How much of a collection has been given.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Given {
    /// What is before it.
    before: ItemPosition,
    /// Of a list: its length. A splice says how many elements it removes at most.
    list_len: usize,
}

impl Walk {
    /// Before all keys.
    pub fn new() -> Self {
        Self {
            next: Some(WalkPosition::START),
            reached: Database::MAIN,
            has_reached_reserved: false,
            inside: Vec::new(),
            stale: None,
        }
    }

    /// For a copy that differs only in these keys. Before its first step, it may follow old records that the copy lacks.
    pub(crate) fn of_keys(stale: KeySet) -> Self {
        Self { next: None, stale: Some(stale), ..Self::new() }
    }

    /// Everything has been given.
    pub fn is_done(&self) -> bool {
        self.next.is_none() && self.inside.is_empty() && self.stale.as_ref().is_none_or(KeySet::is_empty)
    }

    /// Gives the next keys of the slot, or items of a big collection: about `chunk_bytes` of them. Of strings and small
    /// collections one more than wanted, or all that share a position, may come.
    pub fn step(&mut self, tables: &Tables, slot: SlotId, limits: ShardLimits) -> Chunk {
        self.step_within(tables, slot, limits, &AllKeys)
    }

    /// As [`Self::step`], for the selected keys.
    pub(crate) fn step_within(
        &mut self,
        tables: &Tables,
        slot: SlotId,
        limits: ShardLimits,
        selection: &impl Selection,
    ) -> Chunk {
        let mut parts =
            Parts { chunk: Chunk::default(), part: EffectsBuf::default(), limit: limits.chunk_bytes };
        while parts.chunk.cost < limits.chunk_bytes {
            if let Some(inside) = self.inside.last_mut() {
                if inside.step(tables, slot, &mut parts) {
                    self.inside.pop();
                }
                continue;
            }
            if let Some((database, key)) = self.stale.as_mut().and_then(KeySet::pop) {
                parts.chunk.keys += 1;
                parts.put(database, &Effect::Delete { key: &key });
                self.inside.push(Inside { database, key, given: None });
                continue;
            }
            let Some(from) = self.next else { break };
            let Some((database, table)) = tables.table_from(slot, from.database) else {
                self.next = None;
                break;
            };
            if !selection.has_table(database) {
                self.next = tables.walk_behind(slot, database);
                continue;
            }
            self.reach(database);
            let mut scratch = Scratch::new();
            let mut visit = |entry: KeyRef<'_>| {
                if !selection.has_key(database, entry.key()) {
                    parts.chunk.cost += SKIP_COST;
                    return parts.chunk.cost < limits.chunk_bytes;
                }
                parts.chunk.keys += 1;
                if is_planted(Bug::WalkGivesFrame)
                    && let Some(value) = entry.planted_frame()
                {
                    let expire_at_ms = entry.expire_at_ms();
                    parts.put(database, &Effect::Set { key: entry.key(), value, expire_at_ms });
                    return true;
                }
                let small = if entry.is_big() { None } else { Some(entry.open(&mut scratch)) };
                match small.and_then(|small| whole_effect(small, entry.key())) {
                    Some(effect) => {
                        parts.put(database, &effect);
                        parts.chunk.cost < limits.chunk_bytes
                    }
                    None => {
                        self.inside.push(Inside { database, key: entry.key().into(), given: None });
                        false
                    }
                }
            };
            let next =
                table.scan_while(tables.hasher(), from.within(database), limits.chunk_keys, &mut visit);
            self.next = match next {
                Some(position) => Some(WalkPosition { database, position }),
                None => tables.walk_behind(slot, database),
            };
        }
        parts.end()
    }

    /// The slot's keys were changed by these effects, one record's (encoded): returns those that must be applied behind
    /// what was given so far, encoded.
    ///
    /// # Panics
    /// For bytes that are no effects.
    pub fn follow(&mut self, effects: &[u8], hasher: &KeyHasher) -> Vec<u8> {
        let mut passed = EffectsBuf::default();
        for effect in EffectIter::new(effects) {
            let (database, effect) = effect.expect("own effects decode");
            self.follow_stale(database, &effect, hasher, &mut passed);
        }
        passed.take()
    }

    /// Keeps `stale` up to date, and follows what of an effect does not depend on a stale key.
    fn follow_stale(
        &mut self,
        database: Database,
        effect: &Effect<'_>,
        hasher: &KeyHasher,
        passed: &mut EffectsBuf,
    ) {
        let Some(stale) = &mut self.stale else {
            return self.follow_effect(database, effect, hasher, passed);
        };
        match *effect {
            Effect::Set { key, .. } | Effect::Store { key, .. } | Effect::Delete { key } => {
                _ = stale.remove(database, key)
            }
            Effect::Clear => stale.clear(database),
            Effect::Swap { with } => {
                self.inside.drain(..).for_each(|inside| _ = stale.insert(inside.database, &inside.key));
                stale.swap(database, with);
                return passed.push(database, effect);
            }
            Effect::Rename { key, database: into, to } if stale.contains(database, key) => {
                stale.remove(database, key);
                stale.insert(into, to);
                self.inside.retain(|inside| !inside.is_of(into, to));
                return passed.push(database, &Effect::Delete { key });
            }
            Effect::Rename { database: into, to, .. } => _ = stale.remove(into, to),
            // The other side may have anything under the names of its sources.
            Effect::Derive { key, .. } => {
                stale.insert(database, key);
                return self.inside.retain(|inside| !inside.is_of(database, key));
            }
            _ if effect.key().is_some_and(|key| stale.contains(database, key)) => return,
            _ => {}
        }
        self.follow_effect(database, effect, hasher, passed);
    }

    /// As [`Self::follow`], for one effect and a walk of all keys or of a selection.
    pub(crate) fn follow_effect(
        &mut self,
        database: Database,
        effect: &Effect<'_>,
        hasher: &KeyHasher,
        passed: &mut EffectsBuf,
    ) {
        if let Effect::Swap { .. } = effect {
            // What was given of the two databases is not the same part of both.
            let mut given = Some(Database::MAIN);
            while let Some(database) = given.filter(|database| *database <= self.reached) {
                passed.push(database, &Effect::Clear);
                given = database.next();
            }
            if self.has_reached_reserved {
                passed.push(Database::RESERVED, &Effect::Clear);
            }
            *self = Self::new();
            return;
        }
        if let Effect::Rename { key, database: into, to } = *effect {
            return self.follow_rename((database, key), (into, to), hasher, passed);
        }
        if let Effect::Derive { key, .. } = *effect {
            return self.give_again(database, key, hasher, passed);
        }
        let Some(key) = effect.key() else {
            self.inside.retain(|inside| inside.database != database);
            return passed.push(database, effect);
        };
        if self.is_ahead(database, key, hasher) {
            return;
        }
        self.reach(database);
        match self.inside.iter().position(|inside| inside.is_of(database, key)) {
            Some(at) => {
                if self.inside[at].follow(effect, hasher, passed) {
                    self.inside.swap_remove(at);
                }
            }
            None => passed.push(database, effect),
        }
    }

    /// A key has another name. It is passed on if all of it was given and the new name is behind the walk as well.
    /// Otherwise the other side knows neither name, and what is behind the walk will be given.
    fn follow_rename(
        &mut self,
        from: (Database, &[u8]),
        to: (Database, &[u8]),
        hasher: &KeyHasher,
        passed: &mut EffectsBuf,
    ) {
        let [from_ahead, to_ahead] = [from, to].map(|(database, key)| self.is_ahead(database, key, hasher));
        let in_part = self.inside.iter().any(|inside| inside.is_of(from.0, from.1));
        self.inside.retain(|inside| !inside.is_of(from.0, from.1) && !inside.is_of(to.0, to.1));
        for (database, _) in [(from.0, from_ahead), (to.0, to_ahead)].into_iter().filter(|(_, ahead)| !ahead)
        {
            self.reach(database);
        }
        if !from_ahead && !to_ahead && !in_part {
            return passed.push(from.0, &Effect::Rename { key: from.1, database: to.0, to: to.1 });
        }
        if !from_ahead {
            passed.push(from.0, &Effect::Delete { key: from.1 });
        }
        if !to_ahead {
            passed.push(to.0, &Effect::Delete { key: to.1 });
            self.inside.push(Inside { database: to.0, key: to.1.into(), given: None });
        }
    }

    /// A key has got a value that no followed effect describes, so it is given again.
    pub(crate) fn give_again(
        &mut self,
        database: Database,
        key: &[u8],
        hasher: &KeyHasher,
        passed: &mut EffectsBuf,
    ) {
        self.follow_effect(database, &Effect::Delete { key }, hasher, passed);
        if !self.is_ahead(database, key, hasher) {
            self.inside.push(Inside { database, key: key.into(), given: None });
        }
    }

    fn reach(&mut self, database: Database) {
        match database {
            Database::RESERVED => self.has_reached_reserved = true,
            _ => self.reached = self.reached.max(database),
        }
    }

    /// Whether the walk has yet to come to a key.
    fn is_ahead(&self, database: Database, key: &[u8], hasher: &KeyHasher) -> bool {
        self.next.is_some_and(|next| WalkPosition::of_hash(database, hasher.hash(key)) >= next)
    }
}

impl Default for Walk {
    fn default() -> Self {
        Self::new()
    }
}

impl Inside {
    fn is_of(&self, database: Database, key: &[u8]) -> bool {
        self.database == database && *self.key == *key
    }

    /// Gives the next items. Returns whether that was all of the key.
    fn step(&mut self, tables: &Tables, slot: SlotId, parts: &mut Parts) -> bool {
        let hasher = tables.hasher();
        let database = self.database;
        let Some(entry) = tables.table(slot, database).get(hasher.hash(&self.key), &self.key) else {
            return true; // its last item was removed, at both sides
        };
        let mut scratch = Scratch::new();
        let entry = entry.open(&mut scratch);
        if self.given.is_some_and(|given| given.list_len != list_len(entry)) {
            self.begin_anew(|effect| _ = parts.encode(database, effect));
        }
        let Some(from) = self.given.map(|given| given.before).or(ItemPosition::start_of(entry.value()))
        else {
            // Nothing was given of it, and by now it is a small one.
            parts.put(database, &whole_effect(entry, &self.key).expect("it is not big"));
            return true;
        };
        let budget = parts.limit.saturating_sub(parts.chunk.cost).max(1);
        let given = next_items(entry.value(), &self.key, hasher, from, budget, &mut |effect| {
            parts.encode(database, &effect);
        });
        let Some(given) = given else {
            // It is not what it was, though no effect said so.
            self.begin_anew(|effect| _ = parts.encode(database, effect));
            return false;
        };
        parts.chunk.cost += given.cost;
        match given.next {
            Some(before) => {
                self.given = Some(Given { before, list_len: list_len(entry) });
                false
            }
            None => {
                if let Some(expire) = expiry_effect(entry, &self.key) {
                    parts.encode(database, &expire);
                }
                true
            }
        }
    }

    /// An effect on the key: appends what of it concerns the items that were given. Returns whether the key is no longer
    /// one that was given in part.
    fn follow(&mut self, effect: &Effect<'_>, hasher: &KeyHasher, passed: &mut EffectsBuf) -> bool {
        let database = self.database;
        match effect {
            Effect::Set { .. } | Effect::Store { .. } | Effect::Delete { .. } => {
                passed.push(database, effect);
                return true;
            }
            // The expiry comes at the end.
            Effect::Expire { .. } => return false,
            Effect::Patch { .. }
            | Effect::Edit { .. }
            | Effect::Clear
            | Effect::Swap { .. }
            | Effect::HashSet { .. }
            | Effect::HashRemove { .. }
            | Effect::HashExpire { .. }
            | Effect::Stream { .. }
            | Effect::SetAdd { .. }
            | Effect::SetRemove { .. }
            | Effect::Score { .. }
            | Effect::Unscore { .. }
            | Effect::UnscoreRange { .. }
            | Effect::Splice { .. }
            | Effect::Rename { .. }
            | Effect::Derive { .. } => {}
        }
        let Some(given) = &mut self.given else { return false };
        let key = &self.key[..];
        match (given.before, *effect) {
            (ItemPosition::Hash(before), Effect::HashSet { pairs, .. }) => {
                let pairs = of_pairs(pairs.pairs().filter(|(field, _)| is_before(before, field, hasher)));
                if !pairs.is_empty() {
                    passed.push(database, &Effect::HashSet { key, pairs: pairs.items() });
                }
            }
            (ItemPosition::Hash(before), Effect::HashRemove { fields, .. }) => {
                let fields: ItemsBuf =
                    fields.iter().filter(|field| is_before(before, field, hasher)).collect();
                if !fields.is_empty() {
                    passed.push(database, &Effect::HashRemove { key, fields: fields.items() });
                }
            }
            (ItemPosition::Hash(before), Effect::HashExpire { pairs, .. }) => {
                let pairs = of_pairs(pairs.pairs().filter(|(_, field)| is_before(before, field, hasher)));
                if !pairs.is_empty() {
                    passed.push(database, &Effect::HashExpire { key, pairs: pairs.items() });
                }
            }
            (ItemPosition::Stream(before), Effect::Stream { change, .. }) => {
                if let Some(change) = before.passed(change) {
                    passed.push(database, &Effect::Stream { key, change });
                }
            }
            (ItemPosition::Set(before), Effect::SetAdd { members, .. }) => {
                let members: ItemsBuf =
                    members.iter().filter(|member| is_before(before, member, hasher)).collect();
                if !members.is_empty() {
                    passed.push(database, &Effect::SetAdd { key, members: members.items() });
                }
            }
            (ItemPosition::Set(before), Effect::SetRemove { members, .. }) => {
                let members: ItemsBuf =
                    members.iter().filter(|member| is_before(before, member, hasher)).collect();
                if !members.is_empty() {
                    passed.push(database, &Effect::SetRemove { key, members: members.items() });
                }
            }
            (ItemPosition::SortedSet(before), Effect::Score { pairs, .. }) => {
                let pairs = of_pairs(pairs.pairs().filter(|(_, member)| is_before(before, member, hasher)));
                if !pairs.is_empty() {
                    passed.push(database, &Effect::Score { key, pairs: pairs.items() });
                }
            }
            (ItemPosition::SortedSet(before), Effect::Unscore { members, .. }) => {
                let members: ItemsBuf =
                    members.iter().filter(|member| is_before(before, member, hasher)).collect();
                if !members.is_empty() {
                    passed.push(database, &Effect::Unscore { key, members: members.items() });
                }
            }
            (ItemPosition::SortedSet(_), Effect::UnscoreRange { .. }) => passed.push(database, effect),
            (ItemPosition::List(before), Effect::Splice { index, removed, elements, .. }) => {
                let added = elements.iter().count();
                let index = usize::try_from(index).unwrap_or(usize::MAX).min(given.list_len);
                let removed = usize::try_from(removed).unwrap_or(usize::MAX).min(given.list_len - index);
                given.list_len = given.list_len - removed + added;
                if is_planted(Bug::UncutSplice) {
                    passed.push(database, effect);
                } else if index < before {
                    let removed = removed.min(before - index);
                    passed.push(
                        database,
                        &Effect::Splice { key, index: index as u64, removed: removed as u64, elements },
                    );
                    given.before = ItemPosition::List(before - removed + added);
                }
                // The key goes with its last element, and what comes then is another one.
                return given.list_len == 0;
            }
            (
                ItemPosition::Hash(_)
                | ItemPosition::Set(_)
                | ItemPosition::SortedSet(_)
                | ItemPosition::List(_)
                | ItemPosition::Stream(_),
                _,
            ) => {
                self.begin_anew(|effect| passed.push(database, effect));
            }
        }
        false
    }

    fn begin_anew(&mut self, pass: impl FnOnce(&Effect<'_>)) {
        pass(&Effect::Delete { key: &self.key });
        self.given = None;
    }
}

fn is_before(position: ScanPosition, item: &[u8], hasher: &KeyHasher) -> bool {
    ScanPosition::of_hash(hasher.hash(item)) < position
}

fn of_pairs<'a>(pairs: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> ItemsBuf {
    let mut items = ItemsBuf::new();
    for (first, second) in pairs {
        items.push(first);
        items.push(second);
    }
    items
}

fn list_len(entry: EntryRef<'_>) -> usize {
    match entry.value() {
        Value::List(list) => list.len(),
        Value::String(_)
        | Value::Hash(_)
        | Value::Set(_)
        | Value::SortedSet(_)
        | Value::Stream(_)
        | Value::Extension(_) => 0,
    }
}

/// Effects on their way into the parts of a chunk.
struct Parts {
    chunk: Chunk,
    part: EffectsBuf,
    /// A part that has so many bytes is full.
    limit: usize,
}

impl Parts {
    /// Appends the effect that makes a key.
    fn put(&mut self, database: Database, effect: &Effect<'_>) {
        let len = self.encode(database, effect);
        self.chunk.cost += len + ITEM_COST;
    }

    /// Appends an effect; returns its bytes.
    fn encode(&mut self, database: Database, effect: &Effect<'_>) -> usize {
        let before = self.part.len_bytes();
        self.part.push(database, effect);
        let len = self.part.len_bytes() - before;
        if self.part.len_bytes() >= self.limit {
            self.chunk.parts.push(self.part.take());
        }
        len
    }

    fn end(mut self) -> Chunk {
        if self.part.len_bytes() > 0 {
            self.chunk.parts.push(self.part.take());
        }
        self.chunk
    }
}

#[cfg(test)]
#[path = "walk_tests.rs"]
mod tests;
