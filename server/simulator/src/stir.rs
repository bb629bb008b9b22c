//! Writes to big collections that no model follows: they keep whoever copies a slot busy in the middle of a key, and in
//! the end all copies must be the same.

use carousel_protocol::SlotId;

use super::random::Rng;
use super::scenario::tag_of;

/// Distinct items of the collections of one key.
const ITEMS: u64 = 30;

/// A change of one of a slot's big collections, at Unix time `now_ms`.
pub fn request(rng: &mut Rng, slot: SlotId, now_ms: u64) -> Vec<Vec<u8>> {
    let kinds = [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List, Kind::List];
    let kind = rng.pick(&kinds);
    let key = format!("{{{}}}{kind:?}", tag_of(slot)).into_bytes();
    let other = [&key[..], b"2"].concat();
    let word = |name: &str| name.as_bytes().to_vec();
    let mut request = match rng.below(60) {
        0 => return vec![word("DEL"), key],
        1 => {
            let at = now_ms + rng.between(0, 500);
            return vec![word("PEXPIREAT"), key, at.to_string().into_bytes()];
        }
        2 => return vec![word("PERSIST"), key],
        3 => return vec![word("RENAME"), key, other],
        // There is one spare name, which comes back.
        4 => return vec![word("RENAME"), other, key],
        _ => vec![key],
    };
    let mut count = rng.between(1, 8);
    let name = match (kind, rng.below(10)) {
        (Kind::Hash, 0..5) => "HSET",
        (Kind::Hash, 5..7) => "HPEXPIREAT",
        (Kind::Hash, 7) => "HPERSIST",
        (Kind::Hash, _) => "HDEL",
        (Kind::Set, 0..6) => "SADD",
        (Kind::Set, _) => "SREM",
        (Kind::SortedSet, 0..6) => "ZADD",
        (Kind::SortedSet, _) => "ZREM",
        (Kind::List, 0..2) => "LPUSH",
        (Kind::List, 2..5) => "RPUSH",
        (Kind::List, 5) => "LPOP",
        (Kind::List, 6) => "RPOP",
        (Kind::List, 7) => "LREM",
        (Kind::List, 8) => "LTRIM",
        (Kind::List, _) => "LINSERT",
    };
    match name {
        "LPOP" | "RPOP" => request.push(count.to_string().into_bytes()),
        "LTRIM" => {
            request.push(rng.below(4).to_string().into_bytes());
            request.push(format!("-{}", rng.between(1, 4)).into_bytes());
        }
        "HPEXPIREAT" | "HPERSIST" => {
            let at = (name == "HPEXPIREAT").then(|| now_ms + rng.between(0, 1500));
            request.extend(at.map(|at| at.to_string().into_bytes()));
            request.extend([word("FIELDS"), count.to_string().into_bytes()]);
            request.extend((0..count).map(|_| item(rng, kind)));
        }
        "LREM" => request.extend([word("0"), item(rng, kind)]),
        "LINSERT" => request.extend([word("BEFORE"), item(rng, kind), item(rng, kind)]),
        _ => {
            while count > 0 {
                match name {
                    "HSET" => request.extend([item(rng, kind), item(rng, kind)]),
                    "ZADD" => request.extend([rng.below(5).to_string().into_bytes(), item(rng, kind)]),
                    _ => request.push(item(rng, kind)),
                }
                count -= 1;
            }
        }
    }
    request.insert(0, word(name));
    request
}

/// A change of the entries or groups of a slot's stream.
pub fn on_stream(rng: &mut Rng, slot: SlotId) -> Vec<Vec<u8>> {
    let key = format!("{{{}}}Stream", tag_of(slot));
    let group = rng.below(2);
    let consumer = rng.below(3);
    let count = rng.between(1, 6);
    let policy = rng.pick(&["KEEPREF", "DELREF", "ACKED"]);
    let line = match rng.below(20) {
        0..3 => format!("XGROUP CREATE {key} g{group} 0 MKSTREAM"),
        3..8 => format!("XREADGROUP GROUP g{group} c{consumer} COUNT {count} STREAMS {key} >"),
        8..10 => format!("XAUTOCLAIM {key} g{group} c{consumer} 0 - COUNT {count}"),
        10 => format!("XTRIM {key} {policy} MAXLEN {count}"),
        11 => format!("RENAME {key} {key}2"),
        12 => format!("COPY {key}2 {key} REPLACE"),
        _ => format!("XADD {key} {policy} MAXLEN 12 * f {count:0>700}"),
    };
    line.split(' ').map(Vec::from).collect()
}

/// A change of a slot's JSON document, or of one of its probabilistic values. An edit that is lost or repeated shows for ever.
pub fn on_extension(rng: &mut Rng, slot: SlotId) -> Vec<Vec<u8>> {
    const LINES: [&str; 16] = [
        r#"JSON.SET @json $ {"list":[],"n":0,"text":""} NX"#,
        "JSON.ARRAPPEND @json $.list #",
        "JSON.ARRPOP @json $.list 0",
        "JSON.NUMINCRBY @json $.n #",
        r##"JSON.STRAPPEND @json $.text "#""##,
        r#"JSON.MERGE @json $ {"o":{"f#":#}}"#,
        "RENAME @json @spare",
        "BF.INSERT @bloom CAPACITY 2 ITEMS #",
        "CF.INSERT @cuckoo CAPACITY 2 ITEMS #",
        "CF.DEL @cuckoo #",
        "CMS.INITBYDIM @counts 5 2",
        "CMS.INCRBY @counts # 1",
        "TOPK.RESERVE @top 2",
        "TOPK.ADD @top #",
        "TDIGEST.CREATE @digest COMPRESSION 1",
        "TDIGEST.ADD @digest # # #",
    ];
    let line = rng
        .pick(&LINES)
        .replace('@', &format!("{{{}}}", tag_of(slot)))
        .replace('#', &rng.below(ITEMS).to_string());
    line.split(' ').map(Vec::from).collect()
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Hash,
    Set,
    SortedSet,
    List,
}

/// So long that what holds one, or a dozen in a list, is big.
fn item(rng: &mut Rng, kind: Kind) -> Vec<u8> {
    let width = if matches!(kind, Kind::List) { 700 } else { 70 };
    format!("{:0>width$}", rng.below(ITEMS)).into_bytes()
}
