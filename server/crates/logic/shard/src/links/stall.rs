//! Measures for how long a replica has owed an acknowledgement and sent none.

/// A link is stalled after this long.
const STALLED_NS: u64 = 1_500_000_000;
/// Of a longer gap between two ticks only this much counts, because this shard may not have been listening.
const GAP_NS_MAX: u64 = 200_000_000;
/// A frame of this size or more gets extra time: as much as it takes at 1 MB/s.
const LONG_FRAME_BYTES: usize = 64 * 1024;
const NS_PER_BYTE: u64 = 1_000;

/// One link's wait. It outlasts the connection, because a new connection proves nothing.
#[derive(Default)]
pub(crate) struct Stall {
    ticked_ns: u64,
    /// The number of acknowledged frames at the last tick.
    acked: u64,
    waited_ns: u64,
    /// The number of the last long frame, and the extra time until that is acknowledged.
    long_frame: u64,
    extra_ns: u64,
    is_stalled: bool,
}

impl Stall {
    #[inline]
    pub(super) fn note_frame(&mut self, number: u64, bytes: usize) {
        if bytes >= LONG_FRAME_BYTES {
            self.long_frame = number;
            self.extra_ns = self.extra_ns.max(bytes as u64 * NS_PER_BYTE);
        }
    }

    /// Frames are numbered from 1 again.
    pub(super) fn note_new_connection(&mut self) {
        self.acked = 0;
        self.long_frame = 0;
    }

    pub(super) fn tick(&mut self, now_ns: u64, acked: u64, is_waiting: bool) {
        let gap_ns = now_ns.saturating_sub(std::mem::replace(&mut self.ticked_ns, now_ns));
        if acked >= self.long_frame {
            self.extra_ns = 0;
        }
        if std::mem::replace(&mut self.acked, acked) < acked || !is_waiting {
            self.waited_ns = 0;
            self.is_stalled = false;
        } else {
            self.waited_ns += gap_ns.min(GAP_NS_MAX);
            self.is_stalled |= self.waited_ns >= STALLED_NS + self.extra_ns;
        }
    }

    pub(crate) fn waited_ns(&self) -> u64 {
        self.waited_ns
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_stalled_after(stall: &mut Stall, ms: u64, acked: u64) -> bool {
        for _ in 0..ms / 50 {
            stall.tick(stall.ticked_ns + 50_000_000, acked, true);
        }
        stall.is_stalled()
    }

    #[test]
    fn an_ack_ends_a_stall_and_a_new_connection_does_not() {
        let stall = &mut Stall::default();
        assert!(!is_stalled_after(stall, 1_400, 7));
        assert!(is_stalled_after(stall, 200, 7));
        stall.note_new_connection();
        stall.note_frame(1, 400_000_000);
        assert!(is_stalled_after(stall, 50, 0));
        assert!(!is_stalled_after(stall, 50, 1));
    }

    #[test]
    fn a_long_frame_gets_more_time_until_it_is_acknowledged() {
        let stall = &mut Stall::default();
        stall.note_frame(1, 400_000_000);
        assert!(!is_stalled_after(stall, 60_000, 0));
        assert!(is_stalled_after(stall, 1_600, 1));
    }

    #[test]
    fn a_pause_of_this_process_is_no_stall() {
        let mut stall = Stall::default();
        stall.tick(60_000_000_000, 0, true);
        assert!(!stall.is_stalled());
    }
}
