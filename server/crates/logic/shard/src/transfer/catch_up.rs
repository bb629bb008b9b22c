//! Sends a replica the records that it has missed, from the primary's log.
//!
//! One *pass* reads the log for all such slots of a link, and shares the link's window with the transfers. A slot leaves the pass when its
//! remaining records are in the tail. If the log lacks one of them, or has more than the slot is worth, a transfer follows.

use std::collections::BTreeMap;
use std::sync::Arc;

use carousel_commands::{Tables, append_payload};
use carousel_protocol::{Position, Seq, SlotId};
use carousel_wal::record::{effects_of_checked, record_bytes};
use carousel_wal::slot_read::{SlotRead, SlotRecords, Start};
use carousel_wal::{RecordHeader, RecordKind};

use super::source::{begin_walk, queue_transfer};
use super::{LogRead, ReadPurpose, Transfers, Walk, is_big};
use crate::history::EpochHistory;

use crate::Slots;
use crate::context::Context;
use crate::links::{LogPass, Peer};
use crate::message::{ToReplica, encode_record};
use crate::replication::Primary;
use crate::slot::{CatchUp, FollowerId, FollowerState, PeerIndex};

/// The first missed records are looked for within so many times the slots' size from the log's end. The log has other slots too.
pub(super) const SEARCHED_SIZES: u64 = 3;

/// Queues a follower that has the slot's records up to `seq`: for the next pass, or for a transfer if that is certainly shorter.
pub(crate) fn queue_catch_up(
    cx: &mut Context<'_>,
    primary: &mut Primary,
    to: FollowerId,
    seq: Seq,
    rewind: Option<Box<Walk>>,
) {
    let mut bytes_left = cx.tables.full_bytes_of(to.slot);
    if is_big(cx.config, cx.tables, bytes_left) {
        bytes_left += cx.config.options.limits.write_credit_bytes;
    }
    let last_seq = cx.slots.slot(to.slot).last_seq;
    assert!(seq <= last_seq, "a copy catches up only from a record that its primary has");
    let missed_bytes_min = (last_seq.0 - seq.0) as usize * record_bytes(0);
    let is_possible = missed_bytes_min < bytes_left;
    match cx.slots.follower_mut(to).filter(|follower| follower.member && is_possible) {
        Some(follower) => {
            follower.state = FollowerState::CatchingUp(Box::new(CatchUp { sent: seq, bytes_left, rewind }));
            primary.peers[to.peer].behind.push(to);
            cx.turn.more = true;
        }
        None => queue_transfer(cx, primary, to),
    }
}

/// Asks for the next read of the link's pass, and begins a pass if followers wait for one.
pub(crate) fn read_on(cx: &mut Context<'_>, primary: &mut Primary, peer: PeerIndex, has_clients: bool) {
    if primary.peers[peer].log_pass.is_none() && !primary.peers[peer].behind.is_empty() {
        primary.peers[peer].log_pass = begin_pass(cx, primary, peer);
    }
    let link = &mut primary.peers[peer];
    let limits = &cx.config.options.limits;
    let bytes_max = 4 * limits.window_bytes;
    let bytes_min = if has_clients { link.window_bytes(limits, true) / 2 } else { bytes_max };
    if let Some(pass) = &mut link.log_pass
        && let Some(start) = pass.next.take()
    {
        let end = cx.turn.log_end(cx.config);
        let grown = end.0.saturating_sub(std::mem::replace(&mut pass.log_end, end).0) as usize;
        // The reads must outrun the writers.
        let bytes = (bytes_min + 2 * grown).clamp(1, bytes_max);
        let read = SlotRead { first_seqs: pass.first_seqs.clone(), start, end, bytes };
        cx.turn.log_reads.push(LogRead { read, purpose: ReadPurpose::CatchUp(peer) });
    }
}

/// `None` if the waiting slots are so small that their transfers cost less than a search of the log.
fn begin_pass(cx: &mut Context<'_>, primary: &mut Primary, peer: PeerIndex) -> Option<LogPass> {
    let mut first_seqs = BTreeMap::new();
    let mut followers = BTreeMap::new();
    let mut bytes = 0;
    for to in std::mem::take(&mut primary.peers[peer].behind) {
        if let Some(catch_up) = catch_up_of(cx.slots, to) {
            first_seqs.insert(to.slot, catch_up.sent.next());
            followers.insert(to.slot, to);
            bytes += catch_up.bytes_left;
        }
    }
    if followers.is_empty() || !is_big(cx.config, cx.tables, bytes) {
        followers.into_values().for_each(|to| transfer_instead(cx, primary, to));
        return None;
    }
    let next = Some(Start::Within(SEARCHED_SIZES * bytes as u64));
    Some(LogPass { first_seqs: Arc::new(first_seqs), followers, next, log_end: cx.turn.log_end(cx.config) })
}

fn transfer_instead(cx: &mut Context<'_>, primary: &mut Primary, to: FollowerId) {
    cx.slots.follower_mut(to).expect("it was catching up").state = FollowerState::WaitsForTransfer;
    queue_transfer(cx, primary, to);
}

/// Where a follower stands after a read.
enum Progress {
    InStep,
    /// It has the effects of all records, and needs this walk of its surplus keys.
    NeedsWalk(Box<Walk>),
    Advanced,
    /// The read had no record for it.
    Unchanged,
    NeedsTransfer,
}

impl Transfers {
    /// Sends what a read has found, which is `None` if it has failed. Returns the slots whose followers are in step now.
    pub(crate) fn send_from_log(
        &mut self,
        cx: &mut Context<'_>,
        primary: &mut Primary,
        peer: PeerIndex,
        read: &SlotRead,
        found: Option<&SlotRecords>,
    ) -> Vec<SlotId> {
        let is_of_pass = |pass: &mut LogPass| Arc::ptr_eq(&pass.first_seqs, &read.first_seqs);
        let Some(mut pass) = primary.peers[peer].log_pass.take_if(is_of_pass) else { return Vec::new() };
        primary.freeze_log(cx.config, cx.slots, cx.turn);
        let is_at_end =
            found.is_none_or(|found| found.next >= read.end || Start::At(found.next) == read.start);
        let mut by_slot: BTreeMap<SlotId, Vec<_>> = BTreeMap::new();
        if is_at_end {
            by_slot.extend(pass.followers.keys().map(|slot| (*slot, Vec::new())));
        }
        for (header, _, record) in found.into_iter().flat_map(SlotRecords::iter) {
            by_slot.entry(header.slot).or_default().push((header, record));
        }
        let mut in_step = Vec::new();
        for (slot, records) in by_slot {
            let Some(&to) = pass.followers.get(&slot) else { continue };
            match send_records(cx, primary, to, &records) {
                Some(Progress::Advanced) => continue,
                Some(Progress::Unchanged) if !is_at_end => continue,
                Some(Progress::Unchanged | Progress::NeedsTransfer) => transfer_instead(cx, primary, to),
                Some(Progress::InStep) => in_step.push(slot),
                Some(Progress::NeedsWalk(walk)) => {
                    begin_walk(cx, to, walk);
                    // It is short, and until it ends, each write to the slot takes from its credit.
                    primary.peers[peer].transfers.push_front((slot, to.attach));
                    self.counters.rewinds += 1;
                }
                None => {}
            }
            pass.followers.remove(&slot);
        }
        if let Some(found) = found.filter(|_| !pass.followers.is_empty()) {
            primary.peers[peer].log_pass = Some(LogPass { next: Some(Start::At(found.next)), ..pass });
        }
        self.counters.log_catch_ups += in_step.len() as u64;
        cx.turn.more = true;
        in_step
    }
}

/// Sends those of a slot's records that the follower needs next. `None` if it is not catching up any more.
fn send_records(
    cx: &mut Context<'_>,
    primary: &mut Primary,
    to: FollowerId,
    records: &[(RecordHeader, &[u8])],
) -> Option<Progress> {
    let catch_up = catch_up_of(cx.slots, to)?;
    let mut rewind = catch_up.rewind.take();
    let CatchUp { mut sent, bytes_left, .. } = *catch_up;
    let last_seq = cx.slots.slot(to.slot).last_seq;
    let copy = cx.slots.slot(to.slot).replication.as_ref()?;
    let mut missed = Vec::new();
    let mut has_gap = false;
    for (header, record) in
        records.iter().filter(|(header, _)| is_on_history(header, &copy.history, last_seq))
    {
        has_gap |= header.seq > sent.next();
        if header.seq == sent.next() {
            missed.push(*record);
            sent = header.seq;
        }
    }
    let bytes = missed.iter().map(|record| record.len()).sum();
    let link = &mut primary.peers[to.peer];
    if let Some(walk) = &mut rewind {
        let part_bytes = cx.config.options.limits.chunk_bytes;
        send_effects(link, to, passed_by(walk, cx.tables, missed), part_bytes);
        if let Some(rest) = primary.tail_after(copy.tail, sent).or((sent == last_seq).then(Vec::new)) {
            send_effects(&mut primary.peers[to.peer], to, passed_by(walk, cx.tables, rest), part_bytes);
            return rewind.map(Progress::NeedsWalk);
        }
    } else {
        missed.iter().for_each(|record| encode_record(&mut link.out, record));
        link.sent += missed.len() as u64;
        let apply = link.in_flight.len();
        link.send(to, &ToReplica::Apply { slot: to.slot }, None, bytes);
        if primary.send_tail(to, copy.tail, sent, last_seq) || sent == last_seq {
            primary.peers[to.peer].in_flight[apply].seq = Some(sent);
            let follower = cx.slots.follower_mut(to)?;
            assert_eq!(follower.acked, Seq(0), "a copy counts towards no quorum while it catches up");
            follower.state = FollowerState::InStep;
            return Some(Progress::InStep);
        }
    }
    if has_gap || bytes >= bytes_left {
        return Some(Progress::NeedsTransfer);
    }
    *catch_up_of(cx.slots, to)? = CatchUp { sent, bytes_left: bytes_left - bytes, rewind };
    Some(if bytes > 0 { Progress::Advanced } else { Progress::Unchanged })
}

/// Whether a record of a log is one of the copy with this history. The log may also have those of a primary that was deposed.
pub(super) fn is_on_history(header: &RecordHeader, history: &EpochHistory, last_seq: Seq) -> bool {
    matches!(header.kind, RecordKind::Effects | RecordKind::Barrier)
        && history.contains(Position { epoch: header.epoch, seq: header.seq }, last_seq)
}

/// What a walk passes on of each record.
fn passed_by(
    walk: &mut Walk,
    tables: &Tables,
    records: Vec<impl AsRef<[u8]>>,
) -> impl Iterator<Item = Vec<u8>> {
    records
        .into_iter()
        .filter_map(|record| Some(walk.follow(effects_of_checked(record.as_ref())?, tables.hasher())))
}

/// Sends payloads as the parts of a transfer, and joins short ones up to `part_bytes`.
fn send_effects(link: &mut Peer, to: FollowerId, payloads: impl Iterator<Item = Vec<u8>>, part_bytes: usize) {
    let mut payloads = payloads.filter(|payload| !payload.is_empty()).peekable();
    while let Some(mut part) = payloads.next() {
        while let Some(next) = payloads.next_if(|next| part.len() + next.len() <= part_bytes) {
            append_payload(&mut part, &next);
        }
        link.send_part(to, part.into());
    }
}

fn catch_up_of(slots: &mut Slots, to: FollowerId) -> Option<&mut CatchUp> {
    let follower = slots.follower_mut(to)?;
    if let FollowerState::CatchingUp(catch_up) = &mut follower.state { Some(catch_up) } else { None }
}
