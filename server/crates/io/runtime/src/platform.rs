//! The processors, clocks and socket queries of Linux, and their fallbacks. That of io_uring is `uring/absent.rs`.

pub(crate) use system::*;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod system {
    use std::ffi::c_int;
    use std::io;
    use std::os::fd::{BorrowedFd, OwnedFd};
    use std::time::Duration;

    use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
    use rustix::ioctl::{Getter, ioctl};
    use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
    use rustix::time::{
        ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
    };

    pub const CLOCK_SINCE_BOOT: ClockId = ClockId::Boottime;
    pub const CAN_BIND: bool = true;
    pub const CPUS_MAX: usize = CpuSet::MAX_CPU;

    /// Asks a socket for the bytes that were written to it and have not left.
    const SIOCOUTQ: rustix::ioctl::Opcode = 0x5411;

    pub fn allowed_cpus() -> io::Result<impl Iterator<Item = usize>> {
        let set = sched_getaffinity(None)?;
        Ok((0..CPUS_MAX).filter(move |&cpu| set.is_set(cpu)))
    }

    pub fn bind_thread(cpu: usize) -> io::Result<()> {
        let mut set = CpuSet::new();
        set.set(cpu);
        Ok(sched_setaffinity(None, &set)?)
    }

    pub fn waited_for_processor() -> Option<Duration> {
        let figures = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
        Some(Duration::from_nanos(figures.split(' ').nth(1)?.parse().ok()?))
    }

    pub fn new_counter() -> io::Result<OwnedFd> {
        Ok(eventfd(0, EventfdFlags::CLOEXEC)?)
    }

    pub fn new_timer() -> io::Result<OwnedFd> {
        Ok(timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?)
    }

    /// Sets a timer to a time since the boot, or stops it.
    pub fn set_timer(timer: &OwnedFd, due_ns: Option<u64>) {
        let due = Duration::from_nanos(due_ns.unwrap_or(0));
        let it_value = Timespec { tv_sec: due.as_secs() as _, tv_nsec: due.subsec_nanos() as _ };
        let setting = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(timer, TimerfdTimerFlags::ABSTIME, &setting).expect("the time is valid");
    }

    pub fn unsent_bytes(socket: BorrowedFd<'_>) -> usize {
        // SAFETY: the kernel answers this with an int.
        unsafe { ioctl(socket, Getter::<SIOCOUTQ, c_int>::new()) }.map_or(0, |bytes| bytes.max(0) as usize)
    }

    pub fn has_ended(socket: BorrowedFd<'_>) -> bool {
        let ends = PollFlags::RDHUP | PollFlags::HUP | PollFlags::ERR;
        let mut asked = [PollFd::from_borrowed_fd(socket, PollFlags::RDHUP)];
        poll(&mut asked, Some(&Timespec::default())).is_ok() && asked[0].revents().intersects(ends)
    }
}

#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod system {
    use std::io;
    use std::os::fd::{BorrowedFd, OwnedFd};
    use std::time::Duration;

    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use rustix::net::{RecvFlags, recv};
    use rustix::time::ClockId;

    /// On macOS, this clock goes on while the machine sleeps.
    pub const CLOCK_SINCE_BOOT: ClockId = ClockId::Monotonic;
    pub const CAN_BIND: bool = false;
    pub const CPUS_MAX: usize = 1024;

    pub fn allowed_cpus() -> io::Result<impl Iterator<Item = usize>> {
        Ok(0..std::thread::available_parallelism()?.get())
    }

    pub fn bind_thread(_cpu: usize) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn waited_for_processor() -> Option<Duration> {
        None
    }

    pub fn new_counter() -> io::Result<OwnedFd> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn new_timer() -> io::Result<OwnedFd> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn set_timer(_timer: &OwnedFd, _due_ns: Option<u64>) {}

    pub fn unsent_bytes(_: BorrowedFd<'_>) -> usize {
        0
    }

    /// May miss an end that follows unread input.
    pub fn has_ended(socket: BorrowedFd<'_>) -> bool {
        let ends = PollFlags::HUP | PollFlags::ERR;
        let mut asked = [PollFd::from_borrowed_fd(socket, PollFlags::IN)];
        poll(&mut asked, Some(&Timespec::default())).is_ok() && asked[0].revents().intersects(ends)
            || matches!(recv(socket, &mut [0], RecvFlags::PEEK | RecvFlags::DONTWAIT), Ok((0, _)))
    }
}

#[cfg(not(target_os = "macos"))]
pub(crate) mod thread_clock {
    use std::time::Duration;

    pub type Id = libc::clockid_t;

    pub fn of_this_thread() -> Id {
        let mut id = 0;
        // SAFETY: the thread is alive, and `id` is valid for a write.
        let error = unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &raw mut id) };
        assert_eq!(error, 0, "a running thread has a clock");
        id
    }

    pub fn used(id: Id) -> Option<Duration> {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `time` is valid for a write, and the kernel checks the clock's id.
        let is_read = unsafe { libc::clock_gettime(id, &raw mut time) } == 0;
        is_read.then(|| Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
    }
}

/// macOS lacks `pthread_getcpuclockid`.
#[cfg(target_os = "macos")]
pub(crate) mod thread_clock {
    use std::time::Duration;

    pub type Id = libc::mach_port_t;

    pub fn of_this_thread() -> Id {
        // SAFETY: the thread is alive.
        unsafe { libc::pthread_mach_thread_np(libc::pthread_self()) }
    }

    pub fn used(id: Id) -> Option<Duration> {
        let mut count = libc::THREAD_BASIC_INFO_COUNT;
        // SAFETY: the structure consists of `count` integers, and the kernel checks the port.
        let info = unsafe {
            let mut info: libc::thread_basic_info = std::mem::zeroed();
            let result =
                libc::thread_info(id, libc::THREAD_BASIC_INFO as _, (&raw mut info).cast(), &raw mut count);
            (result == libc::KERN_SUCCESS).then_some(info)?
        };
        let duration =
            |time: libc::time_value_t| Duration::new(time.seconds as u64, time.microseconds as u32 * 1000);
        Some(duration(info.user_time) + duration(info.system_time))
    }
}
