//! The right to run, and its passing between threads of any process.

use std::cell::{Cell, UnsafeCell};
use std::ffi::c_int;
use std::ops::{Deref, DerefMut};
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, AtomicU32, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use crate::world::{Event, Host, THREADS, Thread, World};
use crate::{errno, set_errno, supervisor};

/// Descriptors that all processes inherit: the shared memory, and an epoll of the epoll descriptors on which threads wait.
const MEMORY_FD: c_int = 900;
const READINESS_FD: c_int = 901;

/// The memory that all processes map.
pub struct Shared {
    world: UnsafeCell<World>,
    /// By thread, a futex that becomes 1 when the thread gets the baton.
    turns: [AtomicU32; THREADS],
    /// The thread that has the baton, and its process.
    pub holder: AtomicUsize,
    pub holder_pid: AtomicI32,
    pub holder_tid: AtomicI32,
    /// Counts the choices of a thread, for the supervisor.
    pub steps: AtomicU64,
}

// SAFETY: the world is reached only through a `Baton`, and only one thread uses one at a time.
unsafe impl Sync for Shared {}

impl Shared {
    /// Opens the descriptors of a new run. Returns false if this process has inherited them.
    pub fn create() -> bool {
        // SAFETY: the name is a C string, and nothing else uses descriptors with those numbers.
        unsafe {
            let is_new = libc::fcntl(MEMORY_FD, libc::F_GETFD) < 0;
            if is_new {
                libc::dup2(libc::memfd_create(c"world".as_ptr(), libc::MFD_CLOEXEC), MEMORY_FD);
                libc::dup2(libc::epoll_create1(libc::EPOLL_CLOEXEC), READINESS_FD);
                libc::ftruncate(MEMORY_FD, size_of::<Self>() as libc::off_t);
            }
            is_new
        }
    }

    pub fn get() -> &'static Self {
        static SHARED: OnceLock<&Shared> = OnceLock::new();
        // SAFETY: the file has this size, zeros are a valid value, and the mapping is never removed.
        SHARED.get_or_init(|| unsafe {
            let access = libc::PROT_READ | libc::PROT_WRITE;
            let address =
                libc::mmap(ptr::null_mut(), size_of::<Self>(), access, libc::MAP_SHARED, MEMORY_FD, 0);
            assert_ne!(address, libc::MAP_FAILED, "cannot map the world");
            &*address.cast()
        })
    }
}

thread_local! {
    /// This thread's index while it runs the program's code. It is empty inside this library, and on threads that are not scheduled.
    static SCHEDULED: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Access to the world, for the one thread that runs. Dropping it returns to the program's code.
pub struct Baton {
    shared: &'static Shared,
    index: usize,
}

impl Baton {
    /// Enters this library. A scheduled thread always has the baton while it runs.
    pub fn take() -> Option<Self> {
        SCHEDULED.take().map(|index| Self { shared: Shared::get(), index })
    }

    /// Waits until the thread with this index, which the caller now is, gets the baton for the first time.
    pub fn receive(index: usize) -> Self {
        let mut baton = Self { shared: Shared::get(), index };
        baton.await_turn();
        baton.identify();
        baton
    }

    /// Takes the place of the holder.
    ///
    /// # Safety
    /// The holder does not run: it has not been started, has executed another program, or has died.
    pub unsafe fn inherit() -> Self {
        let shared = Shared::get();
        let index = shared.holder.load(SeqCst);
        Self { shared, index }
    }

    /// Records which thread of the system this is.
    pub fn identify(&mut self) {
        // SAFETY: the call has no precondition.
        let tid = unsafe { libc::gettid() };
        self.thread().tid = tid;
        self.shared.holder_tid.store(tid, SeqCst);
    }

    pub fn thread(&mut self) -> &mut Thread {
        let index = self.index;
        &mut self.threads[index]
    }

    pub fn host(&self) -> &Host {
        &self.controls.hosts[self.threads[self.index].host]
    }

    pub fn host_mut(&mut self) -> &mut Host {
        let host = self.thread().host;
        &mut self.controls.hosts[host]
    }

    pub fn is_starved(&self) -> bool {
        self.host().starved_threads >> (self.index % 64) & 1 == 1
    }

    /// Lets simulated time pass while this thread computes.
    pub fn spend(&mut self, ns: u64) {
        self.controls.now_ns += ns;
        self.thread().processor_ns += ns;
    }

    pub fn sleep(&mut self, ns: u64) {
        self.wait(Event::Nothing, self.now_ns() + ns);
    }

    /// Lets other threads run until the event or the deadline. Returns whether the event has come. Keeps `errno`.
    pub fn wait(&mut self, event: Event, until_ns: u64) -> bool {
        let error = errno();
        self.thread().awaits = event;
        self.thread().wakes_ns = until_ns;
        let next = self.choose_next();
        self.switch_to(next);
        set_errno(error);
        std::mem::take(&mut self.thread().awaits) == Event::Nothing
    }

    /// Waits until an epoll descriptor may have events.
    pub fn await_readiness(&mut self, epoll: c_int, until_ns: u64) {
        let mut interest =
            libc::epoll_event { events: (libc::EPOLLIN | libc::EPOLLONESHOT) as u32, u64: self.index as u64 };
        // SAFETY: the event outlives the call.
        let mut register =
            |operation| unsafe { libc::epoll_ctl(READINESS_FD, operation, epoll, &mut interest) } == 0;
        assert!(
            register(libc::EPOLL_CTL_MOD) || register(libc::EPOLL_CTL_ADD),
            "cannot watch an epoll descriptor"
        );
        self.wait(Event::Readiness, until_ns);
    }

    /// Runs that thread, and returns when this one is chosen again.
    pub fn switch_to(&mut self, next: usize) {
        if next != self.index {
            self.pass_to(next);
            self.await_turn();
        }
    }

    /// Passes the baton for the last time. The caller has removed this thread from the world.
    pub fn retire(mut self) {
        let next = self.choose_next();
        self.pass_to(next);
        std::mem::forget(self);
    }

    fn choose_next(&mut self) -> usize {
        let mut events = [libc::epoll_event { events: 0, u64: 0 }; 64];
        // SAFETY: the array has that length.
        let count = unsafe { libc::epoll_wait(READINESS_FD, events.as_mut_ptr(), events.len() as c_int, 0) };
        for event in &events[..count as usize] {
            let thread = &mut self.threads[event.u64 as usize];
            if thread.awaits == Event::Readiness {
                thread.wake();
            }
        }
        self.shared.steps.fetch_add(1, SeqCst);
        self.choose().unwrap_or_else(|| supervisor::end_run("all threads wait, and none has a deadline"))
    }

    fn pass_to(&mut self, next: usize) {
        self.controls.switches += 1;
        let Thread { pid, tid, .. } = self.threads[next];
        self.shared.holder.store(next, SeqCst);
        self.shared.holder_tid.store(tid, SeqCst);
        self.shared.holder_pid.store(pid, SeqCst);
        self.shared.turns[next].store(1, SeqCst);
        futex(&self.shared.turns[next], libc::FUTEX_WAKE, 1);
    }

    fn await_turn(&mut self) {
        let turn = &self.shared.turns[self.index];
        while turn.swap(0, SeqCst) == 0 {
            futex(turn, libc::FUTEX_WAIT, 0);
        }
        // Until an ended thread is gone, libc does not reuse its stack, and later addresses would depend on real time.
        let Thread { pid, tid, .. } = std::mem::take(&mut self.ending);
        // SAFETY: signal 0 only tests whether the thread exists.
        while pid != 0 && unsafe { libc::syscall(libc::SYS_tgkill, pid, tid, 0) } == 0 {
            std::thread::sleep(Duration::from_micros(20));
        }
    }
}

fn futex(word: &AtomicU32, operation: c_int, value: u32) {
    // SAFETY: the word is valid, and there is no timeout.
    unsafe { libc::syscall(libc::SYS_futex, word.as_ptr(), operation, value, 0_usize) };
}

impl Deref for Baton {
    type Target = World;

    fn deref(&self) -> &World {
        // SAFETY: this thread has the baton. Passing it takes `&mut self`, which ends this borrow.
        unsafe { &*self.shared.world.get() }
    }
}

impl DerefMut for Baton {
    fn deref_mut(&mut self) -> &mut World {
        // SAFETY: as in `deref`.
        unsafe { &mut *self.shared.world.get() }
    }
}

impl Drop for Baton {
    fn drop(&mut self) {
        SCHEDULED.set(Some(self.index));
    }
}
