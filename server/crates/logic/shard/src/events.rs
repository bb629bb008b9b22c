//! Keyspace events that wait until their writes are committed.
//!
//! An event waits for the same things as the reply to its write: for the end of its transaction, which gives its slots
//! back only when every shard has logged it, and then for the log or for W copies. If the write may have been lost, the
//! event is dropped. The events of one slot stay in order, and a slot that cannot commit delays no other slot.

use std::collections::{BTreeMap, BTreeSet};

use carousel_commands::KeyEvent;
use carousel_wal::transactions::TransactionId;

use crate::transaction::Locks;
use crate::{CommitWait, CommitWaitState, Slots};

/// While a shard's events take this much memory, further ones are dropped.
const EVENT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The events of a shard that have not been published.
#[derive(Default)]
pub struct EventQueue {
    /// Those that wait for the log or for replicas.
    pending: Vec<PendingEvent>,
    /// Those of transactions that still hold their slots.
    held: BTreeMap<TransactionId, Vec<PendingEvent>>,
    bytes: usize,
    dropped: u64,
}

pub(crate) struct PendingEvent {
    pub(crate) event: KeyEvent,
    /// The leadership term of its slot when it happened.
    pub(crate) reign: u32,
    /// Set at the first check, when its write has become a record.
    pub(crate) wait: Option<CommitWait>,
    /// The number by which it can be [withdrawn](EventQueue::withdraw), or 0.
    undoable: u64,
}

impl PendingEvent {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.event.key().len()
    }
}

impl EventQueue {
    /// Adds events. Those of a `transaction` wait for its end.
    pub(crate) fn push(
        &mut self,
        slots: &Slots,
        transaction: Option<TransactionId>,
        undoable: u64,
        events: Vec<KeyEvent>,
    ) {
        for event in events {
            let pending = PendingEvent { reign: slots.slot(event.slot).reign(), event, wait: None, undoable };

            if self.bytes >= EVENT_BYTES_MAX {
                self.dropped += 1;
                continue;
            }
            self.bytes += pending.bytes();
            match transaction {
                Some(transaction) => self.held.entry(transaction).or_default().push(pending),
                None => self.pending.push(pending),
            }
        }
    }

    /// A transaction has locked slots. It may be a script that has written to them already, so their latest events
    /// wait for its end.
    pub(crate) fn hold(&mut self, slots: &Slots, locks: &Locks, transaction: TransactionId) {
        if self.pending.is_empty() {
            return;
        }
        let checked = self.pending.partition_point(|pending| pending.wait.is_some());
        for pending in self.pending.split_off(checked) {
            if locks.holder_of(slots, pending.event.slot) == Some(transaction) {
                self.held.entry(transaction).or_default().push(pending);
            } else {
                self.pending.push(pending);
            }
        }
    }

    /// Drops the events of changes that have been undone.
    pub(crate) fn withdraw(&mut self, undoable: u64) {
        for events in self.held.values_mut().chain([&mut self.pending]) {
            for pending in events.extract_if(.., |pending| pending.undoable == undoable) {
                self.bytes -= pending.bytes();
            }
        }
    }

    /// A transaction has given its slots back.
    pub(crate) fn release(&mut self, transaction: TransactionId) {
        self.pending.extend(self.held.remove(&transaction).unwrap_or_default());
    }

    /// Takes the events that are released and follow no waiting one of their slot, and drops the lost ones.
    pub(crate) fn take_committed(
        &mut self,
        state_of: impl Fn(&mut PendingEvent) -> CommitWaitState,
    ) -> Vec<KeyEvent> {
        let mut committed = Vec::new();
        let mut stalled_slots = BTreeSet::new();
        for mut pending in std::mem::take(&mut self.pending) {
            let state = state_of(&mut pending);
            let slot = pending.event.slot;
            let is_released = state == CommitWaitState::Released;
            if state == CommitWaitState::Held || is_released && stalled_slots.contains(&slot) {
                stalled_slots.insert(slot);
                self.pending.push(pending);
                continue;
            }
            self.bytes -= pending.bytes();
            if is_released {
                committed.push(pending.event);
            }
        }
        committed
    }

    /// Whether events wait for their commit.
    pub fn has_pending_events(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether it has neither events nor a count of dropped ones.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.dropped == 0
    }

    /// How many events were dropped for lack of memory since the last call.
    pub fn take_dropped_events(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }
}

#[cfg(test)]
mod tests {

    use carousel_commands::Now;

    use super::*;
    use crate::Shard;
    use crate::testing::{NOW, lock_slot_of, lone_shard, run, write_log};

    fn shard_with(classes: &str) -> Shard {
        let mut shard = lone_shard();
        shard.effects.set_event_classes(classes.parse().unwrap());
        shard
    }

    /// The committed events, each as `name key`.
    fn committed(shard: &mut Shard) -> String {
        let mut lines = Vec::new();
        for event in shard.take_committed_events() {
            event.messages(shard.effects.event_classes(), |channel, payload| {
                let name = str::from_utf8(channel).unwrap().rsplit(':').next().unwrap();
                lines.push(format!("{name} {}", str::from_utf8(payload).unwrap()));
            });
        }
        lines.join(", ")
    }

    #[test]
    fn commands_have_the_events_of_redis() {
        let mut shard = shard_with("EA");
        for (command, events) in [
            ("SET a 1 EX 100", "set a, expire a"),
            ("SET a 2 KEEPTTL", "set a"),
            ("SET a 3 NX", ""),
            ("MSET b 1 b 2", "set b, set b"),
            ("INCR a", "incrby a"),
            ("PERSIST a", "persist a"),
            ("RENAME a b", "rename_from a, rename_to b"),
            ("COPY b c", "copy_to c"),
            ("EXPIRE c -1", "del c"),
            ("DEL a b", "del b"),
            ("RPUSH l 1 2", "rpush l"),
            ("LMOVE l m LEFT RIGHT", "rpush m, lpop l"),
            ("LMPOP 2 none l RIGHT", "rpop l, del l"),
            ("SADD s 1", "sadd s"),
            ("SADD s 1", ""),
            ("SUNIONSTORE t s", "sunionstore t"),
            ("SINTERSTORE t s none", "del t"),
            ("ZADD z NX INCR 1 a", "zincr z"),
            ("HSETEX h EX 10 FIELDS 1 f v", "hset h, hexpire h"),
            ("HEXPIRE h 0 FIELDS 1 f", "hdel h, del h"),
            ("XGROUP CREATE x g 0 MKSTREAM", "xgroup-create x"),
            ("XADD x MAXLEN 0 1 f v", "xadd x, xtrim x"),
            ("XREADGROUP GROUP g c STREAMS x >", "xgroup-createconsumer x"),
            ("FLUSHALL", ""),
        ] {
            assert!(!run(&mut shard, command).starts_with('-'), "{command}");
            write_log(&mut shard);
            assert_eq!(committed(&mut shard), events, "{command}");
        }
    }

    #[test]
    fn only_the_enabled_classes_have_events() {
        let mut shard = shard_with("Enmx");
        ["SET a 1", "SET a 2 PX 1", "MGET a b"].into_iter().for_each(|line| drop(run(&mut shard, line)));
        while shard.expire(Now { unix_ms: NOW.unix_ms + 2, ..NOW }, 100) {}
        write_log(&mut shard);
        assert_eq!(committed(&mut shard), "new a, keymiss b, expired a");
    }

    #[test]
    fn a_command_without_a_rule_sends_its_name_in_the_class_of_its_group() {
        for (classes, events) in [
            ("E$", "append a"),
            ("El", "linsert l"),
            ("Es", "sunionstore t"),
            ("Eh", "hincrby h"),
            ("Ez", "zunionstore y"),
            ("Et", "xsetid x"),
        ] {
            let mut shard = lone_shard();
            for line in ["RPUSH l 1", "SADD s 1", "ZADD z 1 a", "XADD x 1 f v"] {
                run(&mut shard, line);
            }
            shard.effects.set_event_classes(classes.parse().unwrap());
            for line in [
                "APPEND a 1",
                "LINSERT l BEFORE 1 0",
                "SUNIONSTORE t s",
                "HINCRBY h f 1",
                "ZUNIONSTORE y 1 z",
                "XSETID x 2",
            ] {
                run(&mut shard, line);
            }
            write_log(&mut shard);
            assert_eq!(committed(&mut shard), events);
        }
    }

    #[test]
    fn a_write_just_before_a_lock_waits_for_that_transaction() {
        let mut shard = shard_with("EA");
        run(&mut shard, "MSET a 1 b 1");
        let transaction = lock_slot_of(&mut shard, b"a");
        write_log(&mut shard);
        assert_eq!(committed(&mut shard), "set b");
        shard.transactions().unlock(transaction);
        assert_eq!(committed(&mut shard), "set a");
    }

    #[test]
    fn events_beyond_the_limit_are_dropped_and_counted() {
        let mut shard = shard_with("EA");
        run(&mut shard, &format!("MSET {} 1 a 1 b 1", "k".repeat(EVENT_BYTES_MAX)));
        write_log(&mut shard);
        assert_eq!((shard.take_committed_events().len(), shard.events.take_dropped_events()), (1, 2));
        run(&mut shard, "SET a 2");
        write_log(&mut shard);
        assert_eq!(committed(&mut shard), "set a");
    }

    #[test]
    fn an_event_waits_for_the_log_and_is_dropped_if_that_fails() {
        let mut shard = shard_with("EA");
        run(&mut shard, "SET a 1");
        let turn = shard.end_turn().turn;
        assert_eq!(committed(&mut shard), "");
        shard.durable(turn);
        assert_eq!(committed(&mut shard), "set a");
        run(&mut shard, "SET a 2");
        shard.turn.lose_log();
        assert_eq!((committed(&mut shard).as_str(), shard.events.bytes), ("", 0));
    }

    #[test]
    fn an_event_waits_for_the_end_of_its_transaction_and_delays_no_other_slot() {
        let mut shard = shard_with("EA");
        let transaction = lock_slot_of(&mut shard, b"a");
        shard.act(transaction, |shard| run(shard, "SET a 1"));
        run(&mut shard, "SET b 1");
        write_log(&mut shard);
        assert_eq!(committed(&mut shard), "set b");
        shard.transactions().unlock(transaction);
        assert_eq!(committed(&mut shard), "set a");
    }
}
