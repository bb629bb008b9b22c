//! Executes the commands of [blocked clients](crate::blocking) when their keys are ready.

use std::collections::BTreeSet;

use carousel_commands::{Awaited, KeyPlace, Now, is_move};
use carousel_protocol::command_table::{CommandId, Flags};
use carousel_protocol::resp::ReplyWriter;
use carousel_protocol::{NodeId, SlotId};

use crate::blocking::offers::{AHEAD_MAX, element_count, is_pop};
use crate::blocking::{Served, Waiter, Wanted, slots_of_move};
use crate::command::OwnedCommand;
use crate::lease::NO_LEASE;
use crate::receipts::Stamp;
use crate::refusal::TRY_AGAIN;
use crate::slot::{Lead, Serve};
use crate::view::{Blocking, Upkeep};
use crate::{LogReservation, Refusal, Shard};

/// A reply's buffer starts with room for a short element.
const REPLY_BYTES: usize = 320;
/// No further reader of a group gets an offer while the open ones may take so many entries.
const OFFERED_ENTRIES_MAX: usize = 1024;

/// What is to be done for those who wait for a key that has changed.
enum Next {
    /// Nothing: nobody waits for what it has.
    Nothing,
    /// Nothing now: a slot that is needed cannot be used.
    Later,
    /// To execute the command of this client, which has been claimed and has something to get.
    Serve(u64),
}

impl Blocking<'_> {
    /// Adds a client to the queues of its keys. Nothing may have changed them since its command found nothing.
    pub fn block(&mut self, waiter: Waiter) {
        self.0.blocked.block(&self.0.slots, &self.0.tables, &mut self.0.effects, waiter);
    }

    /// Removes a client from all queues, if it is in any.
    pub fn unblock(&mut self, connection: u64) {
        self.0.blocked.withdraw(&self.0.tables, &mut self.0.effects, &mut self.0.turn, connection);
    }

    /// Answers a waiting `CO.LOCK` or `CO.WATCH` whose time is over, unless it has been claimed.
    pub fn time_out(&mut self, now: Now, connection: u64, room: &impl LogReservation) {
        let shard = &mut *self.0;
        let Some((waiter, Wanted::Coordination { reign, .. })) = shard.blocked.coordination_wait(connection)
        else {
            return;
        };
        let slot = shard.blocked.coordination_slot(connection);
        let (reign, writes) = (*reign, waiter.request.spec.flags.contains(Flags::WRITE));
        let is_held = shard
            .admit_keys(waiter.request.spec, (slot, waiter.request.database), waiter.request.argv())
            .is_err();
        shard.config.check_lease(now);
        shard.turn.news = true;
        if is_held || shard.admit(slot, writes).is_err() || reign != shard.slot(slot).reign() {
            return shard.blocked.end_waiting(&mut shard.effects, &mut shard.turn, connection, None);
        }
        let Some(waiter) = shard
            .blocked
            .take_waiter(&shard.tables, &mut shard.effects, &mut shard.turn, connection)
            .filter(|waiter| waiter.claim.take())
        else {
            return;
        };
        let was_serving = shard.blocked.set_serving(true);
        let (reply, holds) = waiter
            .request
            .reply(shard, now, waiter.version, &|bytes| if writes { Ok(()) } else { room(bytes) });
        shard.blocked.set_serving(was_serving);
        shard.blocked.add_served(Served { connection, reply, holds, refusal: None });
    }

    /// Those who wait for keys of slots that are led elsewhere by now are to be told where.
    pub fn redirect_blocked(&mut self) {
        self.0.blocked.redirect_blocked(&self.0.slots);
    }

    /// Gives this error to those who wait to move elements to one of these slots, which cannot be had.
    pub fn fail_moves(&mut self, to: &BTreeSet<SlotId>, refusal: &Refusal) {
        let moves_there =
            |request: &OwnedCommand| slots_of_move(request).is_some_and(|(_, slot)| to.contains(&slot));
        self.0.blocked.fail_waiters(&mut self.0.effects, &mut self.0.turn, |request| {
            moves_there(request).then(|| refusal.clone())
        });
        self.0.turn.news = true;
    }

    /// The keys that the acting transaction has changed and that somebody waits for, for it to [serve](Self::claim_filled) them.
    pub fn take_filled(&mut self) -> Vec<KeyPlace> {
        self.0.blocked.take_filled(&self.0.slots, &mut self.0.effects, &self.0.locks)
    }

    /// The next client to be served by the acting transaction with what is in a key: its command is to be executed. It waits no
    /// more, and has been claimed. With a stamp, its reply must become a receipt.
    pub fn claim_filled(&mut self, now: Now, place: &KeyPlace) -> Option<(Waiter, Option<Stamp>)> {
        let shard = &mut *self.0;
        loop {
            let next = shard.claim_next(now, place, &mut 0);
            shard.turn.news |= shard.blocked.has_served();
            let Next::Serve(connection) = next else { return None };
            let stamp = shard.blocked.take_stamp(connection);
            let waiter =
                shard.blocked.take_waiter(&shard.tables, &mut shard.effects, &mut shard.turn, connection)?;
            match stamp.as_ref().and_then(|stamp| shard.slots.admit_stamp(place.0, stamp).err()) {
                None => return Some((waiter, stamp)),
                refusal => shard.blocked.add_served(Served {
                    connection,
                    reply: Vec::new(),
                    holds: Vec::new(),
                    refusal,
                }),
            }
        }
    }

    /// As [`Self::block`], but the waiter is served an empty reply once a key is ready, which may be now. If it has had an offer and
    /// has found nothing, it keeps its place. `node` is its client's, or `None` for this one.
    pub fn await_ready(&mut self, waiter: Waiter, node: Option<NodeId>) {
        let shard = &mut *self.0;
        shard.blocked.add_notice(
            (&shard.slots, &shard.tables),
            (&mut shard.effects, &mut shard.turn),
            waiter,
            node,
        );
    }
}

impl Upkeep<'_> {
    /// Removes the waiters that have not answered their offers. Their node has stalled, so its other waiters on those keys lose their
    /// places too. To be called on every tick.
    pub fn expire_offers(&mut self) {
        self.0.blocked.expire_offers(&mut self.0.effects, &mut self.0.turn);
    }
}

impl Shard {
    /// May a command that brings elements to the slots that `filled` names be executed by this shard alone?
    ///
    /// # Errors
    /// [`Refusal::NotAlone`]; see `Moves`.
    #[inline]
    pub(crate) fn admit_alone<I: Iterator<Item = SlotId>>(
        &self,
        filled: impl FnOnce() -> I,
    ) -> Result<(), Refusal> {
        match !self.blocked.has_blocked_moves() || !self.may_serve_blocked() {
            true => Ok(()),
            false => self.admit_alone_slowly(filled()),
        }
    }

    #[cold]
    fn admit_alone_slowly(&self, filled: impl Iterator<Item = SlotId>) -> Result<(), Refusal> {
        if !self.locks.has_locks() && self.tables.local_slots().shard_count() == 1 {
            return Ok(());
        }
        let is_free = |slot| self.tables.local_slots().has(slot) && self.admit(slot, true).is_ok();
        match self.blocked.moves_lead_away(filled, is_free) {
            true => Err(Refusal::NotAlone),
            false => Ok(()),
        }
    }

    /// Whether somebody waits for a key that may have something for him.
    #[inline]
    pub fn has_to_serve(&self) -> bool {
        self.blocked.has_to_serve(&self.effects)
    }

    /// Serves those who wait for keys that have changed, first come first served.
    #[cold]
    pub fn serve_blocked(&mut self, now: Now, room: &impl LogReservation) {
        // What one gets may be what another waits for (BLMOVE), so there may be several rounds.
        self.blocked.set_serving(true);
        // What they take is not taken by the one whose command has served them.
        self.effects.set_author(0);
        let mut places = self.blocked.take_postponed();
        let mut postponed = Vec::new();
        loop {
            let changed = self.effects.change_interest(|interest| interest.take_changed());
            if places.is_empty() && changed.is_empty() {
                break;
            }
            for place in std::mem::take(&mut places).into_iter().chain(changed) {
                if !self.serve_key(now, &place, room) {
                    postponed.push(place);
                }
            }
        }
        self.blocked.postpone_keys(postponed);
        self.blocked.set_serving(false);
        if self.blocked.has_served() {
            self.turn.news = true;
        }
    }

    /// Serves those who wait for one key; false where a slot that is needed for that cannot be used now.
    fn serve_key(&mut self, now: Now, place: &KeyPlace, room: &impl LogReservation) -> bool {
        let mut at = 0;
        loop {
            match self.claim_next(now, place, &mut at) {
                Next::Nothing => return true,
                Next::Later => return false,
                Next::Serve(connection) => {
                    let mut stamp = self.blocked.take_stamp(connection);
                    let Some(waiter) =
                        self.blocked.take_waiter(&self.tables, &mut self.effects, &mut self.turn, connection)
                    else {
                        continue;
                    };
                    let request = self.now_possible(waiter.request);
                    // A lock that is granted writes nothing more, and a full log must not hide the grant.
                    let is_grant = request.spec.id == CommandId::CoLock;
                    let room = |bytes| if is_grant { Ok(()) } else { room(bytes) };
                    let mut reply = Vec::with_capacity(REPLY_BYTES);
                    let execute =
                        |shard: &mut Self| request.execute(shard, now, waiter.version, &mut reply, &room);
                    let (holds, refusal) = match self.with_stamp(place.0, stamp.as_mut(), execute) {
                        Ok(holds) => (holds, None),
                        Err(refusal) => {
                            ReplyWriter::new(&mut reply, waiter.version).error(&refusal.clone().into_text());
                            (Vec::new(), Some(refusal))
                        }
                    };
                    self.blocked.add_served(Served { connection, reply, holds, refusal });
                }
            }
        }
    }

    /// The command of one that waits, without the keys that a transaction has: it has found nothing in those, and what the
    /// transaction may bring comes later.
    fn now_possible(&self, request: OwnedCommand) -> OwnedCommand {
        let is_free = |slot| self.admit(slot, request.spec.flags.contains(Flags::WRITE)).is_ok();
        match is_move(request.spec)
            || request.only_slot().is_some()
            || request.slots().into_iter().all(is_free)
        {
            true => request,
            false => request.waiting_on(|key| is_free(request.database.slot_of(key))),
        }
    }

    /// Claims the first of those who wait for a key that it has something for, from the place `at` in the queue on: for those before
    /// there is nothing.
    fn claim_next(&mut self, now: Now, place: &KeyPlace, at: &mut usize) -> Next {
        // The waiters so far that have an offer, or wait behind one.
        let mut ahead = 0;
        // The most entries of a stream that those take.
        let mut offered_entries = 0_usize;
        loop {
            let Some((waiter, awaited)) = self.blocked.waiter_at(place, *at) else { return Next::Nothing };
            let connection = waiter.connection;
            if waiter.claim.is_taken() {
                self.blocked.remove_waiter(&mut self.effects, &mut self.turn, connection);
                continue;
            }
            match self.has_for(waiter, awaited, place, now) {
                Ok(true) => {}
                Ok(false) => {
                    // The key has nothing for those that wait for the same. But a move may only lack its destination.
                    let has_elements = slots_of_move(&waiter.request).is_some()
                        && element_count(&self.tables, now.unix_ms, place) > 0;
                    *at = if has_elements { *at + 1 } else { self.blocked.end_of_run(place, *at) };
                    continue;
                }
                Err(refusal) if refusal.waits() => return Next::Later,
                Err(refusal) => {
                    self.blocked.end_waiting(&mut self.effects, &mut self.turn, connection, Some(refusal));
                    continue;
                }
            }
            let is_remote = self.blocked.is_remote(connection);
            let pops = is_pop(waiter.request.spec);
            if pops && ahead > 0 && ahead >= element_count(&self.tables, now.unix_ms, place) {
                return Next::Nothing;
            }
            if ahead == AHEAD_MAX {
                let elements = element_count(&self.tables, now.unix_ms, place);
                self.blocked.note_burst(place, elements);
                return Next::Nothing;
            }
            if is_remote && let Wanted::Elements(group @ Awaited::Group(..)) = awaited {
                let key = self.tables.key_at(place.0, place.1, &place.2);
                let has_more = || {
                    offered_entries < OFFERED_ENTRIES_MAX
                        && group.has_more_unread(&self.tables, key, &place.2, now.unix_ms, offered_entries)
                };
                if ahead > 0 && !self.blocked.has_offer(connection) && !has_more() {
                    *at = self.blocked.end_of_run(place, *at);
                    continue;
                }
                let taken = Awaited::entries_taken(waiter.request.spec, waiter.request.argv());
                offered_entries = offered_entries.saturating_add(taken);
            }
            if is_remote || pops && ahead > 0 {
                if !is_remote || self.offer(place, connection) {
                    (*at, ahead) = (*at + 1, ahead + 1);
                }
                continue;
            }
            // Its command pops from the first of its keys that has elements, which may be another one.
            let pop = waiter.request.borrowed();
            if self.blocked.would_overtake(&self.tables, now, pop, Some(connection)) {
                self.blocked.hold_back(place);
                return Next::Nothing;
            }
            if waiter.claim.take_to_serve() {
                return Next::Serve(connection);
            }
            self.blocked.remove_waiter(&mut self.effects, &mut self.turn, connection);
        }
    }

    /// Makes an offer, and tells the holders of read leases. Returns whether the waiter stays in its queues.
    fn offer(&mut self, (slot, _, key): &KeyPlace, connection: u64) -> bool {
        let is_new = !self.blocked.has_offer(connection);
        let stays = self.blocked.make_offer(&mut self.effects, &mut self.turn, connection);
        if stays && is_new {
            self.primary.grants.announce_offer(&mut self.primary.peers, *slot, key);
        }
        stays
    }

    /// Whether a key may have changed for which a client waits that needs other shards too: it waits there, or is to move something
    /// there.
    pub fn has_to_serve_with_others(&self) -> bool {
        self.blocked.has_to_serve_with_others(&self.effects)
    }

    /// Whether a key has something for one who waits for it, and his command can be executed.
    ///
    /// # Errors
    /// The [`Refusal`] of a slot that it needs: that of the key, or of another one of its keys.
    fn has_for(&self, waiter: &Waiter, wanted: &Wanted, place: &KeyPlace, now: Now) -> Result<bool, Refusal> {
        self.admit(place.0, waiter.request.spec.flags.contains(Flags::WRITE))?;
        self.admit_keys(waiter.request.spec, (place.0, waiter.request.database), waiter.request.argv())?;
        let awaited = match wanted {
            Wanted::Elements(awaited) => awaited,
            Wanted::Coordination { reign, .. } if *reign != self.slot(place.0).reign() => {
                return Err(Refusal::Unavailable(TRY_AGAIN.into()));
            }
            Wanted::Coordination { wait, .. } => {
                return Ok(wait.is_over(waiter.request.argv(), &self.tables, &self.effects, now.unix_ms));
            }
        };
        let at = self.tables.key_at(place.0, place.1, &place.2);
        if !awaited.is_there(&self.tables, at, &place.2, now.unix_ms) {
            return Ok(false);
        }
        if self.locks.is_acting() {
            // The transaction has locked where its elements may be moved, too.
            return Ok(true);
        }
        if let Some((_, to)) = slots_of_move(&waiter.request) {
            if !self.tables.local_slots().has(to) {
                return Ok(false);
            }
            self.admit(to, true)?;
        }
        Ok(true)
    }

    /// Ends the waits for slots that have probably failed over. A node that is cut off, or whose disk stalls, gets no map that says so.
    pub(crate) fn release_stranded_waiters(&mut self, now: Now) {
        if !self.config.lease.is_long_over(now) {
            return;
        }
        let is_cut_off = |lead: &Lead| {
            lead.set.iter().filter(|node| !self.config.unreachable.contains(node)).count()
                < self.config.write_quorum_of(lead.set.len())
        };
        let is_lost = |slot: &SlotId| {
            self.serve(*slot) == Serve::Deposed
                || !self.slots.serves_without_lease(&self.config, *slot)
                || self.slot(*slot).lead().is_some_and(is_cut_off)
        };
        let lost: BTreeSet<_> = self.blocked.awaited_slots().filter(is_lost).collect();
        if !lost.is_empty() {
            let is_stranded = |request: &OwnedCommand| request.slots().iter().any(|slot| lost.contains(slot));
            self.blocked.fail_waiters(&mut self.effects, &mut self.turn, |request| {
                is_stranded(request).then(|| Refusal::Unavailable(NO_LEASE.into()))
            });
            self.turn.news = true;
        }
    }
}
