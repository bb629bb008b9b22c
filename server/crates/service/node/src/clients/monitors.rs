//! Clients that have sent `MONITOR`.
//!
//! The thread that executes a command adds one line to the push queue of each monitor. Without monitors, that costs
//! one atomic load.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use carousel_runtime::clock;
use parking_lot::Mutex;

use super::Client;
use super::taps::Taps;

/// All monitors of a node.
#[derive(Default)]
pub struct Monitors {
    /// Of clients and taps.
    count: AtomicUsize,
    clients: Mutex<Vec<Arc<Client>>>,
    taps: Mutex<Taps>,
}

/// Keeps a client among the monitors until it is dropped.
pub struct MonitorHandle {
    monitors: Arc<Monitors>,
    client_id: u64,
    /// The client, until the handle is dropped.
    receiver: Arc<Mutex<Option<Arc<Client>>>>,
}

impl MonitorHandle {
    pub fn feed(&self) -> MonitorFeed {
        MonitorFeed(Arc::downgrade(&self.receiver))
    }
}

/// Brings the lines of other nodes to one monitor.
#[derive(Clone)]
pub struct MonitorFeed(Weak<Mutex<Option<Arc<Client>>>>);

impl MonitorFeed {
    /// Whether the client still watches.
    pub fn is_open(&self) -> bool {
        self.0.strong_count() > 0
    }

    /// Sends the result of [`Monitors::read_tap`]. Returns whether that has disconnected the client.
    pub fn send(&self, lines: Option<&[u8]>, bytes_max: usize) -> bool {
        let Some(receiver) = self.0.upgrade() else { return false };
        let is_behind =
            |client: &mut Arc<Client>| lines.is_none_or(|lines| client.push(lines, bytes_max).is_err());
        let Some(client) = receiver.lock().take_if(is_behind) else { return false };
        client.kill();
        client.wake();
        true
    }
}

impl Monitors {
    /// Whether there is no monitor.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0
    }

    /// Adds a monitor, which receives every line from now on.
    pub fn join(self: &Arc<Self>, client: Arc<Client>) -> MonitorHandle {
        let client_id = client.id;
        self.clients.lock().push(client.clone());
        self.count.fetch_add(1, Ordering::Relaxed);
        MonitorHandle { monitors: self.clone(), client_id, receiver: Arc::new(Mutex::new(Some(client))) }
    }

    /// Sends a line, including its CRLF, to all monitors. Returns how many were disconnected because more than
    /// `bytes_max` would wait for them.
    pub fn feed(&self, line: &[u8], bytes_max: usize) -> usize {
        self.with_taps(|taps| taps.feed(line, bytes_max, clock::now_ns()));
        self.clients.lock().iter().filter(|client| client.push(line, bytes_max).is_err()).count()
    }

    /// Takes the lines that wait for a monitor on another node, and keeps further ones for some seconds. `None` if too many
    /// have waited.
    pub fn read_tap(&self, id: u64) -> Option<Vec<u8>> {
        self.with_taps(|taps| taps.read(id, clock::now_ns()))
    }

    fn with_taps<T>(&self, work: impl FnOnce(&mut Taps) -> T) -> T {
        let mut taps = self.taps.lock();
        let before = taps.count();
        let result = work(&mut taps);
        self.count.fetch_add(taps.count().wrapping_sub(before), Ordering::Relaxed);
        result
    }
}

impl Drop for MonitorHandle {
    fn drop(&mut self) {
        self.receiver.lock().take();
        self.monitors.clients.lock().retain(|client| client.id != self.client_id);
        self.monitors.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::resp::Version;

    use super::*;
    use crate::clients::Activity;
    use crate::clients::testing::{client, clients};

    #[test]
    fn each_monitor_gets_every_line_until_it_leaves() {
        let monitors = Arc::<Monitors>::default();
        assert!(monitors.is_empty());
        let clients = clients::<2>(Version::Resp2);
        let [first, second] = clients.each_ref().map(|client| monitors.join((*client).clone()));
        monitors.feed(b"+a\r\n", 100);
        monitors.feed(b"+b\r\n", 100);
        assert_eq!(clients[0].pushed(Activity::Reading).unwrap(), "+a|+b|");
        assert_eq!(clients[0].pushed(Activity::Reading), None);
        drop(first);
        monitors.feed(b"+c\r\n", 100);
        assert_eq!(clients[1].pushed(Activity::Reading).unwrap(), "+a|+b|+c|");
        drop(second);
        assert!(monitors.is_empty());
    }

    #[test]
    fn a_monitor_that_does_not_read_is_disconnected_once_and_bytes_being_written_count() {
        let monitors = Arc::<Monitors>::default();
        let client = client(Version::Resp2);
        let _monitor = monitors.join(client.clone());
        assert_eq!(monitors.feed(&[b'x'; 60], 100), 0);
        assert!(client.pushed(Activity::Reading).is_some());
        assert_eq!(monitors.feed(&[b'x'; 40], 100), 0);
        assert_eq!((client.output_bytes(), client.is_killed()), (100, false));
        assert_eq!(monitors.feed(b"x", 100), 1);
        assert!(client.is_killed());
        assert_eq!(monitors.feed(b"x", 100), 0);
    }
}
