//! Compresses the values of a shard's keys with zstd, and with dictionaries that the shard makes of its own values.
//!
//! A [`Compressor`] sees each value as it is stored. `codec` calls zstd, and `training` decides when a new dictionary replaces the
//! current one. A compressed value owns a reference to its dictionary (see `structures::entry`). So any thread can expand it, and a
//! dictionary is freed with its last value.
//!
//! Nothing here uses a clock or random numbers: the same values in the same order give the same frames.

mod codec;
pub(crate) mod run_codec;
#[cfg(test)]
mod tests;
mod training;

use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

pub(crate) use self::codec::Dictionary;
use self::codec::Encoder;
use self::training::{Outcome, Training};

/// The lengths of the values that are compressed. A shorter one gains too little, and a longer one takes too long to expand.
const VALUE_BYTES: RangeInclusive<usize> = 128..=128 << 10;

/// A plain value is at most this many times as large as its compressed form, which is padded if need be.
pub(crate) const RATIO_MAX: usize = 8;

/// The most memory of a big hash that is compressed. With their overhead, fields of 128 KiB fit unless they are very short.
const TABLE_BYTES_MAX: usize = 192 << 10;

/// After this many values in a row that have not shrunk, only one in [`TRIED_ONE_IN`] is tried.
const FAILURES_MAX: u64 = 256;
const TRIED_ONE_IN: u64 = 16;

/// No dictionary is made while the live ones take more than the sum of: these bytes, a part of the keys' memory, and a part of
/// what compression saves.
const DICTIONARIES_BYTES: usize = 384 << 10;
const PART_OF_MEMORY: usize = 32;
const PART_OF_SAVED: usize = 8;
/// While they do, they are counted again after this many values.
const RECOUNT_VALUES: u64 = 1024;

/// With [`Compression::Always`], the values from one dictionary to the next, and the most dictionaries.
const TEST_DICTIONARY_VALUES: u64 = 5;
const TEST_DICTIONARIES_MAX: usize = 16;

/// Which values are compressed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Compression {
    /// None.
    #[default]
    Off,
    /// Those that shrink.
    On,
    /// For tests: also the shortest ones and those that grow, with a new dictionary every few values.
    Always,
}

impl Compression {
    /// Whether values of this length are offered to a [`Compressor`].
    #[inline]
    pub fn takes_length(self, len: usize) -> bool {
        match self {
            Self::Off => false,
            Self::On => VALUE_BYTES.contains(&len),
            Self::Always => len <= *VALUE_BYTES.end(),
        }
    }

    pub(crate) fn takes_string(self, string: &[u8]) -> bool {
        // Commands change a HyperLogLog in place, also `PFCOUNT`.
        let is_hyperloglog = self == Self::On && string.starts_with(b"HYLL");
        self.takes_length(string.len()) && !is_hyperloglog
    }

    /// Whether a big hash that takes so much memory is offered.
    pub(crate) fn takes_table(self, memory_bytes: usize) -> bool {
        self != Self::Off && memory_bytes <= TABLE_BYTES_MAX
    }
}

/// Whether a value is already compressed or encrypted, judged by 128 bytes from all over it.
///
/// So many random bytes have 101 different values, give or take 4. Text has at most about 60.
fn looks_random(value: &[u8]) -> bool {
    const SAMPLES: usize = 128;
    const DIFFERENT_MIN: usize = 88;
    let mut is_seen = [0u8; 256];
    for sample in 0..SAMPLES {
        let byte = value[sample * value.len() / SAMPLES];
        is_seen[usize::from(byte)] = 1;
    }
    // The sum is at most `SAMPLES`.
    let different = is_seen.into_iter().fold(0, u8::wrapping_add);
    usize::from(different) >= DIFFERENT_MIN
}

/// A compressed value on its way into an entry.
pub(crate) struct Frame<'a> {
    pub(crate) dictionary: &'a Arc<Dictionary>,
    pub(crate) bytes: &'a [u8],
}

/// The two sizes of a shard's keys. They bound the size and the number of its dictionaries.
#[derive(Clone, Copy, Default)]
pub struct KeySizes {
    /// The memory that they take.
    pub memory_bytes: usize,
    /// What they would take without compression.
    pub full_bytes: usize,
}

impl KeySizes {
    fn dictionary_bytes_max(self) -> usize {
        let saved_bytes = self.full_bytes.saturating_sub(self.memory_bytes);
        DICTIONARIES_BYTES + self.memory_bytes / PART_OF_MEMORY + saved_bytes / PART_OF_SAVED
    }
}

/// A dictionary that values may still use.
struct LiveDictionary {
    dictionary: Weak<Dictionary>,
    bytes: usize,
}

/// Compresses the values of one shard.
pub struct Compressor {
    /// Compresses while there is no current dictionary.
    without_dictionary: Encoder,
    current: Option<Encoder>,
    /// The current dictionary, and earlier ones.
    live: Vec<LiveDictionary>,
    /// The sum of their bytes.
    dictionary_bytes: usize,
    training: Training,
    /// The values that were offered since one has last shrunk.
    failures: u64,
    /// All values that were offered.
    offered: u64,
    keys: KeySizes,
    frame: Vec<u8>,
}

impl Default for Compressor {
    fn default() -> Self {
        Self {
            without_dictionary: Encoder::without_dictionary(),
            current: None,
            live: Vec::new(),
            dictionary_bytes: 0,
            training: Training::default(),
            failures: 0,
            offered: 0,
            keys: KeySizes::default(),
            frame: Vec::new(),
        }
    }
}

impl Compressor {
    /// Says how large the shard's keys are now.
    pub fn set_key_sizes(&mut self, keys: KeySizes) {
        self.keys = keys;
    }

    /// The memory of the live dictionaries. One that has lost its last value counts until [`Self::count_dictionaries`].
    pub fn dictionary_bytes(&self) -> usize {
        self.dictionary_bytes
    }

    /// The number of its values that exist: also those of copies under construction, and those that wait to be freed.
    pub fn compressed_values(&self) -> usize {
        let references: usize = self.live.iter().map(|live| live.dictionary.strong_count()).sum();
        let with_dictionary = references - usize::from(self.current.is_some());
        let without_dictionary = Arc::strong_count(self.without_dictionary.dictionary()) - 1;
        with_dictionary + without_dictionary
    }

    /// Stops counting the dictionaries that were freed.
    pub fn count_dictionaries(&mut self) {
        self.live.retain(|live| live.dictionary.strong_count() > 0);
        self.dictionary_bytes = self.live.iter().map(|live| live.bytes).sum();
    }

    /// Drops the sample and the current dictionary. The values that use the dictionary keep it alive.
    pub fn start_over(&mut self) {
        self.training = Training::default();
        self.current = None;
        self.frame = Vec::new();
    }

    /// As [`Self::start_over`], after some keys were flushed. The current dictionary stays if other keys remain and it could not
    /// be replaced, or frequent flushes of one database would leave all others without a dictionary.
    pub fn forget_flushed(&mut self) {
        if self.keys.memory_bytes == 0 || self.has_room() {
            self.start_over();
        } else {
            self.training.drop_sample();
        }
    }

    /// Whether the next value gets this dictionary.
    pub(crate) fn is_current(&self, dictionary: *const Dictionary) -> bool {
        Arc::as_ptr(self.current.as_ref().unwrap_or(&self.without_dictionary).dictionary()) == dictionary
    }

    /// Whether another dictionary may be made.
    fn has_room(&self) -> bool {
        self.dictionary_bytes <= self.keys.dictionary_bytes_max()
    }

    /// Compresses a value. `None` unless `is_worth_it` accepts the frame's length.
    pub(crate) fn compress(
        &mut self,
        compression: Compression,
        value: &[u8],
        is_worth_it: impl FnOnce(usize) -> bool,
    ) -> Option<Frame<'_>> {
        if compression == Compression::On && looks_random(value) {
            return None;
        }
        self.offered += 1;
        if compression == Compression::Always {
            return Some(self.compress_always(value));
        }
        if let Some(encoder) = self.training.take_winner() {
            self.adopt(encoder);
        }
        // Nobody else counts during a replay, whose overwrites may free dictionaries.
        if !self.has_room() && self.offered.is_multiple_of(RECOUNT_VALUES) {
            self.count_dictionaries();
        }
        let has_room = self.has_room();
        let encoder = self.current.as_ref().unwrap_or(&self.without_dictionary);
        let is_tried = self.failures < FAILURES_MAX
            || self.failures.is_multiple_of(TRIED_ONE_IN)
            || self.training.is_comparing();
        let frame = is_tried.then(|| encoder.compress(value, &mut self.frame));
        self.training.observe(Outcome {
            value,
            frame_bytes: frame.map_or(value.len(), <[u8]>::len),
            content_bytes: encoder.content_bytes(),
            memory_bytes: self.keys.memory_bytes,
            has_room,
        });
        let Some(bytes) = frame.filter(|frame| is_worth_it(frame.len())) else {
            self.failures += 1;
            return None;
        };
        self.failures = 0;
        Some(Frame { dictionary: encoder.dictionary(), bytes })
    }

    fn compress_always(&mut self, value: &[u8]) -> Frame<'_> {
        if self.offered.is_multiple_of(TEST_DICTIONARY_VALUES) {
            self.count_dictionaries();
            if self.live.len() < TEST_DICTIONARIES_MAX {
                self.adopt(Encoder::of_content(&value[..value.len().min(1024)]));
            }
        }
        let encoder = self.current.as_ref().unwrap_or(&self.without_dictionary);
        Frame { dictionary: encoder.dictionary(), bytes: encoder.compress(value, &mut self.frame) }
    }

    fn adopt(&mut self, encoder: Encoder) {
        let dictionary = encoder.dictionary();
        self.live.push(LiveDictionary {
            dictionary: Arc::downgrade(dictionary),
            bytes: dictionary.memory_bytes(),
        });
        self.current = Some(encoder);
        self.failures = 0;
        self.count_dictionaries();
    }
}
