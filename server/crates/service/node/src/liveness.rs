//! Whether the node's shards are running, busy or hung, and how much longer requests wait because some shard is busy.
//!
//! The control thread judges the shards (`carousel_control::healing::monitor`). See `docs/decisions/0050-a-busy-shard-uses-the-processor.md`.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use carousel_protocol::{NodeId, ShardId};
use carousel_runtime::clock::{self, ThreadClock};
use parking_lot::Mutex;

/// A write of this size to a log or a link may take long without using the processor.
pub const LONG_WRITE_BYTES: usize = 8 << 20;
/// The time that a disk gets for such a write: 50 MB/s.
const DISK_NS_PER_BYTE: u64 = 20;
/// For how long a report of a busy node, or of a long write to a link, counts.
const REPORT_NS: u64 = 500_000_000;

pub struct Liveness {
    shards: Box<[ShardLiveness]>,
    /// Until when a long record counts as being sent.
    sending_until_ns: AtomicU64,
    /// Until when each of the other nodes counts as busy.
    busy_peers: Mutex<BTreeMap<NodeId, u64>>,
    excused_ns: AtomicU64,
}

#[derive(Default)]
pub struct ShardLiveness {
    clock: OnceLock<ThreadClock>,
    writing_until_ns: AtomicU64,
    dozing_until_ns: AtomicU64,
    stalled_ns: AtomicU64,
    is_hung: AtomicBool,
}

impl Liveness {
    pub(crate) fn new(shard_count: u16) -> Self {
        Self {
            shards: (0..shard_count).map(|_| ShardLiveness::default()).collect(),
            sending_until_ns: AtomicU64::new(0),
            busy_peers: Mutex::default(),
            excused_ns: AtomicU64::new(0),
        }
    }

    pub fn shards(&self) -> &[ShardLiveness] {
        &self.shards
    }

    pub fn shard(&self, id: ShardId) -> &ShardLiveness {
        &self.shards[id.index()]
    }

    /// Notes that a link is carrying a long record.
    pub fn note_long_send(&self) {
        self.sending_until_ns.store(clock::now_ns() + REPORT_NS, Ordering::Relaxed);
    }

    /// Notes another node's report that one of its shards is busy.
    pub fn note_busy_peer(&self, node: NodeId) {
        self.busy_peers.lock().insert(node, clock::now_ns() + REPORT_NS);
    }

    pub fn is_peer_busy(&self, node: NodeId) -> bool {
        self.busy_peers.lock().get(&node).is_some_and(|until_ns| clock::now_ns() < *until_ns)
    }

    /// Whether replies may be late because of a long record or another node's busy shard.
    pub fn waits_for_others(&self) -> bool {
        let now_ns = clock::now_ns();
        let mut peers = self.busy_peers.lock();
        peers.retain(|_, until_ns| now_ns < *until_ns);
        !peers.is_empty() || now_ns < self.sending_until_ns.load(Ordering::Relaxed)
    }

    /// The time since the start that does not count for the timeouts of requests.
    #[inline]
    pub fn excused_ns(&self) -> u64 {
        self.excused_ns.load(Ordering::Relaxed)
    }

    pub fn excuse(&self, time: Duration) {
        self.excused_ns.fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
    }
}

impl ShardLiveness {
    /// The shard's thread calls this when it starts.
    pub fn watch_this_thread(&self) {
        self.clock.get_or_init(ThreadClock::of_this_thread);
    }

    /// The processor time that the shard's thread has used.
    #[inline]
    pub fn processor_time(&self) -> Duration {
        self.clock.get().and_then(|clock| clock.used()).unwrap_or_default()
    }

    /// Notes that the shard is about to append so many bytes to its log. That write, or the next ones, may wait for the disk.
    #[inline]
    pub fn note_log_write(&self, bytes: usize) {
        if bytes >= LONG_WRITE_BYTES {
            let until_ns = clock::now_ns() + bytes as u64 * DISK_NS_PER_BYTE;
            self.writing_until_ns.fetch_max(until_ns, Ordering::Relaxed);
        }
    }

    /// Whether the disk may still be busy with a long write.
    pub fn is_writing(&self) -> bool {
        clock::now_ns() < self.writing_until_ns.load(Ordering::Relaxed)
    }

    /// Notes that the shard is idle, and will not tick for this long.
    pub fn doze(&self, time: Duration) {
        self.dozing_until_ns.store(clock::now_ns() + time.as_nanos() as u64, Ordering::Relaxed);
    }

    pub fn end_doze(&self) {
        self.dozing_until_ns.store(0, Ordering::Relaxed);
    }

    #[inline]
    pub fn is_dozing(&self) -> bool {
        let until_ns = self.dozing_until_ns.load(Ordering::Relaxed);
        until_ns > 0 && clock::now_ns() < until_ns
    }

    /// For how long the shard's event loop has stood still.
    pub fn stalled_for(&self) -> Duration {
        Duration::from_nanos(self.stalled_ns.load(Ordering::Relaxed))
    }

    /// Whether it stands still without working, or for longer than `busy-timeout`.
    pub fn is_hung(&self) -> bool {
        self.is_hung.load(Ordering::Relaxed)
    }

    pub fn set_verdict(&self, stalled_for: Duration, is_hung: bool) {
        self.stalled_ns.store(stalled_for.as_nanos() as u64, Ordering::Relaxed);
        self.is_hung.store(is_hung, Ordering::Relaxed);
    }
}
