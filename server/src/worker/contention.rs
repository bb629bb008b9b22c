//! Keeps requests for a hot slot from forming a convoy, in which each needs a wake-up of its thread.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use carousel_wal::transactions::TransactionId;

use super::ShardHandle;

/// How long a thread waits for a mutex or a slot before it parks its request and serves other clients.
pub(super) const PATIENCE: Duration = Duration::from_millis(1);
/// The first pauses of a [`Backoff`] spin, for about 10 µs together. Later ones sleep for a `NAP`.
const SPINS: u32 = 6;
const NAP: Duration = Duration::from_micros(50);
/// After a wait in vain, the thread does not sleep for a slot for this long. So a slow transaction costs it a few percent.
const IMPATIENT_NS: u64 = 20_000_000;

/// What a thread remembers of its waits in vain.
#[derive(Default)]
pub(super) struct Impatience {
    /// See [`IMPATIENT_NS`].
    until_ns: Cell<u64>,
    slow_holder: Cell<Option<TransactionId>>,
}

/// The pauses of a thread whose request waits for another thread's transaction.
///
/// Most transactions end within microseconds, unless the kernel has preempted their thread. Parking the request would let this
/// thread's other clients queue up behind it, and such a convoy does not dissolve under load. So the thread itself waits, for at
/// most [`PATIENCE`].
pub(crate) struct Backoff<'a> {
    handle: &'a ShardHandle,
    pauses: u32,
    since_ns: Option<u64>,
}

impl Backoff<'_> {
    /// As [`Self::pause`], for this holder of a slot. Only one request of the thread waits for it in vain.
    pub(crate) fn pause_for(&mut self, holder: TransactionId) -> bool {
        let slow_holder = &self.handle.impatience.slow_holder;
        let has_paused = slow_holder.get() != Some(holder) && self.pause();
        if !has_paused {
            slow_holder.set(Some(holder));
        }
        has_paused
    }

    /// As [`Self::pause`], but only while that does not sleep.
    pub(super) fn spin(&mut self) -> bool {
        self.pauses < SPINS && self.pause()
    }

    /// Lets go of the mutex and pauses. Returns false instead if the request should be parked.
    pub(crate) fn pause(&mut self) -> bool {
        let handle = self.handle;
        // On a member, a transaction keeps its slots until its logs are written.
        if handle.shard_count == 1 || self.pauses >= SPINS && handle.is_in_cluster() {
            return false;
        }
        self.pauses += 1;
        if self.pauses <= SPINS {
            handle.release_mutex();
            (0..16 * self.pauses).for_each(|_| std::hint::spin_loop());
            return true;
        }
        let now_ns = handle.now().mono_ns;
        if now_ns > *self.since_ns.get_or_insert(now_ns) + PATIENCE.as_nanos() as u64 {
            handle.impatience.until_ns.set(now_ns + IMPATIENT_NS);
        }
        if now_ns < handle.impatience.until_ns.get() {
            return false;
        }
        handle.release_mutex();
        std::thread::sleep(NAP);
        true
    }
}

/// Spaces out a node's claims on slots.
///
/// A claim makes later requests wait, and those would soon claim too. Between two claims, they run in any order instead.
#[derive(Default)]
pub(crate) struct ClaimPace {
    next_ns: AtomicU64,
}

impl ClaimPace {
    /// The time from the end of one claim to the next.
    const GAP_NS: u64 = 2_000_000;
    /// The same from its beginning, while it stands.
    const STANDING_NS: u64 = 20_000_000;

    /// Whether the caller may make a claim now.
    pub(crate) fn try_claim(&self, now_ns: u64) -> bool {
        let take = |next_ns| (now_ns >= next_ns).then_some(now_ns + Self::STANDING_NS);
        self.next_ns.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    pub(crate) fn end_claim(&self, now_ns: u64) {
        self.next_ns.store(now_ns + Self::GAP_NS, Ordering::Relaxed);
    }
}

impl ShardHandle {
    pub(crate) fn backoff(&self) -> Backoff<'_> {
        Backoff { handle: self, pauses: 0, since_ns: None }
    }

    pub(crate) fn claim_pace(&self) -> &ClaimPace {
        &self.states.shared().claim_pace
    }
}
