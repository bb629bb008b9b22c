//! The lines of `MONITOR` that wait for a client of another node. That node fetches them.

use std::collections::{BTreeMap, VecDeque};

/// A tap ends if it has not been read for this long.
const LEASE_NS: u64 = 5_000_000_000;
/// One read ends with the line that reaches this size.
const READ_BYTES: usize = 1 << 20;

#[derive(Default)]
struct Tap {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    has_overflowed: bool,
    expires_ns: u64,
}

/// The taps of a node, by the ids that their readers have chosen.
#[derive(Default)]
pub(super) struct Taps(BTreeMap<u64, Tap>);

impl Taps {
    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn feed(&mut self, line: &[u8], bytes_max: usize, now_ns: u64) {
        self.0.retain(|_, tap| now_ns < tap.expires_ns);
        for tap in self.0.values_mut().filter(|tap| !tap.has_overflowed) {
            tap.bytes += line.len();
            tap.has_overflowed = tap.bytes > bytes_max;
            match tap.has_overflowed {
                true => tap.lines = VecDeque::new(),
                false => tap.lines.push_back(line.into()),
            }
        }
    }

    /// Opens or renews a tap, and takes its oldest lines. `None` if it has overflowed.
    pub(super) fn read(&mut self, id: u64, now_ns: u64) -> Option<Vec<u8>> {
        self.0.retain(|other, tap| *other == id || now_ns < tap.expires_ns);
        let tap = self.0.entry(id).or_default();
        tap.expires_ns = now_ns + LEASE_NS;
        let mut lines = Vec::new();
        while lines.len() < READ_BYTES
            && let Some(line) = tap.lines.pop_front()
        {
            tap.bytes -= line.len();
            lines.extend(line);
        }
        (!tap.has_overflowed).then_some(lines)
    }
}
