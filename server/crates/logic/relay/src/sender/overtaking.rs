//! Decides whether a read may be answered on the client's node while earlier requests are open.
//!
//! The read may overtake the requests that a relayed read would: those on other slots, unless one may turn out to need any slot,
//! or is in the other part of a partly sharded database.

use carousel_cluster::SlotMask;
use carousel_cluster::planted::{Bug, is_planted};
use carousel_protocol::{Database, SlotId};

use super::{Sender, State};
use crate::order::{Parts, Reach, home_beside_spread_keys};

/// The slots of some requests, which include all open ones. An outdated summary allows less, never more.
#[derive(Default)]
pub(super) struct OpenSlots {
    slots: SlotMask,
    has_all: bool,
    parts: Parts,
    /// The ids of the requests that it covers.
    covered: std::ops::Range<usize>,
}

impl Sender {
    /// Whether a read of this slot may be executed now, and get its place after the replies of the open requests.
    #[inline]
    pub fn may_overtake(&mut self, slot: SlotId, database: Database) -> bool {
        self.entries.is_empty() || !self.has_open_on(slot, database)
    }

    fn has_open_on(&mut self, slot: SlotId, database: Database) -> bool {
        let end = self.first + self.entries.len();
        let open = self.open_slots.get_or_insert_default();
        // It starts again once half of its requests have ended, so each request is looked at about twice.
        if self.first - open.covered.start >= self.entries.len() {
            **open = OpenSlots { covered: self.first..self.first, ..OpenSlots::default() };
        }
        let new = self.entries.range(open.covered.end.saturating_sub(self.first)..);
        for entry in new.filter(|entry| !matches!(entry.state, State::Answered(_))) {
            if entry.traits.writes && is_planted(Bug::ReadOvertakesOwnWrite) {
                continue;
            }
            open.has_all |= entry.traits.may_widen;
            open.parts.add(Parts::of(&entry.reach, entry.traits.home));
            match &entry.reach {
                Reach::Slot(slot) => open.slots.insert(*slot),
                Reach::Slots(slots) => slots.iter().for_each(|slot| open.slots.insert(*slot)),
                Reach::Any => open.has_all = true,
                Reach::Message => {}
            }
        }
        open.covered.end = end;
        let parts = Parts::of(&Reach::Slot(slot), home_beside_spread_keys(database));
        open.has_all || open.slots.contains(slot) || parts.follows(open.parts)
    }
}
