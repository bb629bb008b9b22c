//! Transactions over several shards, as `execute::transaction` runs them: lock, run, commit and unlock. Other steps come between
//! any two shards' parts.

use std::collections::BTreeMap;

use carousel_commands::Now;
use carousel_protocol::{ShardId, SlotId};
use carousel_shard::transaction::Borrower;
use carousel_shard::{CommitWait, CommitWaitState, LockRequest};
use carousel_wal::transactions::TransactionId;

use super::commands::{command_across, command_on, slots};
use super::history::{Known, Seen};
use super::life::{Order, World};
use super::seat::{Died, Seat};

/// How many there are at a time at most.
const MAX: usize = 3;

/// A transaction that has its locks.
pub struct Running {
    id: TransactionId,
    known: Known,
    slots: BTreeMap<usize, Vec<SlotId>>,
    /// Shards that have not done the present part.
    left: Vec<usize>,
    part: Part,
    holds: BTreeMap<usize, CommitWait>,
    /// It keeps its slots until its logs are written, as on a cluster's member.
    keeps_locks: bool,
    /// Otherwise, its number once it has run and written.
    number: Option<u64>,
    seen: Seen,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Run,
    Commit,
    Unlock,
}

impl World {
    /// Begins one, or goes on with one.
    pub(super) fn transaction(&mut self, seats: &mut [Seat]) -> Result<(), Died> {
        if self.running.is_empty() || self.running.len() < MAX && self.rng.one_in(6) {
            self.begin_transaction(seats);
            return Ok(());
        }
        let which = self.rng.index(self.running.len());
        let mut running = self.running.swap_remove(which);
        if running.left.is_empty() && !self.next_part(seats, &mut running) {
            self.running.push(running);
            return Ok(());
        }
        let shard = running.left.swap_remove(self.rng.index(running.left.len()));
        match running.part {
            Part::Run if self.rng.one_in(3) => self.run_borrowed(seats, &mut running, shard),
            Part::Run => self.run_part(seats, &mut running, shard),
            Part::Commit => {
                let wrote: Vec<_> = self
                    .history
                    .written_by(running.known)
                    .into_iter()
                    .map(|shard| ShardId(shard as u16))
                    .collect();
                let hold = seats[shard].core.transactions().commit(running.id, &wrote, running.number);
                running.holds.insert(shard, hold);
                self.history.commit(running.known, shard, &running.slots[&shard]);
                running.seen.extend(self.history.seen(running.slots[&shard].iter().copied()));
                if !running.keeps_locks {
                    self.unlock(&mut seats[shard], running.id);
                }
            }
            Part::Unlock => self.unlock(&mut seats[shard], running.id),
        }
        if running.left.is_empty()
            && running.part == if running.keeps_locks { Part::Unlock } else { Part::Commit }
        {
            self.replies.push((running.holds.into_iter().collect(), running.seen));
            self.counts.transactions += 1;
            let id = running.id.number;
            self.say(format_args!("transaction {id} of shard {} is over", running.id.shard.0));
        } else {
            self.running.push(running);
        }
        if self.rng.one_in(2) { self.end_turn(seats, shard) } else { Ok(()) }
    }

    fn unlock(&self, seat: &mut Seat, id: TransactionId) {
        if self.order == Order::SettleAtUnlock {
            let position = seat.core.log_position();
            seat.core.log().settle_before(position);
        }
        seat.core.transactions().unlock(id);
    }

    fn begin_transaction(&mut self, seats: &mut [Seat]) {
        let count = seats.len() as u16;
        let all = self.rng.one_in(12);
        let mut wanted = slots();
        self.rng.shuffle(&mut wanted);
        if !all {
            wanted.truncate(self.rng.between(2, 4) as usize);
        }
        let mut by_shard: BTreeMap<usize, Vec<SlotId>> = BTreeMap::new();
        for slot in wanted {
            by_shard.entry(ShardId::of_slot(slot, count).index()).or_default().push(slot);
        }
        if by_shard.len() == 1 && count > 1 {
            return;
        }
        let coordinator = self.rng.index(seats.len());
        let id = seats[coordinator].core.new_transaction();
        for (shard, slots) in &by_shard {
            let wants = if all { LockRequest::All } else { LockRequest::Slots(slots.clone()) };
            if seats[*shard].core.transactions().try_lock(id, &wants, true) != Ok(true) {
                seats.iter_mut().for_each(|seat| seat.core.transactions().unlock(id));
                return;
            }
        }
        let known = self.history.begin();
        let left = by_shard.keys().copied().collect();
        self.running.push(Running {
            id,
            known,
            slots: by_shard,
            left,
            part: Part::Run,
            holds: BTreeMap::new(),
            keeps_locks: self.rng.one_in(4) || self.order == Order::UnlockEarly,
            number: None,
            seen: Seen::new(),
        });
    }

    /// Goes on to the next part, unless that has to wait.
    fn next_part(&mut self, seats: &[Seat], running: &mut Running) -> bool {
        running.left = running.slots.keys().copied().collect();
        match running.part {
            Part::Run => {
                running.part = Part::Commit;
                if !self.history.written_by(running.known).is_empty() {
                    running.left.iter().for_each(|shard| self.history.wrote(running.known, *shard));
                    let count = running.left.len() as u16;
                    running.number = (!running.keeps_locks).then(|| self.board.begin(count));
                }
            }
            Part::Commit => {
                let is_released = |(shard, hold): (&usize, &CommitWait)| {
                    seats[*shard].core.hold_state(*hold) == CommitWaitState::Released
                };
                if !running.holds.iter().all(is_released) && self.order != Order::UnlockEarly {
                    running.left.clear();
                    return false;
                }
                running.part = Part::Unlock;
            }
            Part::Unlock => unreachable!("it is over then"),
        }
        true
    }

    /// Some commands on a shard's keys.
    fn run_part(&mut self, seats: &mut [Seat], running: &mut Running, shard: usize) {
        let now = self.now();
        let seat = &mut seats[shard];
        for _ in 0..self.rng.between(0, 3) {
            let slot = self.rng.pick(&running.slots[&shard]);
            let command = command_on(&mut self.rng, self.unix_ms, slot);
            let room = std::cell::RefCell::new(&mut seat.log);
            let (_, wrote) = seat.core.act(running.id, |core| {
                let mut reply = Vec::new();
                let room = |bytes: usize| room.borrow_mut().reserve(bytes).map_err(|_| "MISCONF no room");
                let _ = core.execute(now, command.request(), &mut reply, room);
            });
            if wrote {
                self.history.wrote(running.known, shard);
            }
        }
        self.history.note(super::state::states_of(&seat.core), Some(running.known));
        if self.rng.one_in(3) {
            running.left.push(shard);
        }
    }

    /// A command on a slot of this shard and on another one, with borrowed tables.
    fn run_borrowed(&mut self, seats: &mut [Seat], running: &mut Running, shard: usize) {
        let now = self.now();
        let own = self.rng.pick(&running.slots[&shard]);
        let others = running.slots.iter().flat_map(|(shard, slots)| slots.iter().map(|slot| (*shard, *slot)));
        let other = self.rng.pick(&others.filter(|(_, slot)| *slot != own).collect::<Vec<_>>());
        let command = command_across(&mut self.rng, [own, other.1]);
        let mut borrower = Borrower::new(&seats[0].core);
        let parts = if other.0 == shard {
            vec![(shard, vec![own, other.1])]
        } else {
            vec![(shard, vec![own]), (other.0, vec![other.1])]
        };
        let lend = |(shard, slots): (usize, Vec<SlotId>)| {
            let (loan, _) = seats[shard].core.act(running.id, |core| {
                core.transactions().lend(now, command.request(), slots, &mut borrower)
            });
            (shard, loan.expect("the slots are locked"))
        };
        let loans: Vec<_> = parts.into_iter().map(lend).collect();
        borrower.execute(now, command.request(), &mut Vec::new(), &|_| Ok(()));
        for (shard, loan) in loans {
            let core = &mut seats[shard].core;
            if core.act(running.id, |core| core.transactions().take_back(now, loan, &mut borrower)).1 {
                self.history.wrote(running.known, shard);
            }
            self.history.note(super::state::states_of(core), Some(running.known));
        }
        self.counts.loans += 1;
        running.left.push(shard);
    }

    /// The present time.
    pub(super) fn now(&self) -> Now {
        Now { mono_ns: self.passed_ms * 1_000_000, unix_ms: self.unix_ms, unix_us_part: 0 }
    }
}
