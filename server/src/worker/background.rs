//! Gives background work the slices that the thread's [scheduler](super::scheduler) allows.

use std::cell::{Cell, RefCell};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use carousel_node::limits::TICK;
use carousel_runtime::{LocalNotify, clock, current};

use super::ShardHandle;
use super::scheduler::{Demand, HeapGrowth, Job, Period, Scheduler};

/// A node has clients while it gets this many requests and replicated writes within this time. Monitoring alone sends fewer.
const CLIENT_REQUESTS: u64 = 30;
const CLIENT_WINDOW_NS: u64 = 500_000_000;

/// A thread's scheduler, and the readings that feed it.
#[derive(Default)]
pub(super) struct Background {
    scheduler: RefCell<Scheduler>,
    /// This thread's requests that it has added to the node's count.
    posted_requests: Cell<u64>,
    /// When the window of [`CLIENT_WINDOW_NS`] began, and the node's count then.
    window: Cell<(u64, u64)>,
    /// The clocks at the last tick, if a job was being paced.
    clocks: Cell<Option<Clocks>>,
}

#[derive(Clone, Copy)]
struct Clocks {
    now_ns: u64,
    ran_ns: u64,
    waited: Duration,
}

impl Clocks {
    fn since(self, before: Self) -> Period {
        let length_ns = self.now_ns - before.now_ns;
        // Only a late tick shows the time that a hypervisor has taken.
        let late = Duration::from_nanos(length_ns).saturating_sub(TICK + TICK / 10);
        let waited = self.waited.saturating_sub(before.waited).max(late);
        Period { length_ns, ran_ns: self.ran_ns - before.ran_ns, waited_ns: waited.as_nanos() as u64 }
    }
}

/// Work that frees memory, and that clients keep adding to.
#[derive(Default)]
pub(super) struct Backlog {
    pub(super) has_work: LocalNotify,
    is_being_worked_off: Cell<bool>,
}

impl Backlog {
    pub(super) fn is_being_worked_off(&self) -> bool {
        self.is_being_worked_off.get()
    }
}

/// A job's permission to work for a moment. Dropping it charges the job with the processor time that the thread has used.
pub(crate) struct Slice<'a> {
    handle: &'a ShardHandle,
    job: Job,
    demand: Demand,
    until_ns: u64,
    /// The thread's processor time from which the job is charged.
    from_ns: Cell<u64>,
}

impl Slice<'_> {
    pub(super) fn left_ns(&self) -> u64 {
        self.until_ns.saturating_sub(self.handle.now().mono_ns)
    }

    /// Repeats a short step until it returns false, or the time is over. Returns its last result.
    pub(super) fn repeat(self, mut step: impl FnMut() -> bool) -> bool {
        while step() {
            if self.left_ns() == 0 {
                return true;
            }
        }
        false
    }

    /// Waits for something. The job is not charged for what the thread does meanwhile.
    pub(crate) async fn suspend(&self, wait: impl Future<Output = ()>) {
        let before_ns = self.handle.processor_ns();
        wait.await;
        self.from_ns.update(|from_ns| from_ns + self.handle.processor_ns() - before_ns);
    }
}

impl Drop for Slice<'_> {
    fn drop(&mut self) {
        self.handle.charge(self.job, self.demand, self.handle.processor_ns() - self.from_ns.get());
    }
}

impl ShardHandle {
    /// Waits for a job's next slice. The requests that have arrived are served first.
    pub(crate) async fn slice(&self, job: Job, demand: Demand) -> Slice<'_> {
        self.release_mutex();
        let foreground_ns = |ran_ns: u64| ran_ns.saturating_sub(self.metrics.background_ns.get());
        let before_ns = foreground_ns(self.processor_ns());
        let pause_ns = self.background.scheduler.borrow().pause_ns(job, demand, self.now().mono_ns);
        match pause_ns {
            0 => current::yield_now().await,
            _ => current::sleep(Duration::from_nanos(pause_ns)).await,
        }
        let from_ns = self.processor_ns();
        let served_ns = foreground_ns(from_ns).saturating_sub(before_ns);
        let until_ns = self.now().mono_ns + self.background.scheduler.borrow().slice_ns(demand, served_ns);
        Slice { handle: self, job, demand, until_ns, from_ns: from_ns.into() }
    }

    /// Whether a job has used up its share for now.
    pub(super) fn must_pause(&self, job: Job, demand: Demand) -> bool {
        self.background.scheduler.borrow().pause_ns(job, demand, self.now().mono_ns) > 0
    }

    /// Whenever the backlog has work, runs steps until one returns false. Ends when the shard stops.
    pub(super) async fn work_off(&self, job: Job, backlog: &Backlog, mut step: impl FnMut() -> bool) {
        // Falls only as fast as it has grown, so that a steady load keeps the share that it needs.
        let mut behind_ns: u64 = 0;
        while self.is_running.get() {
            let idle_since_ns = clock::now_ns();
            backlog.has_work.wait().await;
            let began_ns = clock::now_ns();
            let before_ns = behind_ns.saturating_sub(began_ns - idle_since_ns);
            let defrag = &self.node.defrag;
            let bytes_before = defrag.allocated_bytes();
            backlog.is_being_worked_off.set(true);
            while self.is_running.get() && backlog.is_being_worked_off() {
                behind_ns = (before_ns + clock::now_ns() - began_ns).min(Demand::URGENT_BEHIND_NS);
                let heap = HeapGrowth {
                    bytes_before,
                    bytes: defrag.allocated_bytes(),
                    is_short: defrag.is_memory_short(),
                };
                let demand = Demand::for_backlog(behind_ns, heap);
                backlog.is_being_worked_off.set(self.slice(job, demand).await.repeat(&mut step));
            }
        }
    }

    /// Charges a job with processor time.
    pub(super) fn charge(&self, job: Job, demand: Demand, spent_ns: u64) {
        self.metrics.background_ns.add(spent_ns);
        self.background.scheduler.borrow_mut().charge(job, demand, clock::now_ns(), spent_ns);
    }

    /// This thread's processor time. Reading it is a system call.
    pub(super) fn processor_ns(&self) -> u64 {
        self.node.liveness.shard(self.id).processor_time().as_nanos() as u64
    }

    /// Whether background work is paced.
    pub(super) fn has_clients(&self) -> bool {
        self.background.scheduler.borrow().has_clients
    }

    pub(super) fn tick_scheduler(&self) {
        let now_ns = self.now().mono_ns;
        let has_clients = self.look_for_clients(now_ns);
        self.enter_own().core.peers().set_has_clients(has_clients);
        let mut scheduler = self.background.scheduler.borrow_mut();
        scheduler.has_clients = has_clients;
        scheduler.crowding = f64::from(self.shard_count) / self.states.shared().processors as f64;
        let clocks = (has_clients && scheduler.active_jobs(now_ns) > 0).then(|| Clocks {
            now_ns,
            ran_ns: self.processor_ns(),
            waited: clock::waited_for_processor().unwrap_or_default(),
        });
        let before = self.background.clocks.replace(clocks);
        scheduler.end_period(clocks.zip(before).map(|(now, before)| now.since(before)));
    }

    /// This thread's requests, also those of other nodes, and the replicated writes of its shard.
    pub(super) fn requests_so_far(&self) -> u64 {
        self.metrics.commands.get()
            + self.metrics.relayed_calls.get()
            + self.enter_own().core.stats().live_records()
    }

    /// The clients of all threads count, because any thread may need this shard or its processor. So do those of other nodes:
    /// the primary of an unsharded database may have no others.
    fn look_for_clients(&self, now_ns: u64) -> bool {
        let own = self.requests_so_far();
        let new = own.saturating_sub(self.background.posted_requests.replace(own));
        let requests = self.states.shared().requests.fetch_add(new, Relaxed) + new;
        let (began_ns, requests_then) = self.background.window.get();
        let are_many = requests - requests_then >= CLIENT_REQUESTS;
        if !are_many && now_ns < began_ns + CLIENT_WINDOW_NS {
            return self.has_clients();
        }
        self.background.window.set((now_ns, requests));
        are_many
    }
}
