//! What an archive says about itself: its nodes' settings and what they hold.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer};

use crate::formats::probe::Probe;

/// The part of `manifest.json` that says how to start the nodes.
#[derive(Deserialize)]
pub struct Manifest {
    /// The settings of each node, by the name of its data directory.
    pub nodes: BTreeMap<String, BTreeMap<String, String>>,
    /// The cluster secret.
    pub secret: Option<String>,
    /// See `tests/fixtures/writer/archive.py`.
    #[serde(default)]
    pub has_masked_checksums: bool,
}

/// The part of `manifest.json` that says what the nodes must hold.
#[derive(Deserialize)]
pub struct Contents {
    pub keys: Vec<Entry>,
    /// How many more keys each database has. The probes read them.
    #[serde(default)]
    other_keys: BTreeMap<u16, usize>,
    #[serde(default)]
    pub probes: Vec<Probe>,
    /// The modes after an interrupted change has ended.
    #[serde(default)]
    pub modes: Modes,
}

impl Contents {
    pub fn key_count(&self, db: u16) -> usize {
        let listed = self.keys.iter().filter(|entry| entry.db == db).count();
        listed + self.other_keys.get(&db).unwrap_or(&0)
    }
}

#[derive(PartialEq, Debug, Default, Deserialize)]
pub struct Modes {
    pub is_standalone: bool,
    /// The unsharded and the partly sharded databases.
    pub unsharded: BTreeSet<u16>,
    /// The spread prefixes of each partly sharded database.
    pub prefixes: BTreeMap<u16, Vec<String>>,
}

/// One key and its contents.
#[derive(Deserialize)]
pub struct Entry {
    pub db: u16,
    #[serde(deserialize_with = "bytes")]
    pub key: Vec<u8>,
    #[serde(rename = "type")]
    pub kind: Kind,
    /// Field and value alternate in a hash, member and score in a sorted set.
    #[serde(deserialize_with = "list_of_bytes")]
    pub items: Vec<Vec<u8>>,
    /// Unix time.
    pub expires_ms: Option<i64>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    String,
    List,
    Hash,
    Set,
    Zset,
}

impl Entry {
    /// Adds an item. Returns the command that does the same on a server, and its arguments after the key.
    pub fn grow(&mut self) -> (&'static str, Vec<Vec<u8>>) {
        let item = b"after the upgrade".to_vec();
        let number = b"12.5".to_vec();
        let (command, mut arguments) = match self.kind {
            Kind::String => {
                self.items[0].extend(&item);
                return ("APPEND", vec![item]);
            }
            Kind::List => ("RPUSH", vec![item]),
            Kind::Set => ("SADD", vec![item]),
            Kind::Hash => ("HSET", vec![item, number]),
            Kind::Zset => ("ZADD", vec![item, number]),
        };
        self.items.extend(arguments.clone());
        if matches!(self.kind, Kind::Zset) {
            arguments.reverse();
        }
        (command, arguments)
    }
}

impl Kind {
    /// The command that reads a whole value, and its arguments after the key.
    pub fn read_command(self) -> (&'static str, &'static [&'static str]) {
        match self {
            Self::String => ("GET", &[]),
            Self::List => ("LRANGE", &["0", "-1"]),
            Self::Hash => ("HGETALL", &[]),
            Self::Set => ("SMEMBERS", &[]),
            Self::Zset => ("ZRANGE", &["0", "-1", "WITHSCORES"]),
        }
    }

    /// The items as text that is equal for equal values: only lists keep their order, and scores are numbers.
    pub fn comparable(self, items: &[Vec<u8>]) -> Vec<String> {
        let show = |item: &Vec<u8>| item.escape_ascii().to_string();
        let score = |item: &Vec<u8>| show(item).parse::<f64>().expect("a score is a number");
        let mut lines: Vec<String> = match self {
            Self::String | Self::List => return items.iter().map(show).collect(),
            Self::Set => items.iter().map(show).collect(),
            Self::Hash => {
                items.chunks(2).map(|pair| format!("{}\t{}", show(&pair[0]), show(&pair[1]))).collect()
            }
            Self::Zset => {
                items.chunks(2).map(|pair| format!("{}\t{}", show(&pair[0]), score(&pair[1]))).collect()
            }
        };
        lines.sort();
        lines
    }
}

fn bytes<'de, D: Deserializer<'de>>(json: D) -> Result<Vec<u8>, D::Error> {
    Ok(latin1(&String::deserialize(json)?))
}

fn list_of_bytes<'de, D: Deserializer<'de>>(json: D) -> Result<Vec<Vec<u8>>, D::Error> {
    Ok(Vec::<String>::deserialize(json)?.iter().map(|text| latin1(text)).collect())
}

fn latin1(text: &str) -> Vec<u8> {
    text.chars().map(|character| u8::try_from(character).expect("each character is one byte")).collect()
}
