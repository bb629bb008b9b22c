//! Keeps a start within the memory that the node has run in.
//!
//! A log can hold more than the node does now: data that was deleted before compression was turned off. And a start makes new
//! dictionaries, so the values that it reads first get worse ones than they had.

use std::sync::atomic::{AtomicUsize, Ordering};

use carousel_node::NodeView;
use carousel_shard::Shard;
use carousel_store::{Compression, Packing};

use super::notes::Note;

/// A pass may itself find a better dictionary.
const PASSES_MAX: usize = 3;
/// No further pass follows one that has saved less than this fraction.
const GAIN_PART: usize = 100;

/// The memory of the shards that are being loaded.
pub(super) struct Fitting {
    /// The most that their keys may take. `None` without a limit, or on a node that has never compressed.
    bytes_max: Option<usize>,
    by_shard: Vec<AtomicUsize>,
}

impl Fitting {
    pub(super) fn new(view: &NodeView, shard_count: usize, is_member: bool) -> Self {
        let has_compressed = Note::HasCompressed.read(&view.settings().dir).is_some();
        let bytes_max = view.limit_for_keys(is_member).filter(|_| has_compressed).map(|bytes| bytes as usize);
        Self { bytes_max, by_shard: std::iter::repeat_with(AtomicUsize::default).take(shard_count).collect() }
    }

    /// Records a shard's memory. Returns whether all shards together have too much.
    fn is_exceeded_with(&self, shard: &Shard) -> bool {
        self.by_shard[shard.id().index()].store(shard.tables.used_bytes(), Ordering::Relaxed);
        let bytes: usize = self.by_shard.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum();
        self.bytes_max.is_some_and(|bytes_max| bytes > bytes_max)
    }

    /// Called now and then while a shard is loaded. Beyond the limit, the shard compresses until it gets its settings.
    pub(super) fn review(&self, shard: &mut Shard) {
        let packing = *shard.tables.hasher().packing();
        if self.is_exceeded_with(shard) && packing.compression == Compression::Off {
            shard.tables.set_packing(Packing { compression: Compression::On, ..packing });
        }
        while shard.tables.compress_some() {}
    }

    /// Called when all shards are loaded. Beyond the limit, their values get the best dictionaries.
    pub(super) fn finish<'a>(&self, shards: impl Iterator<Item = &'a mut Shard>) {
        std::thread::scope(|scope| {
            for shard in shards {
                scope.spawn(|| self.recompress(shard));
            }
        });
    }

    fn recompress(&self, shard: &mut Shard) {
        for _ in 0..PASSES_MAX {
            if !self.is_exceeded_with(shard) || shard.tables.compressed_values() == 0 {
                return;
            }
            let before = shard.tables.used_bytes();
            shard.tables.compress_all();
            while carousel_store::sweep(usize::MAX) {}
            if shard.tables.used_bytes() > before - before / GAIN_PART {
                return;
            }
        }
    }
}
