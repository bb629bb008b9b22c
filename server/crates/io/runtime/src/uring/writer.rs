//! The sending side of a stream.
//!
//! A write first tries to send without waiting, which nearly always takes all of it. While several tasks are ready, their attempts
//! are queued and made in one system call. They use a small ring of their own, so that the call returns with all their results.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::os::fd::AsRawFd as _;
use std::rc::Rc;
use std::task::{Poll, Waker};

use compio::buf::{BufResult, IntoInner, IoBuf};
use compio::io::{AsyncWrite, AsyncWriteExt};
use compio::net::TcpStream;
use io_uring::{IoUring, opcode, types};
use rustix::io::Errno;
use rustix::net::SendFlags;

use super::tasks;

const FLAGS: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);
/// A queue begins only if so many other tasks are ready. A queued send costs its task a second poll.
const READY_TASKS_MIN: usize = 2;
/// The queue is sent when it has this length, so that the first clients need not wait for the last.
const QUEUED_MAX: usize = 32;
/// For a longer write, the system call is a small part of the cost.
const QUEUED_BYTES_MAX: usize = 16 * 1024;

thread_local! {
    static QUEUE: RefCell<Queue> = RefCell::default();
}

/// The sending side of a [`UringStream`](super::UringStream).
pub struct UringWriter(Rc<Outgoing>);

struct Outgoing {
    stream: TcpStream,
    /// The result of the queued send, with its buffer.
    outcome: Cell<Option<(Sent, Vec<u8>)>>,
}

type Sent = rustix::io::Result<usize>;

struct Queued {
    to: Rc<Outgoing>,
    bytes: Vec<u8>,
    task: Waker,
    sent: Option<Sent>,
}

#[derive(Default)]
struct Queue {
    sends: Vec<Queued>,
    /// Made at its first use.
    ring: Option<IoUring>,
    /// The kernel has refused the ring, so nothing more is queued.
    is_refused: bool,
}

impl Queue {
    fn takes_more(&self) -> bool {
        !self.sends.is_empty() || !self.is_refused && tasks::ready_count() >= READY_TASKS_MIN
    }

    fn flush(&mut self) {
        if self.sends.len() > 1
            && let Err(error) = self.submit()
        {
            tracing::info!(%error, "replies cannot be sent together, so each takes a system call");
            self.ring = None;
            self.is_refused = true;
        }
        for Queued { to, bytes, task, sent } in self.sends.drain(..) {
            let sent = sent.unwrap_or_else(|| rustix::net::send(&to.stream, &bytes, FLAGS));
            to.outcome.set(Some((sent, bytes)));
            task.wake();
        }
    }

    /// After an error, the sends without a result have not been submitted, and the ring must be dropped.
    fn submit(&mut self) -> io::Result<()> {
        let ring = match &mut self.ring {
            Some(ring) => ring,
            none => none.insert(
                IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(QUEUED_MAX as u32)?,
            ),
        };
        for (index, Queued { to, bytes, .. }) in self.sends.iter().enumerate() {
            let send =
                opcode::Send::new(types::Fd(to.stream.as_raw_fd()), bytes.as_ptr(), bytes.len() as u32);
            let entry = send.flags(FLAGS.bits() as i32).build().user_data(index as u64);
            // SAFETY: `self.sends` keeps the socket and the bytes, and this function returns only when all that it has submitted
            // is complete.
            unsafe { ring.submission().push(&entry) }.expect("the ring is as long as the queue");
        }
        let mut open = self.sends.len();
        while open > 0 {
            let submitted = ring.submit_and_wait(open);
            for done in ring.completion() {
                let sent =
                    usize::try_from(done.result()).map_err(|_| Errno::from_raw_os_error(-done.result()));
                self.sends[done.user_data() as usize].sent = Some(sent);
                open -= 1;
            }
            if open > 0 && ring.submission().len() == open {
                submitted?;
            }
        }
        Ok(())
    }
}

pub(super) fn has_queued() -> bool {
    QUEUE.with_borrow(|queue| !queue.sends.is_empty())
}

/// Makes the queued sends, and wakes their tasks.
pub(super) fn flush() {
    QUEUE.with_borrow_mut(Queue::flush);
}

impl UringWriter {
    pub(super) fn new(stream: TcpStream) -> Self {
        Self(Rc::new(Outgoing { stream, outcome: Cell::new(None) }))
    }

    /// Sends as much as the socket takes without waiting.
    fn send_some(&self, bytes: Vec<u8>) -> impl Future<Output = (Sent, Vec<u8>)> {
        let mut unsent = Some(bytes);
        poll_fn(move |context| {
            if let Some(bytes) = unsent.take() {
                if bytes.len() > QUEUED_BYTES_MAX || !QUEUE.with_borrow(Queue::takes_more) {
                    return Poll::Ready((rustix::net::send(&self.0.stream, &bytes, FLAGS), bytes));
                }
                QUEUE.with_borrow_mut(|queue| {
                    let task = context.waker().clone();
                    queue.sends.push(Queued { to: self.0.clone(), bytes, task, sent: None });
                    if queue.sends.len() == QUEUED_MAX {
                        queue.flush();
                    }
                });
            }
            self.0.outcome.take().map_or(Poll::Pending, Poll::Ready)
        })
    }
}

impl crate::Writer for UringWriter {
    async fn write_all(&mut self, buf: Vec<u8>) -> (io::Result<()>, Vec<u8>) {
        let (sent, buf) = self.send_some(buf).await;
        let sent = match sent {
            Ok(sent) if sent == buf.len() => return (Ok(()), buf),
            Ok(sent) => sent,
            Err(Errno::AGAIN | Errno::INTR) => 0,
            Err(error) => return (Err(error.into()), buf),
        };
        // Boxed, so that the future of the usual case stays small.
        let BufResult(result, rest) = Box::pin((&self.0.stream).write_all(buf.slice(sent..))).await;
        (result, rest.into_inner())
    }

    async fn shutdown(&mut self) -> io::Result<()> {
        crate::ignore_not_connected((&self.0.stream).shutdown().await)
    }
}
