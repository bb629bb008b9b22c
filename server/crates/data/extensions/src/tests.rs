//! Runs commands on a map of values, and checks the probabilistic types.

use std::collections::BTreeMap;

use carousel_protocol::command_table::lookup;
use carousel_protocol::resp::{
    Limits, Reply, ReplyWriter, RequestParser, Version, encode_request, parse_reply,
};

use crate::{Call, Held, Write, type_of_group};

#[derive(Default)]
pub(crate) struct Keys {
    pub(crate) values: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The size of the last command's writes.
    pub(crate) logged: usize,
}

impl Keys {
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> Reply {
        let mut parser = RequestParser::new(Limits::default());
        let mut request = Vec::new();
        let mut ranges = Vec::new();
        let mut out = Vec::new();
        encode_request(&mut request, words);
        parser.parse(&request, &mut ranges).unwrap();
        let argv = parser.argv(&request, &ranges);
        let spec = lookup(words[0]).unwrap();
        let before = self.values.clone();
        assert!(spec.arity_ok(words.len()));
        let of_type = type_of_group(spec.group_id()).unwrap();
        let keys = |key: &[u8]| before.get(key).map_or(Held::Nothing, |value| Held::Value(value));
        let mut reply = ReplyWriter::new(&mut out, Version::Resp2);
        let mut call =
            Call { spec, argv, reply: &mut reply, keys: &keys, bytes_max: 1 << 26, writes: Vec::new() };
        if let Err(error) = of_type.execute(spec.id, &mut call) {
            return Reply::Error(error.0.into());
        }
        self.logged = 0;
        for (index, write) in call.writes {
            let key = words[index];
            let old = self.values.remove(key);
            let mut new = Vec::new();
            match write {
                Write::Delete => continue,
                Write::Store(value) => (self.logged, new) = (self.logged + value.len(), value),
                Write::Edit(edits) => {
                    edits.edits().apply(&old.unwrap(), &mut new);
                    self.logged += edits.edits().bytes().len();
                }
            }
            assert!(of_type.is_valid(&new));
            assert_eq!(
                of_type.load(&of_type.save(&new)).as_deref(),
                Some(&new[..]),
                "the stored form is canonical"
            );
            self.values.insert(key.into(), new);
        }
        let (reply, len) = parse_reply(&out).unwrap().unwrap();
        assert_eq!(len, out.len());
        reply
    }

    /// The reply as text. The words are separated by single spaces.
    pub(crate) fn run(&mut self, line: &str) -> String {
        fn text(reply: &Reply) -> String {
            match reply {
                Reply::Array(items) => format!("({})", items.iter().map(text).collect::<Vec<_>>().join(" ")),
                Reply::Integer(value) => value.to_string(),
                Reply::Null => "nil".into(),
                other => other.as_str().or(other.as_error()).unwrap().into(),
            }
        }
        text(&self.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()))
    }

    /// Each line is a command, ` => ` and the start of an error or the whole reply.
    pub(crate) fn check(&mut self, script: &str) {
        for (line, expected) in script.lines().filter_map(|line| line.trim().split_once(" => ")) {
            let before = self.values.clone();
            let reply = self.run(line);
            let is_error = ["ERR", "WRONGTYPE", "LIMIT"].iter().any(|code| expected.starts_with(code));
            assert!(
                if is_error {
                    reply.starts_with(expected) && before == self.values
                } else {
                    reply == expected
                },
                "{line}: {reply}"
            );
        }
    }

    /// How many of the items get the reply 1.
    fn count(&mut self, command: &str, items: impl Iterator<Item = u64>) -> usize {
        let items: Vec<_> = items.map(|item| item.to_string()).collect();
        self.run(&format!("{command} {}", items.join(" ")))
            .trim_matches(['(', ')'])
            .split(' ')
            .filter(|reply| *reply == "1")
            .count()
    }
}

const STRANGERS: std::ops::Range<u64> = 1_000_000..1_200_000;

#[test]
fn a_bloom_filter_keeps_its_error_rate_when_it_is_full_and_after_scaling() {
    for rate in [0.3, 0.0392, 0.01, 0.001] {
        for (options, count) in
            [("NONSCALING", 2000), ("EXPANSION 2", 2000), ("EXPANSION 2", 62_000), ("EXPANSION 1", 30_000)]
        {
            let mut keys = Keys::default();
            keys.run(&format!("BF.RESERVE f {rate} 2000 {options}"));
            keys.count("BF.MADD f", 0..count / 2);
            keys.count("BF.MADD f", count / 2..count);
            assert_eq!(keys.count("BF.MEXISTS f", 0..count), count as usize);
            let measured = keys.count("BF.MEXISTS f", STRANGERS) as f64 / STRANGERS.count() as f64;
            assert!(
                measured <= rate && measured > rate / 10.0,
                "{measured} for {rate} with {options} and {count} items"
            );
        }
    }
}

#[test]
fn a_cuckoo_filter_forgets_no_item_when_it_scales_or_others_are_deleted() {
    for (options, count) in [
        ("EXPANSION 1", 1000),
        ("EXPANSION 1", 20_000),
        ("EXPANSION 3 BUCKETSIZE 1", 5000),
        ("BUCKETSIZE 7", 5000),
    ] {
        let mut keys = Keys::default();
        keys.run(&format!("CF.RESERVE f 1000 {options}"));
        assert_eq!(
            keys.count("CF.INSERT f ITEMS", 0..10) + keys.count("CF.INSERT f ITEMS", 10..count),
            count as usize
        );
        assert!(keys.count("CF.MEXISTS f", STRANGERS) < STRANGERS.count() / 500);
        assert!((0..500).all(|item| keys.run(&format!("CF.DEL f {item}")) == "1"));
        assert_eq!(keys.count("CF.MEXISTS f", 500..count), count as usize - 500);
        assert!(keys.count("CF.MEXISTS f", 0..500) < 5);
    }
    let mut keys = Keys::default();
    keys.run("CF.RESERVE f 64 EXPANSION 0");
    let added = (0..100).filter(|item| keys.run(&format!("CF.ADD f {item}")) == "1").collect::<Vec<_>>();
    assert!(
        (50..=64).contains(&added.len()) && keys.count("CF.MEXISTS f", added.iter().copied()) == added.len()
    );
}

#[test]
fn insertions_into_a_full_cuckoo_filter_have_a_limit() {
    Keys::default().check(&format!(
        "CF.RESERVE c 255 BUCKETSIZE 255 MAXITERATIONS 65535 EXPANSION 0 => OK
        CF.INSERT c ITEMS{} => LIMIT",
        " a".repeat(2000)
    ));
}

#[test]
fn chunks_copy_a_filter_and_an_item_logs_little() {
    for (family, create) in [("BF", "BF.RESERVE f 0.001 1000000"), ("CF", "CF.RESERVE f 1000000")] {
        let mut keys = Keys::default();
        let mut iterator = "0".to_owned();
        keys.run(create);
        keys.run(&format!("{family}.ADD f item"));
        assert!(keys.logged < 100, "{}", keys.logged);
        loop {
            let reply = keys.call(&[format!("{family}.SCANDUMP").as_bytes(), b"f", iterator.as_bytes()]);
            let Some([Reply::Integer(next @ 1..), Reply::Bulk(chunk)]) = reply.as_array() else { break };
            iterator = next.to_string();
            assert_eq!(
                keys.call(&[format!("{family}.LOADCHUNK").as_bytes(), b"g", iterator.as_bytes(), chunk])
                    .as_error(),
                None
            );
        }
        assert!(keys.values[&b"f"[..]] == keys.values[&b"g"[..]]);
        keys.check(&format!("{family}.LOADCHUNK g 9 12345678 => ERR received bad data"));
    }
}

#[test]
fn replies_and_refusals() {
    Keys::default().check(
        "BF.RESERVE b 0.01 2 NONSCALING => OK
        BF.MADD b x x y z => (1 0 1 ERR non scaling filter is full)
        BF.INFO b ITEMS => (2)
        BF.RESERVE b 0.01 2 => ERR item exists
        BF.RESERVE huge 0.01 9000000000000000000 => ERR the value would exceed
        BF.RESERVE bad 1 10 => ERR the error rate
        BF.INSERT bad NOCREATE ITEMS x => ERR not found
        CF.RESERVE huge 9000000000000000000 => ERR the value would exceed
        CF.INSERTNX c ITEMS x x => (1 0)
        CF.ADD c x => 1
        CF.COUNT c x => 2
        CMS.INITBYPROB m 0.001 0.01 => OK
        CMS.INCRBY m x 5 y 1 x 2 => (5 1 7)
        CMS.INCRBY m y 1 x 4294967295 => ERR CMS: a counter would overflow
        CMS.MERGE m 2 m m WEIGHTS 3 -1 => OK
        CMS.QUERY m x z => (14 0)
        CMS.INFO m => (width 2000 depth 7 count 16)
        CMS.INITBYDIM huge 9000000000000000000 5 => ERR the value would exceed
        TOPK.RESERVE t 2 100 4 0.9 => OK
        TOPK.INCRBY t x 3 y 1 longer 2 => (nil nil y)
        TOPK.LIST t WITHCOUNT => (x 3 longer 2)
        TOPK.QUERY t x y => (1 0)
        TDIGEST.CREATE d => OK
        TDIGEST.QUANTILE d 0.5 => (nan)
        TDIGEST.RANK d 1 => (-2)
        TDIGEST.ADD d 5 1 4 2 3 => OK
        TDIGEST.ADD d 6 inf => ERR
        TDIGEST.QUANTILE d 0 0.5 1 => (1 3 5)
        TDIGEST.RANK d 0 1 3.5 9 => (-1 0 3 5)
        TDIGEST.BYREVRANK d 0 5 => (5 -inf)
        TDIGEST.MERGE e 2 d d => OK
        TDIGEST.CDF e 3 => (0.5)
        TDIGEST.TRIMMED_MEAN e 0 0.4 => 1.5",
    );
}

#[test]
fn sketches_of_a_long_stream_are_close() {
    let mut keys = Keys::default();
    keys.check("TOPK.RESERVE t 5 500 5 0.9 => OK\n TDIGEST.CREATE d => OK");
    let shuffled = || (0..100_000_u64).map(|index| index * 7919 % 100_000);
    keys.count("TOPK.ADD t", shuffled().map(|index| 100_000 / (index + 1)));
    assert_eq!(keys.run("TOPK.LIST t"), "(1 2 3 4 5)");
    keys.count("TDIGEST.ADD d", shuffled());
    for (quantile, tolerance) in [(0.001, 10.0), (0.5, 500.0), (0.99, 50.0)] {
        let value: f64 =
            keys.run(&format!("TDIGEST.QUANTILE d {quantile}")).trim_matches(['(', ')']).parse().unwrap();
        assert!((value - quantile * 100_000.0).abs() < tolerance, "{value} at {quantile}");
    }
    assert!(keys.values[&b"d"[..]].len() < 10_000);
}
