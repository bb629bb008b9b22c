//! The window of the transfers on one link: what may be sent and not acknowledged.
//!
//! Clients' records wait behind transfers, so the window is small on a fast link. On a link with a long round trip it follows
//! the product of that time and the measured rate, as in BBR (Cardwell et al., 2016). Then the link is full, and its queue
//! is at most half a round trip long.

use carousel_commands::Now;

use super::Peer;

/// This much of a round trip is the work of the two shards, which a larger window would not hide.
const WORK_NS: u64 = 2_000_000;

/// See the module. A new link starts anew.
#[derive(Default)]
pub(crate) struct Window {
    /// The frames that had been sent at the last [`Peer::time_sends`].
    timed: u64,
    /// Bytes of transfers that have been acknowledged.
    acked_bytes: u64,
    /// The frame whose round trip is being measured, when it was sent, and `acked_bytes` then.
    probe: Option<(u64, u64, u64)>,
    shortest_ns: Option<u64>,
    bytes: usize,
}

impl Window {
    pub(crate) fn bytes(&self, least: usize, most: usize) -> usize {
        self.bytes.min(most).max(least)
    }

    /// The frames up to `sent` are on their way.
    fn note_sent(&mut self, now_ns: u64, sent: u64) {
        if sent > self.timed {
            self.probe.get_or_insert((self.timed + 1, now_ns, self.acked_bytes));
        }
        self.timed = sent;
    }

    /// The frames up to `count` are acknowledged. The new ones among them had so many bytes of transfers.
    pub(crate) fn note_acked(&mut self, now_ns: u64, count: u64, bytes: usize) {
        self.acked_bytes += bytes as u64;
        let Some((_, sent_ns, acked_before)) = self.probe.take_if(|(frame, ..)| *frame <= count) else {
            return;
        };
        let round_ns = now_ns.saturating_sub(sent_ns).max(1);
        let shortest_ns = *self.shortest_ns.insert(self.shortest_ns.map_or(round_ns, |ns| ns.min(round_ns)));
        let in_round = u128::from(self.acked_bytes - acked_before);
        let fitting =
            in_round * u128::from(shortest_ns.saturating_sub(WORK_NS)) * 3 / 2 / u128::from(round_ns);
        // It shrinks slowly, because a round may have had little to send.
        self.bytes = (fitting as usize).max(self.bytes / 8 * 7);
    }
}

impl Peer {
    /// The frames so far are being sent at this time.
    pub fn time_sends(&mut self, now: Now) {
        // Earlier frames were not timed.
        if self.transfer_bytes > 0 && self.window.timed < self.acked() {
            self.window.timed = self.sent - 1;
        }
        if self.transfer_bytes > 0 {
            self.window.note_sent(now.mono_ns, self.sent);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const FRAME_BYTES: usize = 32 << 10;
    const LEAST: usize = 256 << 10;
    const MS: u64 = 1_000_000;

    /// Sends for ten seconds over a link with this rate and round trip. Returns the window at the end.
    fn settled_window(bytes_per_ms: u64, round_ns: u64) -> usize {
        let mut window = Window::default();
        let mut acks = VecDeque::new();
        let mut now = 0;
        let mut sent = 0;
        let mut free_at = 0;
        while now < 10_000 * MS {
            while acks.len() * FRAME_BYTES < window.bytes(LEAST, usize::MAX) {
                sent += 1;
                free_at = now.max(free_at) + FRAME_BYTES as u64 * MS / bytes_per_ms;
                acks.push_back((free_at + round_ns, sent));
            }
            window.note_sent(now, sent);
            let (at, count) = acks.pop_front().unwrap();
            now = at;
            window.note_acked(now, count, FRAME_BYTES);
        }
        window.bytes(LEAST, usize::MAX)
    }

    #[test]
    fn the_window_fills_a_long_link_and_stays_small_on_a_short_one() {
        assert_eq!(settled_window(200_000, MS / 5), LEAST);
        assert_eq!(settled_window(1_000, 100 * MS), LEAST);
        assert!((5_000_000..8_000_000).contains(&settled_window(50_000, 100 * MS)));
    }
}
