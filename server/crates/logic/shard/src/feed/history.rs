//! Whether a reader's position is part of this source's history. If not, the source has lost writes that the reader has.
//!
//! In a cluster, the [name of the epoch](carousel_cluster::config::Timelines) and the slot's epoch history say so. A lone node has no epochs,
//! so it keeps a list of its own starts.

use std::sync::Arc;

use carousel_protocol::feed::Positions;
use carousel_protocol::{Epoch, NodeId, Position, SlotId};
use serde::{Deserialize, Serialize};

use super::Feed;
use crate::context::Context;
use crate::{ShardConfig, Slots};

/// The epochs of lone nodes are Unix times in microseconds, and above those of any cluster.
const LONE_EPOCH_MIN: Epoch = Epoch(1 << 50);
/// Each backlog of a process has another epoch, because a node without a log counts no changes between two backlogs.
const EPOCHS_PER_START: u64 = 1 << 16;
/// The starts that are kept, and those of them that have found other seqs than the next. An older position counts as lost.
const STARTS_MAX: usize = 4096;
const STARTS_WITH_SEQS_MAX: usize = 16;

/// The latest starts of a lone node, oldest first.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct LoneHistory(Vec<Start>);

#[derive(Clone, Serialize, Deserialize)]
struct Start {
    first_epoch: Epoch,
    /// The process before it may have had changes that were neither saved nor counted, or is not listed any more.
    has_lost: bool,
    /// The seq that it found in each slot, as encoded [`Positions`]. Empty if the next start has found the same.
    seqs: Vec<u8>,
}

impl LoneHistory {
    /// Whether no start is known.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a start that has found the slots at these positions.
    pub fn begin(&mut self, unix_us: u64, found: &Positions, has_lost: bool) {
        let unused = self.0.last().map_or(LONE_EPOCH_MIN.0, |last| last.first_epoch.0 + EPOCHS_PER_START);
        let seqs = found.encode();
        self.0
            .last_mut()
            .filter(|last| last.seqs == seqs)
            .into_iter()
            .for_each(|last| last.seqs = Vec::new());
        self.0.push(Start { first_epoch: Epoch(unix_us.max(unused)), has_lost, seqs });
        while self.0.len() > STARTS_MAX
            || self.0.iter().filter(|start| !start.seqs.is_empty()).count() > STARTS_WITH_SEQS_MAX
        {
            self.0.remove(0);
            self.0[0].has_lost = true;
        }
    }

    /// The epoch of this process' backlog with that number.
    pub(super) fn epoch(&self, backlog: u64) -> Option<Epoch> {
        self.0.last().map(|start| Epoch(start.first_epoch.0 + backlog % EPOCHS_PER_START))
    }

    /// The slots whose positions are of a process that never ran on this data, or beyond what a later start has found.
    fn lost(
        &self,
        positions: impl Iterator<Item = (SlotId, Position)>,
    ) -> impl Iterator<Item = (SlotId, Position)> {
        let mut found = vec![None; self.0.len()];
        positions.filter(move |(slot, position)| {
            let next = self.0.partition_point(|start| start.first_epoch <= position.epoch);
            let is_foreign = self.0[..next]
                .last()
                .is_some_and(|start| position.epoch.0 >= start.first_epoch.0 + EPOCHS_PER_START);
            is_foreign
                || self.0.iter().zip(&mut found).skip(next).any(|(start, found)| {
                    let found =
                        found.get_or_insert_with(|| Positions::decode(&start.seqs).unwrap_or_default());
                    start.has_lost || found.get(*slot).is_some_and(|found| found.seq < position.seq)
                })
        })
    }
}

/// What a shard knows of its node's time as a lone node.
#[derive(Default)]
pub(crate) struct LoneFeeds {
    pub(super) history: Arc<LoneHistory>,
    /// How many backlogs this shard has begun.
    pub(super) count: u64,
}

impl Feed {
    /// Must be called before a feed starts.
    pub(crate) fn set_lone_history(&mut self, history: Arc<LoneHistory>) {
        self.lone.history = history;
    }

    /// Those of a reader's positions that this shard can judge, and the lost ones among them. `source` is where the reader has them from.
    pub(super) fn judge(
        &self,
        cx: &Context<'_>,
        positions: &Positions,
        source: Option<NodeId>,
        has_lease: bool,
    ) -> (Positions, Positions) {
        let own = positions.iter().filter(|(slot, _)| cx.slots.own_index(*slot).is_some());
        let former = cx
            .config
            .cluster()
            .and_then(|state| source.filter(|id| state.former_ids.contains(id)).map(|id| (id, state)));
        let judged: Positions = match former {
            // Only the former lone node knows its starts. Without it, nobody can rule a loss out.
            Some((id, state)) if !state.members.contains_key(&id) => {
                return (own.clone().collect(), own.collect());
            }
            Some((id, _)) => own.filter(|_| id == cx.config.options.me).collect(),
            // Without a lease, a successor may have written what the reader has.
            None => own.filter(|(slot, _)| has_lease && cx.slots.leads(*slot)).collect(),
        };
        let knows_starts = former.is_some() || cx.config.cluster().is_none();
        let of_lone = judged.iter().filter(|(_, position)| knows_starts && position.epoch >= LONE_EPOCH_MIN);
        let of_cluster = judged
            .iter()
            .filter(|(slot, position)| !self.is_in_epochs(cx.config, cx.slots, *slot, *position));
        let lost = self.lone.history.lost(of_lone).chain(of_cluster).collect();
        (judged, lost)
    }

    fn is_in_epochs(
        &self,
        config: &ShardConfig,
        slots: &Slots,
        slot: SlotId,
        Position { epoch: name, seq }: Position,
    ) -> bool {
        let Some((state, copy)) = config.cluster().zip(slots.slot(slot).replication.as_ref()) else {
            // A cluster's reader finds the directory of the lone node again.
            return name >= LONE_EPOCH_MIN || self.lone.history.is_empty();
        };
        if name >= LONE_EPOCH_MIN {
            return config.loss_epoch(slot) == Epoch(0);
        }
        state.timelines.epoch(name).is_some_and(|epoch| match copy.history.epoch_at(seq) {
            // The slot's history does not go back so far.
            Epoch(0) => seq.0 == 0 || config.loss_epoch(slot) <= epoch,
            own => own == epoch && seq <= slots.slot(slot).last_seq,
        })
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::Seq;

    use super::*;

    fn at(epoch: Epoch, seq: u64) -> (SlotId, Position) {
        (SlotId::new(7).unwrap(), Position { epoch, seq: Seq(seq) })
    }

    fn start(history: &mut LoneHistory, second: u64, seq: u64, has_lost: bool) -> Epoch {
        history.begin(
            LONE_EPOCH_MIN.0 + second * 1_000_000,
            &[at(Epoch(0), seq)].into_iter().collect(),
            has_lost,
        );
        history.epoch(1).unwrap()
    }

    #[test]
    fn a_lone_node_knows_which_positions_it_has_lost() {
        let is_lost =
            |history: &LoneHistory, epoch, seq| history.lost([at(epoch, seq)].into_iter()).count() == 1;
        let mut history = LoneHistory::default();
        let first = start(&mut history, 1, 0, false);
        let undone = start(&mut history.clone(), 2, 5, false);
        let second = start(&mut history, 3, 5, false);
        assert!(start(&mut history, 0, 90, false) > second, "although the clock has gone back");
        assert!(!is_lost(&history, first, 5) && !is_lost(&history, second, 90));
        assert!(is_lost(&history, first, 6), "although the slot has passed that seq again");
        assert!(is_lost(&history, undone, 5), "it ran on another copy of the directory");
        (4..40).for_each(|second| _ = start(&mut history, second, 90, false));
        assert!(
            is_lost(&history, undone, 5) && !is_lost(&history, second, 90),
            "a crash loop changes nothing"
        );
        let mut unsaved = history.clone();
        start(&mut unsaved, 40, 90, true);
        assert!(is_lost(&unsaved, second, 1));
        (91..110).for_each(|second| _ = start(&mut history, second, second, false));
        assert!(is_lost(&history, second, 1) && !is_lost(&history, history.epoch(0).unwrap(), 99));
    }
}
