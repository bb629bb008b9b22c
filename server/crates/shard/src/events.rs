//! Keyspace events that wait until their writes are committed.
//!
//! An event waits for the same things as the reply to its write: for the end of its transaction, which gives its slots
//! back only when every shard has logged it, and then for the log or for W copies. If the write may have been lost, the
//! event is dropped. The events of one slot stay in order, and a slot that cannot commit delays no other slot.

use std::collections::BTreeSet;

use carousel_commands::{KeyEvent, take_removal_events};
use carousel_wal::transactions::TransactionId;

use crate::{CommitWait, CommitWaitState, Membership, Shard};

/// One event and what it waits for.
pub(crate) struct PendingEvent {
    event: KeyEvent,
    /// The leadership term of its slot when it happened.
    reign: u32,
    wait: Wait,
}

#[derive(Clone, Copy)]
enum Wait {
    /// Its write is not a record yet, or is part of this transaction.
    Record(Option<TransactionId>),
    Commit(CommitWait),
}

impl Shard {
    /// Keeps the events of a write that is being executed until it is committed.
    pub fn queue_events(&mut self, events: Vec<KeyEvent>) {
        self.turn.news |= !events.is_empty();
        let wait = Wait::Record(self.acting_transaction());
        for event in events {
            let reign = self.slot(event.slot).reign();
            self.events.push(PendingEvent { event, reign, wait });
        }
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
        let (mut committed, mut stalled_slots) = (Vec::new(), BTreeSet::new());
        for mut pending in std::mem::take(&mut self.events) {
            match self.event_state(&mut pending) {
                CommitWaitState::Released if !stalled_slots.contains(&pending.event.slot) => {
                    committed.push(pending.event)
                }
                CommitWaitState::Released | CommitWaitState::Held => {
                    stalled_slots.insert(pending.event.slot);
                    self.events.push(pending);
                }
                CommitWaitState::Lost | CommitWaitState::Unlogged => {}
            }
        }
        committed
    }

    fn event_state(&self, pending: &mut PendingEvent) -> CommitWaitState {
        let slot = pending.event.slot;
        let hold = match pending.wait {
            Wait::Commit(hold) => hold,
            Wait::Record(Some(transaction)) if self.holds_lock(&transaction) => return CommitWaitState::Held,
            Wait::Record(_) if self.slot(slot).reign() != pending.reign => return CommitWaitState::Lost,
            Wait::Record(_) => match self.standing {
                Membership::Member { .. } => self.commit_hold_of(slot),
                Membership::Lone | Membership::Reserved { .. } => self.hold_of_seen(&[slot]),
            },
        };
        pending.wait = Wait::Commit(hold);
        self.hold_state(hold)
    }
}

#[cfg(test)]
mod tests {
    use carousel_commands::Now;
    use carousel_protocol::key_slot;

    use super::*;
    use crate::LockRequest;
    use crate::testing::{NOW, lone_shard, run};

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

    fn write_log(shard: &mut Shard) {
        let turn = shard.end_turn().turn;
        shard.durable(turn);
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
    fn an_event_waits_for_the_log_and_is_dropped_if_that_fails() {
        let mut shard = shard_with("EA");
        run(&mut shard, "SET a 1");
        let turn = shard.end_turn().turn;
        assert_eq!(committed(&mut shard), "");
        shard.durable(turn);
        assert_eq!(committed(&mut shard), "set a");
        run(&mut shard, "SET a 2");
        shard.lose_log();
        assert_eq!((committed(&mut shard).as_str(), shard.events.len()), ("", 0));
    }

    #[test]
    fn an_event_waits_for_the_end_of_its_transaction_and_delays_no_other_slot() {
        let mut shard = shard_with("EA");
        let transaction = shard.new_transaction();
        assert_eq!(shard.try_lock(transaction, &LockRequest::Slots(vec![key_slot(b"a")]), true), Ok(true));
        shard.act(transaction, |shard| run(shard, "SET a 1"));
        run(&mut shard, "SET b 1");
        write_log(&mut shard);
        assert_eq!(committed(&mut shard), "set b");
        shard.unlock(transaction);
        assert_eq!(committed(&mut shard), "set a");
    }
}
