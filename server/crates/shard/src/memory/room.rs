//! Keeping replicas within their `maxmemory`, although only primaries evict.
//!
//! A shard with a limit divides it among the *sources* of its data: the slots that it leads, and the slots of each primary
//! that it follows ([`room_of`]). It tells each primary how far its copies may grow. A primary that passes that point evicts
//! from those slots, or refuses writes to them.
//!
//! Both sides count in *growth*: the net bytes by which writes have changed the copies on one link. The primary sends the
//! growth of its committed writes behind their commits, and the replica answers with that figure plus its room. So a late
//! report is still right, and no excess is evicted twice. See `docs/decisions/0031-primaries-evict-for-their-replicas.md`.

use std::collections::BTreeMap;

use carousel_commands::{Evictor, Scope};
use carousel_protocol::{Seq, SlotId};

use super::fair::{Source, room_of};
use crate::Shard;
use crate::message::Allowance;
use crate::replication::{ToPrimary, ToReplica};
use crate::slot::{Follower, FollowerState, LinkId, PeerIndex, Role, Slot};

/// While this fraction of the limit is free, every source is offered all of it, and no slot is looked at.
const AMPLE_PART: usize = 8;
/// The room is divided again when the free memory has changed by this fraction of itself...
const REVIEW_PART_OF_FREE: usize = 4;
/// ...and by this fraction of the limit.
const REVIEW_PART_OF_LIMIT: usize = 128;
/// A replica's allowance is ignored while more than this fraction of its copies is stale: evictions would not shrink those.
const STALE_PART: usize = 10;

/// A shard's room on its replicas, and its primaries' room here.
#[derive(Default)]
pub(crate) struct Rooms {
    /// Replicas that have a limit.
    pub(super) replicas: BTreeMap<PeerIndex, ReplicaRoom>,
    /// The growth at which replicas lost their limit. If one has a limit again, the count goes on from there, because it may still
    /// answer a figure from before.
    lifted_at: BTreeMap<PeerIndex, i64>,
    primaries: BTreeMap<LinkId, PrimaryUse>,
    /// Bytes by which the slots led here may grow. `None` without a limit, or where nothing else takes memory.
    pub(super) own: Option<i64>,
    /// The slots led here had nothing to evict when that was last tried.
    pub(super) is_stuck: bool,
    /// Some copies here shrink if their primary is asked.
    pub(super) copies_can_shrink: bool,
    /// Bytes of copies whose set does not include this node yet. They do not count towards the limit.
    pub(super) arriving_bytes: usize,
    /// The free bytes when the room was last divided.
    reviewed_free: i64,
    census: Census,
}

/// A replica with a limit, as its primary sees it.
#[derive(Default)]
pub(super) struct ReplicaRoom {
    /// The growth of all executed writes.
    grown: i64,
    /// The growth up to which the replica has room.
    allowed: Option<i64>,
    /// The parts of `grown` that are not committed, by slot index and seq.
    uncommitted: Vec<(usize, Seq, i64)>,
    /// The last [`ToReplica::Growth`].
    told: Option<(i64, bool)>,
    /// Nearly all its copies have been in sync since the link came up.
    has_caught_up: bool,
    /// Its slots had nothing to evict when that was last tried.
    pub(super) is_stuck: bool,
    pub(super) evictor: Evictor,
}

impl ReplicaRoom {
    /// Bytes that are to be evicted for it.
    pub(super) fn excess(&self) -> usize {
        let allowed = self.allowed.filter(|_| self.has_caught_up);
        allowed.map_or(0, |allowed| self.grown.saturating_sub(allowed).max(0) as usize)
    }
}

/// A primary, as a replica with a limit sees it.
#[derive(Default)]
struct PrimaryUse {
    /// Its last [`ToReplica::Growth`].
    growth: Option<(i64, bool)>,
    told: Option<Allowance>,
}

/// Whose the bytes of the shard's tables are.
#[derive(Default)]
struct Census {
    /// The bytes of the tables and the version of the map that it was taken at.
    taken_at: Option<(usize, u64)>,
    own: Source,
    by_link: BTreeMap<LinkId, Source>,
    /// Copies that follow no primary just now.
    unattached: Source,
}

/// The replicas of a slot that apply its writes.
pub(super) fn replicas_of(slot: &Slot) -> impl Iterator<Item = &Follower> {
    slot.lead().into_iter().flat_map(|lead| lead.in_step())
}

impl Shard {
    /// Whether the growth of slots has to be [noted](Self::note_growth).
    #[inline]
    pub(crate) fn tracks_growth(&self) -> bool {
        self.share.rooms.own.is_some() || !self.share.rooms.replicas.is_empty()
    }

    /// The record `seq` of a slot led here changes its size by `bytes`.
    pub(crate) fn note_growth(&mut self, slot: SlotId, seq: Seq, bytes: i64) {
        let (index, rooms) = (self.index(slot), &mut self.share.rooms);
        if bytes == 0 {
            return;
        }
        rooms.own = rooms.own.map(|room| room - bytes);
        for follower in replicas_of(&self.slots[index]) {
            if let Some(room) = rooms.replicas.get_mut(&follower.peer) {
                room.grown += bytes;
                room.uncommitted.push((index, seq, bytes));
            }
        }
    }

    /// The size of every slot, before a command that may change all of them; nothing if growth is not tracked.
    pub(crate) fn slot_sizes(&self) -> Vec<usize> {
        let slots = self.tables.slots().filter(|_| self.tracks_growth());
        slots.map(|slot| self.tables.used_bytes_of(slot)).collect()
    }

    /// Notes how that command has changed each slot.
    pub(crate) fn note_growth_since(&mut self, sizes: &[usize]) {
        for (slot, before) in self.tables.slots().zip(sizes) {
            let bytes = self.tables.used_bytes_of(slot) as i64 - *before as i64;
            self.note_growth(slot, self.slot(slot).last_seq, bytes);
        }
    }

    /// A copy has changed its size by `bytes` through its primary.
    pub(crate) fn note_copy_growth(&mut self, index: usize, bytes: i64) {
        let is_outside = |slot: &Slot| slot.replication.as_ref().is_some_and(|r| r.role == Role::Outside);
        if self.memory.limit_bytes.is_some() && is_outside(&self.slots[index]) {
            let arriving = &mut self.share.rooms.arriving_bytes;
            *arriving = arriving.saturating_add_signed(bytes as isize);
        }
    }

    /// Tells replicas with a limit how much committed writes have grown their copies. Must follow the commits on the links.
    pub fn tell_growth(&mut self) {
        let evicts = self.memory.eviction.scope != Scope::Nothing && !self.has_lost_log();
        for (peer, room) in &mut self.share.rooms.replicas {
            room.uncommitted.retain(|(index, seq, _)| self.slots[*index].commit < *seq);
            let bytes = room.grown - room.uncommitted.iter().map(|(.., bytes)| bytes).sum::<i64>();
            let can_evict = evicts && !room.is_stuck;
            if room.told.replace((bytes, can_evict)) != Some((bytes, can_evict)) {
                ToReplica::Growth { bytes, can_evict }.encode(&mut self.peers[*peer].out);
            }
        }
    }

    /// Forgets what the replicas on `peer` have reported about their memory.
    pub fn forget_room(&mut self, peer: PeerIndex) {
        self.share.rooms.replicas.remove(&peer);
        self.share.rooms.lifted_at.remove(&peer);
    }

    pub(crate) fn replica_reported_room(&mut self, peer: PeerIndex, allowance: Allowance) {
        let Rooms { replicas, lifted_at, .. } = &mut self.share.rooms;
        match allowance {
            Allowance::Unlimited => lifted_at.extend(replicas.remove(&peer).map(|room| (peer, room.grown))),
            Allowance::Unknown => {
                let grown = lifted_at.remove(&peer).unwrap_or(0);
                replicas.insert(peer, ReplicaRoom { grown, ..ReplicaRoom::default() });
            }
            Allowance::UpTo(bytes) => {
                if let Some(room) = replicas.get_mut(&peer) {
                    room.allowed = Some(bytes);
                }
            }
        }
        self.tell_growth();
    }

    pub(crate) fn primary_reported_growth(&mut self, link: LinkId, bytes: i64, can_evict: bool) {
        let Some(primary) = self.share.rooms.primaries.get_mut(&link) else { return };
        if primary.growth.replace((bytes, can_evict)).is_none() {
            self.review_room();
        }
    }

    /// The number of links on which a replica has no room left.
    #[inline]
    pub fn full_replicas(&self) -> usize {
        self.share.rooms.replicas.values().filter(|room| room.excess() > 0).count()
    }

    /// Begins to honour the allowances of replicas that have caught up.
    pub(super) fn note_caught_up_replicas(&mut self) {
        for (peer, room) in self.share.rooms.replicas.iter_mut().filter(|(_, room)| !room.has_caught_up) {
            let followers = self.slots.iter().filter_map(Slot::lead).flat_map(|lead| &lead.followers);
            let (mut copies, mut stale) = (0, 0);
            for follower in followers.filter(|follower| follower.member && follower.peer == *peer) {
                copies += 1;
                stale += usize::from(follower.state != FollowerState::InStep);
            }
            room.has_caught_up = stale <= copies / STALE_PART;
        }
    }

    /// Forgets what is only true for a moment: who had nothing to evict, and whose the bytes are.
    pub(super) fn refresh_rooms(&mut self) {
        let rooms = &mut self.share.rooms;
        (rooms.is_stuck, rooms.census.taken_at) = (false, None);
        rooms.replicas.values_mut().for_each(|room| room.is_stuck = false);
    }

    /// Divides the room again if much of it has been used or freed.
    pub(super) fn review_room_if_changed(&mut self) {
        let Some(limit) = self.shard_limit().filter(|_| self.cluster().is_some()) else { return };
        let (before, free) = (self.share.rooms.reviewed_free, limit as i64 - self.counted_bytes() as i64);
        let tolerance = (before.max(0) as usize / REVIEW_PART_OF_FREE).max(limit / REVIEW_PART_OF_LIMIT);
        if before.abs_diff(free) as usize > tolerance {
            self.review_room();
        }
    }

    /// Divides the room among the sources, and tells the primaries.
    pub(super) fn review_room(&mut self) {
        let (Some(limit), Some(state)) = (self.shard_limit(), self.cluster()) else {
            return self.end_rooms();
        };
        let (used, rooms) = (self.tables.used_bytes(), &self.share.rooms);
        let is_moving = state.plan.is_some() || rooms.arriving_bytes > 0;
        let is_ample = used <= limit - limit / AMPLE_PART;
        let moment = Some((used, state.version));
        if (is_moving || !is_ample) && rooms.census.taken_at != moment {
            self.take_census();
            self.share.rooms.census.taken_at = moment;
        }
        let free = limit as i64 - self.counted_bytes() as i64;
        let evicts = self.memory.eviction.scope != Scope::Nothing && !self.has_lost_log();

        let rooms = &mut self.share.rooms;
        rooms.reviewed_free = free;
        rooms.primaries.retain(|link, _| self.links.contains_key(link));
        self.links.keys().for_each(|link| _ = rooms.primaries.entry(*link).or_default());
        // Copies without a primary, and those of a primary that has not answered yet, are expected to shrink soon.
        let of_link = |(link, primary): (&LinkId, &PrimaryUse)| Source {
            can_evict: primary.growth.is_none_or(|(_, can_evict)| can_evict),
            ..rooms.census.by_link.get(link).copied().unwrap_or_default()
        };
        let mut sources: Vec<Source> = rooms.primaries.iter().map(of_link).collect();
        sources.push(Source { can_evict: true, ..rooms.census.unattached });
        let holds_copies = sources.iter().any(|source| source.slots > 0);
        rooms.copies_can_shrink = sources.iter().any(|source| source.bytes > 0 && source.can_evict);
        sources.push(Source { can_evict: evicts && !rooms.is_stuck, ..rooms.census.own });

        let room = |source| if is_ample { free } else { room_of(&sources, source, free) };
        rooms.own = (is_ample || holds_copies).then(|| room(sources.len() - 1));
        for (source, (link, primary)) in rooms.primaries.iter_mut().enumerate() {
            let room = room(source);
            let allowance = match primary.growth {
                None => Allowance::Unknown,
                Some((grown, _)) => Allowance::UpTo(grown.saturating_add(room)),
            };
            let is_news = match (primary.told, allowance) {
                (Some(Allowance::UpTo(told)), Allowance::UpTo(now)) => {
                    told.abs_diff(now) > room.max(0) as u64 / AMPLE_PART as u64
                }
                (told, _) => told != Some(allowance),
            };
            if let Some(inbound) = self.links.get_mut(link).filter(|_| is_news) {
                primary.told = Some(allowance);
                ToPrimary::Room(allowance).encode(&mut inbound.out);
            }
        }
    }

    /// There is no limit to divide.
    fn end_rooms(&mut self) {
        let rooms = &mut self.share.rooms;
        (rooms.own, rooms.arriving_bytes, rooms.copies_can_shrink) = (None, 0, false);
        rooms.census.taken_at = None;
        for link in std::mem::take(&mut rooms.primaries).into_keys() {
            if let Some(inbound) = self.links.get_mut(&link) {
                ToPrimary::Room(Allowance::Unlimited).encode(&mut inbound.out);
            }
        }
    }

    fn take_census(&mut self) {
        let (mut census, mut arriving) = (Census::default(), Source::default());
        for (slot, state) in self.tables.slots().zip(&self.slots) {
            let Some(copy) = state.replication.as_deref() else { continue };
            let source = match (copy.role, copy.link) {
                (Role::Outside, _) => &mut arriving,
                (Role::Primary, _) => &mut census.own,
                (Role::Replica, Some(attached)) => census.by_link.entry(attached.link).or_default(),
                (Role::Replica, None) => &mut census.unattached,
            };
            source.bytes += self.tables.used_bytes_of(slot);
            source.slots += 1;
        }
        (self.share.rooms.census, self.share.rooms.arriving_bytes) = (census, arriving.bytes);
    }
}
