use std::collections::BTreeMap;

use super::*;
use crate::{sweep, waiting};

type Fields = Vec<Vec<u8>>;

fn append(stream: &mut Stream, id: StreamId, items: &Fields) {
    stream.append(id, items.chunks(2).map(|pair| (&pair[0][..], &pair[1][..])));
}

fn read(entry: StreamEntry<'_>) -> (StreamId, Fields) {
    (entry.id, entry.items().map(|item| item.as_bytes().to_vec()).collect())
}

fn fields(roll: u64) -> Fields {
    let text = |text: &str| text.as_bytes().to_vec();
    match roll % 40 {
        0 => vec![text("other"), text(""), text("12"), text("-7")],
        1 => vec![text("name"), vec![b'x'; (roll >> 8) as usize % 6000]],
        2 => vec![vec![b'n'; 3000], text("a long name")],
        3 => (0..600).map(|at| text(&at.to_string())).collect(),
        4 => vec![text("name"), text("a"), text("more"), text("b")],
        _ => vec![text("name"), text(&(roll >> 40).to_string())],
    }
}

#[test]
fn random_changes_agree_with_a_tree() {
    let hasher = KeyHasher::new(1);
    let mut stream = Stream::default();
    let mut model = BTreeMap::new();
    let mut last = StreamId { ms: 1, seq: u64::MAX - 3 };
    for step in 0..6000u64 {
        let roll = hasher.hash(&step.to_le_bytes());
        let some = model.keys().nth((roll >> 20) as usize % (model.len() + 1)).copied().unwrap_or(last);
        match roll % 1000 {
            0 => {
                assert_eq!(stream.trim(some), model.range(..=some).count());
                model.retain(|id, _| *id > some);
            }
            1..250 => assert_eq!(stream.remove(some), model.remove(&some).is_some()),
            _ => {
                last = if roll.is_multiple_of(3) {
                    StreamId { ms: last.ms + roll % 500 + 1, seq: 0 }
                } else {
                    last.next().unwrap()
                };
                append(&mut stream, last, &fields(roll >> 10));
                model.insert(last, fields(roll >> 10));
            }
        }
        let entries = stream.entries();
        let owned = |(id, items): (&StreamId, &Fields)| (*id, items.clone());
        assert_eq!(entries.len(), model.len());
        assert_eq!(entries.last().map(read), model.last_key_value().map(owned));
        assert_eq!(entries.get(some).map(read), model.get_key_value(&some).map(owned));
        if step.is_multiple_of(200) {
            assert!(entries.iter_from(some).map(read).eq(model.range(some..).map(owned)));
            assert!(entries.iter_back_from(some).map(read).eq(model.range(..=some).rev().map(owned)));
        }
    }
    stream.trim(StreamId::MAX);
    assert!(stream.entries().is_empty() && stream.entries.heap_bytes() <= 96);
    assert_eq!(stream.header.last_id, last);
}

#[test]
fn an_entry_with_the_usual_fields_costs_its_values_and_a_few_bytes() {
    let mut stream = Stream::default();
    let items = vec![b"sensor".to_vec(), b"1234".to_vec(), b"reading".to_vec(), b"0123456789abcdef".to_vec()];
    for at in 0..20_000 {
        append(&mut stream, StreamId { ms: 1_700_000_000_000 + at / 10, seq: at % 10 }, &items);
    }
    // The values take 3 and 17 bytes.
    assert!(stream.used_bytes() <= 20_000 * 27, "{} bytes", stream.used_bytes());
}

fn delivery(ms: u64) -> Delivery {
    Delivery { id: StreamId { ms, seq: 0 }, at_ms: 5, count: 1 }
}

#[test]
fn a_pending_entry_belongs_to_one_consumer() {
    let mut group = Group::default();
    group.set_pending(b"a", (1..=300).map(delivery));
    group.set_pending(b"b", (201..=400).map(delivery));
    assert!(group.acknowledge(delivery(1).id) && !group.acknowledge(delivery(1).id));
    let counts: Vec<_> =
        group.consumers().iter().map(|(name, consumer)| (name, consumer.pending_len())).collect();
    assert_eq!(counts, [(&b"a"[..], 199), (b"b", 200)]);
    group.remove_consumer(b"a");
    group.set_pending(b"c", [delivery(7)].into_iter());
    let owners: Vec<_> =
        group.pending_from(StreamId::ZERO).map(|(held, name)| (held.id.ms, name.unwrap())).collect();
    assert_eq!((owners.len(), &owners[..2]), (201, &[(7, &b"c"[..]), (201, b"b")][..]));
}

#[test]
fn entries_and_pending_lists_are_freed_in_steps() {
    while sweep(usize::MAX) {}
    let mut stream = Stream::default();
    let items = vec![b"f".to_vec(), vec![b'v'; 1500]];
    (1..=4000).for_each(|ms| append(&mut stream, delivery(ms).id, &items));
    stream.set_group(b"g", GroupCursor::default());
    stream.change_group(b"g", |group| group.set_pending(b"c", (1..=20_000).map(delivery)));
    stream.trim(delivery(2000).id);
    assert!(waiting() > 0, "trimmed blocks wait");
    drop(stream);
    let mut steps = 1;
    while sweep(100) {
        steps += 1;
    }
    // 2,000 blocks and twice 313 chunks of pending entries.
    assert!((10..=40).contains(&steps) && waiting() == 0, "{steps} steps");
}
