//! Repairs a big copy that has *diverged*: after the *fork*, it has *surplus* records which its primary lacks. See decision 73.
//!
//! 1. The replica reads those records from its log, and names the keys that they have changed.
//! 2. The primary [reads its own records](super::catch_up) after the fork, and sends their effects on all other keys. Then it walks
//!    those keys. Both travel as the parts of a transfer.
//! 3. The replica only logs the parts, so its copy counts for recoveries meanwhile. At the end it [loads](super::loading) them
//!    into that copy.
//!
//! Where that cannot be exact, or would cost more, the copy gets a whole transfer.

use std::collections::BTreeMap;
use std::sync::Arc;

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{EffectIter, ITEM_COST};
use carousel_protocol::{Position, Seq};
use carousel_wal::RecordKind;
use carousel_wal::slot_read::{SlotRead, SlotRecords, Start};

use super::catch_up::{SEARCHED_SIZES, is_on_history, queue_catch_up};
use super::source::queue_transfer;
use super::target::transfer_began;
use super::{LogRead, ReadPurpose, Walk, is_big};
use crate::context::Context;
use crate::history::EpochHistory;
use crate::key_set::KeySet;
use crate::message::{Surplus, ToPrimary, ToReplica};
use crate::replication::{Primary, Replica};
use crate::slot::{FollowerId, FollowerState};
use crate::turn::Asker;

/// The keys of a surplus travel in one frame. Each counts with its name and [`ITEM_COST`].
const KEYS_COST_MAX: usize = 8 << 20;

/// Asks a diverged follower for its surplus, or queues a transfer if the slot is small.
pub(crate) fn ask_for_surplus(cx: &mut Context<'_>, primary: &mut Primary, to: FollowerId) {
    let is_worth_it = is_big(cx.config, cx.tables, cx.tables.full_bytes_of(to.slot));
    let Some(follower) = cx.slots.follower_mut(to).filter(|follower| follower.member && is_worth_it) else {
        return queue_transfer(cx, primary, to);
    };
    follower.state = FollowerState::Diverged;
    let state = cx.slots.slot(to.slot);
    let history = state.replication.as_ref().expect("it has a follower").history.clone();
    let position = Position { epoch: history.last_epoch(), seq: state.last_seq };
    ToReplica::Diverged { slot: to.slot, attach: to.attach, position, history }
        .encode(&mut primary.peers[to.peer].out);
}

/// Takes the answer to [`ask_for_surplus`].
pub(crate) fn take_surplus(
    cx: &mut Context<'_>,
    primary: &mut Primary,
    from: FollowerId,
    surplus: Option<Box<Surplus>>,
) {
    let Some(follower) =
        cx.slots.follower_mut(from).filter(|follower| follower.state == FollowerState::Diverged)
    else {
        return;
    };
    follower.state = FollowerState::WaitsForTransfer;
    let state = cx.slots.slot(from.slot);
    let history = &state.replication.as_ref().expect("it has a follower").history;
    match surplus.filter(|surplus| history.contains(surplus.fork, state.last_seq)) {
        Some(surplus) => {
            queue_catch_up(cx, primary, from, surplus.fork.seq, Some(Walk::of_keys(surplus.keys).into()))
        }
        None => queue_transfer(cx, primary, from),
    }
}

/// A replica's searches of its log for surplus records. Each has one read under way.
#[derive(Default)]
pub(crate) struct SurplusSearches(BTreeMap<Asker, Search>);

struct Search {
    surplus: Surplus,
    /// The last record whose keys it has.
    seen: Seq,
    keys_cost: usize,
}

impl SurplusSearches {
    /// Begins a search, given the history and the last seq of the primary. The asker's attachment is the copy's.
    pub(crate) fn begin(
        &mut self,
        cx: &mut Context<'_>,
        replica: &mut Replica,
        asker: Asker,
        history: &EpochHistory,
        last_seq: Seq,
    ) {
        let state = cx.slots.slot(asker.slot);
        let copy = state.replication.as_ref().filter(|copy| copy.complete && cx.config.options.log);
        let Some(fork) = copy.and_then(|copy| copy.history.fork(state.last_seq, history, last_seq)) else {
            return answer(cx, replica, asker, None);
        };
        let search =
            Search { surplus: Surplus { fork, keys: KeySet::default() }, seen: fork.seq, keys_cost: 0 };
        let start = Start::Within(SEARCHED_SIZES * cx.tables.full_bytes_of(asker.slot) as u64);
        self.read_on(cx, asker, search, start);
    }

    /// Takes what a read has found, which is `None` if it has failed.
    pub(crate) fn take_read(
        &mut self,
        cx: &mut Context<'_>,
        replica: &mut Replica,
        asker: Asker,
        read: &SlotRead,
        found: Option<&SlotRecords>,
    ) {
        let Some(mut search) = self.0.remove(&asker) else { return };
        let state = cx.slots.slot(asker.slot);
        // While the attachment lasts, the copy gets no record.
        let copy = state
            .replication
            .as_ref()
            .filter(|copy| copy.link.is_some_and(|own| (own.link, own.attach) == (asker.link, asker.attach)));
        let Some((copy, found)) = copy.zip(found) else { return answer(cx, replica, asker, None) };
        if search.add_keys(found, &copy.history, state.last_seq).is_none() {
            answer(cx, replica, asker, None);
        } else if search.seen == state.last_seq {
            answer(cx, replica, asker, Some(search.surplus));
        } else if found.next < read.end && Start::At(found.next) != read.start {
            self.read_on(cx, asker, search, Start::At(found.next));
        } else {
            answer(cx, replica, asker, None);
        }
    }

    fn read_on(&mut self, cx: &mut Context<'_>, asker: Asker, search: Search, start: Start) {
        let read = SlotRead {
            first_seqs: Arc::new([(asker.slot, search.seen.next())].into()),
            start,
            end: cx.turn.log_end(cx.config),
            bytes: cx.config.options.limits.window_bytes,
        };
        cx.turn.log_reads.push(LogRead { read, purpose: ReadPurpose::Surplus(asker) });
        self.0.insert(asker, search);
    }
}

impl Search {
    /// Adds the keys of the next surplus records. `None` if they are too many, or a record has changed keys that it does not name.
    fn add_keys(&mut self, found: &SlotRecords, history: &EpochHistory, last_seq: Seq) -> Option<()> {
        for (header, payload, _) in found.iter() {
            if header.seq != self.seen.next() || !is_on_history(&header, history, last_seq) {
                continue;
            }
            self.seen = header.seq;
            for effect in EffectIter::new(if header.kind == RecordKind::Effects { payload } else { &[] }) {
                let (database, effect) = effect.ok()?;
                if effect.key().is_none() && !is_planted(Bug::RewindPastFlush) {
                    return None;
                }
                let names = if is_planted(Bug::RewindMissesNewName) { 1 } else { usize::MAX };
                for (database, key) in effect.written_keys(database).take(names) {
                    if self.surplus.keys.insert(database, key) {
                        self.keys_cost += key.len() + ITEM_COST;
                    }
                }
                if self.keys_cost > KEYS_COST_MAX {
                    return None;
                }
            }
        }
        Some(())
    }
}

fn answer(
    cx: &mut Context<'_>,
    replica: &mut Replica,
    Asker { slot, link, attach }: Asker,
    surplus: Option<Surplus>,
) {
    if let Some(surplus) = &surplus {
        transfer_began(cx, link, slot, attach, Some(surplus.keys.clone()));
    }
    replica.answer(link, &ToPrimary::Surplus { slot, attach, surplus: surplus.map(Box::new) });
}
