//! The state that all processes of a run share, and the choice of the next thread. Zeroed memory is an empty world.

use libc::pid_t;

pub const NEVER: u64 = u64::MAX;
pub const HOSTS: usize = 8;
pub const THREADS: usize = 512;
pub const SITES: usize = 1 << 14;

/// One simulated machine and its faults. The test sets the fields directly, and `scheduler.py` has the same layout.
/// Host 0 runs the test and `cluster-admin`. Each other host runs at most one node.
#[repr(C)]
pub struct Host {
    /// The simulated time of a point.
    pub point_ns: u64,
    /// The chance that the first visit of a site stalls.
    pub stalls_per_million: u64,
    pub stall_ns_min: u64,
    pub stall_ns_max: u64,
    /// A bit for each thread's index, modulo 64. These threads are starved: they wake up late, and often stall.
    pub starved_threads: u64,
    /// None of its threads runs, as after `SIGSTOP`.
    pub is_paused: bool,
    /// Its process is killed at the end of a stall, which is usually in the middle of some rare work.
    pub dies_after_stall: bool,
    /// Its process gets this signal at its next point.
    pub signal: i32,
    /// When its monotonic clock began. A change also changes its boot id.
    pub booted_ns: u64,
    pub clock_drift_per_million: i64,
    pub wall_clock_offset_ns: i64,
    /// By destination, how long its sends are held. [`NEVER`] cuts the link in that direction.
    pub delay_ns: [u64; HOSTS],
    pub split_sends_per_million: u64,
    pub reset_sends_per_million: u64,
    /// A sync, or a write of whole blocks, takes up to this long.
    pub sync_ns: u64,
    /// No write or sync ends.
    pub is_disk_stalled: bool,
    /// No file can grow.
    pub is_disk_full: bool,
    pub fails_writes: bool,
    pub fails_syncs: bool,
    /// Changes to its files are recorded, so that the test can undo those that were not synced.
    pub has_journal: bool,
    /// A connection that holds bytes for a cut link ends without them, as it does after a long silence.
    pub ends_silent_connections: bool,
    /// How often each site of a point has been visited. Clearing it brings a new burst of stalls.
    pub visits: [u16; SITES],
}

/// The part of the world that the test sees.
#[repr(C)]
pub struct Controls {
    pub now_ns: u64,
    /// A hash of every choice so far. Two runs of a seed must end with the same.
    pub hash: u64,
    pub switches: u64,
    pub stalls: u64,
    /// The file system of the nodes' data.
    pub disk_device: u64,
    pub hosts: [Host; HOSTS],
}

#[derive(Clone, Copy, Default)]
pub struct Thread {
    /// 0 if this place in the table is free.
    pub pid: pid_t,
    pub tid: pid_t,
    pub handle: libc::pthread_t,
    pub host: usize,
    /// It can run from this time on.
    pub wakes_ns: u64,
    /// What ends its wait earlier.
    pub awaits: Event,
    pub processor_ns: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Event {
    #[default]
    Nothing = 0,
    /// A wake-up of the futex at this address.
    Futex(usize),
    /// Its epoll descriptor has events.
    Readiness,
    EndOf(libc::pthread_t),
}

pub struct World {
    pub controls: Controls,
    pub threads: [Thread; THREADS],
    /// No thread has this index or a higher one.
    pub threads_end: usize,
    pub random_state: u64,
    /// The number of outgoing connections so far.
    pub connections: u64,
    /// A thread that has passed the baton for the last time, and may not be gone yet.
    pub ending: Thread,
}

/// The finalizer of SplitMix64.
pub fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

impl World {
    pub fn now_ns(&self) -> u64 {
        self.controls.now_ns
    }

    pub fn random_below(&mut self, end: u64) -> u64 {
        self.random_state = self.random_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.random_state) % end
    }

    pub fn happens(&mut self, per_million: u64) -> bool {
        per_million > 0 && self.random_below(1_000_000) < per_million
    }

    /// A time in this range. Each order of magnitude is equally likely.
    pub fn random_ns(&mut self, min: u64, max: u64) -> u64 {
        let doublings = (max / min.max(1)).max(2).ilog2();
        let least = min << self.random_below(doublings.into());
        least + self.random_below(least + 1)
    }

    pub fn add_to_hash(&mut self, value: u64) {
        self.controls.hash = mix(self.controls.hash ^ value);
    }

    /// Adds a thread that can run at once, and returns its index.
    pub fn add_thread(&mut self, pid: pid_t, host: usize) -> usize {
        let index = self.threads.iter().position(|thread| thread.pid == 0).expect("too many threads");
        self.threads[index] = Thread { pid, host, ..Thread::default() };
        self.threads_end = self.threads_end.max(index + 1);
        index
    }

    pub fn threads_of(&mut self, pid: pid_t) -> impl Iterator<Item = &mut Thread> {
        self.threads[..self.threads_end].iter_mut().filter(move |thread| thread.pid == pid)
    }

    pub fn remove_process(&mut self, pid: pid_t) {
        self.threads_of(pid).for_each(|thread| *thread = Thread::default());
    }

    /// Wakes up to `count` threads of a process that wait for the event. Returns how many.
    pub fn wake(&mut self, pid: pid_t, event: Event, count: usize) -> usize {
        self.threads_of(pid).filter(|thread| thread.awaits == event).take(count).map(Thread::wake).count()
    }

    /// Chooses one of the threads that can run. If there is none, time jumps to the next deadline. `None` in a deadlock.
    pub fn choose(&mut self) -> Option<usize> {
        let earliest_ns = self.deadlines().map(|(_, ns)| ns).min().filter(|ns| *ns != NEVER)?;
        let now_ns = earliest_ns.max(self.now_ns());
        let can_run = |(_, wakes_ns): &(usize, u64)| *wakes_ns <= now_ns;
        let nth = self.random_below(self.deadlines().filter(can_run).count() as u64);
        let (chosen, _) = self.deadlines().filter(can_run).nth(nth as usize)?;
        self.controls.now_ns = now_ns;
        self.add_to_hash(now_ns ^ (chosen as u64) << 54);
        Some(chosen)
    }

    /// The threads that are not paused, each with the time from which it can run.
    fn deadlines(&self) -> impl Iterator<Item = (usize, u64)> {
        let threads = self.threads[..self.threads_end].iter().enumerate();
        threads
            .filter(|(_, thread)| thread.pid != 0 && !self.controls.hosts[thread.host].is_paused)
            .map(|(index, thread)| (index, thread.wakes_ns))
    }
}

impl Thread {
    pub fn wake(&mut self) {
        self.awaits = Event::Nothing;
        self.wakes_ns = 0;
    }
}
