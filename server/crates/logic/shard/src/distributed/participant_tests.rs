//! A participant's rules, on bare tables.

use carousel_commands::{EffectSink, Now};
use carousel_protocol::SlotId;

use super::message::{Action, Answer, Blob, Decision, Gather, Prepare, Step, Token, TxnId};
use super::participant::outcome_for;
use super::round::{Next, Protocol};
use super::stored::Stored;
use super::{PATIENCE_NS, Participation};
use crate::Refusal;
use crate::fixture::{NODES, SLOT, member};
use crate::testing::NOW;

const OTHER: SlotId = SlotId::new(1).unwrap();
const TOKEN: Token = Token(1, 1);

/// A transaction on the key `k`.
fn prepare(started_us: u64, decider: SlotId) -> Prepare {
    let id = TxnId { started_us, process: 1, shard: 0, number: 1, attempt: 0 };
    let gather = Gather { keys: vec![Blob(b"k".into())], ..Gather::default() };
    Prepare { id, decider, gather, work: None, once: None, patience_ns: PATIENCE_NS }
}

#[test]
fn a_transaction_waits_for_a_held_key_only_if_it_is_older_or_holds_nothing() {
    let (_, _, mut tables, _) = member(NODES[0]);
    let mut stored = Stored { tables: &mut tables, effects: &mut EffectSink::new(), slot: SLOT };
    let mut part = Participation::default();
    let holder = prepare(5, OTHER);
    stored.store_intent(NOW, TOKEN, &holder);
    assert_eq!(part.admit_prepare(stored.tables, SLOT, &prepare(4, OTHER), false), Err(Refusal::Held));
    assert_eq!(part.admit_prepare(stored.tables, SLOT, &prepare(6, SLOT), false), Err(Refusal::Held));
    assert_eq!(part.admit_prepare(stored.tables, SLOT, &prepare(6, OTHER), false), Ok(None));
    stored.abort(holder.id);
    assert!(matches!(part.admit_prepare(stored.tables, SLOT, &prepare(6, OTHER), false), Ok(Some(_))));
}

#[test]
fn the_first_of_a_commit_and_an_abort_counts_at_the_decider() {
    let (_, _, mut tables, _) = member(NODES[0]);
    let mut stored = Stored { tables: &mut tables, effects: &mut EffectSink::new(), slot: SLOT };
    let first = prepare(1, SLOT);
    let decision = Decision { votes: vec![(OTHER, TOKEN)], order: Vec::new() };
    stored.store_intent(NOW, TOKEN, &first);
    assert!(matches!(outcome_for(stored.tables, SLOT, first.id, OTHER), Answer::Pending));
    stored.abort(first.id);
    assert!(!stored.store_decision((first.id, TOKEN), &decision));

    let second = prepare(2, SLOT);
    stored.store_intent(NOW, TOKEN, &second);
    assert!(stored.store_decision((second.id, TOKEN), &decision));
    stored.abort(second.id);
    assert!(matches!(outcome_for(stored.tables, SLOT, second.id, OTHER), Answer::Committed(TOKEN)));
}

#[test]
fn a_participant_that_hears_nothing_asks_the_decider() {
    let (_, slots, mut tables, _) = member(NODES[0]);
    let mut stored = Stored { tables: &mut tables, effects: &mut EffectSink::new(), slot: SLOT };
    stored.store_intent(NOW, TOKEN, &prepare(1, OTHER));
    let mut part = Participation::default();
    let later = Now { mono_ns: PATIENCE_NS, ..NOW };
    assert!(part.tick(&slots, stored.tables, stored.effects, NOW).is_empty());
    let mut recoveries = part.tick(&slots, stored.tables, stored.effects, later);
    let Next::Send { steps, .. } = Protocol::next(&mut recoveries[0], later) else { panic!("no step") };
    assert!(matches!(steps[..], [Step { slot: OTHER, action: Action::Ask { participant: SLOT, .. } }]));
}
