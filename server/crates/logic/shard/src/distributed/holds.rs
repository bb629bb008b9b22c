//! Keeps other requests away from the keys that transactions hold.
//!
//! A command that names its keys waits only for those. Anything else, such as a script or the end of a session, waits
//! until its slot has no held key. New transactions let it go first, or overlapping ones would starve it.

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{Tables, check_uses_only_its_key, looks_up_keys};
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::Argv;
use carousel_protocol::{Database, SlotId};

use super::Participation;
use super::message::TxnId;
use super::stored::{HOLDS, load};
use crate::{Refusal, Slots};

/// A waiting request asks again on every tick, so its mark need not last longer than this.
const AWAITED_TICKS: u8 = 2;

impl Participation {
    #[inline(never)]
    pub(crate) fn admit_keys_slowly(
        &self,
        tables: &Tables,
        spec: &CommandSpec,
        (slot, database): (SlotId, Database),
        argv: Argv<'_>,
    ) -> Result<(), Refusal> {
        if spec.keys.is_one() && !tables.has_held_keys(slot)
            || is_planted(Bug::ReadPastIntent) && !spec.flags.contains(Flags::WRITE)
        {
            return Ok(());
        }
        match spec.id {
            // These read no value.
            CommandId::CoOpen | CommandId::CoPing | CommandId::CoWatch | CommandId::ClusterScan => {
                return Ok(());
            }
            CommandId::CoLock | CommandId::CoUnlock | CommandId::CoPut => {}
            // In a home these are requests on one slot.
            CommandId::FlushDb
            | CommandId::Keys
            | CommandId::DbSize
            | CommandId::Scan
            | CommandId::RandomKey
                if database.lasting_home().is_some() =>
            {
                return self.admit_whole(tables, slot);
            }
            CommandId::Sort | CommandId::SortRo if looks_up_keys(spec, argv) => {
                return self.admit_whole(tables, slot);
            }
            _ if check_uses_only_its_key(spec, argv).is_err() => return self.admit_whole(tables, slot),
            _ => {}
        }
        let is_held = |index| {
            let key = argv.get(index);
            let slot = database.slot_of(argv.get(index));
            tables.local_slots().has(slot) && holder_of_key(tables, slot, key).is_some()
        };
        if spec.key_indices(argv).any(is_held) { Err(Refusal::Held) } else { Ok(()) }
    }

    /// Admits a request that may use any key of the slot, as far as held keys are concerned.
    #[inline]
    pub(crate) fn admit_whole(&self, tables: &Tables, slot: SlotId) -> Result<(), Refusal> {
        if !tables.has_held_keys(slot) {
            return Ok(());
        }
        self.awaited.borrow_mut().insert(slot, AWAITED_TICKS);
        Err(Refusal::Held)
    }

    /// As [`Self::admit_whole`], for all slots that are served here.
    pub(crate) fn admit_all_whole(&self, slots: &Slots, tables: &Tables) -> Result<(), Refusal> {
        if !tables.slots_with_held_keys().any(|slot| slots.leads(slot)) {
            return Ok(());
        }
        self.all_awaited.set(AWAITED_TICKS);
        Err(Refusal::Held)
    }

    /// Whether a new transaction must let a waiting request have the slot first.
    pub(super) fn must_give_way(&self, tables: &Tables, slot: SlotId) -> bool {
        self.all_awaited.get() > 0 || self.awaited.borrow().contains_key(&slot) && tables.has_held_keys(slot)
    }

    pub(super) fn age_awaited_slots(&mut self) {
        self.all_awaited.update(|ticks| ticks.saturating_sub(1));
        self.awaited.get_mut().retain(|_, ticks| {
            *ticks -= 1;
            *ticks > 0
        });
    }
}

pub(crate) fn holder_of_key(tables: &Tables, slot: SlotId, key: &[u8]) -> Option<TxnId> {
    load(tables, slot, HOLDS, key)
}
