//! The replica's side of a slot: what it accepts, when it applies.
//!
//! A record is logged and acknowledged on arrival and applied when the primary says that it is committed, so
//! that a record which never reached its quorum can be forgotten without having been seen.

use bytes::Bytes;
use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::EffectIter;
use carousel_protocol::{Epoch, NodeId, Position, Seq, SlotId};
use carousel_wal::record::{RecordHeader, RecordKind};
use litemap::LiteMap;

use super::{EpochHistory, Frames, Replica, ToPrimary};
use crate::context::Context;
use crate::links::Inbound;
use crate::slot::{Attachment, LinkId, Role, Serve};
use crate::turn::Turn;
use crate::{Membership, ShardConfig, Slots};

/// Nearly all answers are acks.
const ANSWER_BYTES_KEPT: usize = 1024;

impl Replica {
    /// Tells the primary whether it must not hand the slot to this shard yet.
    pub(crate) fn tell_loading(&mut self, cx: &Context<'_>, slot: SlotId, is_loading: bool) {
        if let Some(attached) = cx.slots.slot(slot).replication.as_ref().and_then(|copy| copy.link) {
            self.answer(attached.link, &ToPrimary::Loading { slot, attach: attached.attach, is_loading });
        }
    }

    pub(crate) fn add_link(&mut self, link: LinkId, from: NodeId) {
        let inbound = Inbound {
            from,
            frames: Frames::default(),
            received: 0,
            acked: 0,
            ungranted: Default::default(),
            knows_of_full_log: false,
            out: Vec::new(),
        };
        let before = self.links.insert(link, inbound);
        assert!(before.is_none(), "a link's number is used once");
    }

    /// The links from primaries.
    pub(crate) fn links(&self) -> &LiteMap<LinkId, Inbound> {
        &self.links
    }

    #[inline]
    pub(crate) fn link_mut(&mut self, link: LinkId) -> Option<&mut Inbound> {
        self.may_have_answers = true;
        self.links.get_mut(&link)
    }

    pub(crate) fn links_mut(&mut self) -> impl Iterator<Item = (&LinkId, &mut Inbound)> {
        self.may_have_answers = true;
        self.links.iter_mut()
    }

    /// Ends all attachments of a link. Returns whether a slot was being handed over on it.
    pub(crate) fn remove_link(&mut self, slots: &mut Slots, turn: &mut Turn, link: LinkId) -> bool {
        let mut was_handing_over = false;
        self.links.remove(&link);
        self.leases.remove(&link);
        for index in 0..slots.len() {
            let Some(replication) = slots[index].replication.as_mut() else { continue };
            if replication.link.is_some_and(|attached| attached.link == link) {
                replication.link = None;
                replication.has_caught_up &= replication.lead.is_some();
                self.watch_copy(index);
                self.may_be_behind = true;
                was_handing_over |= slots.serve[index] == Serve::Waiting;
                slots.stop_waiting_for_handover(turn, index);
            }
            let replication = slots[index].replication_mut();
            replication.incoming.take_if(|incoming| incoming.link == link);
            replication.offer.take_if(|offer| offer.link == link);
        }
        was_handing_over
    }

    /// Confirms a round, if the slot still follows that link. The answer leaves when the turn is durable.
    pub(crate) fn confirm(
        &mut self,
        cx: &mut Context<'_>,
        link: LinkId,
        slot: SlotId,
        round: u64,
        syncs: bool,
    ) {
        let Some(index) = cx.slots.attached_index(link, slot) else { return };
        let copy = cx.slots[index].replication_mut();
        let Attachment { attach, epoch, .. } = copy.link.expect("attached");
        assert!(
            epoch >= copy.promised || is_planted(Bug::NoEpochCheck),
            "a sealed copy confirms no primary of an earlier epoch"
        );

        cx.turn.needs_sync |= syncs;
        let synced = if syncs { cx.slots[index].last_seq } else { Seq(0) };
        self.answer(link, &ToPrimary::Confirmed { slot, attach, round, synced });
    }

    /// Refuses an outdated offer, or keeps it to be answered and returns its slot's index.
    pub(crate) fn offered(
        &mut self,
        slots: &mut Slots,
        link: LinkId,
        slot: SlotId,
        epoch: Epoch,
        attach: u64,
    ) -> Option<usize> {
        let index = slots.own_index(slot)?;
        let replication = slots[index].replication_mut();
        let known = replication.promised.max(replication.map.0).max(replication.history.last_epoch());
        // An offer waits while this node takes itself for the primary. A late one must not displace a newer one.
        let known = replication.offer.map_or(known, |waiting| known.max(waiting.epoch));
        if epoch < known && !is_planted(Bug::NoEpochCheck) {
            self.answer(link, &ToPrimary::Refuse { slot, attach, promised: known });
            return None;
        }
        if let Some(displaced) = replication.offer.replace(Attachment { link, attach, epoch }) {
            // Every offer gets an answer, or its sender would wait for ever.
            self.answer(
                displaced.link,
                &ToPrimary::Refuse { slot, attach: displaced.attach, promised: epoch },
            );
        }
        Some(index)
    }

    /// Answers the slot's offer, if there is one and the map is far enough: one from its successor finds a primary
    /// that does not know yet that it is none any more.
    pub(crate) fn answer_offer(&mut self, cx: &mut Context<'_>, index: usize) {
        let slot = cx.slots.slot_at(index);
        let Membership::Member { incarnation: Some(incarnation), .. } = cx.config.standing else { return };
        let last_seq = cx.slots[index].last_seq;
        let replication = cx.slots[index].replication_mut();
        if replication.role == Role::Primary || replication.is_loading {
            return;
        }
        let Some(offer) = replication.offer.take() else { return };
        if offer.epoch < replication.promised.max(replication.map.0) && !is_planted(Bug::NoEpochCheck) {
            // It is too old by now; a fresh one will say so, or be refused.
            let promised = replication.promised.max(replication.map.0);
            self.answer(offer.link, &ToPrimary::Refuse { slot, attach: offer.attach, promised });
            return;
        }
        replication.link = Some(offer);
        // The new primary may give other records the same seqs.
        replication.pending_keys = None;
        replication.offered_bytes = cx.tables.used_bytes_of(slot);
        replication.has_caught_up = false;
        self.watch_copy(index);
        self.may_be_behind = true;
        replication.followed = replication.followed.max(offer.epoch);
        replication.incoming = None;
        let copy = replication.standing(last_seq);
        self.answer(offer.link, &ToPrimary::Standing { slot, attach: offer.attach, incarnation, copy });
    }

    /// The slot is not in step on this link; said before any ack of what has arrived for it.
    pub(crate) fn refuse(&mut self, slots: &mut Slots, link: LinkId, slot: SlotId) {
        let Some(index) = slots.own_index(slot).filter(|_| !is_planted(Bug::AckCoversRefused)) else {
            return;
        };
        let replication = slots[index].replication_mut();
        let attach = match replication.link {
            Some(attached) if attached.link == link => attached.attach,
            _ => 0,
        };
        let refusal =
            ToPrimary::Refuse { slot, attach, promised: replication.promised.max(replication.map.0) };
        self.answer(link, &refusal);
    }

    /// Ends the attachment that the slot follows, if it does; what was being built with it is dropped.
    pub(crate) fn detach(&mut self, slots: &mut Slots, index: usize) {
        let slot = slots.slot_at(index);
        if let Some(attached) = slots[index].replication_mut().link {
            self.refuse(slots, attached.link, slot);
            let replication = slots[index].replication_mut();
            replication.link = None;
            replication.incoming = None;
        }
    }

    pub(crate) fn answer(&mut self, link: LinkId, message: &ToPrimary) {
        if let Some(inbound) = self.link_mut(link) {
            message.encode(&mut inbound.out);
        }
    }

    pub(crate) fn record_arrived(
        &mut self,
        config: &ShardConfig,
        slots: &mut Slots,
        turn: &mut Turn,
        link: LinkId,
        header: RecordHeader,
        record: Bytes,
    ) {
        let Some(index) = slots.attached_index(link, header.slot) else {
            self.refuse(slots, link, header.slot);
            return;
        };
        let last_seq = slots[index].last_seq;
        let applied = slots[index].commit;
        let replication = slots[index].replication_mut();
        debug_assert!(replication.lead.is_none(), "a primary follows no other");
        let epoch = replication.history.last_epoch();
        let begins = header.kind == RecordKind::Barrier && header.epoch > epoch;
        let attached = replication.link.as_mut().expect("attached");
        attached.epoch = attached.epoch.max(header.epoch);
        replication.followed = replication.followed.max(header.epoch);
        let fits = replication.complete
            && header.seq == last_seq.next()
            && (attached.epoch >= replication.promised || is_planted(Bug::NoEpochCheck))
            && (header.epoch == epoch || begins);
        if !fits {
            self.refuse(slots, link, header.slot);
            let replication = slots[index].replication_mut();
            replication.link = None;
            return;
        }
        // A copy that is loading reads its records back from the log.
        debug_assert!(
            replication.is_loading || applied.0 + replication.pending.len() as u64 == last_seq.0,
            "each record that a replica has logged is either applied or pending"
        );
        if begins {
            replication.history.begin(header.epoch, header.seq);
        }
        if config.options.log {
            turn.log_received(&record);
        }
        self.live_records += u64::from(replication.has_caught_up && !begins);
        self.recent.push(&record, config.options.limits.tail_bytes);
        replication.pending.push_back((header.seq, record));
        slots[index].last_seq = header.seq;
    }

    pub(crate) fn set_loading(&mut self, cx: &mut Context<'_>, slot: SlotId, is_loading: bool) {
        let index = cx.slots.index(slot);
        let copy = cx.slots[index].replication_mut();
        copy.is_loading = is_loading;
        copy.has_caught_up = !is_loading && copy.link.is_some();
        self.watch_copy(index);
        self.may_be_behind = true;
        self.tell_loading(cx, slot, is_loading);
    }

    /// The index of the slot if `link` may build its copy in attachment `attach`; else a refusal is queued.
    pub(crate) fn building_index(
        &mut self,
        slots: &mut Slots,
        link: LinkId,
        slot: SlotId,
        attach: u64,
    ) -> Option<usize> {
        let index = slots.attached_index(link, slot).filter(|&index| {
            let replication = slots[index].replication.as_ref().expect("attached");
            replication.link.is_some_and(|attached| attached.attach == attach)
        });
        if index.is_none() {
            self.refuse(slots, link, slot);
        }
        index
    }

    #[inline]
    pub(crate) fn has_answers(&self) -> bool {
        self.may_have_answers
            && self.links.values().any(|link| !link.out.is_empty() || link.acked < link.received)
    }

    /// Whether the primaries are owed nothing but acks.
    #[inline]
    pub(crate) fn owes_only_acks(&self) -> bool {
        self.links.values().all(|link| link.out.is_empty())
    }

    /// Acknowledges all that has arrived, and moves the bytes for the primaries to `answers`.
    #[inline]
    pub(crate) fn take_answers(&mut self, answers: &mut Vec<(LinkId, Vec<u8>)>) {
        if !std::mem::take(&mut self.may_have_answers) {
            return;
        }
        for (&id, link) in &mut self.links {
            if link.acked < link.received {
                link.acked = link.received;
                ToPrimary::Ack { count: link.acked }.encode(&mut link.out);
            }
            if !link.out.is_empty() {
                answers.push((id, std::mem::take(&mut link.out)));
            }
        }
    }

    /// Takes back the memory of an answer that has been sent.
    pub(crate) fn recycle(&mut self, link: LinkId, buffer: Vec<u8>) {
        if let Some(link) = self.links.get_mut(&link).filter(|link| link.out.capacity() == 0)
            && buffer.is_empty()
            && buffer.capacity() <= ANSWER_BYTES_KEPT
        {
            link.out = buffer;
        }
    }
}

impl Slots {
    /// The primary's promise to hand the slot over is void: its requests go back where the map says.
    pub(crate) fn stop_waiting_for_handover(&mut self, turn: &mut Turn, index: usize) {
        if self.serve[index] == Serve::Waiting && self[index].lead().is_none() {
            self.set_serve(index, Serve::Elsewhere);
            turn.news = true;
        }
    }
}

/// The copy has applied what it has up to its primary's commit position `seq`.
#[inline]
pub(crate) fn note_commit(slots: &mut Slots, index: usize, seq: Seq) {
    // All that any client was ever told is at or below a serving primary's commit position.
    let caught_up = slots[index].last_seq >= seq;
    let is_committed = slots[index].commit <= seq;
    let replication = slots[index].replication_mut();
    replication.whole |= caught_up;
    replication.has_caught_up |= caught_up;
    replication.is_committed |= is_committed && replication.complete;
}

pub(crate) fn set_position(
    cx: &mut Context<'_>,
    index: usize,
    slot: SlotId,
    position: Position,
    history: EpochHistory,
) {
    cx.turn.log_install(RecordKind::SetPosition, slot, position, &history.encode());
    cx.slots[index].catch_up_to(position.seq, history);
}

pub(crate) fn well_formed(kind: RecordKind, payload: &[u8]) -> bool {
    match kind {
        RecordKind::Effects => EffectIter::new(payload).all(|effect| effect.is_ok()),
        RecordKind::Barrier => true,
        RecordKind::Promise
        | RecordKind::Drop
        | RecordKind::InstallBegin
        | RecordKind::RewindBegin
        | RecordKind::InstallPart
        | RecordKind::InstallDone
        | RecordKind::Start
        | RecordKind::CleanStop
        | RecordKind::WriteEnd
        | RecordKind::SetPosition
        | RecordKind::Begin
        | RecordKind::Commit
        | RecordKind::Settled
        | RecordKind::CheckpointSlot
        | RecordKind::CheckpointEnd => false,
    }
}
