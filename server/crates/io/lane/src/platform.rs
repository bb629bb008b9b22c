//! A set of sockets behind one descriptor: epoll on Linux, and elsewhere a thread that waits in `poll`.

pub(crate) use system::*;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod system {
    use std::io;
    use std::mem::MaybeUninit;
    use std::net::TcpStream;
    use std::os::fd::OwnedFd;
    use std::sync::Arc;

    use rustix::event::Timespec;
    pub use rustix::event::epoll::EventFlags;
    use rustix::event::epoll::{self, EventData};

    pub(crate) const PEER_CLOSED: EventFlags = EventFlags::RDHUP;

    /// One call reports at most this many sockets.
    const SOCKETS_MAX: usize = 32;

    /// Reports a socket for as long as it is ready. Clones share the set.
    #[derive(Clone)]
    pub struct Poller(Arc<OwnedFd>);

    impl Poller {
        pub fn new() -> io::Result<Self> {
            Ok(Self(Arc::new(epoll::create(epoll::CreateFlags::CLOEXEC)?)))
        }

        /// Becomes readable when a socket is ready.
        pub fn descriptor(&self) -> Arc<OwnedFd> {
            self.0.clone()
        }

        pub fn add(&self, socket: &Arc<TcpStream>, id: u64, interest: EventFlags) -> io::Result<()> {
            Ok(epoll::add(&self.0, socket, EventData::new_u64(id), interest)?)
        }

        #[inline]
        pub fn modify(&self, socket: &Arc<TcpStream>, id: u64, interest: EventFlags) -> io::Result<()> {
            Ok(epoll::modify(&self.0, socket, EventData::new_u64(id), interest)?)
        }

        pub fn delete(&self, socket: &Arc<TcpStream>) {
            // It is registered, so this cannot fail.
            let _ = epoll::delete(&self.0, socket);
        }

        #[inline]
        pub fn is_ready(&self) -> bool {
            let mut ready = [MaybeUninit::uninit()];
            epoll::wait(&self.0, &mut ready, Some(&Timespec::default()))
                .is_ok_and(|(ready, _)| !ready.is_empty())
        }

        /// Does not wait. Returns whether it has visited every socket that is ready.
        #[inline]
        pub(crate) fn for_each_ready(&self, mut visit: impl FnMut(u64, EventFlags)) -> bool {
            let mut ready = [MaybeUninit::uninit(); SOCKETS_MAX];
            let Ok((ready, unused)) = epoll::wait(&self.0, &mut ready, Some(&Timespec::default())) else {
                return false;
            };
            for &mut epoll::Event { flags, data, .. } in ready {
                visit(data.u64(), flags);
            }
            !unused.is_empty()
        }
    }
}

#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod system {
    //! The poller and its watcher thread share a socket pair. The watcher sends a byte when a socket is ready, and then pauses.
    //! The poller sends a byte when it has taken the watcher's, or has changed the set.

    use std::collections::BTreeMap;
    use std::io;
    use std::net::TcpStream;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;
    use std::sync::Arc;

    use parking_lot::Mutex;
    pub use rustix::event::PollFlags as EventFlags;
    use rustix::event::{PollFd, Timespec, poll};
    use rustix::io::{Errno, read, write};

    /// `poll` has no such flag. A read finds the end instead.
    pub(crate) const PEER_CLOSED: EventFlags = EventFlags::empty();

    type Sockets = BTreeMap<u64, (Arc<TcpStream>, EventFlags)>;

    #[derive(Clone)]
    pub struct Poller {
        sockets: Arc<Mutex<Sockets>>,
        to_watcher: Arc<OwnedFd>,
    }

    impl Poller {
        pub fn new() -> io::Result<Self> {
            let (to_watcher, to_poller) = UnixStream::pair()?;
            to_watcher.set_nonblocking(true)?;
            to_poller.set_nonblocking(true)?;
            let poller = Self { sockets: Arc::default(), to_watcher: Arc::new(to_watcher.into()) };
            let sockets = poller.sockets.clone();
            std::thread::Builder::new()
                .name("lane-watcher".into())
                .spawn(move || watch(&sockets, &to_poller))?;
            Ok(poller)
        }

        pub fn descriptor(&self) -> Arc<OwnedFd> {
            self.to_watcher.clone()
        }

        pub fn add(&self, socket: &Arc<TcpStream>, id: u64, interest: EventFlags) -> io::Result<()> {
            self.modify(socket, id, interest)
        }

        pub fn modify(&self, socket: &Arc<TcpStream>, id: u64, interest: EventFlags) -> io::Result<()> {
            self.sockets.lock().insert(id, (socket.clone(), interest));
            self.wake_watcher();
            Ok(())
        }

        pub fn delete(&self, socket: &Arc<TcpStream>) {
            self.sockets.lock().retain(|_, (known, _)| !Arc::ptr_eq(known, socket));
            self.wake_watcher();
        }

        pub fn is_ready(&self) -> bool {
            poll(&mut requests(&self.sockets.lock()), Some(&Timespec::default())).is_ok_and(|count| count > 0)
        }

        pub(crate) fn for_each_ready(&self, mut visit: impl FnMut(u64, EventFlags)) -> bool {
            // The watcher resumes before the visits, so that another thread hears of new input if this one stalls in them.
            while let Ok(1..) = read(&self.to_watcher, &mut [0; 256]) {}
            self.wake_watcher();
            let sockets = self.sockets.lock().clone();
            let mut asked = requests(&sockets);
            if poll(&mut asked, Some(&Timespec::default())).is_err() {
                return false;
            }
            for (&id, answer) in sockets.keys().zip(&asked).filter(|(_, answer)| !answer.revents().is_empty())
            {
                visit(id, answer.revents());
            }
            true
        }

        fn wake_watcher(&self) {
            // If the buffer is full, the bytes in it wake the watcher.
            let _ = write(&self.to_watcher, &[0]);
        }
    }

    /// Ends when the other socket of the pair is closed.
    fn watch(sockets: &Mutex<Sockets>, to_poller: &UnixStream) {
        let wake_up = || PollFd::new(to_poller, EventFlags::IN);
        while let Ok(1..) | Err(Errno::AGAIN | Errno::INTR) = read(to_poller, &mut [0; 256]) {
            let sockets = sockets.lock().clone();
            let mut asked = requests(&sockets);
            asked.push(wake_up());
            if poll(&mut asked, None).is_err()
                || asked[..sockets.len()].iter().any(|answer| !answer.revents().is_empty())
            {
                let _ = write(to_poller, &[0]);
                let _ = poll(&mut [wake_up()], None);
            }
        }
    }

    fn requests(sockets: &Sockets) -> Vec<PollFd<'_>> {
        sockets.values().map(|(socket, interest)| PollFd::new(socket, *interest)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;
    use std::sync::Arc;

    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    use super::*;

    #[test]
    fn the_descriptor_reports_every_input_and_change_of_interest() {
        let poller = Poller::new().unwrap();
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let ours = Arc::new(TcpStream::from(OwnedFd::from(ours)));
        let next = || {
            let descriptor = poller.descriptor();
            let patience = Timespec { tv_sec: 60, tv_nsec: 0 };
            assert_eq!(poll(&mut [PollFd::new(&descriptor, PollFlags::IN)], Some(&patience)), Ok(1));
            let mut ready = Vec::new();
            assert!(poller.for_each_ready(|id, flags| ready.push((id, flags))));
            ready
        };
        poller.add(&ours, 7, EventFlags::IN).unwrap();
        for _ in 0..200 {
            assert!(!poller.is_ready());
            theirs.write_all(b"ab").unwrap();
            for _ in 0..2 {
                assert_eq!(next(), [(7, EventFlags::IN)]);
                (&*ours).read_exact(&mut [0]).unwrap();
            }
        }
        poller.modify(&ours, 7, EventFlags::OUT).unwrap();
        assert_eq!(next(), [(7, EventFlags::OUT)]);
        poller.delete(&ours);
        assert!(!poller.is_ready());
        drop(ours);
        assert_eq!(theirs.read(&mut [0]).unwrap(), 0, "the poller does not keep the socket open");
    }
}
