//! Transactions: commands that are atomic across slots.
//!
//! A transaction on one shard runs without interruption, and its changes are recorded at its end. If they span slots,
//! two notes in the log (`Begin` and `Commit`) enclose them.
//!
//! A transaction on several shards first *locks* its slots on each. Requests for those slots wait, and other slots stay
//! available. A command on one shard runs on that shard's state, and a command on several borrows their tables. At
//! the end the transaction appends a `Commit` on every shard where it holds slots.
//!
//! After a crash, a transaction survives only if all those shards have logged its `Commit`: see
//! [`carousel_wal::transactions`]. Later writes to its slots are discarded with it. A lone node releases the slots at once,
//! and later replies wait for the other logs. A member keeps them locked until every shard has logged the
//! `Commit`, because its replicas know nothing of those logs. If a member's log is full or has failed, the transaction is
//! *in doubt*. Its slots then answer an error until the `Commit` is written or the process ends.

mod loan;
mod locks;
mod other_logs;
#[cfg(test)]
mod undo_tests;

pub use self::loan::{Borrower, Loan};
pub use self::locks::LockRequest;
pub use self::locks::Locks;
pub use self::other_logs::CommitBoard;
pub(crate) use self::other_logs::OtherLogs;

#[cfg(test)]
mod tests {

    use carousel_commands::{DirtyFlag, KeyPlace, Now};
    use carousel_protocol::resp::Version;
    use carousel_protocol::{Database, ShardId, key_slot};
    use carousel_wal::record::RecordKind;

    use super::*;
    use crate::routing::admit::IN_DOUBT;
    use crate::testing::{NOW, lone_shard, request, room, run, run_in, try_run};
    use crate::{CommitWait, Refusal, Shard};

    fn slots(keys: &[&str]) -> LockRequest {
        LockRequest::Slots(keys.iter().map(|key| key_slot(key.as_bytes())).collect())
    }

    /// The kinds of the iteration's records.
    fn logged(shard: &mut Shard) -> Vec<RecordKind> {
        crate::testing::kinds_in(&shard.end_turn().log.concat())
    }

    #[test]
    fn a_claim_holds_up_later_requests_that_have_a_slot_in_common() {
        let mut shard = lone_shard();
        let claimant = shard.new_transaction();
        assert_eq!(shard.locks.claimant_before(6, &LockRequest::All), None);
        shard.locks.claim(claimant, 5, &slots(&["c", "a", "b"]));
        for request in [slots(&["a"]), slots(&["x", "b"]), slots(&["c"]), LockRequest::All] {
            assert_eq!(shard.locks.claimant_before(6, &request), Some(claimant), "{request:?}");
            assert_eq!(shard.locks.claimant_before(5, &request), None, "{request:?}");
        }
        assert_eq!(shard.locks.claimant_before(6, &slots(&["x"])), None);
        shard.locks.claim(claimant, 5, &LockRequest::All);
        assert_eq!(shard.locks.claimant_before(6, &slots(&["x"])), Some(claimant));
        shard.transactions().withdraw_claim(claimant);
        assert_eq!(shard.locks.claimant_before(6, &LockRequest::All), None);
    }

    #[test]
    fn a_script_takes_the_free_slots_and_the_log_names_each_before_its_record() {
        let mut shard = lone_shard();
        shard.config.options.log = true;
        shard.effects.set_recording(true);
        let script = shard.new_transaction();
        let other = shard.new_transaction();
        assert_eq!(shard.transactions().try_lock(other, &slots(&["b"]), true), Ok(true));
        assert_eq!(shard.transactions().extend_lock(script, &slots(&["a", "b"]), true), Ok(false));
        assert_eq!(try_run(&mut shard, "GET a"), Err(Refusal::Locked));
        shard.act(script, |shard| [run(shard, "SET a 1"), run(shard, "SET a 2")]);
        shard.transactions().unlock(other);
        assert_eq!(shard.transactions().extend_lock(script, &slots(&["a", "b"]), true), Ok(true));
        shard.act(script, |shard| run(shard, "SET b 1"));
        shard.transactions().commit(script, &[ShardId(0)], None);
        use RecordKind::{Begin, Commit, Effects};
        assert_eq!(logged(&mut shard), [Begin, Effects, Effects, Begin, Effects, Commit]);
        shard.transactions().unlock(script);
        assert_eq!(run(&mut shard, "MGET a b"), "*2|$1|2|$1|1|");
    }

    #[test]
    fn changes_that_were_set_aside_become_one_record_with_the_later_ones() {
        let mut shard = lone_shard();
        shard.config.options.log = true;
        shard.effects.set_recording(true);
        let script = shard.new_transaction();
        shard.collect();
        run(&mut shard, "RPUSH a 1");
        assert_eq!(shard.transactions().extend_lock(script, &slots(&["a"]), true), Ok(true));
        shard.transactions().set_collected_aside(script);
        run(&mut shard, "SET other 1");
        assert_eq!(logged(&mut shard), [RecordKind::Effects], "only the other client's");
        assert!(!shard.locks.is_all_recorded(script));
        shard.collect();
        shard.act(script, |shard| run(shard, "RPUSH a 2"));
        assert!(shard.transactions().record_collected(script) && shard.locks.is_all_recorded(script));
        assert_eq!(logged(&mut shard), [RecordKind::Begin, RecordKind::Effects]);
    }

    #[test]
    fn a_locked_slot_is_its_transactions_alone_and_others_go_on() {
        let mut shard = lone_shard();
        let first = shard.new_transaction();
        let second = shard.new_transaction();
        assert_eq!(shard.transactions().try_lock(first, &slots(&["a", "b"]), true), Ok(true));
        assert_eq!(
            shard.transactions().try_lock(second, &slots(&["b", "c"]), true),
            Ok(false),
            "all or nothing"
        );
        assert_eq!(try_run(&mut shard, "GET a"), Err(Refusal::Locked));
        assert_eq!(try_run(&mut shard, "MSET c 1 a 1"), Err(Refusal::Locked));
        assert_eq!(try_run(&mut shard, "DBSIZE"), Err(Refusal::Locked), "it would see the half of it");
        assert_eq!(run(&mut shard, "SET c 1"), "+OK|");
        let (reply, wrote) = shard.act(first, |shard| run(shard, "SET a 2"));
        assert_eq!((reply.as_str(), wrote), ("+OK|", true));
        shard.transactions().unlock(first);
        assert_eq!(run(&mut shard, "GET a"), "$1|2|");
        assert_eq!(shard.transactions().try_lock(second, &slots(&["b", "c"]), true), Ok(true));
        shard.transactions().unlock(second);
        shard.transactions().unlock(second);
        assert!(!shard.locks.has_locks());
    }

    #[test]
    fn the_slots_of_a_transaction_in_doubt_answer_an_error_until_it_is_over() {
        let mut shard = lone_shard();
        let doubtful = shard.new_transaction();
        let other = shard.new_transaction();
        assert_eq!(shard.transactions().try_lock(doubtful, &slots(&["a", "b"]), true), Ok(true));
        assert_eq!(try_run(&mut shard, "GET a"), Err(Refusal::Locked), "it will be over soon");
        shard.transactions().doubt(doubtful);
        let in_doubt = || Refusal::NoStorage(IN_DOUBT.into());
        for line in ["GET a", "SET b 1", "DBSIZE", "FLUSHALL"] {
            assert_eq!(try_run(&mut shard, line), Err(in_doubt()), "{line}");
        }
        assert_eq!(shard.transactions().try_lock(other, &slots(&["b", "c"]), true), Err(in_doubt()));
        assert_eq!(run(&mut shard, "SET c 1"), "+OK|");
        shard.transactions().unlock(doubtful);
        assert_eq!(run(&mut shard, "DBSIZE"), ":1|");
    }

    #[test]
    fn all_slots_can_be_locked_and_are_then_seen_by_who_has_them() {
        let mut shard = lone_shard();
        run(&mut shard, "MSET a 1 b 2");
        let all = shard.new_transaction();
        let one = shard.new_transaction();
        assert_eq!(shard.transactions().try_lock(all, &LockRequest::All, true), Ok(true));
        assert_eq!(shard.transactions().try_lock(one, &slots(&["x"]), true), Ok(false));
        assert_eq!(shard.act(all, |shard| run(shard, "DBSIZE")).0, ":2|");
        assert_eq!(shard.act(all, |shard| run(shard, "FLUSHALL")).0, "+OK|");
        shard.transactions().unlock(all);
        assert_eq!(run(&mut shard, "DBSIZE"), ":0|");
    }

    #[test]
    fn records_of_several_slots_stand_between_notes() {
        use RecordKind::{Begin, Commit, Effects, Settled};
        let mut shard = lone_shard();
        run(&mut shard, "SET a 1");
        run(&mut shard, "MSET {a}1 1 {a}2 2");
        assert_eq!(logged(&mut shard), [Effects, Effects], "one slot needs none");
        run(&mut shard, "MSET a 1 b 2 c 3");
        assert_eq!(logged(&mut shard), [Begin, Effects, Effects, Effects, Commit]);
        let id = shard.new_transaction();
        shard.transactions().try_lock(id, &slots(&["a", "b"]), true).unwrap();
        assert!(!shard.act(id, |shard| run(shard, "GET a")).1);
        assert_eq!(logged(&mut shard), [], "it has only read");
        shard.act(id, |shard| ["INCR a", "INCR b"].map(|line| run(shard, line)));
        assert_eq!(
            shard.transactions().commit(id, &[ShardId(0), ShardId(1)], None),
            CommitWait::Turn(shard.turn.number)
        );
        shard.transactions().unlock(id);
        let end = shard.log_position();
        shard.log().settle_before(end);
        assert_eq!(logged(&mut shard), [Begin, Effects, Effects, Commit, Settled]);
        let end = shard.log_position();
        shard.log().settle_before(end);
        assert_eq!(logged(&mut shard), [], "the log says it already");
    }

    #[test]
    fn a_log_has_all_of_a_transaction_or_nothing() {
        use RecordKind::{Begin, Commit, Effects};
        let mut shard = lone_shard();
        shard.log().end_log();
        run(&mut shard, "MSET a 1 b 2");
        assert_eq!((logged(&mut shard), shard.effects.is_recording()), (vec![], false));
        let id = shard.new_transaction();
        shard.transactions().try_lock(id, &slots(&["a"]), true).unwrap();
        assert!(!shard.log().begin_log() && !shard.effects.is_recording(), "it may have written already");
        shard.transactions().unlock(id);
        assert!(shard.log().begin_log() && shard.effects.is_recording());
        run(&mut shard, "MSET a 1 b 2");
        assert_eq!(logged(&mut shard), [Begin, Effects, Effects, Commit]);
    }

    #[test]
    fn a_transaction_of_one_slot_is_one_record() {
        let mut shard = lone_shard();
        let slot = key_slot(b"a");
        let commands = ["INCR a", "APPEND a 0", "GET a", "EXPIRE a 100"];
        let (replies, holds) = shard
            .transact(NOW, (&[slot], false), true, room, |shard| commands.map(|line| run(shard, line)))
            .unwrap();
        assert_eq!(replies, [":1|", ":2|", "$2|10|", ":1|"]);
        assert_eq!(holds, [CommitWait::Turn(0)]);
        assert_eq!(logged(&mut shard), [RecordKind::Effects]);
    }

    #[test]
    fn who_reads_waits_only_for_what_it_can_have_seen() {
        let mut shard = lone_shard();
        let holds = |shard: &mut Shard, line| {
            request(line).execute(shard, NOW, Version::Resp2, &mut Vec::new(), &room).unwrap()
        };
        run(&mut shard, "SET a 1");
        let turn = shard.end_turn().turn;
        for (line, waits) in [
            ("GET a", true),
            ("GET b", false),
            ("EXISTS b c", false),
            ("EXISTS b a", true),
            ("SORT_RO b BY w_*", true),
            ("DBSIZE", true),
        ] {
            let held = holds(&mut shard, line).into_iter().any(|hold| hold != CommitWait::None);
            assert_eq!(held, waits, "{line}");
        }
        shard.durable(turn);
        assert!(holds(&mut shard, "GET a").into_iter().all(|hold| hold == CommitWait::None));
    }

    #[test]
    fn a_change_of_whole_databases_marks_only_existing_keys_dirty() {
        // What each command does to one key that is there in database 0 and one that is not, both there in database 3.
        let cases = [
            (0, "FLUSHDB", [true, false]),
            (1, "FLUSHDB", [false, false]),
            (1, "FLUSHALL", [true, false]),
            (0, "SWAPDB 3 4", [false, false]),
            (0, "SWAPDB 4 0", [true, false]),
            (0, "SWAPDB 0 3", [true, true]),
        ];
        for (number, line, tripped) in cases {
            let mut shard = lone_shard();
            run_in(&mut shard, 0, "SET {t}there 1");
            [1, 3].into_iter().for_each(|number| run_in(&mut shard, number, "MSET {t}there 1 {t}missing 1"));
            let trips = ["{t}there", "{t}missing"].map(|key| {
                let trip = DirtyFlag::default();
                let place = (key_slot(b"t"), Database::MAIN, key.as_bytes().into());
                shard.watch(NOW, &[place], &trip);
                trip
            });
            run_in(&mut shard, number, line);
            assert_eq!(trips.map(|trip| trip.is_set()), tripped, "{line} in database {number}");
        }
    }

    #[test]
    fn a_watched_key_that_is_missing_stays_so_where_one_comes_that_is_due() {
        let mut shard = lone_shard();
        let trip = DirtyFlag::default();
        run_in(&mut shard, 3, "PSETEX k 10 v");
        let place: KeyPlace = (key_slot(b"k"), Database::MAIN, "k".as_bytes().into());
        shard.watch(NOW, std::slice::from_ref(&place), &trip);
        let later = Now { unix_ms: NOW.unix_ms + 11, ..NOW };
        request("SWAPDB 0 3").execute(&mut shard, later, Version::Resp2, &mut Vec::new(), &room).unwrap();
        shard.expire_watched(later, [&place]);
        assert!(!trip.is_set());
    }

    #[test]
    fn a_watched_key_is_dirty_once_it_changes_or_its_time_passes() {
        let mut shard = lone_shard();
        let key = |key: &str| (key_slot(key.as_bytes()), Database::MAIN, key.as_bytes().into());
        let watched = |shard: &mut Shard, name: &str| {
            let trip = DirtyFlag::default();
            shard.watch(NOW, &[key(name)], &trip);
            trip
        };
        run(&mut shard, "SET a 1");
        let (a, other) = (watched(&mut shard, "a"), watched(&mut shard, "other"));
        run(&mut shard, "GET a");
        run(&mut shard, "SET b 1");
        assert!(!a.is_set() && !other.is_set());
        run(&mut shard, "DEL a");
        assert!(a.is_set() && !other.is_set());

        run(&mut shard, "PSETEX due 10 v");
        let due = watched(&mut shard, "due");
        shard.expire_watched(NOW, &[key("due")]);
        assert!(!due.is_set());
        shard.expire_watched(Now { mono_ns: 0, unix_ms: NOW.unix_ms + 11, unix_us_part: 0 }, &[key("due")]);
        assert!(due.is_set());

        run(&mut shard, "SET flushed 1");
        let flushed = watched(&mut shard, "flushed");
        run(&mut shard, "FLUSHALL");
        assert!(flushed.is_set());
        assert!(!other.is_set(), "it was not there");
        for (name, trip) in [("a", &a), ("other", &other), ("due", &due), ("flushed", &flushed)] {
            shard.effects.change_interest(|interest| interest.unwatch(&key(name), trip));
        }
        assert!(shard.effects.interest().is_empty(), "nothing is left behind");
    }
}
