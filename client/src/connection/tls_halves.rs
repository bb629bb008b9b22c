//! The halves of a TLS connection. Unlike tokio's `split`, they still give access to the socket.

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};

use carousel_tls_core::TlsStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Writer, why_ended};

/// One task polls both halves, so the lock is never contended.
#[derive(Clone)]
pub(super) struct TlsHalf(Arc<Mutex<TlsStream>>);

impl TlsHalf {
    pub(super) fn split(stream: TlsStream) -> (Self, Self) {
        let half = Self(Arc::new(Mutex::new(stream)));
        (half.clone(), half)
    }

    fn stream(&self) -> MutexGuard<'_, TlsStream> {
        crate::sync::lock(&self.0)
    }
}

impl Writer for TlsHalf {
    fn why_ended(&self) -> Option<String> {
        why_ended(self.stream().tcp().as_fd())
    }
}

impl AsyncRead for TlsHalf {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream()).poll_read(context, buf)
    }
}

impl AsyncWrite for TlsHalf {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.stream()).poll_write(context, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream()).poll_shutdown(context)
    }
}
