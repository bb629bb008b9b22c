//! The start and end of threads, and the futexes under Rust's locks.

use std::ffi::{c_int, c_long, c_void};
use std::ptr;
use std::sync::LazyLock;

use libc::{pthread_attr_t, pthread_key_t, pthread_t, timespec};

use crate::baton::Baton;
use crate::world::{Event, NEVER, Thread};
use crate::{aio, fail, machine, points};

pub type Routine = extern "C" fn(*mut c_void) -> *mut c_void;

struct Start {
    index: usize,
    routine: Routine,
    argument: *mut c_void,
}

/// libc calls the destructors of a thread's keys in up to so many rounds.
const DESTRUCTOR_ROUNDS: usize = 4;
const YIELD_NS: u64 = 2000;

/// A key whose destructor is the last code of a thread. Its value is the number of the round.
static END_KEY: LazyLock<pthread_key_t> = LazyLock::new(|| {
    let mut key = 0;
    // SAFETY: the destructor takes any value.
    unsafe { libc::pthread_key_create(&mut key, Some(end_thread)) };
    key
});

fn end_in_round(round: usize) {
    // SAFETY: the key exists.
    unsafe { libc::pthread_setspecific(*END_KEY, ptr::without_provenance(round)) };
}

extern "C" fn begin_thread(start: *mut c_void) -> *mut c_void {
    // SAFETY: `pthread_create` passes a box, and does not use it again.
    let start = unsafe { Box::from_raw(start.cast::<Start>()) };
    let mut baton = Baton::receive(start.index);
    points::mark_stack_base();
    end_in_round(1);
    baton.point();
    drop(baton);
    (start.routine)(start.argument)
}

extern "C" fn end_thread(round: *mut c_void) {
    if round.addr() < DESTRUCTOR_ROUNDS {
        return end_in_round(round.addr() + 1);
    }
    let mut baton = Baton::take().expect("the thread is scheduled");
    let thread = std::mem::take(baton.thread());
    baton.wake(thread.pid, Event::EndOf(thread.handle), 1);
    baton.ending = thread;
    baton.retire();
}

/// Adds a scheduled thread. `create` starts it in [`begin_thread`], with the argument that it gets.
fn start(
    baton: &mut Baton,
    routine: Routine,
    argument: *mut c_void,
    create: impl FnOnce(*mut c_void) -> pthread_t,
) {
    let Thread { pid, host, .. } = *baton.thread();
    let index = baton.add_thread(pid, host);
    let start = Box::into_raw(Box::new(Start { index, routine, argument }));
    baton.threads[index].handle = create(start.cast());
    baton.point();
}

/// Starts a scheduled thread that nobody joins.
pub fn start_detached(baton: &mut Baton, routine: Routine, argument: *mut c_void) {
    start(baton, routine, argument, |start| {
        let mut handle = 0;
        // SAFETY: the handle is valid for a write. The new thread waits for the baton, so it exists when it is detached.
        unsafe {
            assert_eq!(
                libc::pthread_create(&mut handle, ptr::null(), begin_thread, start),
                0,
                "cannot start a thread"
            );
            libc::pthread_detach(handle);
        }
        handle
    });
}

/// # Safety
/// The arguments are valid for the system call.
unsafe fn futex(
    baton: &mut Baton,
    word: *const u32,
    operation: c_int,
    value: u32,
    timeout: *const timespec,
) -> c_long {
    let event = Event::Futex(word.addr());
    let result = match operation & libc::FUTEX_CMD_MASK {
        libc::FUTEX_WAKE => {
            let pid = baton.thread().pid;
            baton.wake(pid, event, value as usize) as c_long
        }
        command @ (libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET) => {
            // SAFETY: a wait has a word, and a timeout or null. No other thread runs.
            let (current, timeout) = unsafe { (*word, timeout.as_ref()) };
            let is_absolute = command == libc::FUTEX_WAIT_BITSET;
            let until_ns = timeout.map_or(NEVER, |time| baton.deadline(time, is_absolute));
            match () {
                () if current != value => fail(libc::EAGAIN),
                () if baton.wait(event, until_ns) => 0,
                () => fail(libc::ETIMEDOUT),
            }
        }
        other => panic!("futex operation {other} is not simulated"),
    };
    baton.point();
    result
}

intercept! {
    fn pthread_create(handle: *mut pthread_t, attributes: *const pthread_attr_t, routine: Routine, argument: *mut c_void) -> c_int = |baton, real| {
        start(baton, routine, argument, |start| {
            assert_eq!(real(handle, attributes, begin_thread, start), 0, "cannot start a thread");
            *handle
        });
        0
    };

    fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> c_int = |baton, real| {
        let pid = baton.thread().pid;
        if baton.threads_of(pid).any(|thread| thread.handle == handle) {
            baton.wait(Event::EndOf(handle), NEVER);
        }
        real(handle, result)
    };

    fn sched_yield() -> c_int = |baton, _| {
        baton.sleep(YIELD_NS);
        0
    };

    fn syscall(number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> c_long = |baton, real| {
        match number {
            libc::SYS_futex => futex(baton, a as _, b as _, c as _, d as _),
            libc::SYS_getrandom => machine::fill_random(baton, a as _, b) as c_long,
            // Its completions would arrive in real time.
            libc::SYS_io_uring_setup => fail(libc::ENOSYS),
            libc::SYS_io_setup => aio::setup(baton, b as _),
            libc::SYS_io_submit => aio::submit(baton, a, c as _),
            libc::SYS_io_getevents => aio::collect(baton, a, b, c, d as _),
            libc::SYS_io_destroy => 0,
            _ => real(number, a, b, c, d, e, f),
        }
    };
}
