//! A connection of the control thread, with or without TLS.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use carousel_tls_core::TlsStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::Socket;

/// A connection on tokio. Flush it after a write, because TLS may keep bytes back while the socket is full.
pub enum ControlStream {
    /// Plain text.
    Plain(TcpStream),
    /// After its handshake.
    Tls(Box<TlsStream>),
}

impl ControlStream {
    pub fn is_encrypted(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    /// Prepares the connection for a shard. Bytes that were received and not read stay in the TLS session.
    pub fn into_socket(self) -> io::Result<Socket> {
        let (tcp, session) = match self {
            Self::Plain(tcp) => return Ok(tcp.into_std()?.into()),
            Self::Tls(stream) => stream.into_parts(),
        };
        Ok(Socket { tcp: tcp.into_std()?, session: Some(Box::new(session)) })
    }

    fn writer(self: Pin<&mut Self>) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream),
            Self::Tls(stream) => Pin::new(stream),
        }
    }
}

impl AsyncRead for ControlStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buf),
            Self::Tls(stream) => Pin::new(stream).poll_read(context, buf),
        }
    }
}

impl AsyncWrite for ControlStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.writer().poll_write(context, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_shutdown(context)
    }
}
