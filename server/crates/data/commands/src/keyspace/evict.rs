//! Removing keys where memory is limited.
//!
//! As Redis does, a victim is the best of a few keys that chance names, and of those that were nearly it before: a small
//! pool of candidates makes some five samples a time about as good as knowing them all.
//!
//! Tracked keys and coordination state are never evicted.
//!
//! Chance names a table first, by the number of its keys. Those numbers are looked up rarely, see [`Weights`]: what is
//! evicted is far less than what there is.

use carousel_protocol::{Database, SlotId};
use carousel_store::KeyRef;

use super::tables::Tables;
use crate::effect::EffectSink;

/// Candidates that are remembered.
const POOL_MAX: usize = 16;
/// For how long the numbers of keys are good enough, in milliseconds.
const WEIGHTS_MS: u64 = 100;
/// Draws without a victim after which a step gives up.
const DRAWS_MAX: usize = 64;
/// Keys that a repeated draw looks at in a slot whose keys may be mostly tracked ones.
const SAMPLES_AMONG_TRACKED: usize = 128;

/// Which keys are removed where memory is limited.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EvictionRules {
    /// Which keys may go.
    pub scope: Scope,
    /// Which of them goes first.
    pub order: Order,
    /// Keys that are compared to choose one.
    pub samples: usize,
}

/// Which keys may be evicted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Scope {
    /// None.
    #[default]
    Nothing,
    /// Those with an expiry.
    Volatile,
    /// All.
    All,
}

/// Which key is evicted first.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Order {
    /// Any.
    #[default]
    Random,
    /// The least used, as [`Tracking`](crate::Tracking) says.
    Use,
    /// The one that expires first.
    Expiry,
}

/// What came of a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Evicted {
    /// Memory is within its limit.
    Enough,
    /// Not yet, but keys were removed, and there may be more.
    Some,
    /// Not yet, and what was found that may go may do so only [`Removal::Later`].
    Later,
    /// Nothing was found that may go.
    Nothing,
}

/// Whether the keys of a slot may be removed by this shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Removal {
    /// Now.
    Now,
    /// Soon: a transaction has the slot, or is about to give it up.
    Later,
    /// No: another node leads the slot.
    Never,
}

impl Removal {
    fn unless_held(self, tables: &Tables, slot: SlotId) -> Self {
        match self {
            Self::Now if tables.is_standby(slot) => Self::Never,
            Self::Now if tables.has_held_keys(slot) => Self::Later,
            other => other,
        }
    }
}

/// Bounds of one step.
#[derive(Clone, Copy, Debug)]
pub struct StepBounds {
    /// Keys removed at most.
    pub keys: usize,
    /// Bytes of their names after which a step ends.
    pub name_bytes: usize,
}

/// What is remembered from step to step.
#[derive(Default)]
pub struct Evictor {
    pool: Vec<Candidate>,
    weights: Weights,
    victims: Vec<(SlotId, usize)>,
}

struct Candidate {
    slot: SlotId,
    database: Database,
    key: Vec<u8>,
    worthlessness: u64,
}

/// How many keys each table has, summed up: chance falls on a table as often as on its keys.
#[derive(Default)]
struct Weights {
    /// Sums up to and with each table.
    sums: Vec<(u64, SlotId, Database)>,
    built_ms: Option<u64>,
    scope: Scope,
}

impl Weights {
    fn build(&mut self, tables: &Tables, scope: Scope, removal: &dyn Fn(SlotId) -> Removal, now_ms: u64) {
        self.sums.clear();
        let mut sum = 0;
        for slot in tables.slots().filter(|slot| removal(*slot) != Removal::Never) {
            for (database, table) in tables.tables_of(slot) {
                let keys = match scope {
                    Scope::Nothing => 0,
                    Scope::Volatile => table.volatile_len(),
                    Scope::All => table.len(),
                };
                if keys > 0
                    && !tables.modes.is_frozen(database)
                    && !tables.modes.has_only_strays(slot, database)
                {
                    // Nearly every item of coordination state stands for a tracked key, which cannot go.
                    let keys = keys.saturating_sub(tables.table(slot, Database::RESERVED).len()).max(1);
                    sum += keys as u64;
                    self.sums.push((sum, slot, database));
                }
            }
        }
        self.built_ms = Some(now_ms);
        self.scope = scope;
    }

    fn is_good(&self, scope: Scope, now_ms: u64) -> bool {
        // Where there was nothing, the next key is news.
        let lasts_ms = if self.sums.is_empty() { 1 } else { WEIGHTS_MS };
        self.scope == scope && self.built_ms.is_some_and(|built| (built..built + lasts_ms).contains(&now_ms))
    }

    fn choose(&self, dice: u64) -> Option<(SlotId, Database)> {
        let total = self.sums.last()?.0;
        let at = self.sums.partition_point(|(sum, ..)| *sum <= dice % total);
        self.sums.get(at).map(|(_, slot, database)| (*slot, *database))
    }
}

impl Evictor {
    /// Removes keys of the slots that `removal` allows (only a primary evicts: its replicas get the effects), with effects,
    /// until no more than `limit` bytes are used or the bounds are reached.
    pub fn step(
        &mut self,
        tables: &mut Tables,
        effects: &mut EffectSink,
        rules: EvictionRules,
        removal: &dyn Fn(SlotId) -> Removal,
        (limit, bounds): (usize, StepBounds),
        now_ms: u64,
    ) -> Evicted {
        let mut keys = 0;
        let mut name_bytes = 0;
        self.victims.clear();
        if rules.scope == Scope::Nothing {
            return if tables.used_bytes() > limit { Evicted::Nothing } else { Evicted::Enough };
        }
        while tables.used_bytes() > limit {
            if keys >= bounds.keys || name_bytes >= bounds.name_bytes {
                return Evicted::Some;
            }
            let victim = match self.choose(tables, rules, removal, now_ms) {
                Ok(victim) => victim,
                Err(_) if keys > 0 => return Evicted::Some,
                Err(why) => return why,
            };
            let at = tables.key_at(victim.slot, victim.database, &victim.key);
            let before = tables.used_bytes();
            if tables.evict(at, &victim.key, effects) {
                self.victims.push((victim.slot, before.saturating_sub(tables.used_bytes())));
                keys += 1;
                name_bytes += victim.key.len();
            }
        }
        Evicted::Enough
    }

    /// The *ranks* of up to `count` random keys that may be evicted, now or later. A key of a higher rank goes first, and a difference of
    /// one means nothing. Ranks do not depend on the clock's offset, so those of different nodes can be compared.
    pub fn sample_ranks(
        &mut self,
        tables: &mut Tables,
        rules: EvictionRules,
        removal: &dyn Fn(SlotId) -> Removal,
        count: usize,
        now_ms: u64,
    ) -> Vec<u32> {
        if !self.weights.is_good(rules.scope, now_ms) {
            self.weights.build(tables, rules.scope, removal, now_ms);
        }
        let mut ranks = Vec::with_capacity(count);
        for _ in 0..count {
            let table_dice = tables.roll();
            let key_dice = tables.roll();
            let Some((slot, database)) = self.weights.choose(table_dice) else { break };
            if removal(slot).unless_held(tables, slot) == Removal::Never {
                continue;
            }
            let looks =
                if tables.table(slot, Database::RESERVED).is_empty() { 1 } else { SAMPLES_AMONG_TRACKED };
            let before = ranks.len();
            tables.table(slot, database).sample(
                key_dice,
                looks,
                rules.scope == Scope::Volatile,
                &mut |entry, stamp| {
                    if ranks.len() == before && !tables.is_tracked(slot, database, entry.key()) {
                        let worthlessness = tables.worthlessness(&entry, stamp, rules.order);
                        ranks.push(match (rules.order, tables.tracking()) {
                            (Order::Expiry, _) => u64::from(u32::MAX)
                                .saturating_sub((u64::MAX - worthlessness).saturating_sub(now_ms) / 1000),
                            (_, crate::Tracking::Frequency { .. }) => 2 * worthlessness,
                            _ => worthlessness,
                        } as u32);
                    }
                },
            );
        }
        ranks
    }

    /// The slot of each key that the last step removed, and the bytes that this freed.
    pub fn victims(&self) -> &[(SlotId, usize)] {
        &self.victims
    }

    /// The key that goes next, or what came of the search: [`Evicted::Later`] or [`Evicted::Nothing`].
    fn choose(
        &mut self,
        tables: &mut Tables,
        rules: EvictionRules,
        removal: &dyn Fn(SlotId) -> Removal,
        now_ms: u64,
    ) -> Result<Candidate, Evicted> {
        if !self.weights.is_good(rules.scope, now_ms) {
            self.weights.build(tables, rules.scope, removal, now_ms);
        }
        let only_volatile = rules.scope == Scope::Volatile;
        let mut found = Evicted::Nothing;
        for draw in 0..DRAWS_MAX {
            if draw == DRAWS_MAX / 2 {
                self.weights.build(tables, rules.scope, removal, now_ms);
            }
            let table_dice = tables.roll();
            let key_dice = tables.roll();
            let Some((slot, database)) = self.weights.choose(table_dice) else { break };
            match removal(slot).unless_held(tables, slot) {
                _ if tables.modes.is_frozen(database) => continue,
                Removal::Now => {}
                Removal::Later => {
                    found = Evicted::Later;
                    continue;
                }
                Removal::Never => continue,
            }
            let mut count = if rules.order == Order::Random { 1 } else { rules.samples };
            if draw > 0 && !tables.table(slot, Database::RESERVED).is_empty() {
                count = count.max(SAMPLES_AMONG_TRACKED);
            }
            let table = tables.table(slot, database);
            let mut random = None;
            table.sample(key_dice, count, only_volatile, &mut |entry, stamp| {
                if tables.is_tracked(slot, database, entry.key())
                    || tables.modes.is_stray(slot, database, entry.key())
                {
                    return;
                }
                let worthlessness = tables.worthlessness(&entry, stamp, rules.order);
                if rules.order == Order::Random {
                    random = Some(Candidate { slot, database, key: entry.key().to_vec(), worthlessness });
                } else {
                    self.consider(slot, database, &entry, worthlessness);
                }
            });
            if let Some(chosen) = random.or_else(|| self.best(tables, rules, removal)) {
                return Ok(chosen);
            }
        }
        Err(found)
    }

    fn consider(&mut self, slot: SlotId, database: Database, entry: &KeyRef<'_>, worthlessness: u64) {
        let is_full = self.pool.len() == POOL_MAX;
        if is_full && self.pool[0].worthlessness >= worthlessness {
            return;
        }
        let same = |other: &Candidate| other.database == database && other.key == entry.key();
        if let Some(at) = self.pool.iter().position(same) {
            self.pool.remove(at);
        } else if is_full {
            self.pool.remove(0);
        }
        let at = self.pool.partition_point(|other| other.worthlessness <= worthlessness);
        self.pool.insert(at, Candidate { slot, database, key: entry.key().to_vec(), worthlessness });
    }

    /// The best candidate that is still there, and still as good.
    fn best(
        &mut self,
        tables: &Tables,
        rules: EvictionRules,
        removal: &dyn Fn(SlotId) -> Removal,
    ) -> Option<Candidate> {
        while let Some(candidate) = self.pool.pop() {
            let at = tables.key_at(candidate.slot, candidate.database, &candidate.key);
            let table = tables.table(candidate.slot, candidate.database);
            let (Some(entry), Some(stamp)) =
                (table.get(at.hash, &candidate.key), table.stamp(at.hash, &candidate.key))
            else {
                continue;
            };
            let now = tables.worthlessness(&entry, stamp, rules.order);
            let may_go = removal(candidate.slot).unless_held(tables, candidate.slot) == Removal::Now
                && !tables.modes.is_frozen(candidate.database)
                && !tables.modes.is_stray(candidate.slot, candidate.database, &candidate.key)
                && (rules.scope == Scope::All || entry.is_volatile())
                && !tables.is_tracked(candidate.slot, candidate.database, &candidate.key);
            if may_go && now >= candidate.worthlessness {
                return Some(candidate);
            }
        }
        None
    }
}
