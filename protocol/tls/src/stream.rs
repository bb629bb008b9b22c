//! A session on a tokio socket.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::Session;

/// A write encrypts at most this much, which bounds the records that wait for the socket.
const WRITE_BYTES_MAX: usize = 64 * 1024;

/// A TLS connection. Flush it after a write, because it keeps bytes back while the socket is full.
///
/// An end without `close_notify` reads as a normal end. Every protocol on it states the length of its messages.
pub struct TlsStream {
    tcp: TcpStream,
    session: Session,
    /// Bytes of the session's records that are sent.
    sent: usize,
    is_closed: bool,
}

impl TlsStream {
    /// [`Self::handshake`] must follow.
    pub fn new(tcp: TcpStream, session: Session) -> Self {
        Self { tcp, session, sent: 0, is_closed: false }
    }

    /// Does the handshake. If that fails, it sends the alert that tells the other side why.
    pub async fn handshake(&mut self) -> io::Result<()> {
        loop {
            let is_complete = self.session.handshake();
            let sent = poll_fn(|context| self.poll_send(context)).await;
            if is_complete? {
                return sent;
            }
            // After a failed send, the other side's alert may still be waiting.
            if poll_fn(|context| self.poll_receive(context)).await? == 0 {
                return sent.and(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    /// The socket.
    pub fn tcp(&self) -> &TcpStream {
        &self.tcp
    }

    /// The session keeps the bytes that were received and not read, and those that were written and not sent.
    pub fn into_parts(mut self) -> (TcpStream, Session) {
        self.session.records().drain(..self.sent);
        (self.tcp, self.session)
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let records = self.session.records();
        while self.sent < records.len() {
            self.sent += ready!(Pin::new(&mut self.tcp).poll_write(context, &records[self.sent..]))?;
        }
        records.clear();
        self.sent = 0;
        Poll::Ready(Ok(()))
    }

    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        ready!(self.tcp.poll_read_ready(context))?;
        let mut buffer = self.session.input_buffer();
        let mut spare = ReadBuf::uninit(buffer.spare_capacity_mut());
        let polled = Pin::new(&mut self.tcp).poll_read(context, &mut spare);
        let bytes = spare.filled().len();
        // SAFETY: the buffer was empty, and the read has initialised this many bytes at its start.
        unsafe { buffer.set_len(bytes) };
        self.session.receive(buffer);
        polled.map_ok(|()| bytes)
    }
}

impl AsyncRead for TlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while buf.remaining() > 0 {
            // SAFETY: the session only writes initialised bytes.
            if let Some(bytes) = self.session.read(unsafe { buf.unfilled_mut() })? {
                // SAFETY: it has written this many.
                unsafe { buf.assume_init(bytes) };
                buf.advance(bytes);
                break;
            }
            if ready!(self.poll_receive(context))? == 0 {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_send(context))?;
        let piece = &buf[..buf.len().min(WRITE_BYTES_MAX)];
        self.session.write(piece)?;
        // The piece is taken even if the socket is full.
        let _ = self.poll_send(context)?;
        Poll::Ready(Ok(piece.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.session.close();
        }
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.tcp).poll_shutdown(context)
    }
}
