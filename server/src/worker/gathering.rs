//! Serves busy connections on only as many threads as their load needs.
//!
//! A thread that has few clients sleeps between their requests, and commits each one alone. So while a lane has many active
//! connections, they move to its first thread. The number of threads in use, the *width*, doubles when one of them is busy and halves when
//! fewer would do. At the full width, each connection is on its *home* thread, where it was accepted.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU16, AtomicU32, AtomicU64};
use std::time::Duration;

use carousel_lane::{LANE_SHARDS, first_of_lane};
use carousel_node::limits::{SHARD_HUNG_AFTER, TICK};
use carousel_protocol::ShardId;
use carousel_runtime::{affinity, clock, default_shards, turns};

use super::ShardHandle;

/// Fewer active connections within a tick would not fill batches anyway.
const CROWD: u32 = 12;
/// Loads are in percent of a core. A thread with this one needs help.
const BUSY: u32 = 80;
/// Two threads become one after they have had less than this together for so many ticks.
const FITS: u32 = 65;
const FITTING_TICKS: u32 = 4;
/// An iteration of this length has held up all its thread's clients. They then stay at home for so many times as long.
const SLOW_ITERATION: Duration = Duration::from_millis(50);
const AT_HOME_FACTOR: u32 = 20;
const APART_NS: u64 = 10_000_000_000;

/// What the threads of a lane share.
#[derive(Default)]
#[repr(align(128))]
pub(super) struct Gathering {
    /// The time of the first thread's last tick, which names the current period.
    period: AtomicU64,
    /// The connections that have been active in this period, up to a [`CROWD`], and in the one before.
    active: [AtomicU32; 2],
    /// 0 stands for the full width.
    width: AtomicU16,
    loads: [AtomicU32; LANE_SHARDS as usize],
    at_home_until_ns: AtomicU64,
}

impl Gathering {
    fn is_crowded(&self) -> bool {
        self.active.iter().any(|count| count.load(Relaxed) >= CROWD)
    }
}

/// What a connection does that decides where it is served.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Habit {
    /// It keeps away from the gathered connections for [`APART_NS`].
    MayTakeLong,
    /// It cannot move afterwards, so it stays at home.
    GetsPushes,
}

/// What is known of a connection. The times are those that name periods.
#[derive(Default)]
pub(crate) struct Placement {
    counted_at: Option<u64>,
    /// It tries to move once per period.
    tried_at: Option<u64>,
    apart_until: u64,
    stays_home: bool,
}

impl Placement {
    pub(crate) fn note_attempt(&mut self) {
        self.tried_at = self.counted_at;
    }
}

/// Decides how many threads are in use.
#[derive(Clone, Copy)]
struct Width {
    threads: usize,
    fitting_ticks: u32,
}

impl Width {
    /// Takes the loads of the lane's threads during one tick. More threads than `cores` would not help.
    fn next(self, loads: &[u32], cores: usize) -> Self {
        let used = &loads[..self.threads.min(loads.len())];
        let half = self.threads / 2;
        // The other threads have the connections that keep apart, and those need more threads too.
        let is_busy = loads.iter().any(|load| *load >= BUSY);
        let fits = half > 0
            && !is_busy
            && (0..half).all(|first| used[first..].iter().step_by(half).sum::<u32>() < FITS);
        let (threads, fitting_ticks) = match fits {
            true if self.fitting_ticks + 1 < FITTING_TICKS => (self.threads, self.fitting_ticks + 1),
            true => (half, 0),
            false if self.threads < loads.len().min(cores) && is_busy => (2 * self.threads, 0),
            false => (self.threads, 0),
        };
        Self { threads, fitting_ticks }
    }
}

/// A thread's own state.
pub(super) struct Gatherer {
    /// The kernel moves an unpinned thread to a free core. So only a pinned one gains from help while it waits for its core.
    is_pinned: bool,
    cores: usize,
    /// The time of the last tick, and the thread's demand for its core until then.
    sample: Cell<Option<(u64, Duration)>>,
    /// Only the lane's first thread uses this.
    width: Cell<Width>,
}

impl Gatherer {
    pub(super) fn of_this_thread() -> Self {
        let is_pinned = affinity::allowed_cpus().is_ok_and(|cpus| cpus.len() == 1);
        let cores = if is_pinned { usize::MAX } else { default_shards() };
        Self {
            is_pinned,
            cores,
            sample: Cell::new(None),
            width: Cell::new(Width { threads: 1, fitting_ticks: 0 }),
        }
    }
}

impl ShardHandle {
    /// Counts a connection that has input. Returns the thread that should serve it, if that is another one.
    #[inline]
    pub(crate) fn better_thread(&self, home: ShardId, placement: &mut Placement) -> Option<ShardId> {
        let lane = &self.lane_of(self.id).gathering;
        let period = lane.period.load(Relaxed);
        // The first request does not count: a connection that makes only one is not worth a move.
        let Some(counted_at) = &mut placement.counted_at else {
            placement.counted_at = Some(0);
            return None;
        };
        if std::mem::replace(counted_at, period) != period && lane.active[0].load(Relaxed) < CROWD {
            lane.active[0].fetch_add(1, Relaxed);
        }
        let own = home.0 % LANE_SHARDS;
        let index = match self.gathering_width().filter(|_| !placement.stays_home) {
            Some(width) if period >= placement.apart_until => own % width,
            Some(width) if own < width => width + own % (self.lane_shards().len() as u16 - width),
            _ => own,
        };
        let thread = ShardId(first_of_lane(home).0 + index);
        let is_running = || self.node.liveness.shard(thread).stalled_for().is_zero();
        (thread != self.id && placement.tried_at != Some(period) && is_running()).then_some(thread)
    }

    /// Returns whether the habit is new.
    pub(crate) fn note_habit(&self, placement: &mut Placement, habit: Habit) -> bool {
        let period = self.lane_of(self.id).gathering.period.load(Relaxed);
        let is_new = match habit {
            Habit::MayTakeLong => std::mem::replace(&mut placement.apart_until, period + APART_NS) <= period,
            Habit::GetsPushes => !std::mem::replace(&mut placement.stays_home, true),
        };
        placement.tried_at.take_if(|_| is_new);
        is_new
    }

    /// Whether the lane's connections are on fewer threads than it has.
    pub(crate) fn is_gathering(&self) -> bool {
        self.gathering_width().is_some()
    }

    #[inline]
    fn gathering_width(&self) -> Option<u16> {
        let lane = &self.lane_of(self.id).gathering;
        Some(lane.width.load(Relaxed))
            .filter(|width| (1..self.lane_shards().len() as u16).contains(width) && lane.is_crowded())
    }

    /// Posts this thread's load. The lane's first thread also sets the width.
    pub(super) fn tick_gathering(&self) {
        let (lane, own, now_ns) = (&self.lane_of(self.id).gathering, &self.gatherer, clock::now_ns());
        let threads = self.lane_shards().len();
        if threads == 1 {
            return;
        }
        lane.loads[usize::from(self.id.0 % LANE_SHARDS)].store(self.measure_load(lane, now_ns), Relaxed);
        if self.is_reader() {
            let loads = lane.loads.each_ref().map(|load| load.load(Relaxed));
            own.width.update(|width| width.next(&loads[..threads], own.cores));
            let may_gather =
                self.node.settings().gather_clients && now_ns >= lane.at_home_until_ns.load(Relaxed);
            lane.width.store(if may_gather { own.width.get().threads as u16 } else { 0 }, Relaxed);
            lane.active[1].store(lane.active[0].swap(0, Relaxed), Relaxed);
            lane.period.store(now_ns, Relaxed);
        }
    }

    fn measure_load(&self, lane: &Gathering, now_ns: u64) -> u32 {
        let (own, before) = (&self.gatherer, self.gatherer.sample.take());
        if before.is_none() && !lane.is_crowded() || self.is_dozing() {
            return 0;
        }
        let waited = own.is_pinned.then(clock::waited_for_processor).flatten().unwrap_or_default();
        let demand = self.node.liveness.shard(self.id).processor_time() + waited;
        own.sample.set(lane.is_crowded().then_some((now_ns, demand)));
        let Some((before_ns, demand_before)) = before else { return 0 };
        let passed = Duration::from_nanos(now_ns - before_ns).max(TICK);
        let stall = if passed >= SHARD_HUNG_AFTER { passed } else { turns::busiest() };
        if stall >= SLOW_ITERATION {
            lane.at_home_until_ns.fetch_max(now_ns + (stall * AT_HOME_FACTOR).as_nanos() as u64, Relaxed);
        }
        (100.0 * demand.saturating_sub(demand_before).div_duration_f64(passed)).min(100.0) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The widths during 30 ticks in which clients want `demand` percent of a core from `threads` home threads.
    fn widths(from: usize, threads: usize, cores: usize, demand: u32) -> Vec<usize> {
        let step = |width: &Width| {
            let homes = |thread| (0..threads).filter(|home| home % width.threads == thread).count() as u32;
            let loads: Vec<_> =
                (0..threads).map(|thread| (demand * homes(thread) / threads as u32).min(100)).collect();
            Some(width.next(&loads, cores))
        };
        std::iter::successors(Some(Width { threads: from, fitting_ticks: 0 }), step)
            .take(30)
            .map(|width| width.threads)
            .collect()
    }

    #[test]
    fn a_saturated_lane_uses_all_its_cores_after_three_ticks() {
        for threads in 2..=8 {
            assert!(
                widths(1, threads, 64, 2000)[3..].iter().all(|width| *width == threads.next_power_of_two())
            );
        }
        assert_eq!(widths(1, 8, 2, 2000)[29], 2, "it has two cores");
    }

    #[test]
    fn a_steady_load_settles_on_few_threads() {
        assert_eq!([30, 100, 200, 400].map(|demand| widths(8, 8, 8, demand)[29]), [1, 2, 4, 8]);
        for (threads, demand) in
            (2..=8_usize).flat_map(|threads| (0..800).map(move |demand| (threads, demand)))
        {
            for from in [1, threads.next_power_of_two()] {
                let widths = widths(from, threads, 8, demand);
                assert!(
                    widths[15..].iter().all(|width| *width == widths[15]),
                    "{threads} threads, {demand} %: {widths:?}"
                );
            }
        }
    }
}
