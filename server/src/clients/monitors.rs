//! Clients that watch what all others ask: `MONITOR`.
//!
//! Whoever executes a command writes one line into the queue of each watcher, whose connection takes it from there.
//! While nobody watches, that is one look at a counter.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;

use super::registry::Client;

/// All watchers of a node.
#[derive(Default)]
pub struct Monitors {
    count: AtomicUsize,
    feeds: Mutex<Vec<Arc<Feed>>>,
}

/// What waits for one watcher.
pub struct Feed {
    client: Arc<Client>,
    lines: Mutex<Lines>,
    reader: AtomicWaker,
}

#[derive(Default)]
struct Lines {
    waiting: Vec<u8>,
    /// Bytes of those that were given out last, and are being sent.
    leaving: usize,
}

/// A watcher's place among the others; it leaves when this is dropped.
pub struct MonitorHandle {
    monitors: Arc<Monitors>,
    feed: Arc<Feed>,
}

impl Monitors {
    /// Does nobody watch?
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0
    }

    /// Enters a watcher, who gets every line from now on.
    pub fn join(self: &Arc<Self>, client: Arc<Client>) -> MonitorHandle {
        let feed = Arc::new(Feed { client, lines: Mutex::default(), reader: AtomicWaker::new() });
        self.lock().push(feed.clone());
        self.count.fetch_add(1, Ordering::Relaxed);
        MonitorHandle { monitors: self.clone(), feed }
    }

    /// Gives a line, complete with its ending, to all. Ends the connections of those who have not taken `bytes_max` already,
    /// and returns how many these are.
    pub fn feed(&self, line: &[u8], bytes_max: usize) -> usize {
        self.lock().iter().filter(|feed| !feed.push(line, bytes_max)).count()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Feed>>> {
        self.feeds.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Feed {
    /// False where the watcher has read so little that it is not to have more.
    fn push(&self, line: &[u8], bytes_max: usize) -> bool {
        if self.client.is_killed() {
            return true;
        }
        let mut lines = self.lock();
        let bytes = lines.leaving + lines.waiting.len() + line.len();
        if bytes > bytes_max {
            lines.waiting = Vec::new();
            // Its connection is in the middle of sending: that fails now.
            self.client.kill();
            tracing::warn!(client = %self.client.addr, bytes, "a client reads too little of what MONITOR shows: it is disconnected");
            return false;
        }
        lines.waiting.extend_from_slice(line);
        self.client.set_output(bytes);
        drop(lines);
        self.reader.wake();
        true
    }

    /// Ready with all lines that wait; those that it gave before have been sent. One task at a time may ask.
    pub fn poll_lines(&self, context: &Context<'_>) -> Poll<Vec<u8>> {
        self.reader.register(context.waker());
        let mut lines = self.lock();
        let leaving = std::mem::take(&mut lines.waiting);
        if leaving.len() != lines.leaving {
            lines.leaving = leaving.len();
            self.client.set_output(leaving.len());
        }
        if leaving.is_empty() { Poll::Pending } else { Poll::Ready(leaving) }
    }

    fn lock(&self) -> MutexGuard<'_, Lines> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MonitorHandle {
    /// What waits for this watcher.
    pub fn feed(&self) -> &Arc<Feed> {
        &self.feed
    }
}

impl Drop for MonitorHandle {
    fn drop(&mut self) {
        self.monitors.lock().retain(|feed| !Arc::ptr_eq(feed, &self.feed));
        self.monitors.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::task::Waker;

    use carousel_protocol::ShardId;

    use super::*;
    use crate::Now;
    use crate::clients::registry::{ClientHandle, ClientRegistry};

    fn client() -> ClientHandle {
        let addr: SocketAddr = "10.0.0.1:5000".parse().unwrap();
        let now = Now { mono_ns: 0, unix_ms: 1000, unix_us_part: 0 };
        Arc::<ClientRegistry>::default().register(addr, addr, ShardId(0), now)
    }

    #[test]
    fn each_watcher_gets_every_line_until_it_leaves() {
        let monitors = Arc::<Monitors>::default();
        assert!(monitors.is_empty());
        let context = Context::from_waker(Waker::noop());
        let clients = [client(), client()];
        let [first, second] = clients.each_ref().map(|client| monitors.join((*client).clone()));
        monitors.feed(b"+a\r\n", 100);
        monitors.feed(b"+b\r\n", 100);
        assert_eq!(first.feed().poll_lines(&context), Poll::Ready(b"+a\r\n+b\r\n".to_vec()));
        assert_eq!(first.feed().poll_lines(&context), Poll::Pending);
        drop(first);
        monitors.feed(b"+c\r\n", 100);
        assert_eq!(second.feed().poll_lines(&context), Poll::Ready(b"+a\r\n+b\r\n+c\r\n".to_vec()));
        drop(second);
        assert!(monitors.is_empty());
    }

    #[test]
    fn a_watcher_that_does_not_read_is_ended_once_and_what_is_being_sent_counts() {
        let monitors = Arc::<Monitors>::default();
        let (client, context) = (client(), Context::from_waker(Waker::noop()));
        let watcher = monitors.join(client.clone());
        assert_eq!(monitors.feed(&[b'x'; 60], 100), 0);
        assert!(watcher.feed().poll_lines(&context).is_ready());
        assert_eq!(monitors.feed(&[b'x'; 40], 100), 0);
        assert_eq!((client.output_bytes(), client.is_killed()), (100, false));
        assert_eq!(monitors.feed(b"x", 100), 1);
        assert!(client.is_killed());
        assert_eq!(monitors.feed(b"x", 100), 0);
    }
}
