use proptest::prelude::*;

use super::*;

const SLOT: SlotId = SlotId::new(7).unwrap();

fn at(epoch: u64, seq: u64) -> Position {
    Position { epoch: Epoch(epoch), seq: Seq(seq) }
}

fn entry(previous_epoch: u64, epoch: u64, seq: u64) -> Entry {
    let (position, previous_epoch) = (at(epoch, seq), Epoch(previous_epoch));
    Entry { slot: SLOT, position, previous_epoch, is_copy: false, payload: Bytes::new() }
}

fn only(position: Position) -> Positions {
    [(SLOT, position)].into_iter().collect()
}

/// The seq of each record, and 0 for a gap.
fn events(sequencer: &mut Sequencer) -> Vec<u64> {
    let seq = |event| if let Event::Record(entry) = event { entry.position.seq.0 } else { 0 };
    std::iter::from_fn(|| sequencer.pop()).map(seq).collect()
}

#[test]
fn a_missing_record_holds_its_slot_up_until_it_is_skipped() {
    let mut sequencer = Sequencer::new(&only(at(1, 1)));
    sequencer.receive(entry(1, 2, 4));
    sequencer.receive(entry(1, 1, 2));
    assert_eq!((events(&mut sequencer), sequencer.lacking()), (vec![2], only(at(1, 2))));
    sequencer.skip(SLOT);
    assert_eq!((events(&mut sequencer), sequencer.waiting_bytes()), (vec![0, 4], 0));
    sequencer.note_head(SLOT, at(2, 9));
    assert_eq!(sequencer.lacking(), only(at(2, 4)));
}

#[test]
fn a_history_that_has_forked_is_a_gap_even_if_its_seqs_continue() {
    for next in [entry(1, 2, 8), entry(2, 2, 11), entry(2, 3, 11)] {
        let mut sequencer = Sequencer::new(&only(at(1, 10)));
        sequencer.receive(next.clone());
        assert_eq!(events(&mut sequencer), [0; 0]);
        sequencer.skip(SLOT);
        assert_eq!(events(&mut sequencer), [0, next.position.seq.0]);
    }
}

#[test]
fn a_limit_is_reached_only_by_its_own_record() {
    for (next, outcome) in [(entry(1, 1, 3), Limit::Reached), (entry(1, 2, 3), Limit::Missed)] {
        let mut sequencer = Sequencer::new(&only(at(1, 1)));
        sequencer.set_limit(Some(only(at(1, 3))));
        sequencer.receive(entry(1, 1, 2));
        assert_eq!(sequencer.limit(), Limit::Pending(1));
        sequencer.receive(entry(next.position.epoch.0, next.position.epoch.0, 4));
        sequencer.receive(next);
        assert_eq!(sequencer.limit(), outcome);
        assert!(!events(&mut sequencer).contains(&4));
        sequencer.set_limit(None);
        assert_eq!(events(&mut sequencer).last(), Some(&4));
    }
}

proptest! {
    #[test]
    fn entries_in_any_order_come_out_once_and_in_order(seqs in Just((1..20).chain(1..20).collect::<Vec<u64>>()).prop_shuffle()) {
        let mut sequencer = Sequencer::new(&only(at(0, 0)));
        seqs.into_iter().for_each(|seq| sequencer.receive(entry((seq - 1) / 5, seq / 5, seq)));
        prop_assert_eq!(events(&mut sequencer), Vec::from_iter(1..20));
    }

    #[test]
    fn positions_read_back(list in prop::collection::vec((0..40_u16, 0..3_u64, prop_oneof![0..9_u64, any::<u64>()]), 0..40)) {
        let positions: Positions = list.into_iter().map(|(slot, epoch, seq)| (SlotId::new(slot).unwrap(), at(epoch, seq))).collect();
        prop_assert_eq!(Positions::from_text(&positions.to_text()), Some(positions));
    }

    #[test]
    fn no_bytes_panic(bytes in any::<Vec<u8>>()) {
        let _ = (Positions::decode(&bytes), Entry::take(&mut &bytes[..]));
    }
}
