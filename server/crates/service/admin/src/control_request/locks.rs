//! The arguments of `CAROUSEL LOCKS [cursor] [COUNT n]`.

use carousel_protocol::SlotId;
use carousel_protocol::locks::PAGE_COUNT_MAX;
use carousel_shard::command::User;
use carousel_store::ScanPosition;

/// Where a listing of locks goes on: a slot in the upper bits, and a position in its coordination state. It names no key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct LockCursor(u64);

impl LockCursor {
    /// The cursor at a position of a slot.
    pub fn at(slot: SlotId, position: ScanPosition) -> Self {
        Self(u64::from(slot.get()) << ScanPosition::BITS | position.get())
    }

    /// The cursor that [`Self::number`] has returned. `None` if the number names no slot.
    pub fn of_number(number: u64) -> Option<Self> {
        (number >> ScanPosition::BITS < u64::from(SlotId::COUNT)).then_some(Self(number))
    }

    /// What clients and other nodes get.
    pub fn number(self) -> u64 {
        self.0
    }

    /// Where the listing starts in a slot. `None` if the cursor is past that slot.
    pub fn start_in(self, slot: SlotId) -> Option<ScanPosition> {
        ScanPosition::new(self.0.saturating_sub(Self::at(slot, ScanPosition::START).0))
    }
}

/// A request for one page of locks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocksRequest {
    /// Where the page starts.
    pub cursor: LockCursor,
    /// A shard stops when it has found so many.
    pub count: usize,
    /// The page has only the locks whose keys this user may read.
    pub user: User,
}

impl LocksRequest {
    /// The first page, of the default size and with all keys.
    pub const FIRST: Self = Self { cursor: LockCursor(0), count: 100, user: User::Unlimited };

    pub(super) fn parse(mut words: &[String]) -> Result<Self, String> {
        let mut request = Self::FIRST;
        if let [before @ .., option, count] = words
            && option.eq_ignore_ascii_case("COUNT")
        {
            let count = count.parse().ok().filter(|count| (1..=PAGE_COUNT_MAX).contains(count));
            request.count = count.ok_or(format!("ERR the count is a number from 1 to {PAGE_COUNT_MAX}"))?;
            words = before;
        }
        match words {
            [] => {}
            [cursor] => {
                request.cursor =
                    cursor.parse().ok().and_then(LockCursor::of_number).ok_or("ERR invalid cursor")?;
            }
            _ => return Err("ERR syntax error".into()),
        }
        Ok(request)
    }
}
