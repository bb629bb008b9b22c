//! Wakes the connections that have something in their push queues, once per event-loop iteration.
//!
//! A connection on another thread that is woken at once starts writing after the first message of a pipeline, and may
//! make one system call per message. So each shard thread has a wake-up task, which runs after all connections that
//! were ready. It wakes the connections of its own thread, and the wake-up tasks of the other threads that have any.
//! A thread therefore wakes another thread once per iteration, however many subscribers that one serves.

use std::cell::OnceCell;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

thread_local! {
    static THIS_THREAD: OnceCell<Arc<Wakeups>> = const { OnceCell::new() };
}

/// What one thread's wake-up task has to wake.
#[derive(Default)]
struct Wakeups {
    connections: Mutex<Vec<Waker>>,
    /// Other threads to whose `connections` this thread has added.
    threads: Mutex<Vec<Arc<Wakeups>>>,
    task: AtomicWaker,
}

/// The task of a connection.
pub(super) struct Task {
    waker: Waker,
    thread: Arc<Wakeups>,
}

/// Returns the wake-up task of this thread, for the caller to spawn. Returns `None` if the thread has one.
pub fn start_wakeups() -> Option<impl Future<Output = ()>> {
    let wakeups = Arc::<Wakeups>::default();
    THIS_THREAD.with(|this| this.set(wakeups.clone())).ok()?;
    Some(poll_fn(move |context| {
        wakeups.task.register(context.waker());
        wakeups.threads.lock().drain(..).for_each(|thread| thread.task.wake());
        wakeups.connections.lock().drain(..).for_each(Waker::wake);
        Poll::Pending
    }))
}

impl Task {
    pub(super) fn on_this_thread(waker: &Waker) -> Self {
        let thread = THIS_THREAD.with(|this| this.get().cloned()).expect("the wake-up task has been started");
        Self { waker: waker.clone(), thread }
    }

    pub(super) fn wake(&self) {
        self.thread.connections.lock().push(self.waker.clone());
        THIS_THREAD.with(|this| {
            // The control thread serves no connections and has no wake-up task.
            let Some(this) = this.get() else { return self.thread.task.wake() };
            if !Arc::ptr_eq(this, &self.thread) {
                let mut threads = this.threads.lock();
                if !threads.iter().any(|thread| Arc::ptr_eq(thread, &self.thread)) {
                    threads.push(self.thread.clone());
                }
            }
            this.task.wake();
        });
    }
}
