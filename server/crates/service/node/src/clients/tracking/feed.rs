//! The keys that have changed on a shard lately. Other nodes read them for the tracking clients of their proxy ports.

use std::collections::VecDeque;

use carousel_protocol::SlotId;
use carousel_runtime::clock;
use carousel_runtime::random::random_bytes;

const BYTES_MAX: usize = 4 << 20;
const ENTRY_BYTES: usize = 48;
/// A feed that nobody has read for so long ends.
const UNREAD_NS_MAX: u64 = 10_000_000_000;

/// A reader's place: the feed, and how many keys it has had.
pub type FeedCursor = (u64, u64);

/// What follows a cursor.
pub struct Changes {
    /// Each with its author, or 0. `None` if they are not all known, so that any key may have changed.
    pub keys: Option<Vec<(SlotId, Vec<u8>, u64)>>,
    /// Where to go on.
    pub cursor: FeedCursor,
}

pub(super) struct Feed {
    id: u64,
    keys: VecDeque<(SlotId, Box<[u8]>, u64)>,
    /// The number of keys that it has dropped.
    first: u64,
    bytes: usize,
    read_ns: u64,
}

impl Feed {
    /// No earlier cursor is valid in it.
    pub(super) fn new() -> Self {
        Self {
            id: u64::from_le_bytes(random_bytes()),
            keys: VecDeque::new(),
            first: 0,
            bytes: 0,
            read_ns: clock::now_ns(),
        }
    }

    /// Makes all cursors invalid.
    pub(super) fn restart(&mut self) {
        *self = Self { read_ns: self.read_ns, ..Self::new() };
    }

    pub(super) fn push(&mut self, slot: SlotId, key: &[u8], author: u64) {
        self.keys.push_back((slot, key.into(), author));
        self.bytes += key.len() + ENTRY_BYTES;
        while let Some((_, dropped, _)) = self.keys.pop_front_if(|_| self.bytes > BYTES_MAX) {
            self.bytes -= dropped.len() + ENTRY_BYTES;
            self.first += 1;
        }
    }

    pub(super) fn read(&mut self, cursor: Option<FeedCursor>) -> Changes {
        self.read_ns = clock::now_ns();
        let end = self.first + self.keys.len() as u64;
        let from = cursor.filter(|(id, at)| *id == self.id && (self.first..=end).contains(at));
        let keys = from.map(|(_, at)| self.keys.range((at - self.first) as usize..));
        Changes {
            keys: keys.map(|keys| keys.map(|(slot, key, author)| (*slot, key.to_vec(), *author)).collect()),
            cursor: (self.id, end),
        }
    }

    pub(super) fn is_unread(&self) -> bool {
        clock::now_ns() > self.read_ns + UNREAD_NS_MAX
    }
}
