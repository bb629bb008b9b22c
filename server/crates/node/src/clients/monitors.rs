//! Clients that have sent `MONITOR`.
//!
//! The thread that executes a command adds one line to the push queue of each monitor. Without monitors, that costs
//! one atomic load.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::Client;

/// All monitors of a node.
#[derive(Default)]
pub struct Monitors {
    count: AtomicUsize,
    clients: Mutex<Vec<Arc<Client>>>,
}

/// Keeps a client among the monitors until it is dropped.
pub struct MonitorHandle {
    monitors: Arc<Monitors>,
    client_id: u64,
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
        self.clients.lock().push(client);
        self.count.fetch_add(1, Ordering::Relaxed);
        MonitorHandle { monitors: self.clone(), client_id }
    }

    /// Sends a line, including its CRLF, to all monitors. Returns how many were disconnected because more than
    /// `bytes_max` would wait for them.
    pub fn feed(&self, line: &[u8], bytes_max: usize) -> usize {
        self.clients.lock().iter().filter(|client| client.push(line, bytes_max).is_err()).count()
    }
}

impl Drop for MonitorHandle {
    fn drop(&mut self) {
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
