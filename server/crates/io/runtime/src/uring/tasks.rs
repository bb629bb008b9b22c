//! The queue of a thread's ready tasks.
//!
//! compio's executor notifies its driver of every wake-up, also from the same thread. The driver then enters the kernel once without
//! waiting, or writes to an eventfd. Here only wake-ups from other threads reach the driver.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Wake, Waker};

use async_task::{Runnable, Task};
use slab::Slab;

thread_local! {
    static READY: RefCell<VecDeque<Runnable>> = const { RefCell::new(VecDeque::new()) };
    /// The unfinished tasks. Dropping one of these cancels its task.
    static ALIVE: RefCell<Slab<Task<()>>> = const { RefCell::new(Slab::new()) };
    static SHARED: RefCell<Option<Arc<Shared>>> = const { RefCell::new(None) };
    /// The address of [`SHARED`]. Unlike that, it can be read while the thread ends.
    static OWN: Cell<*const Shared> = const { Cell::new(std::ptr::null()) };
}

/// What other threads use to wake this one. As a waker, it stands for the main future.
struct Shared {
    woken: Mutex<Vec<Runnable>>,
    has_woken: AtomicBool,
    is_main_woken: AtomicBool,
    driver: Waker,
}

impl Shared {
    fn is_of_this_thread(&self) -> bool {
        std::ptr::eq(OWN.get(), self)
    }

    fn woken(&self) -> MutexGuard<'_, Vec<Runnable>> {
        self.woken.lock().expect("nothing panics while it has the list")
    }

    fn schedule(&self, task: Runnable) {
        if self.is_of_this_thread() {
            return READY.with_borrow_mut(|ready| ready.push_back(task));
        }
        self.woken().push(task);
        self.has_woken.store(true, Ordering::SeqCst);
        self.driver.wake_by_ref();
    }
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.is_main_woken.store(true, Ordering::SeqCst);
        if !self.is_of_this_thread() {
            self.driver.wake_by_ref();
        }
    }
}

/// The tasks of this thread. Dropping it drops them.
pub(super) struct Tasks(Arc<Shared>);

impl Tasks {
    /// `driver` interrupts the thread's wait for I/O.
    pub(super) fn new(driver: Waker) -> Self {
        let (woken, has_woken) = Default::default();
        let shared = Arc::new(Shared { woken, has_woken, is_main_woken: true.into(), driver });
        OWN.set(Arc::as_ptr(&shared));
        SHARED.set(Some(shared.clone()));
        Self(shared)
    }

    /// The waker of the future that the runtime runs to its end.
    pub(super) fn main_waker(&self) -> Waker {
        self.0.clone().into()
    }

    /// Whether that future has been woken since the last call.
    pub(super) fn take_main_wakeup(&self) -> bool {
        self.0.is_main_woken.swap(false, Ordering::SeqCst)
    }

    /// Queues the tasks that other threads have woken.
    pub(super) fn collect(&self) {
        if self.0.has_woken.swap(false, Ordering::SeqCst) {
            READY.with_borrow_mut(|ready| ready.extend(self.0.woken().drain(..)));
        }
    }

    /// Whether the thread may sleep.
    pub(super) fn is_idle(&self) -> bool {
        ready_count() == 0 && !self.0.is_main_woken.load(Ordering::SeqCst)
    }

    /// Runs the first `count` ready tasks.
    pub(super) fn run(&self, count: usize) {
        for task in std::iter::from_fn(next_ready).take(count) {
            // The panic hook has reported it.
            let _ = catch_unwind(AssertUnwindSafe(|| task.run()));
        }
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        // A cancelled task is queued once more, to be dropped. That may spawn others.
        while !ALIVE.take().is_empty() {
            self.collect();
            std::iter::from_fn(next_ready).for_each(drop);
        }
        OWN.set(std::ptr::null());
        SHARED.take();
    }
}

fn next_ready() -> Option<Runnable> {
    READY.with_borrow_mut(VecDeque::pop_front)
}

pub(super) fn ready_count() -> usize {
    READY.with_borrow(VecDeque::len)
}

pub(super) fn spawn(future: impl Future<Output = ()> + 'static) {
    let shared = SHARED.with_borrow(Clone::clone).expect("the thread runs this runtime");
    let key = ALIVE.with_borrow(Slab::vacant_key);
    let future = async move {
        future.await;
        ALIVE.with_borrow_mut(|alive| alive.remove(key)).detach();
    };
    let (runnable, task) = async_task::spawn_local(future, move |task| shared.schedule(task));
    ALIVE.with_borrow_mut(|alive| alive.insert(task));
    runnable.schedule();
}
