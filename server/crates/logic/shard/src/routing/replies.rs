//! What replies and keyspace events wait for, and the receipts of replies.

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{EffectIter, KeyEvent, Now, take_removal_events};
use carousel_protocol::SlotId;

use crate::events::PendingEvent;
use crate::receipts::{Inquiry, LongRead, NextRecord, Replies, Settled, Stamp};
use crate::replication::confirm::is_confirmed;
use crate::slots::is_listed;
use crate::view::Upkeep;
use crate::{CommitWait, CommitWaitState, Membership, Refusal, Shard};

impl Upkeep<'_> {
    /// Forgets old receipts. To be called every few dozen milliseconds.
    pub fn tick_receipts(&mut self, now: Now) {
        self.0.receipts.tick(now.mono_ns, self.0.config.options.limits.tail_bytes);
    }
}

impl Shard {
    /// Keeps the events of a write that is being executed until it is committed.
    pub fn queue_events(&mut self, events: Vec<KeyEvent>) {
        // Keys that expired before the write come first.
        self.queue_removal_events();
        self.turn.news |= !events.is_empty();

        let transaction = self.locks.acting().filter(|transaction| self.locks.holds_lock(transaction));
        let undoable = self.undoable.as_ref().map_or(0, |undoable| undoable.number);
        self.events.push(&self.slots, transaction, undoable, events);
    }

    /// Queues the events of keys that have expired or been evicted between commands.
    #[inline]
    pub(crate) fn queue_removal_events(&mut self) {
        if self.effects.has_changes() {
            let events = take_removal_events(&mut self.effects, &self.tables);
            self.queue_events(events);
        }
    }

    /// Takes the events whose writes are committed. Must be called between commands.
    pub fn take_committed_events(&mut self) -> Vec<KeyEvent> {
        let mut events = std::mem::take(&mut self.events);
        let committed = events.take_committed(|pending| self.event_state(pending));
        self.events = events;
        committed
    }

    fn event_state(&self, pending: &mut PendingEvent) -> CommitWaitState {
        let slot = pending.event.slot;
        if pending.wait.is_none() && self.slot(slot).reign() != pending.reign {
            return CommitWaitState::Lost;
        }
        self.hold_state(*pending.wait.get_or_insert_with(|| match self.config.standing {
            Membership::Member { .. } => self.slots.commit_hold_of(slot),
            Membership::Lone | Membership::Reserved { .. } => self.hold_of_seen(&[slot]),
        }))
    }

    /// Runs `execute`, which executes one command. If that has a stamp and changes anything, its record gets a receipt.
    ///
    /// # Errors
    /// Those of `execute` and of [`crate::Slots::admit_stamp`].
    #[inline]
    pub fn with_stamp<T>(
        &mut self,
        slot: SlotId,
        mut stamp: Option<&mut Stamp>,
        execute: impl FnOnce(&mut Self) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        if let Some(stamp) = &mut stamp {
            self.slots.admit_stamp(slot, stamp)?;
            self.receipts.swap_stamp(stamp.ticket, stamp);
        }
        let result = execute(self);
        if let Some(stamp) = stamp {
            self.receipts.swap_stamp(None, stamp);
        }
        result
    }

    /// Adds a receipt to the record of a transaction.
    pub fn record_stamp(&mut self, slot: SlotId, stamp: &mut Stamp, replies: Replies<'_>) {
        let has_long_replies = !(replies.reads.is_empty() && stamp.receipt.is_empty());
        let count_kept = || self.effects.groups().flat_map(|(_, payload)| EffectIter::new(payload)).count();
        let takes_references =
            has_long_replies && self.config.is_member() && replies.effect_count == Some(count_kept() as u64);
        let record = NextRecord { effects: &mut self.effects, slot, takes_references };
        self.receipts.record_stamp(record, stamp, replies);
    }

    /// Executes a read again, for a receipt. `None` if one of its keys belongs to another slot now.
    fn repeat_read(&mut self, now: Now, slot: SlotId, read: &LongRead) -> Option<Vec<u8>> {
        let command = read.command();
        let is_in_slot = read.keys().all(|key| self.tables.modes.slot_of(command.database, key) == slot);
        if !is_in_slot || !self.effects.is_empty() {
            return None;
        }
        let mut reply = Vec::new();
        self.execute_on_copy(now, command.request(slot, read.version()), &mut reply);
        Some(reply)
    }

    /// Answers inquiries of one origin about different slots. An answer holds once its wait is released.
    /// `None` for a slot that is not served here.
    pub fn settle(&mut self, now: Now, inquiries: &[Inquiry]) -> Vec<Option<(Settled, CommitWait)>> {
        let can_answer = |inquiry: &&Inquiry| {
            self.tables.local_slots().has(inquiry.slot)
                && self.admit(inquiry.slot, false).is_ok()
                && self.slot(inquiry.slot).lead().is_some_and(|lead| lead.epoch >= inquiry.epoch)
        };
        let mut served: Vec<_> = inquiries.iter().filter(can_answer).collect();
        served.sort_by_key(|inquiry| inquiry.slot);
        let mut answers = self.receipts.find(now.mono_ns, &served);
        for (inquiry, answer) in served.iter().zip(&mut answers) {
            for (_, reply) in &mut answer.replies {
                LongRead::resolve(reply, |read| self.repeat_read(now, inquiry.slot, read));
            }
        }
        if is_planted(Bug::ResendExecuted) {
            answers.iter_mut().for_each(|answer| answer.replies.clear());
        }
        let answer = |inquiry: &Inquiry| {
            let index = served.binary_search_by_key(&inquiry.slot, |one| one.slot).ok()?;
            Some((std::mem::take(&mut answers[index]), self.slots.commit_hold_of(inquiry.slot)))
        };
        inquiries.iter().map(answer).collect()
    }

    /// The slots whose keys `KEYS` and `SCAN` see.
    pub(crate) fn listed_slots(&self) -> impl Iterator<Item = SlotId> {
        self.tables.slots().filter(|slot| is_listed(self.serve(*slot), self.slot(*slot)))
    }

    /// What a member's reply waits for that may have seen any slot: for each that is led here and has anything uncommitted. Without a
    /// lease, also for the confirmation of each.
    pub(crate) fn holds_of_open(&self) -> Vec<CommitWait> {
        let open =
            self.listed_slots().filter(|slot| self.config.lease.has_expired || self.slots.is_open(*slot));
        let holds = open.map(|slot| self.slots.hold_of(&self.config, slot));
        holds.filter(|hold| *hold != CommitWait::None).collect()
    }

    /// What a reply waits for that may have seen any slot.
    pub fn holds_of_all(&self) -> Vec<CommitWait> {
        if self.config.is_member() { self.holds_of_open() } else { vec![self.hold_of_seen(&[])] }
    }

    /// What has become of a hold.
    #[inline]
    pub fn hold_state(&self, hold: CommitWait) -> CommitWaitState {
        match hold {
            CommitWait::None => CommitWaitState::Released,
            CommitWait::Turn(turn) if turn < self.turn.durable => CommitWaitState::Released,
            CommitWait::AllLogs { iterations, number }
                if iterations <= self.turn.durable && self.other_logs.is_logged(number) =>
            {
                CommitWaitState::Released
            }
            CommitWait::Turn(_) | CommitWait::AllLogs { .. } if self.turn.has_lost_log() => {
                CommitWaitState::Unlogged
            }
            CommitWait::Turn(_) | CommitWait::AllLogs { .. } => CommitWaitState::Held,
            CommitWait::Confirm { slot, seq, reign, round } => {
                let replication = self.slot(slot).replication.as_ref().filter(|now| now.reign == reign);
                match replication.and_then(|replication| replication.lead.as_ref()) {
                    None => CommitWaitState::Lost,
                    Some(lead) if !is_confirmed(&self.config, lead, round, None) => CommitWaitState::Held,
                    Some(_) => self.hold_state(CommitWait::Commit { slot, seq, reign }),
                }
            }
            CommitWait::Copies { slot, seq, reign, round, copies, is_early } => {
                let committed = self.hold_state(match round {
                    0 => CommitWait::Commit { slot, seq, reign },
                    _ => CommitWait::Confirm { slot, seq, reign, round },
                });
                self.primary.copies_hold_state(
                    &self.config,
                    &self.slots,
                    (slot, seq, reign),
                    copies,
                    is_early,
                    committed,
                )
            }
            CommitWait::Commit { slot, seq, reign } => {
                self.slots.commit_state(&self.config, &self.turn, slot, seq, reign)
            }
        }
    }

    /// The commit wait, on a lone node, of a reply that read these slots. No slots means any slot. If the slots are
    /// durable there is no wait, so a slow sync delays only the clients that read its data.
    #[inline]
    pub(crate) fn hold_of_seen(&self, slots: &[SlotId]) -> CommitWait {
        let own = match self.turn.hold_of_turn() {
            CommitWait::None => CommitWait::None,
            _ if !slots.is_empty() && slots.iter().all(|slot| self.slot(*slot).is_settled()) => {
                CommitWait::None
            }
            wait => wait,
        };
        if self.other_logs.is_any() {
            own.and_other_logs(self.other_logs.pending_commit(&self.slots, slots))
        } else {
            own
        }
    }

    /// Without a lease, starts the rounds that replies about these slots will wait for.
    #[inline]
    pub(crate) fn confirm_without_lease(&mut self, slots: &[SlotId]) {
        if self.config.lease.has_expired {
            slots.iter().for_each(|slot| self.primary.start_round(&mut self.slots, *slot, false));
        }
    }
}
