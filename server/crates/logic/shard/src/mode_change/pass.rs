//! The driver's side of the steps that go through slots independently: measuring and sweeping.

use std::collections::{BTreeSet, VecDeque};

use carousel_cluster::SlotMask;
use carousel_cluster::config::{ClusterState, ModeChange};
use carousel_protocol::prefixes::{Division, Rules};
use carousel_protocol::{Database, SlotId};

use super::{Cursor, Progress, Round, Step, Task};

/// The slots of one round. Nearly all of them take no time, or delete a whole table at once.
const ROUND_SLOTS: usize = 512;

/// Sends one kind of step to some slots, until each is done.
pub struct Pass {
    step: Step,
    open: VecDeque<(SlotId, Cursor)>,
}

/// The homes of some databases that have a piece, and the other slots of some.
pub(super) fn slots_of(
    state: &ClusterState,
    has_home: impl Fn(Division) -> bool,
    has_others: impl Fn(Division) -> bool,
) -> SlotMask {
    let mut divisions = state.databases.change.as_ref().map(ModeChange::divisions).unwrap_or_default().0;
    divisions.retain(|_, it| !it.split.piece().is_empty());
    let chosen = |has: &dyn Fn(Division) -> bool| {
        Vec::from_iter(divisions.values().filter(|it| has(**it)).map(|it| it.split))
    };
    // Thousands of empty databases may have the same piece.
    let pieces: BTreeSet<_> =
        chosen(&has_others).iter().map(|split| (split.piece().start, split.piece().end)).collect();
    let others = pieces.into_iter().flat_map(|(start, end)| start..end).filter_map(SlotId::new);
    chosen(&has_home).iter().map(|split| split.home).chain(others).collect()
}

impl Pass {
    fn new(step: Step, slots: impl Iterator<Item = SlotId>) -> Self {
        Self { step, open: slots.map(|slot| (slot, Cursor::default())).collect() }
    }

    /// Measures the keys that the `rules` move in a database. With `tags_of`, it measures the hash tags of that slot.
    pub fn measuring(
        state: &ClusterState,
        (database, rules): (Database, Rules),
        tags_of: Option<SlotId>,
    ) -> Self {
        let (database, from) = (state.databases.route(database), Cursor::default());
        // The layout that the keys would have if all moved.
        let moving = match database.layout() {
            Some((home, 0, own)) if own.narrow() == rules.wide() => {
                database.with_frontier(home, SlotId::COUNT)
            }
            Some((home, frontier, _)) => database.with_frontier(home, frontier),
            None => database,
        };
        let naturals = SlotId::all().filter(|slot| tags_of.is_none_or(|only| only == *slot));
        let slots: SlotMask = naturals.map(|slot| moving.place(slot)).collect();
        let task = match rules.has_prefixes() {
            true => Task::MeasureMoving { database, tags_of, from, rules },
            false => Task::Measure { database, tags_of, from },
        };
        Self::new(Step::of(state, task), slots.iter())
    }

    /// Deletes the strays of the present piece. A source may have no stray, and still a count of them.
    pub fn sweeping(state: &ClusterState) -> Self {
        let slots = slots_of(
            state,
            |_| true,
            |it| !it.split.has_strays_at_home() || it.has_staying_keys_outside_home(),
        );
        Self::new(Step::of(state, Task::Sweep { from: Cursor::default() }), slots.iter())
    }

    /// The slots that are not done.
    pub fn open_slots(&self) -> SlotMask {
        self.open.iter().map(|(slot, _)| *slot).collect()
    }

    /// `None` when all slots are done. The driver must deliver every step of a round before it asks for the next.
    pub fn next_round(&mut self) -> Option<Round> {
        let step_from = |(slot, cursor)| {
            let mut step = self.step.clone();
            if let Task::Measure { from, .. } | Task::MeasureMoving { from, .. } | Task::Sweep { from } =
                &mut step.task
            {
                *from = cursor;
            }
            (slot, step)
        };
        let count = self.open.len().min(ROUND_SLOTS);
        (count > 0).then(|| self.open.drain(..count).map(step_from).collect())
    }

    /// Takes a slot's answer.
    pub fn receive(&mut self, slot: SlotId, progress: &Progress) {
        if let Progress::Measured { next: Some(cursor), .. } | Progress::Swept(Some(cursor)) = progress {
            self.open.push_front((slot, *cursor));
        }
    }
}
