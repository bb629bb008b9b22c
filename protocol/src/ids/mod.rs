//! Newtypes for everything that is counted or named, checked at birth.

mod database;
pub(crate) mod rule;
pub(crate) mod rules;

use std::fmt;
use std::str::FromStr;

use memchr::memchr;
use serde::{Deserialize, Serialize};

pub use self::database::Database;
use crate::key_crc::crc16_of;

/// A hash slot, 0..16384: `crc16-XMODEM(hash tag or whole key) mod 16384`, as in Redis Cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SlotId(#[serde(deserialize_with = "slot_number")] u16);

/// Decoded slots index tables like any others, so they are checked too.
fn slot_number<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<u16, D::Error> {
    let raw = u16::deserialize(deserializer)?;
    SlotId::new(raw)
        .map(SlotId::get)
        .ok_or_else(|| serde::de::Error::custom(format_args!("there is no slot {raw}")))
}

impl SlotId {
    /// How many slots there are.
    pub const COUNT: u16 = 16_384;

    /// The slot of that number, or `None` where it is not below [`Self::COUNT`].
    #[inline]
    pub const fn new(raw: u16) -> Option<Self> {
        if raw < Self::COUNT { Some(Self(raw)) } else { None }
    }

    /// The number.
    #[inline]
    pub const fn get(self) -> u16 {
        self.0
    }

    /// The number as an index.
    #[inline]
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// All slots in order.
    pub fn all() -> impl DoubleEndedIterator<Item = SlotId> + ExactSizeIterator {
        (0..Self::COUNT).map(SlotId)
    }
}

impl fmt::Display for SlotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The slot of a key.
///
/// Only the part between the first `{` and the next `}` counts where that part is not empty, so that
/// keys with the same *hash tag* share a slot. Source: the Redis Cluster specification, "Hash tags".
#[inline]
pub fn key_slot(key: &[u8]) -> SlotId {
    SlotId(crc16_of(hash_tag(key)) % SlotId::COUNT)
}

/// Whether the key has a hash tag. Then every key that starts with it is in the same slot.
pub fn has_hash_tag(key: &[u8]) -> bool {
    hash_tag(key).len() < key.len()
}

/// Whether a key is short and has no `{`, as most are. A call of `memchr` would cost more than their checksum.
#[inline]
fn is_plain(key: &[u8]) -> bool {
    const ONES: u64 = u64::MAX / 0xff;
    let has_brace = |word: &[u8; 8]| {
        let zero_at_brace = u64::from_ne_bytes(*word) ^ (ONES * u64::from(b'{'));
        zero_at_brace.wrapping_sub(ONES) & !zero_at_brace & (ONES << 7) != 0
    };
    match key.last_chunk() {
        Some(last) => key.len() <= 64 && !has_brace(last) && !key.as_chunks().0.iter().any(has_brace),
        None => key.iter().all(|byte| *byte != b'{'),
    }
}

/// The part of a key that decides its slot: its hash tag, or else all of it.
#[inline]
pub fn hash_tag(key: &[u8]) -> &[u8] {
    if is_plain(key) { key } else { find_hash_tag(key) }
}

fn find_hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = memchr(b'{', key) else { return key };
    let rest = &key[open + 1..];
    match memchr(b'}', rest) {
        Some(0) | None => key,
        Some(close) => &rest[..close],
    }
}

/// A core of a node. Slots go to shards by [`ShardId::of_slot`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, Default)]
pub struct ShardId(pub u16);

impl ShardId {
    /// The shard that owns `slot` on a node of `shard_count` shards: `(slot / 16) % shard_count`,
    /// so that every long arc of the ring spreads evenly over the cores.
    #[inline]
    pub fn of_slot(slot: SlotId, shard_count: u16) -> Self {
        let group = slot.get() / 16;
        // Each request waits for this, and a division takes ten times as long as a mask.
        Self(if shard_count.is_power_of_two() { group & (shard_count - 1) } else { group % shard_count })
    }

    /// The number as an index.
    #[inline]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Names a node for ever: 20 random bytes, written as 40 hex digits as in Redis Cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct NodeId(pub [u8; 20]);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0[..4]))
    }
}

/// The text is not 40 hex digits.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("a node id is 40 hex digits")]
pub struct NodeIdError;

impl FromStr for NodeId {
    type Err = NodeIdError;

    fn from_str(text: &str) -> Result<Self, NodeIdError> {
        hex::FromHex::from_hex(text).map(Self).map_err(|_| NodeIdError)
    }
}

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// The one after this.
            #[must_use]
            #[inline]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter! {
    /// Per slot: grows at each change of primary or replica set. Given out by the config group, never
    /// twice. Zero is a lone node's.
    Epoch
}
counter! {
    /// Per slot: grows by one at each record, across epochs.
    Seq
}
counter! {
    /// Per node: grows at each start of its process. Given out by the config group; zero is none yet.
    Incarnation
}

/// Where a copy of a slot stands: the epoch and seq of its last record. Orders copies: epoch first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Position {
    /// Epoch of the last record.
    pub epoch: Epoch,
    /// Seq of the last record.
    pub seq: Seq,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_tag_is_found_wherever_it_is() {
        for (before, after) in (0..70).flat_map(|before| (0..20).map(move |after| (before, after))) {
            let key = [vec![b'z'; before], b"{t}".to_vec(), vec![0xfb; after]].concat();
            assert_eq!(hash_tag(&key), b"t", "{before} bytes before it and {after} after it");
        }
    }

    #[test]
    fn key_slots_are_those_of_redis_cluster() {
        for (key, slot) in [("foo", 12182), ("123456789", 12739), ("", 0), ("{user1000}.following", 3443)] {
            assert_eq!(key_slot(key.as_bytes()).get(), slot, "{key}");
        }
        assert_eq!(
            key_slot(b"foo{}{bar}"),
            SlotId::new(crc16::State::<crc16::XMODEM>::calculate(b"foo{}{bar}") % 16384).unwrap()
        );
        assert_eq!(key_slot(b"foo{{bar}}zap"), key_slot(b"{bar"));
        assert_eq!(key_slot(b"foo{bar}{zap}"), key_slot(b"bar"));
    }

    #[test]
    fn node_id_survives_its_text() {
        let id = NodeId(std::array::from_fn(|i| i as u8 * 13));
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!("zz".parse::<NodeId>(), Err(NodeIdError));
    }
}
