//! Commands by chance.

use carousel_protocol::resp::Version;
use carousel_protocol::{Database, SlotId, key_slot};
use carousel_shard::Request;
use carousel_shard::command::OwnedCommand;

use crate::random::Rng;

/// Keys have few tags, so that slots hold several, and few names, so that commands meet.
/// The tags spread evenly over two shards, and over three.
const TAGS: [&str; 6] = ["a", "c", "e", "p", "q", "r"];
const NAMES: u64 = 5;

/// The slots of all keys.
pub fn slots() -> Vec<SlotId> {
    TAGS.iter().map(|tag| slot_of(tag)).collect()
}

fn slot_of(tag: &str) -> SlotId {
    key_slot(format!("{{{tag}}}").as_bytes())
}

fn tag_of(slot: SlotId) -> &'static str {
    TAGS.iter().find(|tag| slot_of(tag) == slot).expect("one of the slots")
}

/// A request, as a connection has it.
pub struct Command {
    pub owned: OwnedCommand,
    /// `None`: it is about all keys.
    pub key: Option<Vec<u8>>,
}

impl Command {
    /// As a connection hands it to the shard.
    pub fn request(&self) -> Request<'_> {
        let slot = self.key.as_ref().map_or(const { SlotId::new(0).unwrap() }, |key| key_slot(key));
        self.owned.request(slot, Version::Resp2)
    }
}

/// Some command at some time.
pub fn command(rng: &mut Rng, unix_ms: u64) -> Command {
    let database =
        rng.pick(&[Database::MAIN, Database::MAIN, Database::MAIN.next().expect("there are several")]);
    match rng.below(200) {
        0 => return build(&["FLUSHALL".into()], None, database),
        1 => return build(&["SWAPDB".into(), "0".into(), "1".into()], None, database),
        _ => {}
    }
    let tag = rng.pick(&TAGS);
    keyed(rng, unix_ms, tag, database)
}

/// Some command on a key of that slot.
pub fn command_on(rng: &mut Rng, unix_ms: u64, slot: SlotId) -> Command {
    keyed(rng, unix_ms, tag_of(slot), Database::MAIN)
}

/// A command that always changes that slot.
pub fn append_on(slot: SlotId) -> Command {
    let key = format!("{{{}}}s0", tag_of(slot));
    build(&["APPEND".into(), key.clone(), "x".into()], Some(key.into_bytes()), Database::MAIN)
}

/// Some command on keys of two slots.
pub fn command_across(rng: &mut Rng, slots: [SlotId; 2]) -> Command {
    let tags = slots.map(tag_of);
    let (name, kind, rest): (_, _, &[&str]) = rng.pick(&[
        ("LMOVE", "l", &["LEFT", "RIGHT"][..]),
        ("SMOVE", "t", &["i1"]),
        ("SUNIONSTORE", "t", &[]),
        ("RENAME", "h", &[]),
        ("COPY", "z", &["REPLACE"]),
        ("DEL", "s", &[]),
    ]);
    let keys = tags.map(|tag| format!("{{{tag}}}{kind}{}", rng.below(NAMES)));
    let argv: Vec<_> =
        [name.into()].into_iter().chain(keys.clone()).chain(rest.iter().map(|word| (*word).into())).collect();
    build(&argv, Some(keys[0].clone().into_bytes()), Database::MAIN)
}

fn keyed(rng: &mut Rng, unix_ms: u64, tag: &str, database: Database) -> Command {
    let number = rng.below(NAMES);
    let mut item = || match rng.below(12) {
        // Long enough for a big collection.
        0 => "x".repeat(70 + rng.index(10)),
        n => format!("i{}", n % 6),
    };
    let one = item();
    let two = item();
    let three = item();
    let count = rng.below(4).to_string();
    let due = (unix_ms + rng.below(400)).to_string();
    // A name is of a type, mostly, so that commands rarely meet the wrong one.
    let kind_of_any = rng.pick(&["s", "l", "h", "t", "z"]);
    let other = format!("{{{tag}}}{kind_of_any}{}", rng.below(NAMES));
    let (kind, words): (&str, Vec<&str>) = match rng.below(23) {
        0 | 1 => ("s", vec!["SET", &one]),
        2 => ("s", vec!["APPEND", &one]),
        3 => ("s", vec!["SETRANGE", &count, &two]),
        4 => ("s", vec!["SET", &one, "PXAT", &due]),
        5 => ("l", vec!["RPUSH", &one, &two]),
        6 => ("l", vec!["LPUSH", &one, &two, &three]),
        7 => ("l", vec!["LPOP", &count]),
        8 => ("l", vec!["RPOP"]),
        9 => ("l", vec!["LREM", "0", &one]),
        10 => ("l", vec!["LINSERT", "BEFORE", &one, &two]),
        11 => ("l", vec!["LTRIM", "1", "-1"]),
        12 | 13 => ("h", vec!["HSET", &one, &two]),
        14 => ("h", vec!["HDEL", &one]),
        15 => ("t", vec!["SADD", &one, &two]),
        16 => ("t", vec!["SREM", &one]),
        17 => ("z", vec!["ZADD", &count, &one]),
        18 => ("z", vec!["ZREM", &one]),
        19 => ("l", vec!["PEXPIREAT", &due]),
        20 => ("h", vec!["PERSIST"]),
        21 => match rng.below(3) {
            0 => (kind_of_any, vec!["RENAME", &other]),
            1 => (kind_of_any, vec!["MOVE", &count]),
            _ => (kind_of_any, vec!["COPY", &other, "REPLACE"]),
        },
        _ => ("l", vec!["DEL"]),
    };
    let key = format!("{{{tag}}}{kind}{number}");
    let mut argv = vec![words[0].to_owned(), key.clone()];
    argv.extend(words[1..].iter().map(|word| (*word).to_owned()));
    build(&argv, Some(key.into_bytes()), database)
}

fn build(argv: &[String], key: Option<Vec<u8>>, database: Database) -> Command {
    let args: Vec<_> = argv.iter().map(String::as_bytes).collect();
    Command { owned: OwnedCommand::command(database, &args), key }
}
