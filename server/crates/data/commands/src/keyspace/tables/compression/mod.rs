//! Decides when values are compressed, and gives the size that the keys would have without that.
//!
//! 1. A string that is written whole is compressed at once: by a command, a replica's record, a transfer or a replay.
//! 2. A hash, a JSON document, and a string that is changed in part are plain while they are in the [warm list](warm). The write that
//!    pushes a key out of the list compresses it. So no load can expand more than the list's share of the memory.
//! 3. A read expands a copy. One in about 64 moves the value to the warm list instead, so busy keys are soon plain.
//! 4. The list grows for large values that are [busy], while memory is plentiful.
//! 5. A [pass] compresses the keys that are older than the setting.
//!
//! Lists compress their own inner runs as they change.
//!
//! Compressing is no change of a key: it has no effect, and no observer hears of it. The reserved database is never compressed.

mod busy;
mod pass;
mod sample;
mod warm;

use std::ops::RangeInclusive;

use carousel_protocol::{Database, SlotId};
use carousel_store::{Compression, Compressor, KeyHasher, KeyRef, KeySizes, Packing, Scratch, Table};

use self::busy::{BusyKeys, LARGE_BYTES};
use self::pass::Pass;
pub use self::sample::Drawn;
use self::warm::WarmList;
use super::{KeyAt, Tables};
use crate::effect::Effect;
use crate::keyspace::databases::SlotKeys;

/// Of so many reads, one expands its value in the table. The number varies, or a loop over some keys would always hit the same.
const READS_PER_WARMING: RangeInclusive<u32> = 48..=80;
/// The warm list may take this fraction of the keys' memory.
const WARM_PART: usize = 32;
/// It may always take this much, unless that is more than its fraction of the shard's part of `maxmemory`.
const WARM_BYTES_MIN: usize = 2 << 20;
/// Busy keys may add this fraction of the keys' memory to the list, or these bytes if that is more.
const BUSY_PART: usize = 4;
const BUSY_BYTES_MIN: usize = 64 << 20;
/// While the list is too long, a step of background work compresses so many of its bytes.
const COOLING_STEP_BYTES: usize = 32 << 10;

/// What [`Tables`] keep for compression.
#[derive(Default)]
pub(super) struct Compressing {
    /// Made for the first value that may be compressed.
    compressor: Option<Box<Compressor>>,
    /// The compressor's figure, where a request reads it without a test.
    pub(super) dictionary_bytes: usize,
    /// How much more memory the keys would take without compression, also those that are lent.
    pub(super) saved_bytes: isize,
    /// Holds the value that a command is reading.
    pub(super) scratch: Scratch,
    warm: WarmList,
    busy: BusyKeys,
    /// See [`Tables::set_node_bytes`].
    plentiful_bytes: Option<usize>,
    /// The reads until one warms its key, and their number from the last such read on.
    reads_left: u32,
    reads_per_warming: u32,
    /// See [`Tables::set_reads_may_warm`].
    keeps_read_keys_cold: bool,
    pass: Option<Box<Pass>>,
    /// A borrower has neither dictionaries nor a warm list.
    is_borrower: bool,
    /// What is to be done when slots go back to their owner: all that a borrower has asked for, and at the owner the keys that
    /// have left the warm list meanwhile.
    deferred: Vec<Offer>,
}

/// What is to become of a plain value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Offer {
    Compress(KeyAt),
    KeepWarm(KeyAt),
}

impl Offer {
    fn at(self) -> KeyAt {
        let (Self::Compress(at) | Self::KeepWarm(at)) = self;
        at
    }
}

impl Compressing {
    /// Runs `compress` with the compressor of a shard whose keys have these sizes.
    fn with_compressor<R>(&mut self, keys: KeySizes, compress: impl FnOnce(&mut Compressor) -> R) -> R {
        let compressor = self.compressor.get_or_insert_default();
        compressor.set_key_sizes(keys);
        let result = compress(compressor);
        self.dictionary_bytes = compressor.dictionary_bytes();
        result
    }

    /// Makes these the state of a borrower that has written nothing yet.
    pub(super) fn defer(&mut self) {
        self.is_borrower = true;
        self.deferred.clear();
    }
}

/// The key whose value an effect may leave plain, although it is of a type that is compressed.
fn key_left_plain<'e>(effect: &Effect<'e>) -> Option<&'e [u8]> {
    match *effect {
        Effect::Patch { key, .. }
        | Effect::Store { key, .. }
        | Effect::Edit { key, .. }
        | Effect::HashSet { key, .. }
        | Effect::HashRemove { key, .. }
        | Effect::HashExpire { key, .. } => Some(key),
        _ => None,
    }
}

impl Tables {
    /// What [`Self::used_bytes`] would be with nothing compressed.
    pub fn full_bytes(&self) -> usize {
        let without_dictionaries = self.used_bytes() - self.compressing.dictionary_bytes;
        without_dictionaries.wrapping_add_signed(self.compressing.saved_bytes)
    }

    /// What [`Self::used_bytes_of_keys`] would be with nothing compressed. It measures the work of sending or saving the keys.
    #[inline]
    pub fn full_bytes_of_keys(&self) -> usize {
        self.used_bytes_of_keys().wrapping_add_signed(self.compressing.saved_bytes)
    }

    /// What [`Self::used_bytes_of`] would be with nothing compressed.
    pub fn full_bytes_of(&self, slot: SlotId) -> usize {
        self.all_tables_of(slot).map(|(_, table)| table.full_bytes()).sum()
    }

    /// The memory of the shard's dictionaries. It counts in [`Self::used_bytes`].
    pub fn dictionary_bytes(&self) -> usize {
        self.compressing.dictionary_bytes
    }

    /// See [`Compressor::compressed_values`].
    pub fn compressed_values(&self) -> usize {
        self.compressing.compressor.as_ref().map_or(0, |compressor| compressor.compressed_values())
    }

    /// Stops counting freed dictionaries, and frees what compression no longer needs. Call it now and then.
    pub fn tidy_compression(&mut self) {
        self.compressing.scratch = Scratch::new();
        self.compressing.warm.shrink();
        self.compressing.busy.age();
        let is_off = self.compression() == Compression::Off;
        let has_keys = self.used_bytes_of_keys() > 0;
        let Some(compressor) = &mut self.compressing.compressor else { return };
        let is_unused = compressor.compressed_values() == 0;
        if is_off || is_unused && !has_keys {
            compressor.start_over();
        }
        compressor.count_dictionaries();
        self.compressing.dictionary_bytes = compressor.dictionary_bytes();
    }

    /// From now on collections are packed up to there, and values are compressed as it says.
    pub fn set_packing(&mut self, packing: Packing) {
        let before = *self.hasher.packing();
        self.hasher.set_packing(packing);
        if packing.compresses_like(&before) {
            return;
        }
        if packing.compression == Compression::Off {
            self.compressing.warm = WarmList::default();
            self.compressing.busy = BusyKeys::default();
        }
        if packing.compresses() {
            self.begin_pass();
        } else {
            self.compressing.pass = None;
        }
    }

    /// Whether `compress-values` is on.
    #[inline]
    pub(crate) fn compresses_values(&self) -> bool {
        self.compression() != Compression::Off
    }

    /// Says whether reads may move keys to the warm list. That takes memory, also for good: a later dictionary may suit a key less.
    pub fn set_reads_may_warm(&mut self, may: bool) {
        self.compressing.keeps_read_keys_cold = !may;
    }

    /// Says how much memory the keys of all shards take. Busy keys stay plain only up to three quarters of the limit. Until the first
    /// call, each shard assumes that the others take as much as it does.
    pub fn set_node_bytes(&mut self, node_bytes: usize) {
        let shard_count = usize::from(self.slots.shard_count());
        let own_bytes = self.used_bytes_of_keys() + self.plentiful_node_bytes() / shard_count;
        self.compressing.plentiful_bytes = Some(own_bytes.saturating_sub(node_bytes / shard_count));
    }

    fn plentiful_node_bytes(&self) -> usize {
        self.bytes_max / 4 * 3
    }

    /// Whether [`Self::compress_some`] has work.
    pub fn has_values_to_compress(&self) -> bool {
        self.compressing.pass.is_some() || self.compressing.warm.bytes() > self.warm_bytes_max()
    }

    /// Does a short step of the work that no write pays for. Returns whether another step can follow at once.
    pub fn compress_some(&mut self) -> bool {
        self.cool(COOLING_STEP_BYTES, None) || self.advance_pass()
    }

    /// Applies an effect to a copy that is being built for this shard.
    ///
    /// The keys of a copy arrive one after the other. So its warm list is the one key that has changed last.
    pub fn apply_to_copy(&mut self, copy: &mut SlotKeys, database: Database, effect: &Effect<'_>) {
        let packing = self.hasher.packing();
        let first_packing = copy.first_packing.get_or_insert(*packing);
        copy.needs_pass |= !packing.compresses_like(first_packing);
        if self.compression() == Compression::Off {
            return copy.apply(database, effect, &self.hasher);
        }
        let next = key_left_plain(effect).map(|key| (database, self.hasher.hash(key)));
        let last = std::mem::replace(&mut copy.warm_key, next);
        if let Some((database, hash)) = last.filter(|_| last != next) {
            self.compress_in_copy(copy, database, hash);
        }
        copy.apply(database, effect, &self.hasher);
        if let Effect::Set { key, value, .. } = *effect
            && self.compression().takes_length(value.len())
        {
            self.compress_in_copy(copy, database, self.hasher.hash(key));
        }
    }

    fn compress_in_copy(&mut self, copy: &mut SlotKeys, database: Database, hash: u64) {
        if database == Database::RESERVED {
            return;
        }
        let mut sizes = self.key_sizes();
        sizes.memory_bytes += copy.used_bytes();
        sizes.full_bytes += copy.full_bytes();
        let table = copy.table_mut(database);
        self.compressing.with_compressor(sizes, |compressor| table.compress(&self.hasher, hash, compressor));
    }

    /// Compresses what [`Self::apply_to_copy`] has left plain, before the copy becomes a slot's keys. Returns whether the slot
    /// needs a pass, because the settings have changed since the copy was begun.
    pub(super) fn finish_copy(&mut self, copy: &mut SlotKeys) -> bool {
        if let Some((database, hash)) = copy.warm_key.take() {
            self.compress_in_copy(copy, database, hash);
        }
        let packing = self.hasher.packing();
        let has_changed = copy.first_packing.is_some_and(|first| !packing.compresses_like(&first));
        packing.compresses() && (copy.needs_pass || has_changed)
    }

    #[inline]
    pub(super) fn compression(&self) -> Compression {
        self.hasher.packing().compression
    }

    fn key_sizes(&self) -> KeySizes {
        KeySizes { memory_bytes: self.used_bytes_of_keys(), full_bytes: self.full_bytes_of_keys() }
    }

    /// Called after a key was set to a string of this length.
    #[inline]
    pub(super) fn compress_stored(&mut self, at: KeyAt, len: usize) {
        if self.compression().takes_length(len) {
            self.offer(Offer::Compress(at));
        }
    }

    /// Called after a key's value may have been changed in part.
    #[inline]
    pub(super) fn keep_changed_warm(&mut self, at: KeyAt) {
        if self.compression() != Compression::Off {
            self.offer(Offer::KeepWarm(at));
        }
    }

    /// Called after an effect was applied to the key.
    #[inline]
    pub(super) fn compress_changed(&mut self, at: KeyAt, effect: &Effect<'_>) {
        if self.compression() == Compression::Off {
            return;
        }
        if let Effect::Set { value, .. } = *effect {
            self.compress_stored(at, value.len());
        } else if key_left_plain(effect).is_some() {
            self.keep_changed_warm(at);
        }
    }

    /// Called after a key has got this name.
    pub(super) fn compress_renamed(&mut self, at: KeyAt) {
        self.keep_changed_warm(at);
        let key = self.compressing.pass.as_ref().and_then(|_| self.key_by_hash(at));
        if key.is_some_and(|key| key.is_big()) {
            self.repeat_in_pass(at.slot);
        }
    }

    /// Called before a command reads the key, while compression is on.
    #[inline]
    pub(super) fn count_read(&mut self, at: KeyAt, key: &[u8]) {
        let compressed = self.table(at.slot, at.database).get(at.hash, key).filter(KeyRef::is_compressed);
        if let Some(bytes @ LARGE_BYTES..) = compressed.map(|key| key.full_bytes()) {
            self.count_large_read(at, bytes);
        }
        match self.compressing.reads_left {
            0 | 1 => self.warm_by_read(at, key),
            _ => self.compressing.reads_left -= 1,
        }
    }

    /// Makes a busy value plain, if that pushes no other key out of the warm list.
    #[cold]
    fn count_large_read(&mut self, at: KeyAt, bytes: usize) {
        let has_room = self.compressing.busy.room_bytes() + bytes <= self.busy_bytes_max();
        if self.compressing.busy.note_expansion(at.hash) && has_room {
            self.warm_up(at);
        }
    }

    #[cold]
    fn warm_by_read(&mut self, at: KeyAt, key: &[u8]) {
        let compressing = &mut self.compressing;
        let is_first = compressing.reads_per_warming == 0;
        compressing.reads_per_warming += 1;
        if !READS_PER_WARMING.contains(&compressing.reads_per_warming) {
            compressing.reads_per_warming = *READS_PER_WARMING.start();
        }
        compressing.reads_left = compressing.reads_per_warming;
        if !is_first && !compressing.keeps_read_keys_cold {
            self.prepare_change(at, key);
        }
    }

    /// Expands the key's value in its table, for a command that will read it and then change a part.
    #[inline]
    pub(crate) fn prepare_change(&mut self, at: KeyAt, key: &[u8]) {
        if self.compression() != Compression::Off && self.is_compressed(at, key) {
            self.warm_up(at);
        }
    }

    #[inline(never)]
    fn is_compressed(&self, at: KeyAt, key: &[u8]) -> bool {
        self.table(at.slot, at.database).get(at.hash, key).is_some_and(|key| key.is_compressed())
    }

    #[cold]
    fn warm_up(&mut self, at: KeyAt) {
        self.convert(at, |table, hasher, _| table.expand(hasher, at.hash));
        self.offer(Offer::KeepWarm(at));
    }

    #[cold]
    fn offer(&mut self, offer: Offer) {
        if offer.at().database == Database::RESERVED {
            return;
        }
        if self.compressing.is_borrower {
            if self.compressing.deferred.last() != Some(&offer) {
                self.compressing.deferred.push(offer);
            }
            return;
        }
        match offer {
            Offer::Compress(at) => _ = self.compress(at),
            Offer::KeepWarm(at) => self.keep_warm(at),
        }
    }

    fn key_by_hash(&self, at: KeyAt) -> Option<KeyRef<'_>> {
        self.table(at.slot, at.database).get_by_hash(&self.hasher, at.hash)
    }

    fn keep_warm(&mut self, at: KeyAt) {
        let Some(key) = self.key_by_hash(at).filter(|key| key.is_compressible(self.compression())) else {
            return;
        };
        let memory_bytes = key.memory_bytes();
        if memory_bytes >= LARGE_BYTES
            && !self.compressing.warm.contains(at)
            && self.compressing.busy.note_expansion(at.hash)
        {
            self.compressing.busy.add_room(memory_bytes, self.busy_bytes_max());
        }
        let grown_bytes = self.compressing.warm.keep(at, memory_bytes);
        // After the bound has fallen, a write does only a part of the work that this causes.
        self.cool(2 * grown_bytes, Some(at));
    }

    fn warm_bytes_max(&self) -> usize {
        self.usual_warm_bytes() + self.compressing.busy.room_bytes().min(self.busy_bytes_max())
    }

    fn usual_warm_bytes(&self) -> usize {
        if self.compression() == Compression::Always {
            return 0;
        }
        let share_of_limit = self.bytes_max / usize::from(self.slots.shard_count()) / WARM_PART;
        (self.used_bytes_of_keys() / WARM_PART).max(WARM_BYTES_MIN.min(share_of_limit))
    }

    /// The most that busy keys may add to the warm list.
    fn busy_bytes_max(&self) -> usize {
        if self.compression() == Compression::Always || self.compressing.is_borrower {
            return 0;
        }
        let by_equal_shards = self.plentiful_node_bytes() / usize::from(self.slots.shard_count());
        let plentiful_bytes = self.compressing.plentiful_bytes.unwrap_or(by_equal_shards);
        let added_bytes = self.compressing.warm.bytes().saturating_sub(self.usual_warm_bytes());
        let other_bytes = self.used_bytes_of_keys().saturating_sub(added_bytes);
        plentiful_bytes.saturating_sub(other_bytes).min((other_bytes / BUSY_PART).max(BUSY_BYTES_MIN))
    }

    /// Compresses the oldest keys of the warm list while it is too long, up to about `budget_bytes` of them. Returns whether the
    /// budget has stopped that.
    fn cool(&mut self, mut budget_bytes: usize, spared: Option<KeyAt>) -> bool {
        while budget_bytes > 0 {
            if self.compressing.warm.bytes() <= self.warm_bytes_max() {
                return false;
            }
            let Some(dropped) = self.compressing.warm.drop_oldest(spared) else { return false };
            self.compress_dropped(dropped.at);
            budget_bytes = budget_bytes.saturating_sub(dropped.bytes);
        }
        true
    }

    fn compress_dropped(&mut self, at: KeyAt) {
        if self.is_lent(at.slot) {
            return self.compressing.deferred.push(Offer::Compress(at));
        }
        if self.compress(at) {
            return;
        }
        // The key was deleted, or `SWAPDB` has given it to another database.
        let is_forgotten =
            |at: &KeyAt| self.key_by_hash(*at).is_some() && !self.compressing.warm.contains(*at);
        let found = self.tables_of(at.slot).map(|(database, _)| KeyAt { database, ..at }).find(is_forgotten);
        if let Some(at) = found {
            self.compress(at);
        }
    }

    /// Compresses the key's value if that saves enough. Returns whether the key exists.
    fn compress(&mut self, at: KeyAt) -> bool {
        let sizes = self.key_sizes();
        self.convert(at, |table, hasher, compressing| {
            compressing.with_compressor(sizes, |compressor| table.compress(hasher, at.hash, compressor))
        })
    }

    /// Changes how a value is stored, and keeps count of both sizes.
    fn convert<R>(
        &mut self,
        at: KeyAt,
        convert: impl FnOnce(&mut Table, &KeyHasher, &mut Compressing) -> R,
    ) -> R {
        let index = self.slots.index_of(at.slot);
        let table = match at.database.is_main() {
            true => &mut self.tables[index],
            false => self.others.table_mut(index, at.database),
        };
        let bytes_before = table.used_bytes();
        let saved_before = table.saved_bytes();
        let result = convert(table, &self.hasher, &mut self.compressing);
        self.table_bytes = self.table_bytes - bytes_before + table.used_bytes();
        self.compressing.saved_bytes += table.saved_bytes() - saved_before;
        result
    }

    /// Does what was deferred for the slots which these tables have taken back.
    #[inline]
    pub(super) fn compress_deferred(&mut self, borrower: &mut Self) {
        if self.compressing.deferred.is_empty() && borrower.compressing.deferred.is_empty() {
            return;
        }
        let local = self.slots;
        let own = std::mem::take(&mut self.compressing.deferred);
        let borrowed = borrower.compressing.deferred.extract_if(.., |offer| local.has(offer.at().slot));
        for offer in own.into_iter().chain(borrowed) {
            if self.is_lent(offer.at().slot) {
                self.compressing.deferred.push(offer);
            } else {
                self.offer(offer);
            }
        }
    }

    /// Called after keys were flushed, so that no later value keeps their bytes alive in a dictionary.
    pub(super) fn forget_flushed(&mut self) {
        self.compressing.scratch = Scratch::new();
        if self.compressing.compressor.is_some() {
            self.compressing.with_compressor(self.key_sizes(), Compressor::forget_flushed);
        }
    }
}
