//! Requests of connections that choose their own quorums (`CLIENT QUORUM`, `READONLY`).
//!
//! A connection's W only decides when its own replies leave. The commit position always follows the slot's W.

use carousel_protocol::SlotId;

use crate::route::NO_REPLICAS;
use crate::{CommitWait, Refusal, Slots};

/// The quorums that a connection has chosen for a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Consistency {
    /// Copies that must hold a write before its reply leaves; `None` for the slot's W.
    pub write_quorum: Option<u8>,
    /// Copies that a read at a replica consults; `None` for the cluster's R.
    pub read_quorum: Option<u8>,
    /// Replicas answer reads.
    pub reads_at_replicas: bool,
    /// The connection has asked for R = 1 itself, so such reads go on however long the node is cut off.
    pub accepts_any_age: bool,
    /// A monotonic time by which the request had arrived. A strong read at a replica must see all writes from before then.
    pub arrived_ns: u64,
}

impl Consistency {
    /// Whether requests take the ordinary path.
    #[inline]
    pub fn is_plain(self) -> bool {
        self.write_quorum.is_none() && !self.reads_at_replicas
    }
}

impl CommitWait {
    /// The same hold, which also waits for a connection's W if that is above the slot's.
    pub fn at_least(self, write_quorum: Option<u8>) -> Self {
        match (self, write_quorum) {
            (Self::Commit { slot, seq, reign }, Some(copies)) => {
                Self::Copies { slot, seq, reign, round: 0, copies, is_early: false }
            }
            (Self::Confirm { slot, seq, reign, round }, Some(copies)) => {
                Self::Copies { slot, seq, reign, round, copies, is_early: false }
            }
            (other, _) => other,
        }
    }
}

/// Refuses a write that cannot get onto `copies` copies.
pub(crate) fn admit_write_quorum(slots: &Slots, slot: SlotId, copies: u8) -> Result<(), Refusal> {
    let Some(lead) = slots.slot(slot).lead().filter(|_| slots.leads(slot)) else { return Ok(()) };
    if usize::from(copies) > lead.set.len() {
        return Err(too_few_copies("write", copies.into(), slot, lead.set.len()));
    }
    match usize::from(copies) > lead.copies_in_step() {
        true => Err(Refusal::Park(NO_REPLICAS.into())),
        false => Ok(()),
    }
}

/// The error for a connection's quorum that is above the size of the slot's set.
pub fn too_few_copies(kind: &str, quorum: usize, slot: SlotId, copies: usize) -> Refusal {
    Refusal::Answer(format!(
        "ERR this connection's {kind} quorum is {quorum}, but slot {slot} has {copies} copies: lower it with CLIENT QUORUM"
    ))
}
