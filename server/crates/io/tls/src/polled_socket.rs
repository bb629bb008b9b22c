//! A connection that belongs to no event loop, with or without TLS. Its calls never wait.

use std::io::{self, IoSlice};
use std::net::TcpStream;
use std::sync::Arc;

use carousel_tls_core::Session;
use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags};

use crate::shard_stream::{Socket, decrypt};

/// Free space for the plain text of the next record.
const RECORD_BYTES: usize = 16 * 1024;

#[cfg(target_os = "linux")]
const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL;
/// A Rust program ignores `SIGPIPE` anyway.
#[cfg(not(target_os = "linux"))]
const SEND_FLAGS: SendFlags = SendFlags::empty();

pub struct PolledSocket {
    tcp: Arc<TcpStream>,
    session: Option<Box<Session>>,
    /// Plain text for the socket, or for the session.
    out: Vec<u8>,
    /// More of it, which follows `out`.
    rest: Vec<u8>,
    /// So much of those, or of the session's records, has been sent.
    sent: usize,
}

/// How much a read has taken of the socket's input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Received {
    All,
    Part,
    /// No more will arrive.
    End,
}

impl PolledSocket {
    pub fn new(Socket { tcp, session }: Socket) -> io::Result<Self> {
        tcp.set_nonblocking(true)?;
        Ok(Self { tcp: Arc::new(tcp), session, out: Vec::new(), rest: Vec::new(), sent: 0 })
    }

    pub fn tcp(&self) -> &Arc<TcpStream> {
        &self.tcp
    }

    /// Appends what has arrived, about as much as `buffer` has space for. Nothing that can be decrypted stays in the session.
    pub fn receive(&mut self, buffer: &mut Vec<u8>) -> io::Result<Received> {
        let Some(session) = &mut self.session else { return receive(&self.tcp, buffer) };
        let mut received = Received::Part;
        let enough = buffer.capacity() / 2;
        loop {
            buffer.reserve(RECORD_BYTES);
            match decrypt(session, buffer)? {
                Some(0) => return Ok(Received::End),
                Some(_) => {}
                None if received != Received::Part || buffer.len() >= enough => return Ok(received),
                None => {
                    let mut records = session.input_buffer();
                    received = receive(&self.tcp, &mut records)?;
                    session.receive(records);
                }
            }
        }
    }

    /// The empty buffers for the next [`Self::send`], in their order. `None` until the earlier bytes are sent.
    #[inline]
    pub fn buffers(&mut self) -> Option<[&mut Vec<u8>; 2]> {
        let is_sent = self.out.is_empty()
            && self.rest.is_empty()
            && self.session.as_mut().is_none_or(|session| session.records().is_empty());
        is_sent.then_some([&mut self.out, &mut self.rest])
    }

    /// Returns whether the socket has taken everything.
    pub fn send(&mut self) -> io::Result<bool> {
        let Self { tcp, session, out, rest, sent } = self;
        if let Some(session) = session {
            for text in [&mut *out, &mut *rest].into_iter().filter(|text| !text.is_empty()) {
                session.write(text)?;
                text.clear();
            }
        }
        let first = session.as_mut().map_or(out, |session| session.records());
        while *sent < first.len() + rest.len() {
            let result = match first.get(*sent..) {
                Some(first) if rest.is_empty() => rustix::net::send(&*tcp, first, SEND_FLAGS),
                Some(first) => {
                    let both = [IoSlice::new(first), IoSlice::new(rest)];
                    rustix::net::sendmsg(&*tcp, &both, &mut SendAncillaryBuffer::default(), SEND_FLAGS)
                }
                None => rustix::net::send(&*tcp, &rest[*sent - first.len()..], SEND_FLAGS),
            };
            match result {
                Ok(bytes) => *sent += bytes,
                Err(Errno::AGAIN) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
        first.clear();
        rest.clear();
        *sent = 0;
        Ok(true)
    }

    /// Frees the memory that a long send has left.
    pub fn shrink(&mut self) {
        self.out.shrink_to(RECORD_BYTES);
        self.rest.shrink_to_fit();
        self.session.iter_mut().for_each(|session| session.records().shrink_to(RECORD_BYTES));
    }
}

fn receive(tcp: &TcpStream, buffer: &mut Vec<u8>) -> io::Result<Received> {
    match rustix::net::recv(tcp, spare_capacity(buffer), RecvFlags::empty()) {
        Ok((0, _)) => Ok(Received::End),
        Ok(_) if buffer.len() == buffer.capacity() => Ok(Received::Part),
        Ok(_) | Err(Errno::AGAIN) => Ok(Received::All),
        Err(error) => Err(error.into()),
    }
}
