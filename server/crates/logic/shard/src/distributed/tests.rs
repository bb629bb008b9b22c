//! Transactions on a lone shard, stopped between their steps. The simulator has those with faults.

use carousel_commands::{EvictionRules, Now, Order, Scope};
use carousel_protocol::resp::Version;
use carousel_protocol::{Database, SlotId, key_slot};

use super::message::{Decision, Work};
use super::stored::{Intent, IntentState, Record, encode};
use super::*;
use crate::command::OwnedCommand;
use crate::memory::MemoryRules;
use crate::routing::admit::READ_ONLY;
use crate::testing::{NOW, lone_shard, request, room, run, try_run};
use crate::{LockRequest, Refusal, Shard};

const ID: TxnId = TxnId { started_us: 1, process: 2, shard: 3, number: 4, attempt: 5 };
/// `{b}` has the lower slot, so it is the decider.
const TRANSFER: [&str; 2] = ["INCRBY {b}money -1", "INCRBY {a}money 1"];

fn later(ms: u64) -> Now {
    Now { mono_ns: NOW.mono_ns + ms * MS, unix_ms: NOW.unix_ms + ms, ..NOW }
}

fn coordinator_of(transaction: Transaction) -> Result<Coordinator, String> {
    Coordinator::new(transaction, ID, (NOW, 5_000 * MS), |_| Location::default())
}

fn plain(commands: Vec<OwnedCommand>) -> Transaction {
    Transaction::new(commands, Vec::new(), Version::Resp2)
}

fn execute(shard: &mut Shard, protocol: &mut impl Protocol, steps: &[Step]) {
    let mut context = StepContext::new(Default::default());
    let result = |step: &Step| {
        (
            step.slot,
            Ok(shard
                .transactions()
                .execute_step(NOW, step, &mut context, &room)
                .expect("nothing is in the way")
                .0),
        )
    };
    protocol.receive(steps.iter().map(result).collect());
}

/// Runs a protocol until it is done, or until it sends an action that `stops` it. Returns the steps of that round.
fn run_until(shard: &mut Shard, protocol: &mut impl Protocol, stops: fn(&Action) -> bool) -> Vec<Step> {
    loop {
        match protocol.next(NOW) {
            Next::Send { steps, .. } if stops(&steps[0].action) => return steps,
            Next::Send { steps, .. } => execute(shard, protocol, &steps),
            Next::Reply(outcome) => assert!(matches!(outcome, Outcome::Executed(_)), "{outcome:?}"),
            Next::Pause(_) | Next::Compute(_) => unreachable!("no step is repeated, and nothing is copied"),
            Next::Done => return Vec::new(),
        }
    }
}

/// A transfer that holds its keys and is not decided.
struct Undecided(Coordinator, Vec<Step>);

impl Undecided {
    fn new(shard: &mut Shard) -> Self {
        let mut coordinator = coordinator_of(plain(TRANSFER.map(request).into())).unwrap();
        let decide = run_until(shard, &mut coordinator, |action| matches!(action, Action::Decide { .. }));
        Self(coordinator, decide)
    }

    fn commit(mut self, shard: &mut Shard) {
        execute(shard, &mut self.0, &self.1);
        run_until(shard, &mut self.0, |_| false);
        assert_eq!(shard.stats().open_transactions(), []);
    }
}

fn waits(shard: &mut Shard, line: &str) -> bool {
    try_run(shard, line).is_err_and(|refusal| refusal == Refusal::Held)
}

/// Whether the key is stored, expired or not.
fn has(shard: &Shard, key: &str) -> bool {
    let key = key.as_bytes();
    shard.tables.peek(shard.tables.key_at(key_slot(key), Database::MAIN, key), key, 0).is_some()
}

#[test]
fn a_standby_whose_slots_keep_changing_serves_a_read_and_refuses_a_write() {
    let outcome_of = |line| {
        let mut shard = lone_shard();
        run(&mut shard, "MSET a 1 b 2");
        let mut coordinator = coordinator_of(plain(vec![request(line)])).unwrap();
        for _ in 0..20 {
            let steps = match coordinator.next(NOW) {
                Next::Send { steps, .. } => steps,
                Next::Reply(outcome) => return outcome,
                _ => continue,
            };
            let answer = |step: &Step| match step.action {
                Action::Validate(_) => Some((step.slot, Ok(Answer::Conflict))),
                Action::Prepare(_) => Some((step.slot, Ok(Answer::Refused(READ_ONLY.into())))),
                _ => None,
            };
            match steps.iter().map(answer).collect() {
                Some(answers) => coordinator.receive(answers),
                None => execute(&mut shard, &mut coordinator, &steps),
            }
        }
        panic!("{line} does not end");
    };
    let read = outcome_of("MGET a b");
    assert!(matches!(&read, Outcome::Executed(all) if all[0] == b"*2\r\n$1\r\n1\r\n$1\r\n2\r\n"), "{read:?}");
    assert!(matches!(outcome_of("MSET a 3 b 4"), Outcome::Refused(text) if text == READ_ONLY));
}

#[test]
fn reads_and_writes_wait_for_a_held_key_and_other_keys_of_its_slot_are_served() {
    let mut shard = lone_shard();
    let transfer = Undecided::new(&mut shard);
    for line in ["GET {a}money", "GET {b}money", "SET {a}money 7", "DEL {b}money", "MGET {a}free {a}money"] {
        assert!(waits(&mut shard, line), "{line}");
    }
    assert_eq!(run(&mut shard, "SET {a}free 7"), "+OK|");
    assert_eq!(run(&mut shard, "MGET {a}free {b}free"), "*2|$1|7|$-1|");
    transfer.commit(&mut shard);
    assert_eq!(run(&mut shard, "MGET {a}money {b}money"), "*2|$1|1|$2|-1|");
}

#[test]
fn a_held_key_expires_only_after_its_transaction() {
    let mut shard = lone_shard();
    ["SET {a}money 5 PX 10", "SET {a}free 5 PX 10", "SET {c}free 5 PX 10"]
        .iter()
        .for_each(|line| _ = run(&mut shard, line));
    let transfer = Undecided::new(&mut shard);
    let expire = |shard: &mut Shard, from_ms: u64| {
        (0..100).for_each(|ms| _ = shard.expire(later(from_ms + ms), 1_000))
    };
    expire(&mut shard, 5_000);
    assert!(has(&shard, "{a}money") && !has(&shard, "{a}free") && !has(&shard, "{c}free"));
    transfer.commit(&mut shard);
    assert_eq!(run(&mut shard, "GET {a}money"), "$1|6|");
    expire(&mut shard, 10_000);
    assert!(!has(&shard, "{a}money"));
}

#[test]
fn a_held_key_is_not_evicted() {
    let mut shard = lone_shard();
    ["SET {a}money 5", "SET {c}free 5"].iter().for_each(|line| _ = run(&mut shard, line));
    let transfer = Undecided::new(&mut shard);
    let eviction = EvictionRules { scope: Scope::All, order: Order::Random, samples: 5 };
    shard.upkeep().set_memory(NOW, MemoryRules { limit_bytes: Some(1), eviction, ..MemoryRules::default() });
    (0..100).for_each(|ms| _ = shard.evict(later(ms)));
    assert!(has(&shard, "{a}money") && !has(&shard, "{c}free"));
    shard.upkeep().set_memory(NOW, MemoryRules::default());
    transfer.commit(&mut shard);
    assert_eq!(run(&mut shard, "GET {a}money"), "$1|6|");
}

#[test]
fn a_session_ends_only_when_its_slot_has_no_held_key() {
    let mut shard = lone_shard();
    let reply = run(&mut shard, "CO.OPEN {a} 1000");
    let session = reply.split('|').nth(1).expect("a bulk string");
    let transfer = Undecided::new(&mut shard);
    assert!(waits(&mut shard, &format!("CO.CLOSE {{a}} {session}")));
    (0..60).for_each(|tick| _ = shard.expire_sessions(later(50 * tick)));
    assert_eq!(shard.stats().session_count(), 1);
    transfer.commit(&mut shard);
    shard.expire_sessions(later(3_000));
    assert_eq!(shard.stats().session_count(), 0);
}

#[test]
fn a_flush_waits_for_held_keys_and_keeps_the_decision() {
    let mut shard = lone_shard();
    let Undecided(mut coordinator, decide) = Undecided::new(&mut shard);
    assert!(waits(&mut shard, "FLUSHALL"));
    execute(&mut shard, &mut coordinator, &decide);
    assert!(waits(&mut shard, "FLUSHDB"), "the participant has not applied its share");
    run_until(&mut shard, &mut coordinator, |action| {
        matches!(action, Action::Drop { .. } | Action::Finish { .. })
    });
    assert_eq!(run(&mut shard, "FLUSHALL"), "+OK|");
    assert_eq!(run(&mut shard, "DBSIZE"), ":0|");
    assert!(
        super::stored::record_of(&shard.tables, key_slot(b"b"), ID)
            .is_some_and(|record| record.decision.is_some())
    );
}

#[test]
fn the_decider_applies_a_decision_only_when_an_answer_has_confirmed_it() {
    let mut shard = lone_shard();
    let Undecided(mut coordinator, decide) = Undecided::new(&mut shard);
    execute(&mut shard, &mut coordinator, &decide);
    assert!(shard.upkeep().tick_transactions(NOW).is_empty());
    let mut of_decider = |ms| shard.upkeep().tick_transactions(later(ms)).remove(0);
    let mut lost = of_decider(1_000);
    let mut kept = of_decider(2_000);

    // After a failover, the next primary has the record without the decision.
    let asked = run_until(&mut shard, &mut lost, |_| true);
    lost.receive(asked.iter().map(|step| (step.slot, Ok(Answer::Pending))).collect());
    assert!(matches!(asked[..], [Step { action: Action::Ask { .. }, .. }]), "{asked:?}");
    assert!(matches!(lost.next(NOW), Next::Done));

    run_until(&mut shard, &mut kept, |_| false);
    assert_eq!(run(&mut shard, "GET {a}money"), "$1|1|");
}

#[test]
fn a_transaction_past_a_limit_is_refused_before_its_first_step() {
    let refusal = |transaction| coordinator_of(transaction).err().unwrap_or_default();
    let keys = |count| plain(vec![request(&format!("DEL {{b}}{}", " {a}".repeat(count - 1)))]);
    assert_eq!(refusal(keys(KEYS_MAX)), "");
    assert!(refusal(keys(KEYS_MAX + 1)).starts_with("LIMIT"));

    let value = vec![0; BYTES_MAX];
    let long = OwnedCommand::command(Database::MAIN, &[b"MSET", b"a", b"1", b"b", &value]);
    assert!(refusal(plain(vec![long])).starts_with("LIMIT"));

    let batch = |slots: usize| {
        let commands: Vec<_> = (0..slots).map(|key| format!("DO 2 INCR {key}")).collect();
        Transaction::of_batch(&request(&format!("CO.EXEC 0 ONCE s 1 ANYSLOT {}", commands.join(" "))))
            .unwrap()
    };
    assert_eq!(refusal(batch(BATCH_SLOTS_MAX)), "");
    assert!(refusal(batch(BATCH_SLOTS_MAX + 1)).starts_with("LIMIT"));
}

/// The value has these bytes, and they decode to a value that has them too.
fn assert_stored_as<T: serde::Serialize + serde::de::DeserializeOwned>(value: &T, bytes: &[u8]) {
    assert_eq!(encode(value).escape_ascii().to_string(), bytes.escape_ascii().to_string());
    assert_eq!(encode(&postcard::from_bytes::<T>(bytes).unwrap()), bytes);
}

#[test]
fn intents_and_records_keep_their_encoding() {
    let token = Token(1, 2);
    let decider = SlotId::new(300).unwrap();
    let patience_ns = 4;
    assert_stored_as(&ID, b"\x01\x02\x03\x04\x05");

    let work = Work {
        commands: vec![request("SET k v")],
        version: Version::Resp3,
        effects: Blob(b"e".into()),
        events: vec![postcard::from_bytes(b"\x07\x00\x01k\x03set").unwrap()],
        kept_bytes_max: 6,
        refuses_locks: true,
    };
    let state = IntentState::Prepared { keys: vec![Blob(b"k".into())], unix_ms: 5, work: Some(work) };
    assert_stored_as(
        &Intent { token, decider, patience_ns, state },
        b"\x01\x02\xac\x02\x04\x00\x01\x01k\x05\x01\x01\x00\x01\x03\x03SET\x01k\x01v\x01\x01e\x01\x07\x00\x01k\x03set\x06\x01",
    );
    let state = IntentState::Applied(vec![Blob(b":1\r\n".into())]);
    assert_stored_as(
        &Intent { token, decider, patience_ns, state },
        b"\x01\x02\xac\x02\x04\x01\x01\x04:1\r\n",
    );

    assert_stored_as(&Record { token, patience_ns, once: None, decision: None }, b"\x01\x02\x04\x00\x00");
    // The second line of its bytes is the digest of the request.
    let batch = Transaction::of_batch(&request("CO.EXEC a ONCE s 7 ACK 6 ANYSLOT DO 2 INCR b")).unwrap();
    let once = batch.once.map(|(_, once)| once);
    let decision = Some(Decision { votes: vec![(decider, Token(8, 9))], order: vec![decider] });
    assert_stored_as(
        &Record { token, patience_ns, once, decision },
        b"\x01\x02\x04\x01\x00\x01s\x07\x06\
          \x53\x27\x98\xa2\xf5\x70\x06\x7c\xd5\x6f\x15\x72\x0e\x08\xa8\x4c\
          \x01\x01\xac\x02\x08\x09\x01\xac\x02",
    );
}

#[test]
fn a_lock_on_all_slots_waits_for_held_keys_even_to_read() {
    let mut shard = lone_shard();
    let transfer = Undecided::new(&mut shard);
    let reader = shard.new_transaction();
    assert!(
        shard
            .transactions()
            .try_lock(reader, &LockRequest::All, false)
            .is_err_and(|refusal| refusal == Refusal::Held)
    );
    transfer.commit(&mut shard);
    assert_eq!(shard.transactions().try_lock(reader, &LockRequest::All, false), Ok(true));
}

#[test]
fn an_abandoned_transaction_changes_and_holds_nothing() {
    let mut shard = lone_shard();
    let mut coordinator = coordinator_of(plain(TRANSFER.map(request).into())).unwrap();
    coordinator.abandon();
    let outcome = loop {
        match coordinator.next(NOW) {
            Next::Send { steps, .. } => execute(&mut shard, &mut coordinator, &steps),
            Next::Reply(outcome) => break outcome,
            _ => unreachable!("it replies first"),
        }
    };
    assert!(matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    run_until(&mut shard, &mut coordinator, |_| false);
    assert_eq!(run(&mut shard, "EXISTS {a}money {b}money"), ":0|");
}

#[test]
fn a_late_duplicate_of_a_watch_does_not_hide_a_change() {
    let mut shard = lone_shard();
    let slot = key_slot(b"a");
    let step = |shard: &mut Shard, action| {
        shard
            .transactions()
            .execute_step(NOW, &Step { slot, action }, &mut StepContext::new(Default::default()), &room)
            .unwrap()
            .0
    };
    let watch = Action::Watch { id: ID, keys: vec![(Database::MAIN, b"a"[..].into())] };
    let Answer::Watching(receipt) = step(&mut shard, watch.clone()) else { panic!("it is not watched") };
    let check = Check::unchanged((ID, receipt), Database::MAIN, b"a");
    assert!(shard.transactions().is_unchanged(NOW, &check));
    run(&mut shard, "SET a 1");
    // A change of primary ends the watch in the same way.
    step(&mut shard, Action::Unwatch { id: ID });
    step(&mut shard, watch);
    assert!(!shard.transactions().is_unchanged(NOW, &check));
}

#[test]
fn a_held_name_is_free_in_an_unsharded_database() {
    let mut shard = lone_shard();
    let _transfer = Undecided::new(&mut shard);
    let rename = request("RENAME {a}money {b}money");
    let admit = |database: Database| {
        shard.admit_keys(rename.spec, (database.slot_of(b"{a}money"), database), rename.argv())
    };
    assert_eq!(admit(Database::MAIN), Err(Refusal::Held));
    assert_eq!(admit(Database::new(1).unwrap().with_home(SlotId::new(7))), Ok(()));
}
