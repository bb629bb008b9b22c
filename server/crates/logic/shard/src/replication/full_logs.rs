//! Keeps the reserves of full replicas for deletions.
//!
//! A replica cannot refuse a record. So it reports a full log, and a primary that needs it for its write quorum refuses the writes that it
//! would refuse on a full disk of its own.

use carousel_protocol::SlotId;

use super::{Primary, Replica, ToPrimary};
use crate::slot::PeerIndex;
use crate::{ShardConfig, Slots};

impl Replica {
    pub(crate) fn report_log_space(&mut self, is_full: bool) {
        for (_, link) in self.links_mut().filter(|(_, link)| link.knows_of_full_log != is_full) {
            link.knows_of_full_log = is_full;
            ToPrimary::LogFull(is_full).encode(&mut link.out);
        }
    }
}

impl Primary {
    pub(crate) fn set_log_full(&mut self, peer: PeerIndex, is_full: bool) {
        if is_full {
            self.full_logs.insert(peer);
        } else {
            self.full_logs.remove(&peer);
        }
    }

    /// Whether any replica has reported a full log.
    pub fn has_full_logs(&self) -> bool {
        !self.full_logs.is_empty()
    }

    /// Whether a write to the slot can commit only with a replica whose log is full.
    #[inline]
    pub(crate) fn needs_full_log(&self, config: &ShardConfig, slots: &Slots, slot: SlotId) -> bool {
        if self.full_logs.is_empty() {
            return false;
        }
        let Some(lead) = slots.slot(slot).lead() else { return false };
        let full = lead.in_step().filter(|follower| self.full_logs.contains(&follower.peer)).count();
        full > 0 && lead.copies_in_step() - full < config.write_quorum_of(lead.set.len())
    }
}
