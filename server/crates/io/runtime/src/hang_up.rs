//! What is done with a connection past its runtime: ending it from any thread, and asking what of it is under way.

use std::os::fd::{BorrowedFd, RawFd};
use std::sync::{Mutex, PoisonError};

use rustix::net::{RecvFlags, Shutdown, recv};

use crate::platform;

/// Ends a connection, as long as it is open. (A second descriptor of its socket would do, but the limit of open files would be
/// enough for half as many clients.)
#[derive(Debug, Default)]
pub struct HangUp {
    socket: Mutex<Socket>,
}

#[derive(Debug, Default)]
enum Socket {
    #[default]
    NotYet,
    Open(RawFd),
    Closed,
}

/// The connection is open as long as this is there.
#[derive(Debug)]
pub struct Open<'a>(&'a HangUp);

impl HangUp {
    /// The connection is open, with that descriptor.
    ///
    /// # Safety
    /// The descriptor stays open until what this returns is dropped.
    pub unsafe fn open(&self, socket: RawFd) -> Open<'_> {
        *self.socket.lock().unwrap_or_else(PoisonError::into_inner) = Socket::Open(socket);
        Open(self)
    }

    /// Ends it: whoever reads finds its end, and whoever writes an error. Nothing where it is not open.
    pub fn hang_up(&self) {
        self.with_socket(|socket| _ = rustix::net::shutdown(socket, Shutdown::Both));
    }

    /// Bytes that were written to it and that the kernel still keeps for the other side; 0 where it is not open.
    pub fn unsent_bytes(&self) -> usize {
        self.with_socket(platform::unsent_bytes).unwrap_or(0)
    }

    /// Reads and drops some of what has arrived, without waiting. Returns whether there was anything.
    pub fn discard_input(&self) -> bool {
        const READS_MAX: usize = 64;
        let mut buffer = [0; 16 << 10];
        let discard = |socket: BorrowedFd<'_>| {
            let has_read = |_: &usize| matches!(recv(socket, &mut buffer, RecvFlags::DONTWAIT), Ok((1.., _)));
            (0..READS_MAX).take_while(has_read).count() > 0
        };
        self.with_socket(discard).unwrap_or(false)
    }

    /// Whether it has ended, by the other side too, of which nobody may have heard yet. False before it is open.
    pub fn has_ended(&self) -> bool {
        let is_closed =
            || matches!(*self.socket.lock().unwrap_or_else(PoisonError::into_inner), Socket::Closed);
        self.with_socket(platform::has_ended).unwrap_or_else(is_closed)
    }

    /// Another descriptor of its socket. `None` if it is not open, or the process has no descriptor left.
    pub fn duplicate(&self) -> Option<std::net::TcpStream> {
        Some(self.with_socket(|socket| socket.try_clone_to_owned())?.ok()?.into())
    }

    fn with_socket<T>(&self, act: impl FnOnce(BorrowedFd<'_>) -> T) -> Option<T> {
        // Held meanwhile, so that the descriptor is not closed and given to another connection.
        let socket = self.socket.lock().unwrap_or_else(PoisonError::into_inner);
        let Socket::Open(socket) = *socket else { return None };
        // SAFETY: it is open, as `open` was promised, until `Open` has had this lock.
        Some(act(unsafe { BorrowedFd::borrow_raw(socket) }))
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        *self.0.socket.lock().unwrap_or_else(PoisonError::into_inner) = Socket::Closed;
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_connection_is_ended_while_it_is_open_and_no_other_after_it() {
        let line = HangUp::default();
        line.hang_up();
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let (others, mut far) = UnixStream::pair().unwrap();
        // SAFETY: `ours` lives longer.
        let open = unsafe { line.open(ours.as_raw_fd()) };
        line.hang_up();
        assert_eq!(theirs.read(&mut [0]).unwrap(), 0, "it has ended");
        drop(open);
        // SAFETY: `others` lives longer.
        drop(unsafe { line.open(others.as_raw_fd()) });
        line.hang_up();
        far.set_nonblocking(true).unwrap();
        assert_eq!(far.read(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::WouldBlock, "it goes on");
    }

    #[test]
    fn it_is_known_at_once_that_the_other_side_has_gone() {
        let line = HangUp::default();
        assert!(!line.has_ended());
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        // SAFETY: `ours` lives longer.
        let open = unsafe { line.open(ours.as_raw_fd()) };
        theirs.write_all(b"unread").unwrap();
        assert!(!line.has_ended());
        drop(theirs);
        assert!(line.has_ended());
        drop(open);
        assert!(line.has_ended(), "and still when it is closed here, too");
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    #[test]
    fn what_the_other_side_has_not_taken_is_known() {
        let line = HangUp::default();
        assert_eq!(line.unsent_bytes(), 0);
        let (mut ours, mut theirs) = UnixStream::pair().unwrap();
        // SAFETY: `ours` lives longer.
        let _open = unsafe { line.open(ours.as_raw_fd()) };
        ours.write_all(&[0; 1000]).unwrap();
        assert!(line.unsent_bytes() >= 1000);
        theirs.read_exact(&mut [0; 1000]).unwrap();
        assert_eq!(line.unsent_bytes(), 0);
    }
}
