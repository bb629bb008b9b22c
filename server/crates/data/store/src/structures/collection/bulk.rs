//! Adds many items to a hash, a set or a sorted set at once. The result is the same as item by item.

use crate::KeyHasher;
use crate::packed::Packed;
use crate::structures::entry::Entry;

/// Fewer items are quicker one by one.
const BULK_ITEMS_MIN: usize = 8;

/// A field with its value, or a member.
pub(super) trait Addition: Copy {
    /// Adds or updates one item. Returns whether it is new.
    fn add(self, entry: &mut Entry, hasher: &KeyHasher) -> bool;

    /// Puts all items into a packed collection, and returns true, if they are all new and fit. If they do not fit, it may make the
    /// collection a big one.
    fn add_to_packed(items: &[Self], entry: &mut Entry, hasher: &KeyHasher) -> bool;

    /// Adds or updates items of a big collection. Returns how many are new.
    fn add_to_big(items: &[Self], entry: &mut Entry, hasher: &KeyHasher) -> usize;
}

/// Adds or updates items, and returns how many are new.
pub(super) fn add_all<A: Addition>(
    entry: &mut Entry,
    hasher: &KeyHasher,
    items: impl Iterator<Item = A> + Clone,
) -> usize {
    if items.clone().nth(BULK_ITEMS_MIN - 1).is_none() {
        return items.filter(|item| item.add(entry, hasher)).count();
    }
    let items: Vec<A> = items.collect();
    if entry.big_mut().is_none() && A::add_to_packed(&items, entry, hasher) {
        return items.len();
    }
    let mut added = 0;
    for (at, item) in items.iter().enumerate() {
        if entry.big_mut().is_some() {
            return added + A::add_to_big(&items[at..], entry, hasher);
        }
        added += usize::from(item.add(entry, hasher));
    }
    added
}

/// Whether the names surely differ from each other, and from every `step`th packed item. Only their hashes are compared.
pub(super) fn are_new<'v>(
    names: impl Iterator<Item = &'v [u8]> + Clone,
    packed: Packed<'_>,
    step: usize,
    hasher: &KeyHasher,
) -> bool {
    // An update of existing items is usually recognized by the first.
    if names.clone().next().is_some_and(|first| packed.find_text(first, step).is_some()) {
        return false;
    }
    let held = packed.iter().step_by(step).map(|name| hasher.hash(name.as_bytes()));
    let mut hashes: Vec<u64> = held.chain(names.map(|name| hasher.hash(name))).collect();
    hashes.sort_unstable();
    hashes.is_sorted_by(|a, b| a < b)
}

#[cfg(test)]
mod tests {
    use crate::packing::Packing;
    use crate::{KeyHasher, ScanPosition, SetRef, Table, Value};

    type Add = fn(&mut Table, &KeyHasher, &[(u64, String)]) -> usize;
    const TYPES: [Add; 3] = [
        |table, hasher, items| table.set_add(hasher, 0, b"", items.iter().map(|(_, name)| name.as_bytes())),
        |table, hasher, items| {
            let value = |number: &u64| &b"value"[*number as usize % 5..];
            table.hash_set(
                hasher,
                0,
                b"",
                items.iter().map(|(number, name)| (name.as_bytes(), value(number))),
            )
        },
        |table, hasher, items| {
            let scored = items.iter().map(|(number, name)| ((number % 50) as f64 / 2.0, name.as_bytes()));
            table.sorted_set_set(hasher, 0, b"", scored)
        },
    ];

    #[test]
    fn many_items_at_once_give_the_value_and_encoding_of_one_at_a_time() {
        for seed in 0..600_u64 {
            let mut hasher = KeyHasher::new(seed);
            let limits = Packing {
                hash_fields: 30,
                set_integers: 40,
                set_members: 20,
                sorted_set_members: 30,
                ..Packing::default()
            };
            hasher.set_packing(limits);
            let mut draws = (0_u32..).map(|count| hasher.hash(&count.to_le_bytes()));
            let mut below = |end: u64| draws.next().unwrap() % end;
            let add = TYPES[below(3) as usize];
            let mut at_once = Table::new();
            let mut singly = Table::new();
            let names = [25, 2000, u64::MAX / 2][below(3) as usize];
            let text_share = [0, 20, 300][below(3) as usize];
            for _ in 0..4 {
                let count = 1 + below(if seed % 20 == 0 { 2000 } else { 45 });
                let item = |_| {
                    let prefix = match below(300) {
                        kind if kind >= text_share => 0,
                        0 => 70,
                        _ => 1,
                    };
                    (below(1000), format!("{}{}", "n".repeat(prefix), below(names)))
                };
                let items: Vec<_> = (0..count).map(item).collect();
                let added: usize = items.chunks(1).map(|item| add(&mut singly, &hasher, item)).sum();
                assert_eq!(add(&mut at_once, &hasher, &items), added, "seed {seed}");
                let [got, expected] = [&at_once, &singly].map(|table| {
                    let entry = table.get(0, b"").unwrap();
                    (entry.value().content(), entry.big().is_none().then(|| entry.bytes()))
                });
                assert_eq!(got, expected, "seed {seed}");
            }
        }
    }

    #[test]
    fn a_set_that_arrives_in_the_order_of_its_hashes_has_every_member_in_a_cell() {
        let hasher = KeyHasher::new(1);
        let mut table = Table::new();
        let mut items: Vec<_> = (0..20_000).map(|number| (0, format!("m{number}"))).collect();
        items.sort_by_key(|(_, name)| hasher.hash(name.as_bytes()));
        assert!(items.chunks(700).all(|piece| TYPES[0](&mut table, &hasher, piece) == piece.len()));
        let Value::Set(set @ SetRef::Big(members)) = table.get(0, b"").unwrap().value() else {
            panic!("not big")
        };
        assert!(items.iter().all(|(_, name)| set.contains(&hasher, name.as_bytes())));
        assert_eq!((0..set.cell_count()).filter_map(|cell| set.cell(cell)).count(), items.len());
        let mut entry_bytes = 0;
        members
            .scan(&hasher, ScanPosition::START, usize::MAX, &mut |entry| entry_bytes += entry.used_bytes());
        assert!((entry_bytes..entry_bytes * 5 / 4).contains(&members.used_bytes()));
    }
}
