//! A connection of a shard, with or without TLS, on any runtime.
//!
//! One type serves both, so the connection code is compiled once. Plain text pays one branch per read and per write.

use std::cell::RefCell;
use std::io::{self, BufRead as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::rc::Rc;
use std::sync::Arc;

use carousel_runtime::current::{self, AnyReader, AnyStream, AnyWriter};
use carousel_runtime::{Reader, Stream, Writer};
use rustls::{ClientConfig, ClientConnection, Connection};

/// Size of a read from the socket. It doubles while reads fill it, and an idle connection keeps only the least.
const READ_BYTES_MIN: usize = 4 * 1024;
const READ_BYTES_MAX: usize = 128 * 1024;
/// A long write is encrypted in pieces, so that it is not held in memory twice.
const WRITE_BYTES_MAX: usize = 128 * 1024;
/// The buffer for encrypted output is freed after a write if it is larger.
const WRITE_BYTES_KEPT: usize = 32 * 1024;

/// A connected socket on its way to a shard, with its TLS session if it has one.
pub struct Socket {
    pub(super) tcp: TcpStream,
    pub(super) session: Option<Box<Connection>>,
}

impl From<TcpStream> for Socket {
    fn from(tcp: TcpStream) -> Self {
        Self { tcp, session: None }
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
    session: Option<Box<Connection>>,
}

impl ShardStream {
    /// A connection that this node has made to `address`. With a configuration, [`ShardReader::handshake`] must follow.
    pub fn outgoing(
        stream: AnyStream,
        address: SocketAddr,
        tls: Option<Arc<ClientConfig>>,
    ) -> io::Result<Self> {
        let session = tls.map(|config| ClientConnection::new(config, address.ip().into())).transpose();
        Ok(Self {
            stream,
            session: session.map_err(io::Error::other)?.map(|session| Box::new(session.into())),
        })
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
        let session = self.session.map(|mut session| {
            // `Encryptor` bounds what it hands over.
            session.set_buffer_limit(None);
            Rc::new(RefCell::new(*session))
        });
        let decryptor = session.clone().map(|session| Decryptor { session, received: Vec::new(), done: 0 });
        let encryptor = session.map(|session| Encryptor { session, records: Vec::new() });
        (
            ShardReader { reader, tls: decryptor.map(Box::new) },
            ShardWriter { writer, tls: encryptor.map(Box::new) },
        )
    }
}

/// The receiving side of a [`ShardStream`].
pub struct ShardReader {
    reader: AnyReader,
    tls: Option<Box<Decryptor>>,
}

impl ShardReader {
    /// Does the handshake of an outgoing connection, if it has TLS.
    pub async fn handshake(&mut self, other_half: &mut ShardWriter) -> io::Result<()> {
        let (Some(decryptor), Some(encryptor)) = (&mut self.tls, &mut other_half.tls) else { return Ok(()) };
        loop {
            encryptor.flush(&mut other_half.writer).await?;
            if !decryptor.session.borrow().is_handshaking() {
                return Ok(());
            }
            if !decryptor.process()? && decryptor.receive(&mut self.reader).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

impl Reader for ShardReader {
    #[inline]
    async fn read(&mut self, mut buf: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        let Some(tls) = &mut self.tls else { return self.reader.read(buf).await };
        if buf.len() == buf.capacity() {
            return (Err(io::ErrorKind::InvalidInput.into()), buf);
        }
        loop {
            if let Some(result) = tls.decrypt_into(&mut buf) {
                return (result, buf);
            }
            match tls.receive(&mut self.reader).await {
                Ok(1..) => {}
                // Many clients close without `close_notify`. An incomplete request is never executed.
                ended => return (ended, buf),
            }
        }
    }
}

struct Decryptor {
    session: Rc<RefCell<Connection>>,
    /// Bytes from the socket, of which the session has taken `done`.
    received: Vec<u8>,
    done: usize,
}

impl Decryptor {
    /// Fills the spare capacity of `buf` as far as complete records have arrived. `None` if there are none.
    fn decrypt_into(&mut self, buf: &mut Vec<u8>) -> Option<io::Result<usize>> {
        let before = buf.len();
        let end = loop {
            let room = buf.capacity() - buf.len();
            if room == 0 {
                break None;
            }
            let mut session = self.session.borrow_mut();
            let mut plain = session.reader();
            match plain.fill_buf() {
                Ok([]) => break Some(Ok(0)),
                Ok(chunk) => {
                    let bytes = chunk.len().min(room);
                    buf.extend_from_slice(&chunk[..bytes]);
                    plain.consume(bytes);
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => drop(session),
                Err(error) => break Some(Err(error)),
            }
            match self.process() {
                Ok(true) => {}
                Ok(false) => break None,
                // Nothing is read after a damaged record, so the error must not wait for the next call.
                Err(error) => return Some(Err(error)),
            }
        };
        if buf.len() > before { Some(Ok(buf.len() - before)) } else { end }
    }

    /// Gives the session some of the received bytes. False if it has all of them.
    fn process(&mut self) -> io::Result<bool> {
        let mut rest = &self.received[self.done..];
        if rest.is_empty() {
            return Ok(false);
        }
        let mut session = self.session.borrow_mut();
        match session.read_tls(&mut rest)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            bytes => self.done += bytes,
        }
        session.process_new_packets().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok(true)
    }

    /// Reads from the socket, once the session has taken all earlier bytes.
    async fn receive(&mut self, reader: &mut AnyReader) -> io::Result<usize> {
        let (last_bytes, capacity) = (self.received.len(), self.received.capacity());
        let size = match () {
            () if last_bytes == capacity => (2 * capacity).clamp(READ_BYTES_MIN, READ_BYTES_MAX),
            () if last_bytes < READ_BYTES_MIN / 2 => READ_BYTES_MIN,
            () => capacity,
        };
        let mut buffer = std::mem::take(&mut self.received);
        buffer.clear();
        if size != capacity {
            buffer = Vec::with_capacity(size);
        }
        self.done = 0;
        let result;
        (result, self.received) = reader.read(buffer).await;
        result
    }
}

/// The sending side of a [`ShardStream`].
pub struct ShardWriter {
    writer: AnyWriter,
    tls: Option<Box<Encryptor>>,
}

impl Writer for ShardWriter {
    /// Up to 16 KiB become one record.
    #[inline]
    async fn write_all(&mut self, buf: Vec<u8>) -> (io::Result<()>, Vec<u8>) {
        let Some(tls) = &mut self.tls else { return self.writer.write_all(buf).await };
        let mut result = Ok(());
        for piece in buf.chunks(WRITE_BYTES_MAX) {
            result = tls.session.borrow_mut().writer().write_all(piece);
            if result.is_ok() {
                result = tls.flush(&mut self.writer).await;
            }
            if result.is_err() {
                break;
            }
        }
        if tls.records.capacity() > WRITE_BYTES_KEPT {
            tls.records = Vec::new();
        }
        (result, buf)
    }

    async fn shutdown(&mut self) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            tls.session.borrow_mut().send_close_notify();
            tls.flush(&mut self.writer).await?;
        }
        self.writer.shutdown().await
    }
}

struct Encryptor {
    session: Rc<RefCell<Connection>>,
    /// Empty between writes.
    records: Vec<u8>,
}

impl Encryptor {
    /// Sends all records that the session has made, in one write.
    async fn flush(&mut self, writer: &mut AnyWriter) -> io::Result<()> {
        while self.session.borrow().wants_write() {
            self.session.borrow_mut().write_tls(&mut self.records)?;
        }
        if self.records.is_empty() {
            return Ok(());
        }
        let result;
        (result, self.records) = writer.write_all(std::mem::take(&mut self.records)).await;
        self.records.clear();
        result
    }
}
