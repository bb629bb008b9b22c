use super::*;
use crate::{HashRef, KeyHasher, KeyRef, NewValue, Packing, Scratch, Table, Type, View as _, sweep, waiting};

/// One table, with the compressor of its shard.
struct Keys {
    table: Table,
    hasher: KeyHasher,
    compressor: Compressor,
}

impl Keys {
    fn new() -> Self {
        let mut hasher = KeyHasher::new(1);
        hasher.set_packing(Packing { compression: Compression::On, ..Packing::default() });
        Self { table: Table::new(), hasher, compressor: Compressor::default() }
    }

    fn set(&mut self, key: &str, value: &[u8]) {
        let key = key.as_bytes();
        let hash = self.hasher.hash(key);
        self.table.set(&self.hasher, hash, key, value, None);
        self.compress(hash);
    }

    fn compress(&mut self, hash: u64) {
        let keys = self.table.keys();
        let sizes = KeySizes { memory_bytes: keys.memory_bytes(), full_bytes: keys.full_bytes() };
        self.compressor.set_key_sizes(sizes);
        self.table.compress(&self.hasher, hash, &mut self.compressor);
    }

    fn get(&self, key: &str) -> KeyRef<'_> {
        self.table.keys().get(self.hasher.hash(key.as_bytes()), key.as_bytes()).expect("it was set")
    }

    /// Stores so many documents of a template. Returns by how much the last one has shrunk.
    fn fill(&mut self, template: u64, count: u64) -> f64 {
        for number in 0..count {
            self.set(&format!("{template}:{number}"), &document(template, number));
        }
        let last = self.get(&format!("{template}:{}", count - 1));
        last.full_bytes() as f64 / last.memory_bytes() as f64
    }
}

fn noise(seed: u64, len: usize) -> Vec<u8> {
    let hasher = KeyHasher::new(seed);
    (0..len).map(|at| hasher.hash(&at.to_le_bytes()) as u8).collect()
}

fn letters(seed: u64, len: usize) -> Vec<u8> {
    noise(seed, len).into_iter().map(|byte| b'0' + byte % 64).collect()
}

/// A value that repeats nothing of itself, and most of the others of its template.
fn document(template: u64, number: u64) -> Vec<u8> {
    [letters(template, 700), letters(!(template << 32 | number), 100)].concat()
}

#[test]
fn a_dictionary_finds_what_repeats_between_values_and_follows_a_change_of_the_data() {
    let mut keys = Keys::new();
    assert!(keys.fill(1, 10) < 1.5, "there is no dictionary yet");
    assert!(keys.fill(1, 2000) > 4.0);
    assert!(keys.fill(2, 10) < 1.5);
    assert!(keys.fill(2, 2000) > 4.0);
    for template in [1, 2] {
        for number in 0..2000 {
            let key = keys.get(&format!("{template}:{number}"));
            assert_eq!(key.open(&mut Scratch::new()).bytes(), document(template, number));
        }
    }
}

#[test]
fn a_dictionary_grows_for_many_templates_that_come_mixed() {
    let mut keys = Keys::new();
    for number in 0..40_000 {
        keys.set(&number.to_string(), &document(number % 300, number));
    }
    let last: Vec<_> = (39_700..40_000).map(|number| keys.get(&number.to_string())).collect();
    let full_bytes: usize = last.iter().map(KeyRef::full_bytes).sum();
    let memory_bytes: usize = last.iter().map(KeyRef::memory_bytes).sum();
    assert!(full_bytes > 3 * memory_bytes, "{memory_bytes} of {full_bytes}");
}

#[test]
fn a_dictionary_does_not_grow_for_frames_that_are_padded_anyway() {
    let mut keys = Keys::new();
    let template = letters(1, 1000);
    for number in 0..100_000_u64 {
        let one_of_few = letters(!(keys.hasher.hash(&number.to_le_bytes()) % 100), 80);
        keys.set(&number.to_string(), &[&template[..], &one_of_few].concat());
    }
    let dictionary_bytes = keys.compressor.dictionary_bytes();
    assert!((64 << 10..256 << 10).contains(&dictionary_bytes), "{dictionary_bytes}");
}

#[test]
fn the_dictionary_keeps_up_with_templates_that_come_one_after_the_other() {
    let mut keys = Keys::new();
    for template in 0..20 {
        keys.fill(template, 2000);
    }
    let memory_bytes = keys.table.used_bytes() + keys.compressor.dictionary_bytes();
    assert!(keys.table.keys().full_bytes() > 2 * memory_bytes, "{memory_bytes}");
}

#[test]
fn few_old_values_cannot_keep_many_dictionaries_alive() {
    let mut keys = Keys::new();
    for template in 0..30 {
        for number in 0..1000 {
            keys.set(&number.to_string(), &document(template, number));
        }
        keys.fill(template, 1);
    }
    assert!((384 << 10..640 << 10).contains(&keys.compressor.dictionary_bytes()));
}

#[test]
fn a_content_of_several_mib_is_searched_from_its_start() {
    let content: Vec<_> = (0..5000).flat_map(|template| document(template, 0)).collect();
    let encoder = Encoder::of_content(&content);
    let value = document(0, 1);
    let mut buffer = Vec::new();
    let frame = encoder.compress(&value, &mut buffer);
    assert!(frame.len() < value.len() / 3, "{} bytes", frame.len());
    let mut expanded = vec![0; value.len()];
    encoder.dictionary().expand(frame, &mut expanded);
    assert_eq!(expanded, value);
}

#[test]
fn a_repetitive_value_is_padded_to_an_eighth() {
    let mut keys = Keys::new();
    for byte in [0, 0xff] {
        let value = vec![byte; 100_000];
        keys.set("k", &value);
        assert!((12_500..15_000).contains(&keys.get("k").memory_bytes()));
        assert_eq!(keys.get("k").string().unwrap(), value);
    }
}

#[test]
fn only_strings_that_may_gain_are_offered() {
    let is_offered = |value: &[u8]| Compression::On.takes_string(value) && !looks_random(value);
    assert!(is_offered(&[b'a'; 128]) && is_offered(&[b'a'; 128 << 10]));
    assert!(!is_offered(&[b'a'; 127]) && !is_offered(&[b'a'; (128 << 10) + 1]));
    assert!(!is_offered(&[&b"HYLL"[..], &[0; 1000]].concat()));
    for seed in 0..100 {
        assert!(!is_offered(&noise(seed, 1800)));
        assert!(is_offered(&letters(seed, 1800)));
    }
}

#[test]
fn values_that_do_not_shrink_stay_plain_and_are_seldom_tried() {
    let mut keys = Keys::new();
    for number in 0..FAILURES_MAX + 1 {
        keys.set("k", &letters(number, 130));
        assert!(!keys.get("k").is_compressed());
    }
    let tries = (1..100).find(|_| {
        keys.set("k", &[b'a'; 1000]);
        keys.get("k").is_compressed()
    });
    assert_eq!(tries, Some(TRIED_ONE_IN));
    keys.set("k", &[b'b'; 1000]);
    assert!(keys.get("k").is_compressed(), "one success ends that");
}

#[test]
fn a_dictionary_is_freed_with_its_last_value_and_expands_on_any_thread() {
    let mut keys = Keys::new();
    keys.fill(1, 2000);
    let Keys { table, hasher, mut compressor } = keys;
    compressor.start_over();
    compressor.count_dictionaries();
    assert!(compressor.dictionary_bytes() > 64 << 10);
    assert_eq!(compressor.compressed_values(), table.keys().iter().filter(KeyRef::is_compressed).count());
    let read_and_drop = move || {
        let last = table.keys().get(hasher.hash(b"1:1999"), b"1:1999").unwrap();
        assert_eq!(last.string().unwrap(), document(1, 1999));
        drop(table);
        while sweep(usize::MAX) {}
    };
    std::thread::spawn(read_and_drop).join().unwrap();
    compressor.count_dictionaries();
    assert_eq!((compressor.dictionary_bytes(), compressor.compressed_values()), (0, 0));
}

#[test]
fn the_saved_bytes_survive_the_split_and_the_join_of_a_table() {
    let mut keys = Keys::new();
    let check = |keys: &Keys| {
        let saved = keys.table.keys().iter().map(|key| key.full_bytes() - key.memory_bytes());
        assert_eq!(keys.table.saved_bytes(), saved.sum::<usize>() as isize);
    };
    keys.fill(1, 3000);
    check(&keys);
    for number in 0..2950 {
        let key = format!("1:{number}").into_bytes();
        keys.table.remove(keys.hasher.hash(&key), &key);
    }
    check(&keys);
    keys.fill(1, 1);
    check(&keys);
    assert!(keys.table.saved_bytes() > 0);
}

#[test]
#[should_panic(expected = "a packed value has a known kind")]
fn bytes_from_outside_are_never_taken_for_a_compressed_value() {
    let forged = [6; 40];
    assert!(!crate::check_packed(&forged));
    Table::new().set_value(&KeyHasher::new(1), 0, b"k", NewValue::Packed(&forged), None);
}

#[test]
#[should_panic(expected = "a compressed value expands to its length")]
fn a_frame_of_another_length_is_fatal() {
    let encoder = Encoder::of_content(b"content");
    let mut buffer = Vec::new();
    encoder.dictionary().expand(encoder.compress(b"value", &mut buffer), &mut [0; 6]);
}

/// What a client can see of the hash under the key `h`: its encoding, its fields in their order, and its size.
#[derive(PartialEq, Debug)]
struct SeenHash {
    is_big: bool,
    fields: Vec<(Vec<u8>, Vec<u8>)>,
    full_bytes: usize,
}

impl Keys {
    fn seen_hash(&self) -> SeenHash {
        let key = self.get("h");
        let mut scratch = Scratch::new();
        let entry = key.open(&mut scratch);
        assert_eq!((entry.used_bytes(), key.type_of()), (key.full_bytes(), Type::Hash));
        let hash = HashRef::of(entry.value()).expect("it is a hash");
        assert!(hash.iter().all(|(name, _)| hash.get(&self.hasher, name.as_bytes()).is_some()));
        let fields = hash.iter().map(|(name, value)| (name.as_bytes().into(), value.as_bytes().into()));
        SeenHash { is_big: key.is_big(), fields: fields.collect(), full_bytes: key.full_bytes() }
    }
}

#[test]
fn a_hash_comes_back_with_its_encoding_order_and_size() {
    for (fields, value_bytes) in [(10, 40), (400, 20), (3, 300), (500, 70), (600, 10), (3000, 8)] {
        let mut keys = Keys::new();
        let hash = keys.hasher.hash(b"h");
        let names: Vec<_> = (0..fields).map(|number| number.to_string()).collect();
        for name in &names {
            let value = &document(1, 1).repeat(3)[..value_bytes];
            keys.table.hash_set(&keys.hasher, hash, b"h", [(name.as_bytes(), value)].into_iter());
        }
        keys.table.hash_remove(&keys.hasher, hash, b"h", names.iter().step_by(3).map(String::as_bytes));
        let plain = keys.seen_hash();
        let plain_bytes = keys.table.used_bytes();
        let waiting_before = waiting();

        keys.compress(hash);
        assert!(keys.get("h").is_compressed(), "{fields} fields");
        assert_eq!(keys.table.keys().full_bytes(), plain_bytes);
        assert_eq!(keys.seen_hash(), plain, "{fields} fields");
        assert_eq!(waiting(), waiting_before, "neither the plain table nor its copies wait to be freed");

        keys.table.expand(&keys.hasher, hash);
        assert_eq!(keys.seen_hash(), plain, "{fields} fields");
        assert_eq!((keys.table.used_bytes(), keys.table.saved_bytes()), (plain_bytes, 0));
    }
}

#[test]
fn a_hash_with_an_expiring_field_or_of_a_great_size_stays_plain() {
    for (value_bytes, expire_at_ms) in [(1000, Some(5)), (200 << 10, None)] {
        let mut keys = Keys::new();
        let hash = keys.hasher.hash(b"h");
        let value = vec![b'v'; value_bytes];
        keys.table.hash_set(&keys.hasher, hash, b"h", [(&b"f"[..], &value[..])].into_iter());
        if expire_at_ms.is_some() {
            keys.table.hash_expire(&keys.hasher, hash, b"h", [(expire_at_ms, &b"f"[..])].into_iter());
        }
        keys.compress(hash);
        assert!(!keys.get("h").is_compressed());
    }
}

#[test]
fn a_hash_that_has_lost_its_last_expiry_is_compressed_again() {
    let mut keys = Keys::new();
    let hash = keys.hasher.hash(b"h");
    let names = [&b"a"[..], b"b", b"c", b"d"];
    let value = document(1, 1);
    keys.table.hash_set(&keys.hasher, hash, b"h", names.into_iter().map(|name| (name, &value[..])));
    for expire_at_ms in [Some(5), None] {
        keys.table.hash_expire(&keys.hasher, hash, b"h", [(expire_at_ms, names[0])].into_iter());
    }
    let plain = keys.seen_hash();
    keys.compress(hash);
    assert!(keys.get("h").is_compressed() && !keys.table.has_expiries());
    assert_eq!(keys.seen_hash().fields, plain.fields);
}
