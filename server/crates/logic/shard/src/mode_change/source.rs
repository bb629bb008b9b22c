//! Reads a piece from the slots of one shard while clients write to it.
//!
//! Each slot has a [`Walk`] of the keys that move. What the walks give, and the later effects on those keys, wait in a queue for the
//! next read. If the queue grows too long, writes wait too, so that a piece is complete in the end whatever clients do.

use std::collections::{BTreeMap, BTreeSet};

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{Effect, EffectIter, EffectsBuf, ITEM_COST, Tables, owner_of_item, push_item_effect};
use carousel_protocol::prefixes::Divisions;
use carousel_protocol::{Database, SlotId};
use carousel_store::KeyHasher;

use super::{Progress, USAGE_DATA, disturbed};
use crate::Refusal;
use crate::blob::Blob;
use crate::limits::ShardLimits;
use crate::walk::{Selection, Walk};

/// What a read walks, in transfer chunks: about a millisecond of work.
const READ_CHUNKS: usize = 8;
/// A read walks this many more bytes for each byte written since the last one, so that it outruns a growing list.
const CATCH_UP_FACTOR: usize = 4;
/// Writes wait once so many bytes have been written to the piece since the last read.
const WRITTEN_BYTES_MAX: usize = 4 << 20;
/// Writes that cannot wait, such as those of a running script, end the attempt beyond this.
const WRITTEN_BYTES_LIMIT: usize = 256 << 20;
/// Writes wait at most this long for a read. The attempt then ends.
const WAIT_NS_MAX: u64 = 1_000_000_000;

const OUTRUN: &str = "ERR clients have written to the piece faster than it was copied";
const FLUSHED: &str = "ERR a database was flushed meanwhile";

/// The keys of a piece in one slot.
struct Moving<'a> {
    layout: &'a Divisions,
    slot: SlotId,
}

impl Moving<'_> {
    /// The slot that a key or an item of coordination state moves to, and the user's database that it belongs to.
    fn target(&self, database: Database, key: &[u8]) -> Option<(SlotId, Database)> {
        let (database, natural) = match database {
            Database::RESERVED => owner_of_item(key).map(|(database, natural)| (database, Some(natural)))?,
            _ => (database, None),
        };
        let division = self.layout.of(database)?;
        let slot_by =
            |layout: Database| natural.map_or_else(|| layout.slot_of(key), |natural| layout.place(natural));
        let target = slot_by(division.other_route(database));
        (target != self.slot && slot_by(division.route(database)) == self.slot).then_some((target, database))
    }
}

impl Selection for Moving<'_> {
    fn has_table(&self, database: Database) -> bool {
        database == Database::RESERVED
            || self.layout.of(database).is_some_and(|division| !division.split.piece().is_empty())
    }

    fn has_key(&self, database: Database, key: &[u8]) -> bool {
        self.target(database, key).is_some()
    }
}

/// One shard's part in the copy of a piece.
pub(crate) struct Source {
    layout: Divisions,
    walks: BTreeMap<SlotId, Walk>,
    /// The slots whose walks have something to give.
    unfinished: BTreeSet<SlotId>,
    /// By target slot and database.
    queue: BTreeMap<(SlotId, Database), EffectsBuf>,
    /// What clients have written to the piece since the last read.
    written_bytes: usize,
    behind_since_ns: Option<u64>,
    /// The last read with its answer, which may have been lost.
    last_read: Option<(u64, Progress)>,
    /// Why the copy can no longer be completed.
    failure: Option<&'static str>,
}

impl Source {
    pub(crate) fn new(layout: Divisions, slots: &[SlotId]) -> Self {
        Self {
            layout,
            walks: slots.iter().map(|slot| (*slot, Walk::new())).collect(),
            unfinished: slots.iter().copied().collect(),
            queue: BTreeMap::new(),
            written_bytes: 0,
            behind_since_ns: None,
            last_read: None,
            failure: None,
        }
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = SlotId> {
        self.walks.keys().copied()
    }

    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.written_bytes >= WRITTEN_BYTES_MAX
    }

    /// Gives up if writes have waited for too long. Returns whether they may go on now.
    pub(crate) fn tick(&mut self, now_ns: u64) -> bool {
        let is_overdue =
            self.is_behind() && now_ns > *self.behind_since_ns.get_or_insert(now_ns) + WAIT_NS_MAX;
        if is_overdue {
            self.fail(OUTRUN);
        }
        is_overdue
    }

    fn fail(&mut self, why: &'static str) {
        *self = Self { failure: Some(why), ..Self::new(Divisions::default(), &[]) };
    }

    /// The answer to a read that has been executed before.
    ///
    /// # Errors
    /// The copy has failed, or the driver has skipped a read.
    pub(crate) fn repeated(&self, number: u64) -> Result<Option<Progress>, Refusal> {
        if let Some(why) = self.failure {
            return Err(Refusal::Answer(why.into()));
        }
        match &self.last_read {
            Some((last, answer)) if number <= *last => Ok(Some(answer.clone())),
            Some((last, _)) if number > last + 1 => Err(disturbed()),
            _ => Ok(None),
        }
    }

    /// Walks on in the slots that `may_read` admits, and takes the queue. `with_usage` adds the usage data of its keys.
    pub(crate) fn read(
        &mut self,
        number: u64,
        (tables, with_usage): (&Tables, bool),
        limits: ShardLimits,
        may_read: impl Fn(SlotId) -> bool,
    ) -> Progress {
        let written_bytes = std::mem::take(&mut self.written_bytes);
        let budget =
            READ_CHUNKS * limits.chunk_bytes + CATCH_UP_FACTOR * written_bytes.min(WRITTEN_BYTES_MAX);
        let mut cost = 0;
        while cost < budget
            && let Some(slot) = self.unfinished.iter().copied().find(|slot| may_read(*slot))
        {
            let walk = self.walks.get_mut(&slot).expect("each source has a walk");
            let chunk = walk.step_within(tables, slot, limits, &Moving { layout: &self.layout, slot });
            if walk.is_done() {
                self.unfinished.remove(&slot);
            }
            cost += chunk.cost + ITEM_COST;
            chunk.parts.iter().for_each(|effects| self.enqueue(slot, effects));
        }
        let queue = std::mem::take(&mut self.queue).into_iter();
        let mut copies = Vec::new();
        for ((slot, database), mut effects) in queue {
            let effects = effects.take();
            let usage = with_usage.then(|| self.usage_of(tables, &effects)).filter(|usage| !usage.is_empty());
            copies.push((slot, database, Blob(effects)));
            copies.extend(usage.map(|usage| (slot, USAGE_DATA, Blob(usage))));
        }
        let answer = Progress::Read { copies, is_complete: self.unfinished.is_empty(), written_bytes };
        self.behind_since_ns = None;
        self.last_read = Some((number, answer.clone()));
        answer
    }

    /// The usage data of the keys that these effects are on.
    fn usage_of(&self, tables: &Tables, effects: &[u8]) -> Vec<u8> {
        let mut usage = EffectsBuf::default();
        for (database, effect) in EffectIter::new(effects).map_while(Result::ok) {
            if let Some((division, key)) = self.layout.of(database).zip(effect.key()) {
                tables.export_usage(division.route(database).slot_of(key), database, key, &mut usage);
            }
        }
        usage.take()
    }

    /// Takes the effects of a slot's next record.
    #[cold]
    pub(crate) fn follow(&mut self, slot: SlotId, effects: &[u8], hasher: &KeyHasher) {
        if self.written_bytes > WRITTEN_BYTES_LIMIT {
            return self.fail(OUTRUN);
        }
        let Some(walk) = self.walks.get_mut(&slot) else { return };
        let moving = Moving { layout: &self.layout, slot };
        let mut passed = EffectsBuf::default();
        let mut is_of_piece = false;
        for effect in EffectIter::new(effects) {
            let (database, effect) = effect.expect("own effects decode");
            let Some(key) = effect.key() else {
                if moving.has_table(database) {
                    return self.fail(FLUSHED);
                }
                continue;
            };
            let target = moving.target(database, key);
            is_of_piece |= target.is_some();
            match effect {
                // The two names go to different slots, or only one of them moves.
                Effect::Rename { database: into, to, .. } if target != moving.target(into, to) => {
                    if target.is_some() {
                        walk.follow_effect(database, &Effect::Delete { key }, hasher, &mut passed);
                    }
                    if moving.has_key(into, to) && !is_planted(Bug::RenameMissesPiece) {
                        walk.give_again(into, to, hasher, &mut passed);
                    }
                }
                _ if target.is_some() => walk.follow_effect(database, &effect, hasher, &mut passed),
                _ => {}
            }
        }
        if !walk.is_done() {
            self.unfinished.insert(slot);
        }
        if is_of_piece {
            self.written_bytes += effects.len();
        }
        self.enqueue(slot, &passed.take());
    }

    /// Sorts effects on the moving keys of a slot by their targets.
    fn enqueue(&mut self, slot: SlotId, effects: &[u8]) {
        let moving = Moving { layout: &self.layout, slot };
        for effect in EffectIter::new(effects) {
            let (database, effect) = effect.expect("a walk makes valid effects");
            let target = effect.key().and_then(|key| moving.target(database, key));
            let queued = self.queue.entry(target.expect("a walk gives only selected keys")).or_default();
            match database {
                Database::RESERVED => push_item_effect(&effect, queued),
                _ => queued.push(database, &effect),
            }
        }
    }
}
