use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::tests::Keys;

#[test]
fn numbers_names_and_unicode_survive() {
    Keys::default().check(
        r#"JSON.SET k $ [9223372036854775807,-9223372036854775808,18446744073709551615,18446744073709551616,1,1.0,1.50,1e2,-0] => OK
        JSON.GET k => [9223372036854775807,-9223372036854775808,18446744073709551615,1.8446744073709552e19,1,1.0,1.5,100.0,-0.0]
        JSON.SET k $ [0.1,0.30000000000000004,5e-324,1.7976931348623157e308,0.00001,0.000001,0.10000000000000001] => OK
        JSON.GET k => [0.1,0.30000000000000004,5e-324,1.7976931348623157e308,0.00001,1e-6,0.1]
        JSON.SET k $ {"z":1,"a":{"b":1,"b":2},"":"\u00e9\ud83d\ude00\n\u0000\/\"","z":[3]} => OK
        JSON.GET k => {"z":[3],"a":{"b":2},"":"é😀\n\u0000/\""}
        JSON.SET k $ 1e999 => ERR invalid JSON: number out of range at line 1
        JSON.SET k $ [1,] => ERR invalid JSON: trailing comma at line 1 column 4
        JSON.SET k $ "\ud83d" => ERR invalid JSON
        JSON.SET k $ NaN => ERR invalid JSON
        JSON.GET k $.a[ => ERR invalid JSON path: expected a name in quotes, an index, a slice, '*' or '?' at offset 4"#,
    );
}

#[test]
fn commands_change_all_matches_or_none() {
    Keys::default().check(
        r#"JSON.SET k $.a 1 => ERR new objects must be created at the root
        JSON.SET k . {"a":[1,{"a":[]}],"n":9,"s":"x","b":true,"o":{"n":1e308}} => OK
        JSON.ARRAPPEND k $..a 7 8 => (4 2)
        JSON.ARRINSERT k $..a 3 0 => ERR index out of bounds
        JSON.ARRINSERT k $..a -2 "i" => (5 3)
        JSON.ARRPOP k $..a 1 => ({"a":["i",7,8]} 7)
        JSON.ARRTRIM k .a 1 -2 => 2
        JSON.ARRINDEX k $.* 7 => (1 nil nil nil nil)
        JSON.NUMMULTBY k $..n 10 => ERR result is not a number
        JSON.NUMINCRBY k $.* 1 => [null,10,null,null,null]
        JSON.NUMINCRBY k s 1 => WRONGTYPE
        JSON.NUMPOWBY k n 2 => 100
        JSON.STRAPPEND k s "\"" => 2
        JSON.TOGGLE k b => false
        JSON.SET k $.o.m 2 XX => nil
        JSON.SET k $.o['m'] 2 NX => OK
        JSON.SET k $.a[5] 2 => ERR array index out of range
        JSON.MERGE k $ {"o":{"n":null,"p":{"q":null}},"b":null,"c":[null]} => OK
        JSON.MSET k $.d {} k $.d.e 1 l $ [1] l $[0] 2 => OK
        JSON.MSET k $.d 1 l $.x.y 1 => ERR Path
        JSON.GET k => {"a":["i",7],"n":100,"s":"x\"","o":{"m":2,"p":{}},"c":[null],"d":{"e":1}}
        JSON.GET k INDENT _ NEWLINE | SPACE ~ .o $.n => {|_".o":~[|__{|___"m":~2,|___"p":~{}|__}|_],|_"$.n":~[|__100|_]|}
        JSON.MGET k l m $[0] => ([] [2] nil)
        JSON.DEL k $..[?@==7||@.m||@==2] => 2
        JSON.CLEAR k $.* => 4
        JSON.RESP k => ({ a ([) n 0 s x" c ([) d ({))
        JSON.DEL k => 1
        JSON.TYPE k => nil"#,
    );
}

#[test]
fn limits_hold_and_a_small_change_logs_little() {
    let mut keys = Keys::default();
    let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
    let big = format!("[{}{{}}]", "[123456],".repeat(100_000));
    let deepest = format!("${}", "[0]".repeat(127));
    keys.check(&format!(
        "JSON.SET k $ {} => ERR a JSON document may have at most 128 levels
        JSON.SET k $ {} => OK
        JSON.ARRAPPEND k {deepest} [] => ERR a JSON document may have at most 128 levels
        JSON.SET k {deepest} [[]] => ERR a JSON document may have at most 128 levels
        JSON.ARRAPPEND k {deepest} 1 => (1)
        JSON.GET k $..*..*..*..*..*..* => LIMIT
        JSON.GET k $[?{}@] => ERR invalid JSON path: expected at most 32 levels
        JSON.SET k $ {big} => OK
        JSON.GET k $[?$[?$[*]]] => LIMIT
        JSON.SET k $[*] \"{}\" => ERR a JSON document may have at most 64 MiB",
        nested(129),
        nested(128),
        "(".repeat(1000),
        "x".repeat(1000),
    ));
    for line in [
        "JSON.NUMINCRBY k $[5000][0] 900000",
        "JSON.MERGE k $[-1] {\"a\":1}",
        "JSON.ARRTRIM k $ 1 -2",
        "JSON.DEL k $[7]",
    ] {
        keys.run(line);
        assert!((1..60).contains(&keys.logged), "{line}: {}", keys.logged);
    }
}

#[test]
fn a_small_request_cannot_take_long_or_much_memory() {
    let nulls: Vec<_> = (0..20_000).map(|name| format!("\"{name}\":null")).collect();
    Keys::default().check(&format!(
        "JSON.SET k $ [\"{}\"] => OK
        JSON.GET k $[?@=~\"a{{1900}}b\"] => LIMIT
        JSON.GET k $[?@=~\"{}\"] => []
        JSON.GET k INDENT {} => ERR INDENT, NEWLINE and SPACE may have at most 64 bytes
        JSON.SET k $ [{}3.0,3] => OK
        JSON.MERGE k $[*] {{\"a\":{{{}}}}} => LIMIT
        JSON.ARRINDEX k $ 3 => (20001)",
        "a".repeat(100_000),
        "()".repeat(17),
        "_".repeat(65),
        "0,".repeat(20_000),
        nulls.join(","),
    ));
}

fn documents() -> impl Strategy<Value = serde_json::Value> {
    use serde_json::Value;
    let scalar = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        (-99_999..99_999).prop_map(|number| Value::from(f64::from(number) / 100.0)),
        "[a\"\u{1}é]{0,40}".prop_map(Value::from),
    ];
    scalar.prop_recursive(5, 100, 12, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..31).prop_map(Value::from),
            prop::collection::btree_map("[ab\n]{1,2}", inner, 0..6).prop_map(Value::from_iter),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    /// `Keys::call` checks that each result is the stored form of its own text.
    #[test]
    fn edits_keep_a_document_well_formed(document in documents(), value in documents()) {
        let (mut keys, text, value) = (Keys::default(), document.to_string(), value.to_string());
        for path in ["$..*", "$..a", "$.*", "$..[0,-1,0]", "$..[?@[0]]", "$..*.new"] {
            for (name, rest) in [
                ("SET", &*value), ("MERGE", &value), ("ARRAPPEND", &value), ("ARRINSERT", "0 [1]"), ("ARRPOP", "1"), ("ARRTRIM", "1 -2"),
                ("STRAPPEND", "\"abcdefghijklmnopqrstuvwxyz\\n\""), ("NUMMULTBY", "1000"), ("TOGGLE", ""), ("CLEAR", ""), ("DEL", ""),
            ] {
                keys.run(&format!("JSON.SET k $ {text}"));
                prop_assert_eq!(keys.run("JSON.GET k"), text.clone());
                let reply = keys.run(format!("JSON.{name} k {path} {rest}").trim_end());
                prop_assert!(!reply.starts_with("ERR"), "{} {}: {}", name, path, reply);
            }
        }
    }
}
