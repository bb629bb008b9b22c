//! A connection of a shard, with or without TLS, on any runtime.
//!
//! One type serves both, so the connection code is compiled once. Plain text pays one branch per read and per write.

use std::cell::RefCell;
use std::io;
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};
use std::rc::Rc;

use carousel_runtime::current::{self, AnyReader, AnyStream, AnyWriter};
use carousel_runtime::{Reader, Stream, Writer};
use carousel_tls_core::Session;

use super::TlsContext;

/// A long write is encrypted in pieces, so that it is not held in memory twice.
const WRITE_BYTES_MAX: usize = 128 * 1024;
/// The buffer for encrypted output shrinks to this after a write.
const WRITE_BYTES_KEPT: usize = 32 * 1024;

/// A connected socket on its way to a shard, with its TLS session if it has one.
pub struct Socket {
    pub(super) tcp: TcpStream,
    pub(super) session: Option<Box<Session>>,
}

impl From<TcpStream> for Socket {
    fn from(tcp: TcpStream) -> Self {
        Self { tcp, session: None }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.tcp.as_fd()
    }
}

impl Socket {
    pub fn is_encrypted(&self) -> bool {
        self.session.is_some()
    }

    /// As [`current::adopt`].
    pub fn adopt(self) -> io::Result<ShardStream> {
        Ok(ShardStream { stream: current::adopt(self.tcp)?, session: self.session })
    }

    /// The socket, without its session.
    pub fn into_tcp(self) -> TcpStream {
        self.tcp
    }
}

/// A runtime's stream, with its TLS session if it has one.
pub struct ShardStream {
    stream: AnyStream,
    session: Option<Box<Session>>,
}

impl ShardStream {
    /// A connection that this node has made. With a context, [`ShardReader::handshake`] must follow.
    pub fn outgoing(stream: AnyStream, tls: Option<&TlsContext>) -> io::Result<Self> {
        Ok(Self { stream, session: tls.map(TlsContext::connecting).transpose()?.map(Box::new) })
    }
}

impl AsFd for ShardStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

impl Stream for ShardStream {
    type Reader = ShardReader;
    type Writer = ShardWriter;

    fn split(self) -> (Self::Reader, Self::Writer) {
        let (reader, writer) = self.stream.split();
        let tls = self.session.map(|session| Rc::new(RefCell::new(*session)));
        (ShardReader { reader, tls: tls.clone() }, ShardWriter { writer, tls })
    }
}

/// The receiving side of a [`ShardStream`].
pub struct ShardReader {
    reader: AnyReader,
    tls: Option<Rc<RefCell<Session>>>,
}

impl ShardReader {
    /// As [`AnyReader::stop_reading_ahead`].
    pub async fn stop_reading_ahead(&mut self) -> bool {
        self.reader.stop_reading_ahead().await
    }

    /// Takes the connection out of this thread's event loop. `tcp` is a duplicate of its socket, and nothing is being read or written.
    pub fn into_socket(self, other_half: ShardWriter, tcp: TcpStream) -> Socket {
        other_half.writer.leave_open();
        drop(other_half.tls);
        let unshare = |session| {
            Box::new(RefCell::into_inner(Rc::into_inner(session).expect("only the halves have it")))
        };
        Socket { tcp, session: self.tls.map(unshare) }
    }

    /// Does the handshake of an outgoing connection, if it has TLS.
    pub async fn handshake(&mut self, other_half: &mut ShardWriter) -> io::Result<()> {
        let Some(session) = &self.tls else { return Ok(()) };
        loop {
            let is_complete = session.borrow_mut().handshake();
            let sent = send(session, &mut other_half.writer).await;
            if is_complete? {
                return sent;
            }
            if receive(session, &mut self.reader).await? == 0 {
                return sent.and(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }
}

impl Reader for ShardReader {
    #[inline]
    async fn read(&mut self, mut buf: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        let Some(session) = &self.tls else { return self.reader.read(buf).await };
        if buf.len() == buf.capacity() {
            return (Err(io::ErrorKind::InvalidInput.into()), buf);
        }
        loop {
            if let Some(result) = decrypt(&mut session.borrow_mut(), &mut buf).transpose() {
                return (result, buf);
            }
            match receive(session, &mut self.reader).await {
                Ok(1..) => {}
                // Many clients close without `close_notify`. An incomplete request is never executed.
                ended => return (ended, buf),
            }
        }
    }
}

/// Fills the spare capacity of `buf` as far as complete records have arrived. `None` if there are none.
pub(super) fn decrypt(session: &mut Session, buf: &mut Vec<u8>) -> io::Result<Option<usize>> {
    let before = buf.len();
    while buf.len() < buf.capacity() {
        match session.read(buf.spare_capacity_mut())? {
            // SAFETY: the session has initialised this many bytes of the spare capacity.
            Some(bytes @ 1..) => unsafe { buf.set_len(buf.len() + bytes) },
            end if buf.len() == before => return Ok(end),
            _ => break,
        }
    }
    Ok(Some(buf.len() - before))
}

/// Reads from the socket, once the session needs more input.
async fn receive(session: &RefCell<Session>, reader: &mut AnyReader) -> io::Result<usize> {
    let buffer = session.borrow_mut().input_buffer();
    let (result, buffer) = reader.read(buffer).await;
    session.borrow_mut().receive(buffer);
    result
}

/// The sending side of a [`ShardStream`].
pub struct ShardWriter {
    writer: AnyWriter,
    tls: Option<Rc<RefCell<Session>>>,
}

impl Writer for ShardWriter {
    /// Up to 16 KiB become one record.
    #[inline]
    async fn write_all(&mut self, buf: Vec<u8>) -> (io::Result<()>, Vec<u8>) {
        let Some(session) = &self.tls else { return self.writer.write_all(buf).await };
        let mut result = Ok(());
        for piece in buf.chunks(WRITE_BYTES_MAX) {
            result = session.borrow_mut().write(piece);
            if result.is_ok() {
                result = send(session, &mut self.writer).await;
            }
            if result.is_err() {
                break;
            }
        }
        session.borrow_mut().records().shrink_to(WRITE_BYTES_KEPT);
        (result, buf)
    }

    async fn shutdown(&mut self) -> io::Result<()> {
        if let Some(session) = &self.tls {
            session.borrow_mut().close();
            send(session, &mut self.writer).await?;
        }
        self.writer.shutdown().await
    }
}

/// Sends the records that the session has made, in one write.
async fn send(session: &RefCell<Session>, writer: &mut AnyWriter) -> io::Result<()> {
    let records = std::mem::take(session.borrow_mut().records());
    if records.is_empty() {
        return Ok(());
    }
    let (result, mut buffer) = writer.write_all(records).await;
    // The reader may have made a record meanwhile.
    let mut session = session.borrow_mut();
    buffer.clear();
    buffer.append(session.records());
    *session.records() = buffer;
    result
}
