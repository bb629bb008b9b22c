//! Remembers recent results of `PFCOUNT`, so that a read need not write its result into the value.
//!
//! An entry is matched by a seeded hash of the whole value. So no write, transfer or expiry has to invalidate it.

/// 24 KiB per shard, from the first use on.
const PLACES: usize = 1024;

/// The count of a valid HyperLogLog.
#[derive(Clone, Copy)]
pub(crate) struct Estimate {
    pub(crate) value_hash: u64,
    pub(crate) count: i64,
}

/// A direct-mapped cache, by the hash of the key.
#[derive(Default)]
pub(crate) struct Estimates(Vec<Option<Estimate>>);

impl Estimates {
    /// The last estimate in the key's place. It may be that of an older value, or of another key.
    pub(crate) fn get(&self, key_hash: u64) -> Option<Estimate> {
        *self.0.get(key_hash as usize % PLACES)?
    }

    pub(crate) fn set(&mut self, key_hash: u64, estimate: Estimate) {
        self.0.resize(PLACES, None);
        self.0[key_hash as usize % PLACES] = Some(estimate);
    }
}
