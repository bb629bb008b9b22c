//! Big collections that a transaction carries in pieces, on a lone shard.

use carousel_protocol::resp::Version;
use carousel_protocol::{Database, key_slot};

use super::*;
use crate::Shard;
use crate::testing::{NOW, lone_shard, request, room, run};

const ID: TxnId = TxnId { started_us: 1, process: 2, shard: 3, number: 4, attempt: 0 };
const LIST: &str = "LRANGE b 0 -1";

/// A shard whose list `a` takes several pieces, and the reply that lists its elements.
fn shard_with_list() -> (Shard, String) {
    let mut shard = lone_shard();
    for number in 0..1_000 {
        run(&mut shard, &format!("RPUSH a {number:x>1000}"));
    }
    let elements = run(&mut shard, "LRANGE a 0 -1");
    (shard, elements)
}

fn execute(shard: &mut Shard, step: &Step) -> Answer {
    let mut context = StepContext::new(Default::default());
    shard.transactions().execute_step(NOW, step, &mut context, &room).expect("nothing is in the way").0
}

/// Runs a command to its end, and checks that it leaves no state. `deliver` stands for the network.
fn transact(shard: &mut Shard, line: &str, mut deliver: impl FnMut(&mut Shard, &Step) -> Answer) {
    let transaction = Transaction::new(vec![request(line)], Vec::new(), Version::Resp2);
    let mut coordinator =
        Coordinator::new(transaction, ID, (NOW, 5_000 * MS), |_| Location::default()).unwrap();
    loop {
        match coordinator.next(NOW) {
            Next::Send { steps, .. } => {
                assert!(stored::encode(&steps).len() < 300_000, "no step has the whole list");
                coordinator.receive(steps.iter().map(|step| (step.slot, Ok(deliver(shard, step)))).collect());
            }
            Next::Compute(mut computation) => {
                let mut workspace = shard.transactions().workspace(NOW, &mut computation);
                let mut reply = Vec::new();
                workspace.execute(&computation.commands[0], Version::Resp2, &mut reply);
                coordinator.computed(NOW, workspace.finish(vec![reply]));
            }
            Next::Reply(_) | Next::Pause(_) => {}
            Next::Done => break,
        }
    }
    assert!(shard.tables.coordinated_slots().is_empty());
}

#[test]
fn repeated_and_late_steps_add_nothing() {
    let (mut shard, elements) = shard_with_list();
    let mut appends = Vec::new();
    transact(&mut shard, "RENAME a b", |shard, step| {
        let answer = execute(shard, step);
        if matches!(step.action, Action::Append { .. }) {
            assert!(shard.tables.table(key_slot(b"b"), Database::MAIN).is_empty(), "the copy is hidden");
            appends.push(step.clone());
        }
        for repeated in appends.iter().chain([step]) {
            execute(shard, repeated);
        }
        answer
    });
    assert!(appends.len() > 2);
    assert!(run(&mut shard, LIST) == elements);
    assert_eq!(run(&mut shard, "DBSIZE"), ":1|");
}

#[test]
fn the_loss_of_an_acknowledged_piece_starts_the_transaction_again() {
    // `b` has the lowest slot and `d` a higher one, so the destination is first the decider and then a participant.
    for loses_last in [false, true] {
        let (mut shard, elements) = shard_with_list();
        for line in ["RENAME a b", "RENAME b d"] {
            let mut is_lost = false;
            transact(&mut shard, line, |shard, step| match &step.action {
                Action::Append { append, .. } if !is_lost && append.is_last == loses_last => {
                    is_lost = true;
                    Answer::Done
                }
                _ => execute(shard, step),
            });
            assert!(is_lost);
        }
        assert!(run(&mut shard, "LRANGE d 0 -1") == elements);
    }
}

#[test]
fn a_refused_piece_leaves_both_keys_as_they_were() {
    let (mut shard, elements) = shard_with_list();
    run(&mut shard, "RPUSH b old");
    transact(&mut shard, "RENAME a b", |shard, step| match &step.action {
        Action::Append { append, .. } if append.is_last => Answer::Refused("OOM no memory".into()),
        _ => execute(shard, step),
    });
    assert!(run(&mut shard, "LRANGE a 0 -1") == elements);
    assert_eq!(run(&mut shard, LIST), "*1|$3|old|");
}

#[test]
fn the_decider_does_not_abort_a_transaction_whose_pieces_keep_coming() {
    let (mut shard, _) = shard_with_list();
    let mut now = NOW;
    transact(&mut shard, "COPY a b", |shard, step| {
        let answer = execute(shard, step);
        if matches!(step.action, Action::Fetch { .. }) {
            now.mono_ns += 10 * PATIENCE_NS;
            assert!(shard.upkeep().tick_transactions(now).is_empty());
        }
        answer
    });
    assert_eq!(run(&mut shard, "LLEN b"), ":1000|");
}
