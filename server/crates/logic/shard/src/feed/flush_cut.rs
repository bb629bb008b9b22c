//! Gives a flush of all slots one moment, as a [cut](super::cut) does for a backup.
//!
//! The client's node takes all shards that lead slots through two steps, and then sends the flush:
//!
//! 1. **Drain.** No transaction across nodes begins, and no slot is handed over. Those under way end.
//! 2. **Close.** Reads and writes wait.
//!
//! A shard opens again as soon as it has flushed. Whatever it executes then comes after the flush everywhere, because the shards
//! that have not flushed yet execute nothing. A shard that has waited too long opens too, and the whole flush must begin again.
//!
//! Flushes need not wait for each other. A flush and a backup's cut do.

use std::collections::BTreeMap;

use carousel_commands::Now;
use serde::{Deserialize, Serialize};

/// A shard opens by itself at the first tick after this time without a step.
const PATIENCE_NS: u64 = 500_000_000;

/// Why a shard that is not closed for a flush refuses it.
pub const LAPSED: &str = "TRYAGAIN The primaries could not be paused together for the flush";

/// What the client's node asks of a shard before a flush. It is part of the peer protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FlushStep {
    /// Waits until no key is held and no slot is being handed over.
    Drain,
    /// Stops requests from beginning, and waits for the transactions that have locks.
    Close,
    /// Gives the attempt up.
    Release,
}

/// A shard's answer to a [`FlushStep`]. It is part of the peer protocol.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FlushAnswer {
    /// The step is done.
    Done,
    /// Repeat the step soon.
    Wait,
    /// The attempt has failed with this error. A later one may succeed.
    Failed(String),
    /// The flush gets this error.
    Refused(String),
}

/// The flushes that a shard takes part in.
#[derive(Default)]
pub(crate) struct FlushCuts {
    by_id: BTreeMap<u64, FlushCut>,
    /// One of them is closed.
    is_closed: bool,
}

struct FlushCut {
    until_ns: u64,
    is_closed: bool,
}

impl FlushCuts {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(crate) fn has(&self, id: u64) -> bool {
        self.by_id.contains_key(&id)
    }

    /// Takes part in a flush, or extends its deadline. A flush that has closed the shard stays so.
    pub(crate) fn join(&mut self, now: Now, id: u64, closes: bool) {
        let cut = self.by_id.entry(id).or_insert(FlushCut { until_ns: 0, is_closed: false });
        cut.until_ns = now.mono_ns + PATIENCE_NS;
        cut.is_closed |= closes;
        self.is_closed |= closes;
    }

    /// Returns whether the flush had closed the shard.
    pub(crate) fn end(&mut self, id: u64) -> bool {
        let ended = self.by_id.remove(&id);
        self.is_closed = self.by_id.values().any(|cut| cut.is_closed);
        ended.is_some_and(|cut| cut.is_closed)
    }

    /// A flush whose client's node has been silent for too long.
    pub(crate) fn late(&self, now: Now) -> Option<u64> {
        self.by_id.iter().find(|(_, cut)| now.mono_ns >= cut.until_ns).map(|(id, _)| *id)
    }
}
