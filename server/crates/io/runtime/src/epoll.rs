//! tokio's single-threaded runtime, on epoll.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::Duration;

use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use crate::{RunOptions, Runtime, RuntimeKind, Stream, affinity, kind, turns};

/// The runtime that works everywhere. On macOS, tokio uses kqueue.
#[derive(Clone, Copy, Debug)]
pub struct Epoll;

impl Runtime for Epoll {
    type Stream = EpollStream;

    fn name() -> &'static str {
        "epoll"
    }

    fn run<F: Future>(options: &RunOptions, future: F) -> io::Result<F::Output> {
        if let Some(cpu) = options.cpu {
            affinity::bind_thread(cpu)?;
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .event_interval(crate::TASKS_PER_TURN)
            .on_thread_park(turns::ended)
            .build_local(tokio::runtime::LocalOptions::default())?;
        kind::enter(RuntimeKind::Epoll);
        turns::measure();
        Ok(runtime.block_on(future))
    }

    fn spawn(future: impl Future<Output = ()> + 'static) {
        // Dropping the handle detaches the task.
        drop(tokio::task::spawn_local(future));
    }

    fn sleep(duration: Duration) -> impl Future<Output = ()> + 'static {
        tokio::time::sleep(duration)
    }

    fn yield_now() -> impl Future<Output = ()> + 'static {
        turns::ended();
        tokio::task::yield_now()
    }

    fn adopt(stream: std::net::TcpStream) -> io::Result<EpollStream> {
        stream.set_nonblocking(true)?;
        crate::set_nodelay(&stream)?;
        Ok(EpollStream { stream: TcpStream::from_std(stream)? })
    }

    async fn connect(addr: SocketAddr) -> io::Result<EpollStream> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        Ok(EpollStream { stream })
    }
}

/// Registers a descriptor for the edges of its input. It must be one that owns its file, such as an `OwnedFd`.
pub(crate) fn watch_input<T: AsRawFd>(descriptor: T) -> io::Result<AsyncFd<T>> {
    // SAFETY: the value owns its descriptor, and nothing in this crate replaces it.
    Ok(unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) }?)
}

/// A TCP stream registered with epoll.
#[derive(Debug)]
pub struct EpollStream {
    stream: TcpStream,
}

impl AsFd for EpollStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

impl Stream for EpollStream {
    type Reader = EpollReader;
    type Writer = EpollWriter;

    fn split(self) -> (EpollReader, EpollWriter) {
        let (half, other) = self.stream.into_split();
        (EpollReader { half }, EpollWriter { half: other })
    }
}

/// The receiving side of an [`EpollStream`].
#[derive(Debug)]
pub struct EpollReader {
    half: OwnedReadHalf,
}

impl crate::Reader for EpollReader {
    async fn read(&mut self, mut buf: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        // tokio would grow a full buffer.
        if buf.len() == buf.capacity() {
            return (Err(crate::no_room()), buf);
        }
        let result = self.half.read_buf(&mut buf).await;
        (result, buf)
    }
}

/// The sending side of an [`EpollStream`].
#[derive(Debug)]
pub struct EpollWriter {
    half: OwnedWriteHalf,
}

impl EpollWriter {
    pub(crate) fn leave_open(self) {
        self.half.forget();
    }
}

impl crate::Writer for EpollWriter {
    async fn write_all(&mut self, buf: Vec<u8>) -> (io::Result<()>, Vec<u8>) {
        let result = self.half.write_all(&buf).await;
        (result, buf)
    }

    async fn shutdown(&mut self) -> io::Result<()> {
        crate::ignore_not_connected(self.half.shutdown().await)
    }
}
