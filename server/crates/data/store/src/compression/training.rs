//! Decides when a shard gets a new dictionary.
//!
//! A *trial* has two phases. It collects a sample of the values that are stored, and makes candidates of them. It then
//! compresses the next values with the candidates too. The best one wins if it is clearly better than the current dictionary.
//!
//! Between trials the shard watches its ratio. When that falls, a short trial makes a small candidate. When many values have passed,
//! or the shard has doubled, a trial also makes a large one. That helps data with many templates, which a start loads mixed.

use super::RATIO_MAX;
use super::codec::Encoder;

/// The sizes of a dictionary's content.
const SMALL_CONTENT_BYTES: usize = 64 << 10;
const LARGE_CONTENT_BYTES: [usize; 2] = [256 << 10, 1 << 20];
/// Making this one takes tens of milliseconds, so it is tried only where a large one has won.
const HUGE_CONTENT_BYTES: usize = 4 << 20;
/// A large content is tried if it is at most this part of the keys' memory.
const CONTENT_PART: usize = 8;
/// A byte of content takes about this many bytes of memory, with the encoder's tables.
const MEMORY_PER_CONTENT_BYTE: usize = 3;
/// A shard with less memory in keys could not repay a dictionary.
const MEMORY_BYTES_MIN: usize = 128 << 10;
/// What a sample has beyond the content. The dictionary's entropy tables are made of it.
const EXAMPLES_BYTES: usize = 64 << 10;
/// A sample has at most this much of each value.
const SAMPLED_BYTES_MAX: usize = 4 << 10;
/// The least bytes and values over which a ratio is measured.
const WINDOW_BYTES: usize = 64 << 10;
const WINDOW_VALUES: usize = 32;
/// The least part of the compressed bytes that a candidate must save.
const GAIN_MIN: f64 = 0.05;
/// The ratio has fallen when a window's is this part of the best one.
const FALLEN_RATIO: f64 = 0.8;
/// After this many lost trials in a row, the lower ratio counts as the best that the data allows.
const RETRIES_MAX: u32 = 2;
/// The bytes of values after which a trial begins in any case.
const PERIOD_BYTES: usize = 16 << 20;
/// Each lost trial in a row doubles the period or the window, whichever has started it, up to this many times.
const DOUBLINGS_MAX: u32 = 5;

/// A value, and what the current dictionary has made of it.
#[derive(Clone, Copy)]
pub(super) struct Outcome<'a> {
    pub(super) value: &'a [u8],
    pub(super) frame_bytes: usize,
    /// The size of the current dictionary's content.
    pub(super) content_bytes: usize,
    /// The memory of the shard's keys.
    pub(super) memory_bytes: usize,
    /// Whether another dictionary may be made.
    pub(super) has_room: bool,
}

#[derive(Default)]
pub(super) struct Training {
    phase: Phase,
    /// What has started the running trial.
    cause: Cause,
    /// The best ratio of a window.
    best_ratio: f64,
    /// The bytes of values since the last trial that no fall has started.
    passed_bytes: usize,
    /// The memory of the shard's keys at that trial.
    tried_at_bytes: usize,
    /// The trials in a row that the current dictionary has survived, by their cause.
    lost_after_fall: u32,
    lost_otherwise: u32,
    winner: Option<Encoder>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Cause {
    #[default]
    GrowthOrPeriod,
    Fall,
}

enum Phase {
    Watching(Window),
    Sampling(Sample),
    Comparing(Comparison),
}

impl Default for Phase {
    fn default() -> Self {
        Self::Watching(Window::default())
    }
}

impl Training {
    /// Whether it needs the real length of each value's frame.
    pub(super) fn is_comparing(&self) -> bool {
        matches!(self.phase, Phase::Comparing(_))
    }

    /// The candidate that has won, once.
    pub(super) fn take_winner(&mut self) -> Option<Encoder> {
        self.winner.take()
    }

    /// Ends a running trial without a result.
    pub(super) fn drop_sample(&mut self) {
        self.phase = Phase::default();
        self.winner = None;
    }

    pub(super) fn observe(&mut self, outcome: Outcome<'_>) {
        self.passed_bytes += outcome.value.len();
        match &mut self.phase {
            Phase::Watching(window) => {
                window.add(outcome);
                if window.is_complete(doubled(WINDOW_BYTES, self.lost_after_fall)) {
                    let ratio = std::mem::take(window).ratio();
                    self.end_window(ratio, outcome);
                }
            }
            Phase::Sampling(sample) => {
                sample.add(outcome.value);
                if sample.is_complete() {
                    self.phase = Phase::Comparing(Comparison::of(sample));
                }
            }
            Phase::Comparing(comparison) => {
                comparison.add(outcome);
                if comparison.window.is_complete(WINDOW_BYTES) {
                    self.winner = comparison.take_winner(outcome);
                    self.end_trial();
                }
            }
        }
    }

    /// Begins a trial if one is due.
    fn end_window(&mut self, ratio: f64, outcome: Outcome<'_>) {
        self.best_ratio = self.best_ratio.max(ratio);
        let memory_bytes = outcome.memory_bytes;
        if memory_bytes < MEMORY_BYTES_MIN || !outcome.has_room {
            return;
        }
        let largest = largest_content_bytes(outcome);
        let may_grow = largest > outcome.content_bytes && memory_bytes >= 2 * self.tried_at_bytes;
        if may_grow || self.passed_bytes >= doubled(PERIOD_BYTES, self.lost_otherwise) {
            self.passed_bytes = 0;
            self.tried_at_bytes = memory_bytes;
            self.cause = Cause::GrowthOrPeriod;
            self.phase = Phase::Sampling(Sample::new(largest));
        } else if ratio <= self.best_ratio * FALLEN_RATIO {
            self.cause = Cause::Fall;
            self.phase = Phase::Sampling(Sample::new(SMALL_CONTENT_BYTES));
        }
    }

    fn end_trial(&mut self) {
        self.phase = Phase::default();
        if self.winner.is_some() {
            self.lost_after_fall = 0;
            self.lost_otherwise = 0;
        } else if self.cause == Cause::Fall {
            self.lost_after_fall = self.lost_after_fall.saturating_add(1);
            if self.lost_after_fall >= RETRIES_MAX {
                self.best_ratio = 0.0;
            }
        } else {
            self.lost_otherwise = self.lost_otherwise.saturating_add(1);
        }
    }
}

/// The largest content that is worth a trial.
fn largest_content_bytes(outcome: Outcome<'_>) -> usize {
    let affordable_bytes = outcome.memory_bytes / CONTENT_PART;
    if outcome.content_bytes >= LARGE_CONTENT_BYTES[1] && HUGE_CONTENT_BYTES <= affordable_bytes {
        return HUGE_CONTENT_BYTES;
    }
    let large = LARGE_CONTENT_BYTES.into_iter().rfind(|bytes| *bytes <= affordable_bytes);
    large.unwrap_or(SMALL_CONTENT_BYTES)
}

/// What a frame takes in memory. A dictionary that shortens it further gains nothing.
fn padded(frame_bytes: usize, value: &[u8]) -> usize {
    frame_bytes.max(value.len() / RATIO_MAX)
}

fn doubled(bytes: usize, times: u32) -> usize {
    bytes << times.min(DOUBLINGS_MAX)
}

/// What the current dictionary has made of some consecutive values.
#[derive(Default)]
struct Window {
    values: usize,
    value_bytes: usize,
    frame_bytes: usize,
}

impl Window {
    fn add(&mut self, outcome: Outcome<'_>) {
        self.values += 1;
        self.value_bytes += outcome.value.len();
        self.frame_bytes += padded(outcome.frame_bytes, outcome.value);
    }

    fn is_complete(&self, bytes: usize) -> bool {
        self.values >= WINDOW_VALUES && self.value_bytes >= bytes
    }

    fn ratio(&self) -> f64 {
        self.value_bytes as f64 / self.frame_bytes as f64
    }
}

/// The values of which candidates are made: first the content, then the examples.
struct Sample {
    content_bytes: usize,
    bytes: Vec<u8>,
    /// Of the examples.
    lengths: Vec<usize>,
}

impl Sample {
    fn new(content_bytes: usize) -> Self {
        Self { content_bytes, bytes: Vec::with_capacity(content_bytes + EXAMPLES_BYTES), lengths: Vec::new() }
    }

    fn add(&mut self, value: &[u8]) {
        let is_example = self.bytes.len() >= self.content_bytes;
        let end = if is_example { self.content_bytes + EXAMPLES_BYTES } else { self.content_bytes };
        let len = value.len().min(SAMPLED_BYTES_MAX).min(end - self.bytes.len());
        self.bytes.extend_from_slice(&value[..len]);
        if is_example {
            self.lengths.push(len);
        }
    }

    fn is_complete(&self) -> bool {
        self.bytes.len() == self.content_bytes + EXAMPLES_BYTES
    }

    /// A candidate with the last so many bytes of the content.
    fn candidate(&self, content_bytes: usize) -> Candidate {
        let (content, examples) = self.bytes.split_at(self.content_bytes);
        let encoder =
            Encoder::of_examples(&content[content.len() - content_bytes..], examples, &self.lengths);
        Candidate { encoder, frame_bytes: 0 }
    }
}

struct Candidate {
    encoder: Encoder,
    /// What it has made of the comparison's values.
    frame_bytes: usize,
}

/// Compares candidates with the current dictionary, on values that none of them has seen.
struct Comparison {
    /// The small one comes first.
    candidates: Vec<Candidate>,
    window: Window,
    frame: Vec<u8>,
}

impl Comparison {
    fn of(sample: &Sample) -> Self {
        let mut candidates = vec![sample.candidate(SMALL_CONTENT_BYTES)];
        if sample.content_bytes > SMALL_CONTENT_BYTES {
            candidates.push(sample.candidate(sample.content_bytes));
        }
        Self { candidates, window: Window::default(), frame: Vec::new() }
    }

    fn add(&mut self, outcome: Outcome<'_>) {
        self.window.add(outcome);
        for candidate in &mut self.candidates {
            let frame = candidate.encoder.compress(outcome.value, &mut self.frame);
            candidate.frame_bytes += padded(frame.len(), outcome.value);
        }
    }

    /// Each candidate must be clearly better than the best before it. A larger one must also repay its further memory.
    fn take_winner(&mut self, outcome: Outcome<'_>) -> Option<Encoder> {
        let mut winner = None;
        let mut best_frame_bytes = self.window.frame_bytes;
        let mut best_content_bytes = outcome.content_bytes.max(SMALL_CONTENT_BYTES);
        for Candidate { encoder, frame_bytes } in self.candidates.drain(..) {
            let gain = 1.0 - frame_bytes as f64 / best_frame_bytes as f64;
            let further_bytes =
                encoder.content_bytes().saturating_sub(best_content_bytes) * MEMORY_PER_CONTENT_BYTE;
            let cost = further_bytes as f64 / outcome.memory_bytes.max(1) as f64;
            if gain >= GAIN_MIN + cost {
                best_frame_bytes = frame_bytes;
                best_content_bytes = encoder.content_bytes();
                winner = Some(encoder);
            }
        }
        winner
    }
}
