//! Reads at a replica, on committed state only.
//!
//! At R = 1 the replica answers from what it has. At R >= 2 it first probes the primary, which replies with its commit
//! position once R copies have confirmed it (`confirm`). The reply follows all earlier records on the link, so the
//! replica then has everything that was committed when the read arrived. One probe serves all reads of the slot that
//! arrived before it.

use carousel_commands::Now;
use carousel_protocol::SlotId;

use super::confirm::Probe;
use super::{Replica, ToPrimary};
use crate::context::Context;
use crate::slot::{LinkId, Probing, Role, Serve};
use crate::{Consistency, ShardConfig, Slots};

/// A probe without a reply is repeated after this time: a primary drops probes while it does not serve.
const PROBE_AGAIN_NS: u64 = 20_000_000;

impl Replica {
    /// The primary's wall clock, if a probe made since `arrived_ns` has been answered. Otherwise makes sure that one is
    /// on its way.
    pub(crate) fn probe(
        &mut self,
        slots: &mut Slots,
        now: Now,
        slot: SlotId,
        copies: u8,
        arrived_ns: u64,
    ) -> Option<u64> {
        let index = slots.index(slot);
        let replication = slots[index].replication_mut();
        let attached = replication.link?;
        let stamp_ns = now.mono_ns;
        match replication.probing.iter_mut().find(|probing| probing.copies == copies) {
            Some(Probing { answered: Some((answered_ns, unix_ms)), .. }) if *answered_ns >= arrived_ns => {
                return Some(*unix_ms);
            }
            Some(probing) if probing.sent_ns >= arrived_ns && stamp_ns < probing.sent_ns + PROBE_AGAIN_NS => {
                return None;
            }
            Some(probing) => probing.sent_ns = stamp_ns,
            None => replication.probing.push(Probing { copies, sent_ns: stamp_ns, answered: None }),
        }
        let probe = Probe { attach: attached.attach, stamp_ns, copies };
        self.answer(attached.link, &ToPrimary::Probe { slot, probe });
        None
    }
}

/// The R with which this replica would answer a read of the slot; `None` if the read takes the ordinary path.
pub(crate) fn replica_read_quorum(
    config: &ShardConfig,
    slots: &Slots,
    now: Now,
    slot: SlotId,
    consistency: Consistency,
) -> Option<usize> {
    if !consistency.reads_at_replicas || slots.serve(slot) != Serve::Elsewhere || !config.active() {
        return None;
    }
    let state = config.cluster()?;
    let replication = slots.slot(slot).replication.as_ref()?;
    if replication.role != Role::Replica || !replication.is_committed {
        return None;
    }
    debug_assert!(replication.complete && !replication.is_loading, "only a complete copy in memory is read");
    let by_default = || Some(state.read_quorum_of(state.slots.run_of(slot)?.replicas.len()));
    let copies = consistency.read_quorum.map(usize::from).or_else(by_default)?;
    let is_readable = match copies {
        1 => consistency.accepts_any_age || config.lease.allows_eventual_reads(now),
        _ => replication.link.is_some(),
    };
    is_readable.then_some(copies)
}

pub(crate) fn probe_answered(cx: &mut Context<'_>, link: LinkId, slot: SlotId, probe: Probe, unix_ms: u64) {
    let Some(index) = cx.slots.attached_index(link, slot) else { return };
    let replication = cx.slots[index].replication_mut();
    if replication.link.is_some_and(|attached| attached.attach == probe.attach)
        && let Some(probing) = replication.probing.iter_mut().find(|probing| probing.copies == probe.copies)
    {
        probing.answered = probing.answered.max(Some((probe.stamp_ns, unix_ms)));
        cx.turn.news = true;
    }
}
