//! Estimates what compression would save, by compressing copies of some keys.

use std::ops::ControlFlow;

use crate::compression::{Compression, Compressor, KeySizes, run_codec};
use crate::packed::put_item;
use crate::{HashFields, HashRef, KeyHasher, KeyRef, ListRef, NewValue, Packing, Table, Value};

/// The usual size of a list's run.
const RUN_BYTES: usize = 8 << 10;
/// About so many runs of a list stay plain.
const PLAIN_RUNS: usize = 5;
/// As for stored values: the least part of its size to which a run shrinks, and the least part that must be saved.
const PART_MIN: f64 = 1.0 / 8.0;

/// A copy of as much of a key as an estimate needs.
pub struct SampledKey(Sampled);

enum Sampled {
    /// The value is compressed already, or never will be.
    Fixed,
    /// A table with only this key, and the key's hash.
    Value { table: Table, hash: u64 },
    /// About one run of a list, and the part of the list that is in inner runs.
    Run { items: Vec<u8>, inner_part: f64 },
}

impl SampledKey {
    /// `dice` chooses the place in a list.
    pub fn of(key: KeyRef<'_>, hasher: &KeyHasher, dice: u64) -> Self {
        let Some(entry) = key.unless_compressed() else { return Self(Sampled::Fixed) };
        if let Value::List(list @ ListRef::Big(_)) = entry.value()
            && list.plain().is_some()
        {
            return Self::of_list(list, key.memory_bytes(), dice);
        }
        if !key.is_compressible(Compression::On) {
            return Self(Sampled::Fixed);
        }
        let name = key.key();
        let hash = hasher.hash(name);
        let mut table = Table::new();
        match entry.value() {
            Value::String(string) => _ = table.set(hasher, hash, name, string, None),
            Value::Hash(held @ (HashRef::Big(_) | HashRef::Compact(_))) => {
                let fields = held.fields().into_iter().flat_map(HashFields::iter);
                let pairs: Vec<_> = fields.map(|field| (field.name, field.value)).collect();
                table.hash_set(hasher, hash, name, pairs.into_iter());
            }
            _ => _ = table.set_value(hasher, hash, name, NewValue::Packed(entry.bytes()), None),
        }
        Self(Sampled::Value { table, hash })
    }

    fn of_list(list: ListRef<'_>, memory_bytes: usize, dice: u64) -> Self {
        let mut items = Vec::new();
        let first = dice as usize % list.len().div_ceil(2);
        let _ = list.try_visit(first..list.len(), |item| {
            if !Compression::On.takes_length(item.len().max(RUN_BYTES)) {
                return ControlFlow::Break(());
            }
            put_item(&mut items, item.as_bytes());
            if items.len() < RUN_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        if items.is_empty() {
            return Self(Sampled::Fixed);
        }
        let inner_bytes = memory_bytes.saturating_sub(PLAIN_RUNS * items.len());
        Self(Sampled::Run { items, inner_part: inner_bytes as f64 / memory_bytes as f64 })
    }

    /// The memory of the copy.
    pub fn bytes(&self) -> usize {
        match &self.0 {
            Sampled::Fixed => 0,
            Sampled::Value { table, .. } => table.used_bytes(),
            Sampled::Run { items, .. } => items.len(),
        }
    }
}

/// Compresses sampled keys as a shard would. The first ones gain less, because it makes its dictionary of them.
pub struct Estimator {
    hasher: KeyHasher,
    compressor: Compressor,
}

impl Estimator {
    /// `hasher` is the one with which the keys were sampled, and `memory_bytes` is the size of a shard's keys.
    pub fn new(mut hasher: KeyHasher, memory_bytes: usize) -> Self {
        hasher.set_packing(Packing { compression: Compression::On, ..*hasher.packing() });
        let mut compressor = Compressor::default();
        compressor.set_key_sizes(KeySizes { memory_bytes, full_bytes: memory_bytes });
        Self { hasher, compressor }
    }

    /// The part of the key's memory that compression would save, from 0 to 1.
    pub fn saved_part(&mut self, key: SampledKey) -> f64 {
        match key.0 {
            Sampled::Fixed => 0.0,
            Sampled::Value { mut table, hash } => {
                table.compress(&self.hasher, hash, &mut self.compressor);
                let key = table.keys().iter().next().expect("it has the one key");
                1.0 - key.memory_bytes() as f64 / key.full_bytes() as f64
            }
            Sampled::Run { items, inner_part } => {
                let left = run_codec::compress(&items).len() as f64 / items.len() as f64;
                let saved = 1.0 - left.max(PART_MIN);
                if saved < PART_MIN { 0.0 } else { saved * inner_part }
            }
        }
    }
}
