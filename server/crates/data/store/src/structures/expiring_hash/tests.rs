//! Both forms of an expiring hash behave like a map, and the compact one is small.

use std::alloc::{Layout, alloc, dealloc};
use std::collections::{BTreeMap, BTreeSet};
use std::ptr::NonNull;
use std::sync::LazyLock;

use proptest::prelude::*;

use super::*;
use crate::size_class::class_bytes;
use crate::{DefragCursor, EntryRef, Item, Mover, Packing, ScanPosition, View, rdb};

const KEY: &[u8] = b"key:0000000001";
const SEED: u64 = 7;

/// A table with one key, which holds the hash under test.
struct Keyspace {
    table: Table,
    hasher: KeyHasher,
}

impl Keyspace {
    fn new(packing: Packing) -> Self {
        let mut hasher = KeyHasher::new(SEED);
        hasher.set_packing(packing);
        Self { table: Table::new(), hasher }
    }

    /// A keyspace whose hash is never packed or compact.
    fn unpacked() -> Self {
        Self::new(Packing { hash_fields: 0, ..Packing::default() })
    }

    fn set_all(&mut self, names: &[Vec<u8>], value: &[u8]) -> usize {
        self.table.hash_set(&self.hasher, 0, KEY, names.iter().map(|name| (&name[..], value)))
    }

    fn expire_all(&mut self, names: &[Vec<u8>], at_ms: Option<u64>) {
        self.table.hash_expire(&self.hasher, 0, KEY, names.iter().map(|name| (at_ms, &name[..])));
    }

    fn remove_all(&mut self, names: &[Vec<u8>]) -> usize {
        self.table.hash_remove(&self.hasher, 0, KEY, names.iter().map(Vec::as_slice))
    }

    /// Returns how many fields the change has added or removed.
    fn apply(&mut self, change: &Change) -> usize {
        match change {
            Change::Set(names, value) => self.set_all(names, value),
            Change::Remove(names) => self.remove_all(names),
            Change::Expire(names, at_ms) => {
                self.expire_all(names, *at_ms);
                0
            }
        }
    }

    fn entry(&self) -> EntryRef<'_> {
        self.table.get(0, KEY).expect("the key exists")
    }

    fn hash(&self) -> HashRef<'_> {
        HashRef::of(self.entry().value()).expect("the key holds a hash")
    }

    fn is_compact(&self) -> bool {
        matches!(self.hash().fields(), Some(HashFields::Compact(_)))
    }

    fn dump(&self) -> Vec<u8> {
        let mut payload = Vec::new();
        assert!(rdb::save(self.entry().value(), &mut payload, usize::MAX));
        payload
    }

    fn scan(&self, from: ScanPosition, budget: usize) -> ScanStep {
        let mut names = BTreeSet::new();
        let fields = self.hash().fields().expect("the hash is not packed");
        let next = fields.scan_while(&self.hasher, from, budget, |field| names.insert(field.name.to_vec()));
        ScanStep { names, next }
    }

    /// Moves every allocation, and returns the bytes that they take.
    fn defrag(&mut self) -> usize {
        let mut mover = MovesAll::default();
        let mut cursor = DefragCursor::default();
        assert!(self.table.defrag(&mut Defrag::new(&mut mover, &mut cursor, usize::MAX)).is_continue());
        mover.moved_bytes
    }
}

#[derive(PartialEq, Debug)]
struct ScanStep {
    names: BTreeSet<Vec<u8>>,
    next: Option<ScanPosition>,
}

/// Moves everything, and overwrites what it frees.
#[derive(Default)]
struct MovesAll {
    moved_bytes: usize,
}

// SAFETY: it allocates with the global allocator and the given layout.
unsafe impl Mover for MovesAll {
    unsafe fn better_place(&mut self, _: NonNull<u8>, layout: Layout) -> Option<NonNull<u8>> {
        self.moved_bytes += class_bytes(layout.size());
        // SAFETY: the layout is that of an allocation.
        NonNull::new(unsafe { alloc(layout) })
    }

    unsafe fn free(&mut self, old: NonNull<u8>, layout: Layout) {
        // SAFETY: the caller's promise.
        unsafe {
            old.write_bytes(0x7f, layout.size());
            dealloc(std::hint::black_box(old.as_ptr()), layout);
        }
    }
}

#[derive(Clone, Debug)]
enum Change {
    Set(Vec<Vec<u8>>, Vec<u8>),
    Expire(Vec<Vec<u8>>, Option<u64>),
    Remove(Vec<Vec<u8>>),
}

#[derive(Default)]
struct Model {
    values: BTreeMap<Vec<u8>, Vec<u8>>,
    expiries: BTreeMap<Vec<u8>, u64>,
}

impl Model {
    /// Returns how many fields the change has added or removed.
    fn apply(&mut self, change: &Change) -> usize {
        let len_before = self.values.len();
        let (Change::Set(names, _) | Change::Expire(names, _) | Change::Remove(names)) = change;
        for name in names {
            self.expiries.remove(name);
            match change {
                Change::Set(_, value) => _ = self.values.insert(name.clone(), value.clone()),
                Change::Remove(_) => _ = self.values.remove(name),
                Change::Expire(_, Some(at_ms)) if self.values.contains_key(name) => {
                    self.expiries.insert(name.clone(), *at_ms);
                }
                Change::Expire(..) => {}
            }
        }
        self.values.len().abs_diff(len_before)
    }

    fn live(&self, now_ms: u64) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let mut live = self.values.clone();
        live.retain(|name, _| self.expiries.get(name).is_none_or(|at_ms| *at_ms >= now_ms));
        live
    }

    fn due(&self, hasher: &KeyHasher, now_ms: u64) -> Vec<&[u8]> {
        let mut due: Vec<_> = self.expiries.iter().filter(|(_, at_ms)| **at_ms < now_ms).collect();
        due.sort_by_key(|(name, at_ms)| (**at_ms, hasher.hash(name)));
        due.into_iter().map(|(name, _)| &name[..]).collect()
    }
}

fn numbered(count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|number| format!("field:{number:03}").into_bytes()).collect()
}

/// Three groups of three names whose hashes share a tag, and names that are empty, integers or ordinary.
static NAMES: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let hasher = KeyHasher::new(SEED);
    let mut by_tag: BTreeMap<u64, Vec<Vec<u8>>> = BTreeMap::new();
    for name in numbered(10_000) {
        by_tag.entry(hasher.hash(&name) >> 48).or_default().push(name);
    }
    let mut names: Vec<_> = by_tag.into_values().filter(|group| group.len() == 3).take(3).flatten().collect();
    assert_eq!(names.len(), 9);
    names.extend(["", "0", "-70000", "a", "name", "another name"].map(Vec::from));
    names
});

fn change() -> impl Strategy<Value = Change> {
    let names = |max| prop::collection::vec(prop::sample::select(NAMES.clone()), 1..max);
    let value = prop_oneof![
        30 => prop::collection::vec(any::<u8>(), 0..=64),
        10 => any::<i16>().prop_map(|number| number.to_string().into_bytes()),
        1 => Just(vec![b'x'; 65]),
    ];
    let expiry = prop_oneof![8 => (0..6_u64).prop_map(Some), 1 => Just(Some(u64::MAX)), 3 => Just(None)];
    prop_oneof![
        (prop_oneof![3 => names(3), 1 => names(12)], value)
            .prop_map(|(names, value)| Change::Set(names, value)),
        (names(20), expiry).prop_map(|(names, at_ms)| Change::Expire(names, at_ms)),
        names(5).prop_map(Change::Remove),
    ]
}

fn assert_reads_match(keyspace: &Keyspace, model: &Model, now_ms: u64) {
    let hasher = &keyspace.hasher;
    let hash = keyspace.hash().at(now_ms);
    let live = model.live(now_ms);
    let owned = |(name, value): (Item<'_>, Item<'_>)| (name.as_bytes().to_vec(), value.as_bytes().to_vec());
    let listed: Vec<_> = hash.iter().map(owned).collect();
    assert_eq!(hash.len(), live.len());
    assert_eq!(listed.len(), live.len());
    assert_eq!(BTreeMap::from_iter(listed.clone()), live);
    assert_eq!(hash.iter().nth(2).map(owned).as_ref(), listed.get(2));
    for name in NAMES.iter() {
        let value = hash.get(hasher, name);
        assert_eq!(value.as_ref().map(|value| value.as_bytes()), live.get(name).map(Vec::as_slice));
        assert_eq!(hash.expiry(hasher, name), live.get(name).map(|_| model.expiries.get(name).copied()));
    }
    if hash.fields().is_some() {
        assert!(listed.is_sorted_by_key(|(name, _)| hasher.hash(name) >> 48));
        let in_cells: Vec<_> = (0..hash.cell_count()).filter_map(|cell| hash.cell(cell)).map(owned).collect();
        assert_eq!(in_cells, listed);
    }
    if !live.is_empty() {
        let drawn: BTreeMap<_, _> =
            (0..model.values.len() as u64).map(|dice| owned(hash.random(dice))).collect();
        assert_eq!(drawn, live);
    }
}

fn assert_expiries_match(keyspace: &Keyspace, model: &Model, now_ms: u64) {
    let has_expiries = !model.expiries.is_empty();
    assert_eq!(keyspace.table.has_expiries(), has_expiries);
    assert_eq!(matches!(keyspace.hash(), HashRef::Expiring { .. }), has_expiries);
    assert_eq!(keyspace.entry().expiring_hash().is_some(), has_expiries);
    let Some(hash) = keyspace.entry().expiring_hash() else { return };
    let due = model.due(&keyspace.hasher, now_ms);
    assert_eq!(hash.earliest_ms(), model.expiries.values().min().copied());
    assert_eq!(hash.fields().volatile_len(), model.expiries.len());
    assert_eq!(hash.has_due(now_ms), !due.is_empty());
    assert_eq!(hash.is_all_due(now_ms), due.len() == model.values.len());
    assert_eq!(Vec::from_iter(hash.due_fields(&keyspace.hasher, now_ms)), due);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn a_hash_with_expiries_does_what_a_map_does(
        changes in prop::collection::vec((change(), 0..8_u64), 1..40),
        hash_fields in prop::sample::select(vec![0, 4, 12, 512]),
    ) {
        let mut keyspace = Keyspace::new(Packing { hash_fields, ..Packing::default() });
        let mut model = Model::default();
        for (change, now_ms) in changes {
            prop_assert_eq!(keyspace.apply(&change), model.apply(&change));
            prop_assert_eq!(keyspace.defrag(), keyspace.table.used_bytes());
            prop_assert_eq!(keyspace.table.is_empty(), model.values.is_empty());
            if !model.values.is_empty() {
                assert_reads_match(&keyspace, &model, now_ms);
                assert_expiries_match(&keyspace, &model, now_ms);
            }
        }
    }

    #[test]
    fn both_forms_give_the_same_scan_steps(
        changes in prop::collection::vec(change(), 1..20),
        budget in 0..5_usize,
    ) {
        let mut compact = Keyspace::new(Packing { hash_item_bytes: 100, ..Packing::default() });
        let mut indexed = Keyspace::unpacked();
        for keyspace in [&mut compact, &mut indexed] {
            keyspace.set_all(&numbered(1), b"stays");
            keyspace.expire_all(&numbered(1), Some(9));
            changes.iter().for_each(|change| _ = keyspace.apply(change));
        }
        prop_assert!(compact.is_compact() && !indexed.is_compact());
        // The position of a name may lie between two names with the same tag.
        let starts = NAMES.iter().map(|name| ScanPosition::of_hash(compact.hasher.hash(name)));
        for start in starts.chain([ScanPosition::START]) {
            let mut next = Some(start);
            while let Some(from) = next {
                let step = compact.scan(from, budget);
                prop_assert_eq!(&step, &indexed.scan(from, budget));
                next = step.next;
            }
        }
    }
}

#[test]
fn both_forms_give_the_same_dump_with_expiries_and_after_the_last_one() {
    let names = numbered(20);
    let mut compact = Keyspace::new(Packing::default());
    let mut indexed = Keyspace::unpacked();
    let changes = [
        Change::Expire(names[..5].to_vec(), Some(900)),
        Change::Expire(names[3..9].to_vec(), Some(400)),
        Change::Expire(names.clone(), None),
    ];
    compact.set_all(&names, b"123");
    indexed.set_all(&names, b"123");
    for change in changes {
        compact.apply(&change);
        indexed.apply(&change);
        assert!(compact.is_compact() && !indexed.is_compact());
        assert_eq!(compact.dump(), indexed.dump());
    }
}

#[test]
fn a_scan_ends_behind_the_field_that_its_visitor_refuses() {
    let mut keyspace = Keyspace::new(Packing::default());
    keyspace.set_all(&numbered(10), b"v");
    keyspace.expire_all(&numbered(1), Some(9));
    let mut visits = 0;
    let next =
        keyspace.hash().fields().unwrap().scan_while(&keyspace.hasher, ScanPosition::START, 100, |_| {
            visits += 1;
            visits < 3
        });
    assert_eq!(visits, 3);
    assert_eq!(keyspace.scan(next.unwrap(), 100).names.len(), 7);
}

#[test]
fn a_hash_is_compact_up_to_each_limit_and_keeps_its_fields_beyond() {
    struct Case {
        packing: Packing,
        /// The fields that just fit, and the bytes of their values.
        names: Vec<Vec<u8>>,
        value_bytes: usize,
        excess: Change,
    }
    let default = Packing::default();
    let wide = Packing { hash_item_bytes: Packing::ITEM_BYTES_MAX, ..default };
    let set = |name: &[u8], value_bytes| Change::Set(vec![name.to_vec()], vec![b'x'; value_bytes]);
    let cases = [
        Case { packing: default, names: numbered(512), value_bytes: 1, excess: set(b"new", 1) },
        Case { packing: wide, names: vec![vec![b'n'; 255]], value_bytes: 1, excess: set(&[b'n'; 256], 1) },
        // Three records of 8 + 9 + 21,828 bytes take 65,535.
        Case { packing: wide, names: numbered(3), value_bytes: 21_828, excess: set(b"field:000", 21_829) },
        Case { packing: default, names: numbered(3), value_bytes: 21_828, excess: set(b"", 0) },
    ];
    for (number, case) in cases.into_iter().enumerate() {
        let fill = Change::Set(case.names.clone(), vec![b'v'; case.value_bytes]);
        let expire = Change::Expire(case.names, Some(9));
        // The excess comes to a compact hash, or before the first expiry.
        for changes in [[&fill, &expire, &case.excess], [&fill, &case.excess, &expire]] {
            let mut keyspace = Keyspace::new(case.packing);
            let mut reference = Keyspace::unpacked();
            let mut was_compact = false;
            for change in changes {
                assert_eq!(keyspace.apply(change), reference.apply(change), "case {number}");
                was_compact |= keyspace.is_compact();
            }
            assert_eq!(was_compact, matches!(changes[1], Change::Expire(..)), "case {number}");
            assert!(!keyspace.is_compact(), "case {number}");
            let content = |keyspace: &Keyspace| keyspace.entry().value().content();
            assert_eq!(content(&keyspace), content(&reference), "case {number}");
        }
    }
}

#[test]
fn a_compact_hash_releases_the_memory_of_removed_fields() {
    let names = numbered(128);
    let filled = |names: &[Vec<u8>]| {
        let mut keyspace = Keyspace::new(Packing::default());
        keyspace.set_all(names, &[b'v'; 60]);
        keyspace.expire_all(names, Some(9));
        keyspace
    };
    let mut shrinking = filled(&names);
    for len in (1..names.len()).rev() {
        shrinking.remove_all(&names[len..]);
        let fresh_bytes = filled(&names[..len]).table.used_bytes();
        assert!(shrinking.table.used_bytes() <= fresh_bytes * 5 / 4, "{len} fields");
    }
}

/// The bytes that Valkey 9.1.0 with jemalloc takes for a hash: the growth of `used_memory` over 1,000 or more keys, per key.
/// Keys have 14 bytes, and names 9.
struct ValkeyCost {
    fields: usize,
    value_bytes: usize,
    all_expiring_bytes: usize,
    one_expiring_bytes: usize,
}

const VALKEY_COSTS: [ValkeyCost; 10] = [
    ValkeyCost { fields: 1, value_bytes: 8, all_expiring_bytes: 270, one_expiring_bytes: 270 },
    ValkeyCost { fields: 1, value_bytes: 60, all_expiring_bytes: 323, one_expiring_bytes: 323 },
    ValkeyCost { fields: 3, value_bytes: 8, all_expiring_bytes: 382, one_expiring_bytes: 318 },
    ValkeyCost { fields: 3, value_bytes: 60, all_expiring_bytes: 550, one_expiring_bytes: 486 },
    ValkeyCost { fields: 10, value_bytes: 8, all_expiring_bytes: 790, one_expiring_bytes: 550 },
    ValkeyCost { fields: 10, value_bytes: 60, all_expiring_bytes: 1354, one_expiring_bytes: 1110 },
    ValkeyCost { fields: 50, value_bytes: 8, all_expiring_bytes: 3268, one_expiring_bytes: 2034 },
    ValkeyCost { fields: 50, value_bytes: 60, all_expiring_bytes: 6067, one_expiring_bytes: 4835 },
    ValkeyCost { fields: 128, value_bytes: 8, all_expiring_bytes: 10_753, one_expiring_bytes: 5379 },
    ValkeyCost { fields: 128, value_bytes: 60, all_expiring_bytes: 17_919, one_expiring_bytes: 12_547 },
];

#[test]
fn a_small_hash_with_expiries_takes_less_memory_than_in_valkey() {
    for valkey in VALKEY_COSTS {
        let names = numbered(valkey.fields);
        let value = vec![b'v'; valkey.value_bytes];
        for (expiring, valkey_bytes) in
            [(valkey.fields, valkey.all_expiring_bytes), (1, valkey.one_expiring_bytes)]
        {
            let used_bytes = |mut keyspace: Keyspace, batch: usize| {
                for (number, names) in names.chunks(batch).enumerate() {
                    keyspace.set_all(names, &value);
                    if number * batch < expiring {
                        keyspace.expire_all(&names[..expiring.min(batch)], Some(1_800_000_000_000));
                    }
                }
                keyspace.table.used_bytes()
            };
            let at_once = used_bytes(Keyspace::new(Packing::default()), names.len());
            let singly = used_bytes(Keyspace::new(Packing::default()), 1);
            let indexed = used_bytes(Keyspace::unpacked(), names.len());
            let shape =
                format!("{} fields of {} bytes, {expiring} expiring", valkey.fields, valkey.value_bytes);
            println!("{shape}: {at_once} compact, {indexed} indexed, {valkey_bytes} in Valkey");
            assert!(
                at_once.max(singly) < valkey_bytes,
                "{shape}: {at_once} at once, {singly} field by field"
            );
        }
    }
}
