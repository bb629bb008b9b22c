//! A cut: the positions of all slots at one moment, at which no transaction is applied in part.
//!
//! A coordinator takes all shards through [`ROUNDS`]. A round begins when every shard has finished the one before.
//!
//! 1. **Drain.** No transaction across nodes begins, and no slot is handed over. Those under way end. Other writes go on.
//! 2. **Pause.** Writes wait, and each shard notes its positions. Reads go on.
//! 3. **Release.** Writes go on. A shard reports its positions only if nothing has changed since it paused.
//!
//! So all shards that report were paused at the end of the second round. The cut counts if they report every slot once.
//! A position may not be committed yet. A reader finds out, because the feed has only committed records.

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{Now, Tables};
use carousel_protocol::SlotId;
use carousel_protocol::feed::Positions;
use serde::{Deserialize, Serialize};

use super::Feed;
use super::flush_cut::FlushCuts;
use crate::context::Context;
use crate::slot::Serve;
use crate::{ShardConfig, Slots};

/// The steps of each round. All shards of a node finish a step before one of them begins the next.
pub const ROUNDS: [&[CutStep]; 3] =
    [&[CutStep::Drain], &[CutStep::Close, CutStep::AwaitLocks, CutStep::Pause], &[CutStep::Release]];

/// See the module.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CutStep {
    /// Waits until no key is held and no slot is being handed over.
    Drain,
    /// Stops writes from beginning.
    Close,
    /// Waits for the transactions that have locks. A script may still need locks on the node's other shards.
    AwaitLocks,
    /// Notes the positions.
    Pause,
    /// Ends the cut, at whatever step it is.
    Release,
}

/// One attempt to take a cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CutAttempt {
    /// A random number.
    pub id: u64,
    /// A shard ends the cut by itself at the first tick after this time without a step.
    pub patience_ns: u64,
}

/// A shard's answer to a step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CutAnswer {
    /// The step is done. Only `Release` has positions.
    Done(Positions),
    /// Repeat the step soon.
    Wait,
    /// The attempt has failed, for this reason.
    Failed(&'static str),
}

/// Joins the positions that the shards have reported.
///
/// # Errors
/// Why they are no cut.
pub fn join_positions(reports: &[Positions]) -> Result<Positions, String> {
    let all: Positions = reports.iter().flat_map(Positions::iter).collect();
    match SlotId::all().find(|slot| all.get(*slot).is_none()) {
        Some(slot) => Err(format!("slot {slot} is not served")),
        None if reports.iter().map(|report| report.iter().len()).sum::<usize>() > all.iter().len() => {
            Err("a slot has changed its primary".into())
        }
        None => Ok(all),
    }
}

/// The cuts that a shard takes part in: at most one for a backup, and those of flushes.
#[derive(Default)]
pub(crate) struct Cutting {
    /// Its id and its deadline.
    attempt: Option<(u64, u64)>,
    /// No write begins.
    is_closed: bool,
    /// Set while the shard is paused, and nothing has changed since.
    positions: Option<Positions>,
    pub(crate) flushes: FlushCuts,
}

impl Cutting {
    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed | self.flushes.is_closed()
    }

    /// Whether it takes part in a cut that is no flush.
    pub(crate) fn is_for_backup(&self) -> bool {
        self.attempt.is_some()
    }

    /// Ends that cut.
    pub(crate) fn end(&mut self) {
        *self = Self { flushes: std::mem::take(&mut self.flushes), ..Self::default() };
    }

    /// Whether transactions across nodes and hand-overs must not begin.
    #[inline]
    pub(crate) fn is_draining(&self) -> bool {
        self.attempt.is_some() || !self.flushes.is_empty()
    }

    /// Whether not even a transaction that has begun may lock a slot for writing.
    pub(crate) fn is_paused(&self) -> bool {
        self.positions.is_some()
    }

    /// A key or a slot's primary has changed.
    #[inline]
    pub(crate) fn note_change(&mut self) {
        if self.is_paused() && !is_planted(Bug::CutWithoutPause) {
            self.positions = None;
        }
    }

    pub(crate) fn close(&mut self) {
        self.is_closed = !is_planted(Bug::CutWithoutPause);
    }

    /// The positions of the pause, if they still count.
    pub(crate) fn take_positions(&mut self, cx: &Context<'_>, now: Now) -> Option<Positions> {
        let positions = self.positions.take();
        // With a lease, no other node has become the primary of these slots.
        let is_led = |positions: &Positions| {
            positions
                .iter()
                .all(|(slot, _)| cx.config.has_lease(now) && is_in_cut(cx.slots, cx.slots.index(slot)))
        };
        positions.filter(is_led)
    }

    /// Notes the positions.
    pub(crate) fn pause(&mut self, config: &ShardConfig, slots: &Slots, tables: &mut Tables, feed: &Feed) {
        let led = slots.ids().enumerate().filter(|(index, _)| is_in_cut(slots, *index));
        let positions =
            led.map(|(index, slot)| (slot, feed.position(config, slots, index, slots[index].last_seq)));
        self.positions = Some(positions.collect());
        // A read must not remove a key whose time has come.
        tables.keep_due(true);
    }

    /// Takes part in an attempt, or extends its deadline. Returns whether the attempt is new, or why it has failed.
    pub(crate) fn join(
        &mut self,
        now: Now,
        attempt: CutAttempt,
        step: CutStep,
    ) -> Result<bool, &'static str> {
        match self.attempt {
            Some((id, _)) if id == attempt.id => {}
            None if step == CutStep::Drain => {}
            None => return Err("a node has waited too long for the others"),
            Some(_) => return Err("another cut is being taken"),
        }
        Ok(self.attempt.replace((attempt.id, now.mono_ns.saturating_add(attempt.patience_ns))).is_none())
    }

    /// Whether the coordinator has been silent for too long.
    pub(crate) fn is_late(&self, now: Now) -> bool {
        self.attempt.is_some_and(|(_, until_ns)| now.mono_ns >= until_ns)
    }
}

pub(crate) fn is_drained(slots: &Slots, tables: &Tables) -> bool {
    let is_held = |slot| !matches!(slots.serve(slot), Serve::Elsewhere) && !is_planted(Bug::CutPastHeldKeys);
    !slots.serve.contains(&Serve::Frozen) && !tables.slots_with_held_keys().any(is_held)
}

fn is_in_cut(slots: &Slots, index: usize) -> bool {
    match slots.serve[index] {
        Serve::Leading | Serve::LeadingReadOnly | Serve::Locked => true,
        Serve::Waiting => slots[index].lead().is_some(),
        Serve::Frozen | Serve::Deposed | Serve::Elsewhere => false,
    }
}
