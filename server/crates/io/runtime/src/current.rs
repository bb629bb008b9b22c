//! Tasks, timers and streams of the runtime that drives the calling thread.
//!
//! The server uses these instead of a [`Runtime`] type parameter, so it is compiled once and not once per runtime. That costs
//! a branch per call. The functions panic on a thread that runs no runtime.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use futures::future::{Either, LocalBoxFuture};

use crate::epoll::Epoll;
#[cfg(feature = "glommio")]
use crate::glommio::Glommio;
use crate::kind::kind;
use crate::uring::Uring;
use crate::{Reader, Runtime, RuntimeKind, Stream, Writer};

/// Calls a function of the current runtime that returns a future. The call happens now, not at the first poll.
macro_rules! future_of {
    ($($call:tt)+) => {
        match kind() {
            RuntimeKind::Uring => Either::Left(Uring::$($call)+),
            #[cfg(not(feature = "glommio"))]
            RuntimeKind::Epoll => Either::Right(Epoll::$($call)+),
            #[cfg(feature = "glommio")]
            RuntimeKind::Epoll => Either::Right(Either::Left(Epoll::$($call)+)),
            #[cfg(feature = "glommio")]
            RuntimeKind::Glommio => Either::Right(Either::Right(Glommio::$($call)+)),
        }
    };
}

/// Evaluates `$body` on the value inside a stream or one of its halves.
macro_rules! with_inner {
    ($value:expr, $inner:ident => $body:expr) => {
        match $value {
            Self::Uring($inner) => $body,
            Self::Epoll($inner) => $body,
            #[cfg(feature = "glommio")]
            Self::Glommio($inner) => $body,
        }
    };
}

/// See [`Runtime::spawn`].
pub fn spawn(future: impl Future<Output = ()> + 'static) {
    spawn_boxed(Box::pin(future));
}

/// Takes a box, so that each runtime's task code is compiled for one type of future.
fn spawn_boxed(future: LocalBoxFuture<'static, ()>) {
    match kind() {
        RuntimeKind::Uring => Uring::spawn(future),
        RuntimeKind::Epoll => Epoll::spawn(future),
        #[cfg(feature = "glommio")]
        RuntimeKind::Glommio => Glommio::spawn(future),
    }
}

/// See [`Runtime::sleep`].
pub fn sleep(duration: Duration) -> impl Future<Output = ()> + 'static {
    future_of!(sleep(duration))
}

/// See [`Runtime::yield_now`].
#[inline]
pub fn yield_now() -> impl Future<Output = ()> + 'static {
    future_of!(yield_now())
}

/// See [`Runtime::adopt`].
pub fn adopt(stream: TcpStream) -> io::Result<AnyStream> {
    match kind() {
        RuntimeKind::Uring => Uring::adopt(stream).map(AnyStream::Uring),
        RuntimeKind::Epoll => Epoll::adopt(stream).map(AnyStream::Epoll),
        #[cfg(feature = "glommio")]
        RuntimeKind::Glommio => Glommio::adopt(stream).map(AnyStream::Glommio),
    }
}

/// See [`Runtime::connect`].
pub async fn connect(addr: SocketAddr) -> io::Result<AnyStream> {
    match kind() {
        RuntimeKind::Uring => Uring::connect(addr).await.map(AnyStream::Uring),
        RuntimeKind::Epoll => Epoll::connect(addr).await.map(AnyStream::Epoll),
        #[cfg(feature = "glommio")]
        RuntimeKind::Glommio => Glommio::connect(addr).await.map(AnyStream::Glommio),
    }
}

macro_rules! enum_of_runtimes {
    ($(#[$doc:meta])* $name:ident, $of:ident) => {
        $(#[$doc])*
        #[allow(clippy::large_enum_variant, reason = "a box would cost every read and write")]
        pub enum $name {
            /// On io_uring.
            Uring($of<Uring>),
            /// On epoll.
            Epoll($of<Epoll>),
            /// On glommio.
            #[cfg(feature = "glommio")]
            Glommio($of<Glommio>),
        }
    };
}

type StreamOf<R> = <R as Runtime>::Stream;
type ReaderOf<R> = <StreamOf<R> as Stream>::Reader;
type WriterOf<R> = <StreamOf<R> as Stream>::Writer;

enum_of_runtimes! {
    /// A stream of any runtime.
    AnyStream, StreamOf
}
enum_of_runtimes! {
    /// The receiving side of an [`AnyStream`].
    AnyReader, ReaderOf
}
enum_of_runtimes! {
    /// The sending side of an [`AnyStream`].
    AnyWriter, WriterOf
}

impl AsFd for AnyStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        with_inner!(self, stream => stream.as_fd())
    }
}

impl Stream for AnyStream {
    type Reader = AnyReader;
    type Writer = AnyWriter;

    fn split(self) -> (AnyReader, AnyWriter) {
        match self {
            Self::Uring(stream) => {
                let (reader, writer) = stream.split();
                (AnyReader::Uring(reader), AnyWriter::Uring(writer))
            }
            Self::Epoll(stream) => {
                let (reader, writer) = stream.split();
                (AnyReader::Epoll(reader), AnyWriter::Epoll(writer))
            }
            #[cfg(feature = "glommio")]
            Self::Glommio(stream) => {
                let (reader, writer) = stream.split();
                (AnyReader::Glommio(reader), AnyWriter::Glommio(writer))
            }
        }
    }
}

impl AnyReader {
    /// Returns whether all unread input is still in the socket, so that another thread can go on with a duplicate of it. That is
    /// never so with glommio.
    pub async fn stop_reading_ahead(&mut self) -> bool {
        match self {
            Self::Uring(reader) => reader.stop_reading_ahead().await,
            Self::Epoll(_) => true,
            #[cfg(feature = "glommio")]
            Self::Glommio(_) => false,
        }
    }
}

impl AnyWriter {
    /// Drops it without ending the stream for the duplicates of its socket.
    pub fn leave_open(self) {
        if let Self::Epoll(writer) = self {
            writer.leave_open();
        }
    }
}

impl Reader for AnyReader {
    #[inline]
    async fn read(&mut self, buf: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        with_inner!(self, reader => reader.read(buf).await)
    }
}

impl Writer for AnyWriter {
    #[inline]
    async fn write_all(&mut self, buf: Vec<u8>) -> (io::Result<()>, Vec<u8>) {
        with_inner!(self, writer => writer.write_all(buf).await)
    }

    async fn shutdown(&mut self) -> io::Result<()> {
        with_inner!(self, writer => writer.shutdown().await)
    }
}
