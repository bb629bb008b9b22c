//! A socket to a server without a protocol on it.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use crate::Address;
use crate::connection::words;

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// The byte stream to an [`Address`]: TCP, TLS or a Unix socket.
///
/// It is for programs that encode and parse for themselves, such as bulk loaders. Others use [`crate::Connection`].
pub struct Transport(Box<dyn Socket>);

impl Transport {
    /// Connects, and does the TLS handshake if the address has TLS options. It does not authenticate, and has no timeout.
    ///
    /// # Errors
    /// The socket's or the handshake's fault.
    pub async fn connect(address: &Address) -> io::Result<Self> {
        let plain = |error: io::Error| io::Error::new(error.kind(), words(&error));
        if let Some(path) = address.unix_path() {
            return Ok(Self(Box::new(UnixStream::connect(path).await.map_err(plain)?)));
        }
        let stream = TcpStream::connect((address.host(), address.port())).await.map_err(plain)?;
        stream.set_nodelay(true)?;
        let Some(tls) = address.tls() else { return Ok(Self(Box::new(stream))) };
        let stream = Box::pin(tls.connect(address.host(), stream)).await.map_err(io::Error::other)?;
        Ok(Self(Box::new(stream)))
    }

    /// Describes an error of a read or write, with the likely cause if it comes from TLS.
    pub fn describe(error: &io::Error) -> String {
        words(error)
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").finish_non_exhaustive()
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Many servers close without TLS' `close_notify`. Their messages state their lengths.
        Pin::new(&mut self.0).poll_read(context, buf).map(|read| match read {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            other => other,
        })
    }
}

impl AsyncWrite for Transport {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
