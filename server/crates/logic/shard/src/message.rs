//! What two shards tell each other over their link, and its bytes.
//!
//! A link is a TCP connection dialled by the shard that leads slots to the shard that holds copies of them; both
//! name their node, shard and incarnation in its hello. A frame is
//! `[body length: u32 LE][tag: u8][body]`. Records travel with the bytes that the log has (`carousel_wal::record`).

use bytes::{Buf, Bytes, BytesMut};
use carousel_protocol::{Database, Epoch, Incarnation, Position, Seq, SlotId};

pub use crate::budget::account::{Budget, Pressure, Usage};
pub use crate::budget::coldness::Coldness;
use crate::budget::coldness::SAMPLE_KEYS;
use crate::history::EpochHistory;
pub use crate::key_set::KeySet;
use crate::lease_frames::{LeaseToPrimary, LeaseToReplica};
use crate::limits::PEER_FRAME_BYTES_MAX;

/// What a flush removes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FlushScope {
    /// Not known yet: it is about to run.
    Upcoming,
    /// The keys of all databases.
    All,
    /// The keys of one database.
    Database(Database),
}

/// A replica's request for the commit position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Probe {
    /// The attachment that the replica follows.
    pub attach: u64,
    /// When it was made, on the replica's clock. It comes back in the reply.
    pub stamp_ns: u64,
    /// R: copies that must confirm, the primary and that replica included.
    pub copies: u8,
}

/// What a diverged copy has that its primary lacks.
#[derive(Clone, PartialEq, Debug)]
pub struct Surplus {
    /// The last record that both have.
    pub fork: Position,
    /// The keys that the copy's later records have changed.
    pub keys: KeySet,
}

/// From a primary to a shard that holds, or will hold, a copy.
#[derive(Clone, PartialEq, Debug)]
pub enum ToReplica {
    /// I lead `slot` in `epoch`; say where your copy stands. Answered by [`ToPrimary::Standing`] or
    /// [`ToPrimary::Refuse`].
    Offer {
        /// The slot.
        slot: SlotId,
        /// The sender's epoch.
        epoch: Epoch,
        /// Names this attachment in everything about the slot until the next offer.
        attach: u64,
    },
    /// The next record of a slot in step. Acknowledged.
    Record(Bytes),
    /// Records of the slot up to here are committed: apply them.
    Commit {
        /// The slot.
        slot: SlotId,
        /// The sender's epoch.
        epoch: Epoch,
        /// Last committed seq.
        seq: Seq,
    },
    /// Your copy lacks nothing but positions: take this one. Brings the slot into step. Acknowledged.
    SetPosition {
        /// The slot.
        slot: SlotId,
        /// Where the copy now stands.
        position: Position,
        /// The sender's history up to there.
        history: EpochHistory,
    },
    /// Your copy has records that I lack: say what they have changed. Answered by [`ToPrimary::Surplus`].
    Diverged {
        /// The slot.
        slot: SlotId,
        /// The attachment of the offer.
        attach: u64,
        /// Where the sender's copy stands.
        position: Position,
        /// The sender's history up to there.
        history: EpochHistory,
    },
    /// A fresh copy of the slot follows, to be built beside the old one. Acknowledged.
    TransferBegin {
        /// The slot.
        slot: SlotId,
        /// The attachment that the transfer belongs to.
        attach: u64,
    },
    /// Effects that build the fresh copy. Acknowledged.
    TransferPart {
        /// The slot.
        slot: SlotId,
        /// The attachment that the transfer belongs to.
        attach: u64,
        /// Encoded effects (`carousel_commands::Effect`).
        effects: Bytes,
    },
    /// The fresh copy is complete and replaces the old one. Brings the slot into step. Acknowledged.
    TransferDone {
        /// The slot.
        slot: SlotId,
        /// The attachment that the transfer belongs to.
        attach: u64,
        /// Where the copy stands.
        position: Position,
        /// The sender's history up to there.
        history: EpochHistory,
        /// The epoch of the slot's last lossy recovery, or zero. An old copy from before it is set aside.
        loss_epoch: Epoch,
    },
    /// I have stopped serving the slot and will hand it to you: park its requests.
    Freeze {
        /// The slot.
        slot: SlotId,
        /// The sender's epoch.
        epoch: Epoch,
    },
    /// I serve the slot again: send its requests back to me.
    Unfreeze {
        /// The slot.
        slot: SlotId,
        /// The sender's epoch.
        epoch: Epoch,
    },
    /// Do you still follow me? Answered by [`ToPrimary::Confirmed`] if so.
    Confirm {
        /// The slot.
        slot: SlotId,
        /// The round; numbers only grow.
        round: u64,
        /// Sync your log before you answer.
        sync: bool,
    },
    /// Answers a [`ToPrimary::Probe`]. Follows a [`Self::Commit`] with the present commit position.
    ProbeReply {
        /// The slot.
        slot: SlotId,
        /// The probe.
        probe: Probe,
        /// The sender's wall clock when the probe arrived.
        unix_ms: u64,
    },
    /// Follows some records from the sender's log: apply all that you have, committed or not. Acknowledged.
    Apply {
        /// The slot.
        slot: SlotId,
    },
    /// To a replica that has reported a limit, behind the commits that it counts. Answered by [`ToPrimary::Room`].
    Usage(Usage),
    /// To such a replica: what the sender could evict for it.
    Coldness(Coldness),
    /// Tests the link, and changes nothing. Acknowledged.
    Check {
        /// The length of the body, which is ignored.
        padding_bytes: usize,
    },
    /// About the replica's read lease.
    ReadLease(LeaseToReplica),
}

/// How far a primary's copies on a replica may grow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Allowance {
    /// The replica has no limit any more.
    Unlimited,
    /// It has a limit, and waits for the first [`ToReplica::Usage`].
    Unknown,
    /// Answers [`ToReplica::Usage`].
    Budget(Budget),
}

/// From a shard that holds copies to the primary that dialled it.
#[derive(Clone, PartialEq, Debug)]
pub enum ToPrimary {
    /// Answers an offer: where the complete copy stands, or `None` without one.
    Standing {
        /// The slot.
        slot: SlotId,
        /// The attachment of the offer.
        attach: u64,
        /// The process that holds it. What is agreed on the strength of this copy names it.
        incarnation: Incarnation,
        /// Position of the last logged record.
        copy: Option<Position>,
    },
    /// Answers [`ToReplica::Diverged`]. With a surplus, the sender takes a transfer's parts as changes to its present copy, until a
    /// [`ToReplica::TransferBegin`].
    Surplus {
        /// The slot.
        slot: SlotId,
        /// The attachment of the offer.
        attach: u64,
        /// `None` if the copy needs a whole transfer.
        surplus: Option<Box<Surplus>>,
    },
    /// The slot is not, or no longer, in step on this link. Ordered before any ack of what was sent for it since.
    Refuse {
        /// The slot.
        slot: SlotId,
        /// The attachment that ends; zero where there was none.
        attach: u64,
        /// A higher epoch that was promised or seen; the sender is deposed if it is above its own.
        promised: Epoch,
    },
    /// The first `count` acknowledged frames of this link are held as firmly as `appendfsync` says.
    Ack {
        /// Number of frames since the link began.
        count: u64,
    },
    /// Answers a [`ToReplica::Confirm`].
    Confirmed {
        /// The slot.
        slot: SlotId,
        /// The attachment that the sender follows.
        attach: u64,
        /// The round.
        round: u64,
        /// The last seq that is synced to disk, if a sync was asked for and there is a log; else zero.
        synced: Seq,
    },
    /// Asks for the commit position, for a strong read.
    Probe {
        /// The slot.
        slot: SlotId,
        /// The details.
        probe: Probe,
    },
    /// What `maxmemory` leaves for the copies on this link.
    Room(Allowance),
    /// Whether the sender's log has only its reserves left.
    LogFull(bool),
    /// The bulk data in the first `count` acknowledged frames no longer counts against the link's window.
    Grant {
        /// Number of frames since the link began.
        count: u64,
    },
    /// The sender begins or ceases to read a transferred copy from its log, or to index it. Meanwhile it follows the slot, but could not serve it.
    Loading {
        /// The slot.
        slot: SlotId,
        /// The attachment that the sender follows.
        attach: u64,
        /// It has not finished.
        is_loading: bool,
    },
    /// The sender has flushed: do not hand over older keys for a while.
    Flushed {
        /// What it has removed.
        scope: FlushScope,
        /// For how long.
        hold_ms: u64,
    },
    /// About the sender's read lease.
    ReadLease(LeaseToPrimary),
}

/// The bytes on a link make no sense; the link is closed.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum MessageError {
    /// A frame longer than any that is sent.
    #[error("peer frame of {0} bytes is above the limit")]
    TooLong(usize),
    /// A frame's body does not fit its tag.
    #[error("malformed peer frame with tag {0}")]
    Malformed(u8),
}

impl ToReplica {
    /// Frames of these kinds are counted and acknowledged.
    pub fn acknowledged(&self) -> bool {
        match self {
            Self::Record(_)
            | Self::Apply { .. }
            | Self::Check { .. }
            | Self::SetPosition { .. }
            | Self::TransferBegin { .. }
            | Self::TransferPart { .. }
            | Self::TransferDone { .. } => true,
            Self::Offer { .. }
            | Self::Diverged { .. }
            | Self::Commit { .. }
            | Self::Freeze { .. }
            | Self::Unfreeze { .. }
            | Self::Confirm { .. }
            | Self::ProbeReply { .. }
            | Self::Usage(_)
            | Self::Coldness(_)
            | Self::ReadLease(_) => false,
        }
    }

    /// Appends the frame.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Offer { slot, epoch, attach } => {
                frame(out, 1, |out| put_head(out, *slot, &[epoch.0, *attach]))
            }
            Self::Record(record) => encode_record(out, record),
            Self::Commit { slot, epoch, seq } => frame(out, 3, |out| put_head(out, *slot, &[epoch.0, seq.0])),
            Self::SetPosition { slot, position, history } => frame(out, 4, |out| {
                put_head(out, *slot, &[position.epoch.0, position.seq.0]);
                out.extend_from_slice(&history.encode());
            }),
            Self::Diverged { slot, attach, position, history } => frame(out, 17, |out| {
                put_head(out, *slot, &[*attach, position.epoch.0, position.seq.0]);
                out.extend_from_slice(&history.encode());
            }),
            Self::TransferBegin { slot, attach } => frame(out, 5, |out| put_head(out, *slot, &[*attach])),
            Self::TransferPart { slot, attach, effects } => frame(out, 6, |out| {
                put_head(out, *slot, &[*attach]);
                out.extend_from_slice(effects);
            }),
            Self::TransferDone { slot, attach, position, history, loss_epoch } => frame(out, 7, |out| {
                put_head(out, *slot, &[*attach, loss_epoch.0, position.epoch.0, position.seq.0]);
                out.extend_from_slice(&history.encode());
            }),
            Self::Freeze { slot, epoch } => frame(out, 8, |out| put_head(out, *slot, &[epoch.0])),
            Self::Unfreeze { slot, epoch } => frame(out, 9, |out| put_head(out, *slot, &[epoch.0])),
            Self::Confirm { slot, round, sync } => frame(out, 10, |out| {
                put_head(out, *slot, &[*round]);
                out.push((*sync).into());
            }),
            Self::ProbeReply { slot, probe, unix_ms } => frame(out, 11, |out| {
                put_slot(out, *slot);
                put_probe(out, *probe);
                put_u64s(out, &[*unix_ms]);
            }),
            Self::Usage(usage) => {
                frame(out, 13, |out| put_u64s(out, &[usage.grown, usage.evicted].map(i64::cast_unsigned)))
            }
            Self::Coldness(coldness) => frame(out, 14, |out| {
                out.push((*coldness != Coldness::Unknown).into());
                if let Coldness::Ranks(ranks) = coldness {
                    out.extend(ranks.iter().flat_map(|rank| rank.to_le_bytes()));
                }
            }),
            Self::ReadLease(about) => frame(out, 18, |out| put_serialized(out, about)),
            Self::Apply { slot } => frame(out, 15, |out| put_slot(out, *slot)),
            Self::Check { padding_bytes } => frame(out, 16, |out| out.resize(out.len() + padding_bytes, 0)),
        }
    }

    fn decode(tag: u8, mut body: Bytes) -> Option<Self> {
        if tag == 2 {
            return Some(Self::Record(body));
        }
        if tag == 16 {
            return Some(Self::Check { padding_bytes: body.len() });
        }
        if tag == 13 {
            let usage = Usage {
                grown: take_u64(&mut body)?.cast_signed(),
                evicted: take_u64(&mut body)?.cast_signed(),
            };
            return body.is_empty().then_some(Self::Usage(usage));
        }
        if tag == 14 {
            return Some(Self::Coldness(match (body.try_get_u8().ok()?, body.as_chunks()) {
                (0, ([], [])) => Coldness::Unknown,
                (1, ([], [])) => Coldness::Nothing,
                (1, (ranks, [])) if ranks.len() <= SAMPLE_KEYS => {
                    Coldness::Ranks(ranks.iter().copied().map(u32::from_le_bytes).collect())
                }
                _ => return None,
            }));
        }
        if tag == 18 {
            return take_serialized(&body).map(Self::ReadLease);
        }
        let slot = take_slot(&mut body)?;
        let message = match tag {
            1 => Self::Offer { slot, epoch: Epoch(take_u64(&mut body)?), attach: take_u64(&mut body)? },
            3 => Self::Commit { slot, epoch: Epoch(take_u64(&mut body)?), seq: Seq(take_u64(&mut body)?) },
            4 => {
                let (position, history) = take_standing(&mut body)?;
                Self::SetPosition { slot, position, history }
            }
            5 => Self::TransferBegin { slot, attach: take_u64(&mut body)? },
            6 => {
                Self::TransferPart { slot, attach: take_u64(&mut body)?, effects: std::mem::take(&mut body) }
            }
            7 => {
                let attach = take_u64(&mut body)?;
                let loss_epoch = Epoch(take_u64(&mut body)?);
                let (position, history) = take_standing(&mut body)?;
                Self::TransferDone { slot, attach, position, history, loss_epoch }
            }
            8 => Self::Freeze { slot, epoch: Epoch(take_u64(&mut body)?) },
            9 => Self::Unfreeze { slot, epoch: Epoch(take_u64(&mut body)?) },
            10 => Self::Confirm { slot, round: take_u64(&mut body)?, sync: body.try_get_u8().ok()? != 0 },
            11 => Self::ProbeReply { slot, probe: take_probe(&mut body)?, unix_ms: take_u64(&mut body)? },
            15 => Self::Apply { slot },
            17 => {
                let attach = take_u64(&mut body)?;
                let (position, history) = take_standing(&mut body)?;
                Self::Diverged { slot, attach, position, history }
            }
            _ => return None,
        };
        body.is_empty().then_some(message)
    }
}

/// Appends a [`ToReplica::Record`] frame without owning the record: the hot path's encoding.
pub(crate) fn encode_record(out: &mut Vec<u8>, record: &[u8]) {
    out.reserve(FRAME_HEADER_BYTES + record.len());
    encode_record_header(out, record.len());
    out.extend_from_slice(record);
}

/// Appends what comes before a record of this length in its frame.
#[inline]
pub(crate) fn encode_record_header(out: &mut Vec<u8>, record_bytes: usize) {
    out.extend_from_slice(&u32::try_from(record_bytes).expect("a record is below 4 GiB").to_le_bytes());
    out.push(2);
}

impl ToPrimary {
    /// Appends the frame.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Standing { slot, attach, incarnation, copy } => frame(out, 64, |out| {
                put_head(out, *slot, &[*attach, incarnation.0]);
                if let Some(position) = copy {
                    put_u64s(out, &[position.epoch.0, position.seq.0]);
                }
            }),
            Self::Surplus { slot, attach, surplus } => frame(out, 74, |out| {
                put_head(out, *slot, &[*attach]);
                if let Some(Surplus { fork, keys }) = surplus.as_deref() {
                    put_u64s(out, &[fork.epoch.0, fork.seq.0]);
                    out.extend_from_slice(&keys.encode());
                }
            }),
            Self::Refuse { slot, attach, promised } => {
                frame(out, 65, |out| put_head(out, *slot, &[*attach, promised.0]))
            }
            Self::Ack { count } => frame(out, 66, |out| put_u64s(out, &[*count])),
            Self::Confirmed { slot, attach, round, synced } => {
                frame(out, 67, |out| put_head(out, *slot, &[*attach, *round, synced.0]))
            }
            Self::Probe { slot, probe } => frame(out, 68, |out| {
                put_slot(out, *slot);
                put_probe(out, *probe);
            }),
            Self::Room(allowance) => frame(out, 69, |out| match allowance {
                Allowance::Unlimited => out.push(0),
                Allowance::Unknown => out.push(1),
                Allowance::Budget(budget) => {
                    out.push(3);
                    put_u64s(out, &[budget.grow_to, budget.evict_to].map(i64::cast_unsigned));
                    out.extend([budget.is_spared.into(), budget.pressure as u8]);
                }
            }),
            Self::Loading { slot, attach, is_loading } => frame(out, 71, |out| {
                put_head(out, *slot, &[*attach]);
                out.push((*is_loading).into());
            }),
            Self::Grant { count } => frame(out, 73, |out| put_u64s(out, &[*count])),
            Self::ReadLease(about) => frame(out, 75, |out| put_serialized(out, about)),
            Self::LogFull(is_full) => frame(out, 72, |out| out.push((*is_full).into())),
            Self::Flushed { scope, hold_ms } => frame(out, 70, |out| {
                put_u64s(out, &[*hold_ms]);
                match scope {
                    FlushScope::Upcoming => out.push(0),
                    FlushScope::All => out.push(1),
                    FlushScope::Database(database) => {
                        out.push(2);
                        put_u64s(out, &[database.get().into()]);
                    }
                }
            }),
        }
    }

    fn decode(tag: u8, mut body: Bytes) -> Option<Self> {
        let message = match tag {
            64 => {
                let slot = take_slot(&mut body)?;
                let attach = take_u64(&mut body)?;
                let incarnation = Incarnation(take_u64(&mut body)?);
                let copy = if body.is_empty() { None } else { Some(take_position(&mut body)?) };
                Self::Standing { slot, attach, incarnation, copy }
            }
            74 => Self::Surplus {
                slot: take_slot(&mut body)?,
                attach: take_u64(&mut body)?,
                surplus: match body.is_empty() {
                    true => None,
                    false => Some(Box::new(Surplus {
                        fork: take_position(&mut body)?,
                        keys: KeySet::decode(&std::mem::take(&mut body))?,
                    })),
                },
            },
            65 => Self::Refuse {
                slot: take_slot(&mut body)?,
                attach: take_u64(&mut body)?,
                promised: Epoch(take_u64(&mut body)?),
            },
            66 => Self::Ack { count: take_u64(&mut body)? },
            67 => Self::Confirmed {
                slot: take_slot(&mut body)?,
                attach: take_u64(&mut body)?,
                round: take_u64(&mut body)?,
                synced: Seq(take_u64(&mut body)?),
            },
            68 => Self::Probe { slot: take_slot(&mut body)?, probe: take_probe(&mut body)? },
            73 => Self::Grant { count: take_u64(&mut body)? },
            75 => return take_serialized(&body).map(Self::ReadLease),
            72 => Self::LogFull(body.try_get_u8().ok()? != 0),
            69 => Self::Room(match body.try_get_u8().ok()? {
                0 => Allowance::Unlimited,
                1 => Allowance::Unknown,
                3 => Allowance::Budget(Budget {
                    grow_to: take_u64(&mut body)?.cast_signed(),
                    evict_to: take_u64(&mut body)?.cast_signed(),
                    is_spared: body.try_get_u8().ok()? != 0,
                    pressure: *[Pressure::None, Pressure::Full, Pressure::Urgent]
                        .get(usize::from(body.try_get_u8().ok()?))?,
                }),
                _ => return None,
            }),
            71 => Self::Loading {
                slot: take_slot(&mut body)?,
                attach: take_u64(&mut body)?,
                is_loading: body.try_get_u8().ok()? != 0,
            },
            70 => Self::Flushed {
                hold_ms: take_u64(&mut body)?,
                scope: match body.try_get_u8().ok()? {
                    0 => FlushScope::Upcoming,
                    1 => FlushScope::All,
                    2 => FlushScope::Database(Database::new(take_u64(&mut body)?.try_into().ok()?)?),
                    _ => return None,
                },
            },
            _ => return None,
        };
        body.is_empty().then_some(message)
    }
}

/// Bytes of a frame before its body.
const FRAME_HEADER_BYTES: usize = 5;

/// Most room made for a frame on the strength of the length that it announces; the rest of a longer one must arrive first.
const ANNOUNCED_BYTES_TRUSTED: usize = 16 * 1024 * 1024;
/// Beyond that, room is made for so many times what has arrived.
const TRUST_FACTOR: usize = 32;
/// A link's input comes in pieces of at most this length.
const SPARE_BYTES: usize = 4 << 20;

/// Cuts a link's bytes into frames; the bytes of a record stay where they were read, unless they came in pieces.
#[derive(Debug, Default)]
pub struct Frames {
    rest: BytesMut,
    /// `rest` is part of a small buffer that further input may use.
    is_chunk: bool,
}

impl Frames {
    /// As [`Self::push`]. Short input is copied, so that its buffer stays with the caller and nothing is allocated.
    #[inline]
    pub fn take_from(&mut self, input: &mut Vec<u8>) {
        const CHUNK_BYTES: usize = 4096;
        if input.len() > CHUNK_BYTES / 4 || !self.rest.is_empty() {
            return self.push(std::mem::take(input).into());
        }
        if !self.is_chunk || self.rest.capacity() < input.len() {
            self.rest = BytesMut::with_capacity(CHUNK_BYTES);
            self.is_chunk = true;
        }
        self.rest.extend_from_slice(input);
    }

    /// Adds what was read.
    pub fn push(&mut self, bytes: Bytes) {
        self.is_chunk = false;
        if self.rest.is_empty() {
            self.rest = BytesMut::from(bytes); // the same memory
            return;
        }
        if self.rest.len() + bytes.len() > self.rest.capacity() {
            // Room for all of the frame at once, or else for ever twice as much: no byte is moved often.
            let trusted = ANNOUNCED_BYTES_TRUSTED.max(TRUST_FACTOR * self.rest.len());
            let missing = self.announced().saturating_sub(self.rest.len()).min(trusted);
            // The input that has the end of a long frame usually has the start of the next.
            let spare = if missing > SPARE_BYTES { SPARE_BYTES } else { 0 };
            self.rest.reserve((missing + spare).max(self.rest.len()).max(bytes.len()));
        }
        self.rest.extend_from_slice(&bytes);
    }

    /// The next message to a replica, or `None` until more bytes are there.
    #[inline]
    pub fn next_to_replica(&mut self) -> Result<Option<ToReplica>, MessageError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        self.next(ToReplica::decode)
    }

    /// The next message to a primary, or `None` until more bytes are there.
    #[inline]
    pub fn next_to_primary(&mut self) -> Result<Option<ToPrimary>, MessageError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        self.next(ToPrimary::decode)
    }

    /// Bytes of the frame that has begun, as far as known.
    fn announced(&self) -> usize {
        let body = self.rest.first_chunk::<4>().map_or(0, |len| u32::from_le_bytes(*len) as usize);
        FRAME_HEADER_BYTES + body
    }

    fn next<M>(&mut self, decode: impl Fn(u8, Bytes) -> Option<M>) -> Result<Option<M>, MessageError> {
        let bytes = self.announced();
        let len = bytes - FRAME_HEADER_BYTES;
        if len > PEER_FRAME_BYTES_MAX {
            return Err(MessageError::TooLong(len));
        }
        if self.rest.len() < bytes {
            return Ok(None);
        }
        let mut body = self.rest.split_to(bytes).freeze();
        if self.rest.is_empty() && !self.is_chunk {
            self.rest = BytesMut::new(); // else a long frame's memory would be kept until the next one comes
        }
        let tag = body[4];
        body.advance(FRAME_HEADER_BYTES);
        decode(tag, body).map(Some).ok_or(MessageError::Malformed(tag))
    }
}

fn frame(out: &mut Vec<u8>, tag: u8, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    // Room for a short frame, so that a new buffer need not grow twice.
    out.reserve(32);
    out.extend_from_slice(&[0, 0, 0, 0, tag]);
    body(out);
    let len = u32::try_from(out.len() - start - 5).expect("a frame is far below 4 GiB");
    out[start..start + 4].copy_from_slice(&len.to_le_bytes());
}

fn put_slot(out: &mut Vec<u8>, slot: SlotId) {
    out.extend_from_slice(&slot.get().to_le_bytes());
}

fn put_u64s(out: &mut Vec<u8>, numbers: &[u64]) {
    numbers.iter().for_each(|n| out.extend_from_slice(&n.to_le_bytes()));
}

/// How most frames begin.
#[inline]
fn put_head(out: &mut Vec<u8>, slot: SlotId, numbers: &[u64]) {
    put_slot(out, slot);
    put_u64s(out, numbers);
}

fn put_probe(out: &mut Vec<u8>, probe: Probe) {
    put_u64s(out, &[probe.attach, probe.stamp_ns]);
    out.push(probe.copies);
}

fn put_serialized(out: &mut Vec<u8>, body: &impl serde::Serialize) {
    postcard::to_io(body, out).expect("a vector takes all bytes");
}

fn take_serialized<T: serde::de::DeserializeOwned>(body: &[u8]) -> Option<T> {
    let (value, rest) = postcard::take_from_bytes(body).ok()?;
    rest.is_empty().then_some(value)
}

fn take_probe(body: &mut Bytes) -> Option<Probe> {
    Some(Probe { attach: take_u64(body)?, stamp_ns: take_u64(body)?, copies: body.try_get_u8().ok()? })
}

fn take_slot(body: &mut Bytes) -> Option<SlotId> {
    (body.len() >= 2).then(|| body.get_u16_le()).and_then(SlotId::new)
}

fn take_u64(body: &mut Bytes) -> Option<u64> {
    (body.len() >= 8).then(|| body.get_u64_le())
}

fn take_position(body: &mut Bytes) -> Option<Position> {
    Some(Position { epoch: Epoch(take_u64(body)?), seq: Seq(take_u64(body)?) })
}

/// A position and the history that leads there.
fn take_standing(body: &mut Bytes) -> Option<(Position, EpochHistory)> {
    let position = take_position(body)?;
    let (history, rest) = postcard::take_from_bytes::<EpochHistory>(body).ok()?;
    let used = body.len() - rest.len();
    body.advance(used);
    history.leads_to(position).then_some((position, history))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROBE: Probe = Probe { attach: 9, stamp_ns: 1 << 40, copies: 3 };

    fn surplus_in(databases: &[Database]) -> Box<Surplus> {
        let mut keys = KeySet::default();
        databases.iter().for_each(|database| _ = keys.insert(*database, b"key"));
        Box::new(Surplus { fork: Position { epoch: Epoch(4), seq: Seq(7) }, keys })
    }

    fn samples() -> Vec<ToReplica> {
        let slot = SlotId::new(16_383).unwrap();
        let position = Position { epoch: Epoch(4), seq: Seq(u64::MAX - 1) };
        let mut history = EpochHistory::default();
        history.begin(Epoch(4), Seq(300));
        vec![
            ToReplica::Offer { slot, epoch: Epoch(4), attach: 9 },
            ToReplica::Record(Bytes::from_static(b"any record")),
            ToReplica::Commit { slot, epoch: Epoch(4), seq: Seq(5) },
            ToReplica::SetPosition { slot, position, history: history.clone() },
            ToReplica::Diverged { slot, attach: 9, position, history: history.clone() },
            ToReplica::TransferBegin { slot, attach: 9 },
            ToReplica::TransferPart { slot, attach: 9, effects: Bytes::from_static(b"effects") },
            ToReplica::TransferDone { slot, attach: 9, position, history, loss_epoch: Epoch(2) },
            ToReplica::Confirm { slot, round: 6, sync: true },
            ToReplica::ProbeReply { slot, probe: PROBE, unix_ms: 77 },
            ToReplica::Freeze { slot, epoch: Epoch(4) },
            ToReplica::Unfreeze { slot, epoch: Epoch(4) },
            ToReplica::Usage(Usage { grown: -7, evicted: 9 }),
            ToReplica::Coldness(Coldness::Unknown),
            ToReplica::Coldness(Coldness::Nothing),
            ToReplica::Coldness(Coldness::Ranks(vec![0, u32::MAX])),
            ToReplica::Apply { slot },
            ToReplica::ReadLease(LeaseToReplica::Recall),
            ToReplica::ReadLease(LeaseToReplica::Offered(b"queue".into())),
            ToReplica::ReadLease(LeaseToReplica::Grant(Box::new(crate::lease_frames::LeaseTerms {
                asked_ns: 5,
                duration_ns: 6,
                slots: [slot].into_iter().collect(),
                last_attach: 9,
                unix_ms: 77,
                wants_keys: true,
            }))),
        ]
    }

    #[test]
    fn every_message_survives_its_bytes_in_pieces_of_any_size() {
        let slot = SlotId::new(7).unwrap();
        let mut bytes = Vec::new();
        samples().iter().for_each(|message| message.encode(&mut bytes));
        for piece in 1..40 {
            let mut frames = Frames::default();
            let mut got = Vec::new();
            for chunk in bytes.chunks(piece) {
                frames.push(Bytes::copy_from_slice(chunk));
                while let Some(message) = frames.next_to_replica().unwrap() {
                    got.push(message);
                }
            }
            assert_eq!(got, samples());
        }
        let position = Position { epoch: Epoch(1), seq: Seq(2) };
        for message in [
            ToPrimary::Standing { slot, attach: 1, incarnation: Incarnation(3), copy: None },
            ToPrimary::Standing { slot, attach: 1, incarnation: Incarnation(3), copy: Some(position) },
            ToPrimary::Refuse { slot, attach: 0, promised: Epoch(8) },
            ToPrimary::Ack { count: 12 },
            ToPrimary::Confirmed { slot, attach: 1, round: 6, synced: Seq(2) },
            ToPrimary::Probe { slot, probe: PROBE },
            ToPrimary::Room(Allowance::Unlimited),
            ToPrimary::Room(Allowance::Unknown),
            ToPrimary::Room(Allowance::Budget(Budget {
                grow_to: -5,
                evict_to: 6,
                is_spared: true,
                pressure: Pressure::Urgent,
            })),
            ToPrimary::Grant { count: 7 },
            ToPrimary::ReadLease(LeaseToPrimary::Request { asked_ns: 5 }),
            ToPrimary::ReadLease(LeaseToPrimary::Return),
            ToPrimary::Surplus { slot, attach: 2, surplus: None },
            ToPrimary::Surplus { slot, attach: 2, surplus: Some(surplus_in(&[])) },
            ToPrimary::Surplus {
                slot,
                attach: 2,
                surplus: Some(surplus_in(&[Database::MAIN, Database::RESERVED])),
            },
            ToPrimary::Loading { slot, attach: 2, is_loading: true },
            ToPrimary::Flushed { scope: FlushScope::Upcoming, hold_ms: 1000 },
            ToPrimary::Flushed { scope: FlushScope::All, hold_ms: 10_000 },
            ToPrimary::Flushed { scope: FlushScope::Database(Database::new(9).unwrap()), hold_ms: 1 },
        ] {
            let mut frames = Frames::default();
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            frames.push(bytes.into());
            assert_eq!(frames.next_to_primary(), Ok(Some(message)));
        }
    }

    #[test]
    fn a_cut_or_foreign_frame_is_an_error_and_never_a_panic() {
        for message in samples() {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            if matches!(message, ToReplica::Record(_) | ToReplica::TransferPart { .. }) {
                continue; // their bodies have no fixed length
            }
            bytes.pop();
            let len = bytes.len() as u32 - 5;
            bytes[..4].copy_from_slice(&len.to_le_bytes());
            let mut frames = Frames::default();
            frames.push(bytes.into());
            assert!(frames.next_to_replica().is_err(), "{message:?}");
        }
        let mut frames = Frames::default();
        frames.push(Bytes::from_static(&[255, 255, 255, 255, 1]));
        assert_eq!(frames.next_to_replica(), Err(MessageError::TooLong(u32::MAX as usize)));
    }

    #[test]
    fn a_long_frame_in_small_pieces_is_moved_only_a_few_times() {
        let record = Bytes::from(vec![7; 40 << 20]);
        let mut bytes = Vec::new();
        encode_record(&mut bytes, &record);
        ToReplica::TransferBegin { slot: SlotId::new(3).unwrap(), attach: 1 }.encode(&mut bytes);
        let mut frames = Frames::default();
        let mut moves = 0;
        let mut at = std::ptr::null();
        let mut got = Vec::new();
        for piece in bytes.chunks(4096) {
            frames.push(Bytes::copy_from_slice(piece));
            moves += usize::from(frames.rest.as_ptr() != at);
            at = frames.rest.as_ptr();
            while let Some(message) = frames.next_to_replica().unwrap() {
                got.push(message);
            }
        }
        assert!(got[0] == ToReplica::Record(record) && got.len() == 2);
        assert!(moves < 10, "moved {moves} times");
        assert_eq!(frames.rest.capacity(), 0, "nothing is kept");
    }

    #[test]
    fn a_history_that_is_none_closes_the_link() {
        let mut bytes = Vec::new();
        frame(&mut bytes, 4, |out| {
            put_slot(out, SlotId::new(3).unwrap());
            put_u64s(out, &[4, 300]);
            out.extend_from_slice(&postcard::to_stdvec(&vec![(4u64, 5u64), (3, 6)]).unwrap());
        });
        let mut frames = Frames::default();
        frames.push(bytes.into());
        assert_eq!(frames.next_to_replica(), Err(MessageError::Malformed(4)));
    }
}
