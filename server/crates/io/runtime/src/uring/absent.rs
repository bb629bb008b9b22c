//! Replaces the `uring` module on systems without io_uring, so that its callers need no conditions.
//!
//! [`probe`] always fails, so this runtime is never chosen.

use std::convert::Infallible;
use std::io;
use std::marker::PhantomData;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use crate::RunOptions;
use crate::epoll::{Epoll, EpollReader};

/// Supplies the types for branches that are never taken.
pub type Uring = Epoll;

impl EpollReader {
    pub(crate) async fn stop_reading_ahead(&mut self) -> bool {
        true
    }
}

/// A ring, which cannot exist here.
pub struct Ring(Infallible);

impl Ring {
    /// Always fails.
    pub fn new(_: &RunOptions) -> io::Result<Self> {
        Err(unsupported())
    }

    /// Cannot be called.
    pub fn run<F: Future>(self, _: F) -> F::Output {
        match self.0 {}
    }
}

pub(crate) struct PollFd<T>(Infallible, PhantomData<T>);

impl<T> PollFd<T> {
    pub(crate) fn new(_: T) -> io::Result<Self> {
        Err(unsupported())
    }

    pub(crate) async fn read_ready(&self) -> io::Result<()> {
        match self.0 {}
    }
}

pub(crate) struct Counter(OwnedFd);

impl Counter {
    pub(crate) fn new(descriptor: OwnedFd) -> Self {
        Self(descriptor)
    }

    pub(crate) async fn take(&self) -> io::Result<()> {
        Err(unsupported())
    }

    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// io_uring does not work here.
#[derive(Debug, thiserror::Error)]
#[error("io_uring is unavailable: {0}")]
pub struct UringUnavailable(#[from] io::Error);

/// Always fails.
pub fn probe() -> Result<(), UringUnavailable> {
    Err(unsupported().into())
}

fn unsupported() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "this program was built without it")
}
