//! The feed of committed records: what nodes send, and how a reader puts it in order. Not a stable interface of this crate.
//!
//! `docs/internals/feed.md` describes the requests and these encodings.

mod positions;
mod sequencer;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::positions::Positions;
pub use self::sequencer::{Event, Limit, Sequencer};
use crate::varint::{put_varint, take_varint};
use crate::{Epoch, Position, Seq, SlotId};

/// One committed record of a slot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry<P = Bytes> {
    /// The slot.
    pub slot: SlotId,
    /// Its place in the slot's history.
    pub position: Position,
    /// The epoch of the record before it, which shows whether it continues a reader's history.
    pub previous_epoch: Epoch,
    /// The node has it as a replica. Another node sends it as the primary.
    pub is_copy: bool,
    /// Encoded effects or changes. Empty for the first record of an epoch.
    pub payload: P,
}

impl<P> Entry<P> {
    /// The position that it continues.
    pub fn previous(&self) -> Position {
        Position { epoch: self.previous_epoch, seq: Seq(self.position.seq.0.saturating_sub(1)) }
    }

    /// The same record with another payload.
    pub fn with<Q>(&self, payload: Q) -> Entry<Q> {
        let Self { slot, position, previous_epoch, is_copy, .. } = *self;
        Entry { slot, position, previous_epoch, is_copy, payload }
    }
}

impl<'a> Entry<&'a [u8]> {
    /// Appends it.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.slot.get() | u16::from(self.is_copy) << 15).to_le_bytes());
        let Position { epoch, seq } = self.position;
        for number in [epoch.0, epoch.0.wrapping_sub(self.previous_epoch.0), seq.0] {
            put_varint(out, number);
        }
        put_bytes(out, self.payload);
    }

    /// Takes one from the start of `bytes`. `None` if they are malformed.
    #[inline]
    pub fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let head = u16::from_le_bytes(bytes.split_off(..2)?.try_into().ok()?);
        let mut number = || take_varint(bytes).ok();
        let epoch = number()?;
        let step = number()?;
        let seq = number()?;
        Some(Self {
            slot: SlotId::new(head & 0x7FFF)?,
            position: Position { epoch: Epoch(epoch), seq: Seq(seq) },
            previous_epoch: Epoch(epoch.wrapping_sub(step)),
            is_copy: head >> 15 == 1,
            payload: take_bytes(bytes)?,
        })
    }
}

/// Appends bytes after their length.
#[inline]
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Takes what [`put_bytes`] has written.
#[inline]
pub fn take_bytes<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_varint(bytes).ok()?).ok()?;
    bytes.split_off(..len)
}

/// The reply of `CAROUSEL FEED` without arguments.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Sources {
    /// The id of the cluster, or of the lone node.
    pub id: String,
    /// The ids of the lone nodes that have become this cluster.
    pub former_ids: Vec<String>,
    /// Always true, and never read. Programs of 0.7.0 refuse a reply without it, so the next release deletes it.
    #[serde(default)]
    pub has_checks: bool,
    /// The members, with their numbers of shards. A lone node has an empty address.
    pub nodes: BTreeMap<String, u16>,
    /// The memory of this node's keys and its limit for them, each divided by the number of copies of a slot.
    pub bytes: Option<u64>,
    /// See [`Self::bytes`].
    pub bytes_max: Option<u64>,
    /// The setting `databases`.
    pub databases: u16,
    /// The slot of each unsharded database.
    pub homes: BTreeMap<u16, SlotId>,
}

impl Sources {
    /// Whether this is the source with that id, or what has become of it.
    pub fn continues(&self, id: &str) -> bool {
        self.id == id || self.former_ids.iter().any(|former| former == id)
    }
}

/// The reply of `CAROUSEL CUT`: one moment of all slots.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Cut {
    /// As [`Sources::id`].
    pub id: String,
    /// By the node's clock, rounded up. No write in the cut was made later.
    pub unix_ms: u64,
    /// The last record of each slot, as [`Positions::to_text`] writes it.
    pub positions: String,
    /// The cluster-wide settings that are stored or differ from their defaults.
    pub settings: BTreeMap<String, String>,
    /// As [`Sources::homes`].
    pub homes: BTreeMap<u16, SlotId>,
}
