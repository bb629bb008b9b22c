//! The two ends of a link between shards: their buffers, and the frames that await an ack.

mod grants;
mod stall;
pub(crate) mod window;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use carousel_protocol::{NodeId, Seq, SlotId};
use carousel_wal::LogPosition;
use carousel_wal::slot_read::Start;

use self::grants::Ungranted;
use self::stall::Stall;
use self::window::Window;
use crate::lazy_deadline::Awaited;
use crate::limits::{SHARED_BYTES_MIN, ShardLimits};
use crate::message::{Frames, ToReplica, encode_record, encode_record_header};
use crate::slot::FollowerId;

/// A record for the links.
#[derive(Clone, Copy)]
pub(crate) enum Record<'a> {
    Copied(&'a [u8]),
    /// A long one. It is never lazy.
    Shared(&'a Bytes),
}

impl<'a> Record<'a> {
    pub(crate) fn of(record: &'a Bytes) -> Self {
        if record.len() < SHARED_BYTES_MIN { Self::Copied(record) } else { Self::Shared(record) }
    }
}

/// A remote shard that holds, or is to hold, copies of slots led here.
#[derive(Default)]
pub(crate) struct Peer {
    pub(crate) up: bool,
    /// The bytes that leave before `out`. They end with a long record.
    pub(crate) shared: Vec<Bytes>,
    pub(crate) out: Vec<u8>,
    pub(crate) batching: LinkBatching,
    pub(crate) frames: Frames,
    /// Acknowledged frames sent on this link.
    pub(crate) sent: u64,
    pub(crate) in_flight: VecDeque<InFlight>,
    /// Bytes of transfers sent and not acknowledged: their window.
    pub(crate) transfer_bytes: usize,
    pub(crate) window: Window,
    /// `None` until the first grant.
    pub(crate) ungranted: Option<Ungranted>,
    /// Slots that wait to be transferred, or are.
    pub(crate) transfers: VecDeque<(SlotId, u64)>,
    /// Values of `sent` at recent ticks, with their times, to tell the age of unacknowledged frames.
    pub(crate) sent_at: VecDeque<(u64, u64)>,
    /// Followers that have missed records, and wait for the next pass over the log.
    pub(crate) behind: Vec<FollowerId>,
    pub(crate) log_pass: Option<LogPass>,
    pub(crate) stall: Stall,
    /// Offers were sent since the last check. No ack would show that they are lost.
    pub(crate) has_unchecked_offers: bool,
}

impl Peer {
    /// Entries of `sent_at`. Beyond them, later frames count as sent at the time of the last entry.
    const TICKS_KEPT: usize = 1024;

    /// The link has gone, or is a new one.
    pub(crate) fn reset(&mut self) {
        self.up = false;
        self.shared.clear();
        self.out.clear();
        self.batching = LinkBatching::default();
        self.frames = Frames::default();
        self.sent = 0;
        self.in_flight.clear();
        self.transfer_bytes = 0;
        self.window = Default::default();
        self.ungranted = None;
        self.transfers.clear();
        self.behind.clear();
        self.log_pass = None;
        self.sent_at.clear();
        self.stall.note_new_connection();
    }

    /// The bytes of bulk data that may be on their way. Under `maxmemory` the tails shrink, and so must what waits on a link.
    pub(crate) fn window_bytes(&self, limits: &ShardLimits, has_clients: bool) -> usize {
        let least = if has_clients { limits.window_bytes.div_ceil(4) } else { limits.window_bytes };
        self.window.bytes(least, limits.tail_bytes / 2)
    }

    /// The number of frames that have been acknowledged.
    pub(crate) fn acked(&self) -> u64 {
        self.in_flight.front().map_or(self.sent, |frame| frame.count - 1)
    }

    /// Sends a record to a follower that is in step.
    #[inline]
    pub(crate) fn send_record(&mut self, to: FollowerId, seq: Seq, record: Record<'_>) {
        let bytes = match record {
            Record::Copied(record) => {
                encode_record(&mut self.out, record);
                record.len()
            }
            Record::Shared(record) => {
                encode_record_header(&mut self.out, record.len());
                self.shared.extend([std::mem::take(&mut self.out).into(), record.clone()]);
                self.batching.lazy_bytes = 0;
                self.batching.record_bytes = 0;
                record.len()
            }
        };
        self.await_ack(to, Some(seq), 0);
        self.stall.note_frame(self.sent, bytes);
    }

    /// Sends another frame that is acknowledged. Its ack says that the follower holds `seq`.
    pub(crate) fn send(
        &mut self,
        to: FollowerId,
        message: &ToReplica,
        seq: Option<Seq>,
        transfer_bytes: usize,
    ) {
        message.encode(&mut self.out);
        self.transfer_bytes += transfer_bytes;
        self.await_ack(to, seq, transfer_bytes);
        self.stall.note_frame(self.sent, transfer_bytes);
        if let Some(ungranted) = self.ungranted.as_mut().filter(|_| transfer_bytes > 0) {
            ungranted.add(self.sent, transfer_bytes, 0);
        }
    }

    /// Asks for an ack of all that was sent. On a stalled link, that ack must also prove that long packets get through.
    pub(crate) fn send_check(&mut self) {
        /// More than a jumbo frame.
        const PADDING_BYTES: usize = 10 * 1024;
        let padding_bytes = if self.stall.is_stalled() { PADDING_BYTES } else { 0 };
        let nobody = FollowerId { slot: const { SlotId::new(0).unwrap() }, peer: 0, attach: 0 };
        self.send(nobody, &ToReplica::Check { padding_bytes }, None, 0);
        self.has_unchecked_offers = false;
    }

    /// Sends effects for a fresh copy.
    pub(crate) fn send_part(&mut self, to: FollowerId, effects: Bytes) {
        let bytes = effects.len();
        self.send(to, &ToReplica::TransferPart { slot: to.slot, attach: to.attach, effects }, None, bytes);
    }

    #[inline]
    fn await_ack(
        &mut self,
        FollowerId { slot, attach, .. }: FollowerId,
        seq: Option<Seq>,
        transfer_bytes: usize,
    ) {
        self.sent += 1;
        self.in_flight.push_back(InFlight { count: self.sent, slot, attach, seq, transfer_bytes });
    }

    /// Notes that all frames so far were sent by this time.
    pub(crate) fn note_time(&mut self, now_ns: u64) {
        let acked = self.acked();
        self.stall.tick(now_ns, acked, !self.up || acked < self.sent);
        let oldest = self.in_flight.front().map_or(u64::MAX, |frame| frame.count);
        while self.sent_at.pop_front_if(|(sent, _)| *sent < oldest).is_some() {}
        let is_full = self.sent_at.len() == Self::TICKS_KEPT;
        match self.sent_at.back_mut() {
            Some((sent, _)) if *sent == self.sent || is_full => *sent = self.sent,
            _ if self.in_flight.is_empty() => {}
            _ => self.sent_at.push_back((self.sent, now_ns)),
        }
    }

    /// When the oldest unacknowledged frame had been sent, if a tick has passed since.
    pub(crate) fn oldest_unacked_ns(&self) -> Option<u64> {
        let oldest = self.in_flight.front()?.count;
        self.sent_at.iter().find(|(sent, _)| *sent >= oldest).map(|(_, at_ns)| *at_ns)
    }
}

/// One reading of the log for all followers on a link that have missed records.
pub(crate) struct LogPass {
    /// The first record that each slot lacked when the pass began. This allocation also identifies the pass.
    pub(crate) first_seqs: Arc<BTreeMap<SlotId, Seq>>,
    /// The followers that are not done yet.
    pub(crate) followers: BTreeMap<SlotId, FollowerId>,
    /// Where the next read begins. `None` while one is under way.
    pub(crate) next: Option<Start>,
    /// Where the log ended when the last read was asked for.
    pub(crate) log_end: LogPosition,
}

/// A frame that awaits its ack.
pub(crate) struct InFlight {
    pub(crate) count: u64,
    pub(crate) slot: SlotId,
    pub(crate) attach: u64,
    /// What the ack says about the slot; `None` for the parts of a transfer.
    pub(crate) seq: Option<Seq>,
    pub(crate) transfer_bytes: usize,
}

/// A link from a remote primary.
pub(crate) struct Inbound {
    pub(crate) from: NodeId,
    pub(crate) frames: Frames,
    /// Acknowledged frames received.
    pub(crate) received: u64,
    pub(crate) acked: u64,
    pub(crate) ungranted: Ungranted,
    /// The primary has been told that this shard's log is full.
    pub(crate) knows_of_full_log: bool,
    pub(crate) out: Vec<u8>,
}

/// A link's part in the batching of frames.
#[derive(Default)]
pub(crate) struct LinkBatching {
    /// How many of the buffered bytes may wait. All others are urgent.
    pub(crate) lazy_bytes: usize,
    /// How many of the urgent bytes are new records.
    pub(crate) record_bytes: usize,
    /// Higher for a link whose ack has more recently committed a record.
    pub(crate) rank: u64,
    /// The count of the last record that it was sent ahead of another replica.
    pub(crate) last_chosen: u64,
    /// The ack of such a record that is being timed.
    pub(crate) awaited: Option<Awaited>,
}
