//! The event loop on io_uring, with compio's driver, timers and sockets.

mod counter;
mod flow;
mod reader;
mod tasks;
mod writer;

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use std::{fs, io};

use compio::buf::BufResult;
use compio::driver::ProactorBuilder;
use compio::io::{AsyncReadExt, AsyncWriteExt};
use compio::net::{TcpStream, UnixStream};
use compio::runtime::RuntimeBuilder;
use rustix::io::Errno;

pub(crate) use compio::runtime::fd::PollFd;
pub(crate) use counter::Counter;
pub use reader::UringReader;
pub use writer::UringWriter;

use self::tasks::Tasks;
use crate::{RunOptions, Runtime, RuntimeKind, Stream, affinity, kind, turns};

/// Entries of the submission queue; a full one is submitted early. The completion queue has twice as many.
const RING_ENTRIES: u32 = 1024;

/// The runtime that spends least per request, where the kernel (Linux 6.1) and its policy allow io_uring.
#[derive(Clone, Copy, Debug)]
pub struct Uring;

/// Measured to matter: without deferred task work each completion interrupts the thread, which costs half as much
/// again per request and leaves epoll ahead. The task-run flag belongs to it: without that, a turn that does not wait
/// in the kernel (because a task woke another one) would not collect completions at all.
fn proactor() -> ProactorBuilder {
    let mut builder = ProactorBuilder::new();
    builder
        .capacity(RING_ENTRIES)
        .single_issuer(true)
        .defer_taskrun(true)
        .coop_taskrun(true)
        .taskrun_flag(true)
        .buffer_pool_size(flow::POOL_BUFFERS)
        .buffer_pool_buffer_len(flow::POOL_BUFFER_BYTES);
    builder
}

fn build() -> io::Result<compio::runtime::Runtime> {
    RuntimeBuilder::new().with_proactor(proactor()).build()
}

thread_local! {
    /// Tasks that go on in the next turn.
    static YIELDED: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
}

fn run_loop<F: Future>(runtime: compio::runtime::Runtime, future: F) -> F::Output {
    kind::enter(RuntimeKind::Uring);
    turns::measure();
    let tasks = Tasks::new(runtime.waker());
    let result = catch_unwind(AssertUnwindSafe(|| {
        runtime.enter(|| {
            let waker = tasks.main_waker();
            let mut context = Context::from_waker(&waker);
            let mut future = pin!(future);
            loop {
                let yielded = YIELDED.take();
                // No task goes on behind it, as with the other runtimes: a shard has closed its log.
                if tasks.take_main_wakeup()
                    && let Poll::Ready(output) = future.as_mut().poll(&mut context)
                {
                    return output;
                }
                run_turn(&tasks, yielded);
                if tasks.is_idle() && YIELDED.with_borrow(Vec::is_empty) {
                    runtime.poll();
                } else {
                    runtime.poll_with(Some(Duration::ZERO));
                }
            }
        })
    }));
    // The tasks must not be dropped while a panic unwinds.
    runtime.enter(|| {
        writer::flush();
        drop((YIELDED.take(), tasks));
    });
    drop(runtime);
    result.unwrap_or_else(|panic| resume_unwind(panic))
}

/// Runs the ready tasks in rounds, and sends what each round has written. The replies to new input do not wait for the tasks that
/// have yielded.
fn run_turn(tasks: &Tasks, yielded: Vec<Waker>) {
    tasks.collect();
    let mut round = tasks::ready_count();
    let mut left = crate::TASKS_PER_TURN as usize;
    yielded.into_iter().for_each(Waker::wake);
    loop {
        tasks.run(round.min(left));
        if writer::has_queued() {
            turns::pause();
            writer::flush();
        }
        (round, left) = (tasks::ready_count(), left.saturating_sub(round));
        if round == 0 || left == 0 {
            return turns::ended();
        }
    }
}

/// [`Uring::run`] in two steps, so that a thread can find out whether it gets a ring before it has work.
pub struct Ring(compio::runtime::Runtime);

impl Ring {
    /// Sets up the calling thread and its ring.
    ///
    /// Errors: the thread cannot be pinned, or the kernel refuses the ring.
    pub fn new(options: &RunOptions) -> io::Result<Self> {
        if let Some(cpu) = options.cpu {
            affinity::bind_thread(cpu)?;
        }
        build().map(Self)
    }

    /// Runs the future to its end.
    pub fn run<F: Future>(self, future: F) -> F::Output {
        run_loop(self.0, async {
            flow::prepare().await;
            future.await
        })
    }
}

impl Runtime for Uring {
    type Stream = UringStream;

    fn name() -> &'static str {
        "uring"
    }

    fn run<F: Future>(options: &RunOptions, future: F) -> io::Result<F::Output> {
        Ok(Ring::new(options)?.run(future))
    }

    fn spawn(future: impl Future<Output = ()> + 'static) {
        tasks::spawn(future);
    }

    fn sleep(duration: Duration) -> impl Future<Output = ()> + 'static {
        compio::time::sleep(duration)
    }

    fn yield_now() -> impl Future<Output = ()> + 'static {
        let mut yielded = false;
        poll_fn(move |context| {
            if std::mem::replace(&mut yielded, true) {
                return Poll::Ready(());
            }
            YIELDED.with_borrow_mut(|all| all.push(context.waker().clone()));
            Poll::Pending
        })
    }

    fn adopt(stream: std::net::TcpStream) -> io::Result<UringStream> {
        // On a non-blocking socket io_uring answers EAGAIN instead of waiting.
        stream.set_nonblocking(false)?;
        crate::set_nodelay(&stream)?;
        Ok(UringStream { stream: TcpStream::from_std(stream)? })
    }

    async fn connect(addr: SocketAddr) -> io::Result<UringStream> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        Ok(UringStream { stream })
    }
}

/// A TCP stream read and written through the ring.
#[derive(Debug)]
pub struct UringStream {
    stream: TcpStream,
}

impl AsFd for UringStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

impl Stream for UringStream {
    type Reader = UringReader;
    type Writer = UringWriter;

    fn split(self) -> (UringReader, UringWriter) {
        (UringReader::new(self.stream.clone()), UringWriter::new(self.stream))
    }
}

/// io_uring does not work here.
#[derive(Debug, thiserror::Error)]
#[error("io_uring is unavailable: {explanation} ({source})")]
pub struct UringUnavailable {
    /// What the error code usually means, in words that lead to a remedy.
    pub explanation: String,
    /// What the kernel said.
    pub source: io::Error,
}

impl From<io::Error> for UringUnavailable {
    fn from(source: io::Error) -> Self {
        Self { explanation: explain(&source), source }
    }
}

/// Tries io_uring out: sets up a ring exactly as [`Uring`] does and receives a byte from a socket through it, as a
/// policy may allow the one and forbid the other.
///
/// Errors: what failed and the likely reason.
pub fn probe() -> Result<(), UringUnavailable> {
    Ok(try_out()?)
}

fn try_out() -> io::Result<()> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    build()?.block_on(async {
        let (mut ours, mut theirs) = (UnixStream::from_std(ours)?, UnixStream::from_std(theirs)?);
        theirs.write_all(vec![b'?']).await.0?;
        let BufResult(result, _) = ours.read_exact(vec![0; 1]).await;
        result
    })
}

fn explain(error: &io::Error) -> String {
    match Errno::from_io_error(error) {
        Some(Errno::PERM | Errno::ACCESS) => match read_number("/proc/sys/kernel/io_uring_disabled") {
            Some(level @ 1..) => format!("switched off by the sysctl kernel.io_uring_disabled={level}"),
            _ => {
                "forbidden, likely by the seccomp filter of a container runtime or service manager".to_owned()
            }
        },
        Some(Errno::NOSYS) => "this kernel, or a seccomp filter, does not have it".to_owned(),
        Some(Errno::INVAL) => {
            "this kernel lacks single-issuer rings with deferred task work (Linux 6.1)".to_owned()
        }
        Some(Errno::NOMEM) => match rustix::process::getrlimit(rustix::process::Resource::Memlock).current {
            Some(bytes) => {
                format!(
                    "not enough memory for a ring per shard; raise the locked-memory limit, ulimit -l, from {} KiB",
                    bytes / 1024
                )
            }
            None => "not enough memory for a ring per shard".to_owned(),
        },
        Some(Errno::MFILE | Errno::NFILE) => "too many open files".to_owned(),
        _ => "a test of it failed".to_owned(),
    }
}

fn read_number(path: &str) -> Option<u32> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_explained() {
        let text = |errno: Errno| explain(&io::Error::from(errno));
        assert!(text(Errno::PERM).contains("seccomp") || text(Errno::PERM).contains("sysctl"));
        assert!(text(Errno::NOSYS).contains("kernel"));
        assert!(text(Errno::INVAL).contains("6.1"));
        assert!(text(Errno::NOMEM).contains("memory"));
        assert_eq!(explain(&io::Error::other("x")), "a test of it failed");
    }
}
