//! Keeping a shard within its share of the memory.

pub(crate) mod buffers;
mod fair;
mod room;
pub(crate) mod share;

use carousel_commands::{Evicted, EvictionRules, Now, Removal, Scope, StepBounds, Tracking};
use carousel_protocol::command_table::Flags;
use carousel_protocol::{ShardId, SlotId};
use carousel_store::Packing;

pub(super) use room::Rooms;
use room::replicas_of;

pub use self::buffers::ReplicationBytes;
use self::share::{MemoryBoard, MemoryUse};
use crate::slot::{Lead, PeerIndex, Serve};
use crate::{Refusal, Shard, limits};

/// How much memory a shard may use, and what it does about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryRules {
    /// Bytes that the keys and tables of all shards may use; `None` for any.
    pub limit_bytes: Option<usize>,
    /// Which keys go first.
    pub eviction: EvictionRules,
    /// What is kept of the use of keys.
    pub tracking: Tracking,
    /// Up to where collections are packed.
    pub packing: Packing,
}

/// Where eviction stands.
#[derive(Default)]
pub(crate) struct EvictionState {
    evictor: carousel_commands::Evictor,
    /// The last step has found nothing to evict.
    found_nothing: bool,
}

impl Shard {
    /// Puts rules in force. A limit that is lower than what is used is reached by [`Self::evict`].
    pub fn set_memory(&mut self, now: Now, rules: MemoryRules) {
        if self.memory.tracking != rules.tracking {
            self.tables.set_tracking(rules.tracking, now.unix_ms);
        }
        self.tables.set_packing(rules.packing);
        self.tables.set_bytes_max(rules.limit_bytes.map(|of_node| self.share.limit_or_part(of_node)));
        if self.memory.eviction.scope != rules.eviction.scope {
            self.eviction.found_nothing = false;
            self.refresh_rooms();
        }
        self.memory = rules;
        self.note_caught_up_replicas();
        self.review_room();
        self.post_memory();
    }

    /// Housekeeping; to be called about once a second.
    pub fn tidy_memory(&mut self) {
        self.refresh_rooms();
        self.shrink_shared_queues();
        self.tables.shrink_coordination();
    }

    /// From now on it shares the limit with the others on the board, where it is `own`.
    pub fn share_memory(&mut self, board: MemoryBoard, own: ShardId) {
        self.share.set_board(board, own);
        self.post_memory();
    }

    fn memory_use(&self) -> MemoryUse {
        // Where any key may go, only the slots' state is in the way, as at a start: others are not to lose their keys for that.
        let has_any = self.memory.eviction.scope == Scope::All || !self.has_nothing_to_evict();
        let can_evict = (has_any || self.share.rooms.copies_can_shrink) && !self.has_lost_log();
        MemoryUse { bytes: self.counted_bytes(), arriving_bytes: self.share.rooms.arriving_bytes, can_evict }
    }

    /// The bytes that count towards the limit.
    #[inline]
    fn counted_bytes(&self) -> usize {
        self.tables.used_bytes().saturating_sub(self.share.rooms.arriving_bytes)
    }

    /// The bytes that this shard may use just now.
    fn shard_limit(&self) -> Option<usize> {
        self.memory.limit_bytes.map(|of_node| self.share.limit(of_node))
    }

    fn post_memory(&mut self) {
        self.share.post(self.memory_use(), self.memory.limit_bytes.unwrap_or(usize::MAX));
    }

    /// Keys may have come or gone: where there is a limit, the other shards hear of it before it matters.
    #[inline]
    pub(crate) fn keep_memory_posted(&mut self) {
        if self.memory.limit_bytes.is_some() && self.share.is_news(self.memory_use()) {
            self.review_room_if_changed();
            self.post_memory();
        }
    }

    /// Makes room for a command, if it is one that may need more memory.
    ///
    /// # Errors
    /// As [`Self::make_room`].
    #[inline]
    pub(crate) fn make_room_for(
        &mut self,
        now: Now,
        flags: Flags,
        room: &dyn Fn(usize) -> Result<(), &'static str>,
    ) -> Result<(), Refusal> {
        if flags.contains(Flags::DENYOOM) { self.make_room(now, room) } else { Ok(()) }
    }

    /// Makes room where more memory is used than may be.
    ///
    /// # Errors
    /// There is none, and nothing that may go.
    #[inline]
    pub fn make_room(
        &mut self,
        now: Now,
        room: &dyn Fn(usize) -> Result<(), &'static str>,
    ) -> Result<(), Refusal> {
        // An eviction would spoil a cut. The write waits for it anyway.
        if self.needs_room() && !self.cut.is_closed { self.make_room_slowly(now, room) } else { Ok(()) }
    }

    /// Whether this shard, or one of its replicas, is above its limit.
    #[inline]
    pub fn needs_room(&self) -> bool {
        self.uses_too_much() || self.full_replicas() > 0
    }

    /// Refuses a command that may need more memory than a replica of its slot has. Not within a transaction, which has asked before.
    #[inline]
    pub(super) fn admit_by_replicas(&self, flags: Flags, slot: SlotId) -> Result<(), Refusal> {
        match self.has_full_replica(slot) && flags.contains(Flags::DENYOOM) && self.may_serve_blocked() {
            true => Err(Refusal::OutOfMemory),
            false => Ok(()),
        }
    }

    /// Whether a replica of the slot is at its limit, and nothing can be evicted for it.
    #[inline]
    pub fn has_full_replica(&self, slot: SlotId) -> bool {
        let replicas = &self.share.rooms.replicas;
        let is_full = |peer: PeerIndex| {
            replicas.get(&peer).is_some_and(|room| match self.memory.eviction.scope {
                Scope::Nothing => room.excess() > 0,
                Scope::Volatile => room.excess() > 0 && room.is_stuck,
                // What this write adds can be evicted.
                Scope::All => false,
            })
        };
        !replicas.is_empty() && replicas_of(self.slot(slot)).any(|follower| is_full(follower.peer))
    }

    /// Runs what is not to be refused for want of memory any more, because other shards do their part of it.
    pub fn beyond_limit<T>(&mut self, run: impl FnOnce(&mut Self) -> T) -> T {
        let limit_bytes = self.memory.limit_bytes.take();
        let result = run(self);
        self.memory.limit_bytes = limit_bytes;
        self.keep_memory_posted();
        result
    }

    /// Whether more memory is used than may be, and it is for the slots led here to give way.
    #[inline]
    pub(crate) fn uses_too_much(&self) -> bool {
        self.memory.limit_bytes.is_some_and(|limit| self.share.is_exceeded(self.counted_bytes(), limit))
            && self.own_excess() > 0
    }

    /// Bytes that the slots led here must give back for this shard's own limit. The primaries of its copies give back the rest.
    fn own_excess(&self) -> usize {
        let excess = self.shard_limit().map_or(0, |limit| self.counted_bytes().saturating_sub(limit));
        let rooms = &self.share.rooms;
        match rooms.own.filter(|_| self.memory.eviction.scope != Scope::Nothing) {
            Some(room) => excess.min((-room).max(0) as usize),
            None => excess,
        }
    }

    /// Whether the node can take `extra_bytes` more without evicting or refusing writes. Complete copies count whether or
    /// not the node is in their set yet; copies under construction count only as part of `extra_bytes`.
    pub fn has_room_for_copies(&self, extra_bytes: usize) -> bool {
        let bytes = self.tables.used_bytes().saturating_add(extra_bytes);
        self.memory.limit_bytes.is_none_or(|limit| self.share.fits(bytes, limit))
    }

    /// Whether more memory is used than may be, and nothing may go.
    pub fn is_out_of_memory(&self) -> bool {
        self.uses_too_much() && self.has_nothing_to_evict()
    }

    fn has_nothing_to_evict(&self) -> bool {
        self.eviction.found_nothing || self.memory.eviction.scope == Scope::Nothing
    }

    #[cold]
    fn make_room_slowly(
        &mut self,
        now: Now,
        room: &dyn Fn(usize) -> Result<(), &'static str>,
    ) -> Result<(), Refusal> {
        if !self.may_serve_blocked() {
            // Within a transaction there was memory before its first command, and half of it would be worse than too much. (The
            // same holds for who has waited for an element.) What is evicted must not be a part of it, and is soon.
            return Ok(());
        }
        let bytes = self.turn_log_bytes() + limits::EVICT_LOG_BYTES;
        room(bytes).map_err(Refusal::of_log)?;
        match self.evict(now) {
            // As in Redis a command goes on while evicting helps: the next ones and the ticks do the rest.
            Evicted::Enough | Evicted::Some | Evicted::Later => Ok(()),
            Evicted::Nothing => Err(Refusal::OutOfMemory),
        }
    }

    /// Removes keys while more memory is used than may be, here or on a replica, up to the bounds of one step.
    /// [`Evicted::Nothing`] is only about this shard's own limit.
    pub fn evict(&mut self, now: Now) -> Evicted {
        let mut evicted = Evicted::Enough;
        if self.cut.is_closed {
            return evicted;
        }
        if self.memory.limit_bytes.is_some() {
            let excess = self.own_excess();
            if excess > 0 || self.has_lost_log() {
                evicted = self.evict_step(now, None, excess);
                self.share.rooms.is_stuck = evicted == Evicted::Nothing;
            }
            self.eviction.found_nothing = evicted == Evicted::Nothing;
            self.keep_memory_posted();
            if excess > 0 && evicted != Evicted::Nothing {
                let has_more = evicted == Evicted::Enough && self.full_replicas() > 0;
                return if has_more { Evicted::Some } else { evicted };
            }
        }
        if self.evict_for_replica(now) && evicted == Evicted::Enough { Evicted::Some } else { evicted }
    }

    /// Does one step for the replica that is furthest above its limit. Returns whether another step may help.
    fn evict_for_replica(&mut self, now: Now) -> bool {
        if self.memory.eviction.scope == Scope::Nothing {
            return false;
        }
        let rooms = self.share.rooms.replicas.iter().filter(|(_, room)| room.excess() > 0);
        let Some((&peer, room)) = rooms.max_by_key(|(_, room)| (!room.is_stuck, room.excess())) else {
            return false;
        };
        let evicted = self.evict_step(now, Some(peer), room.excess());
        if let Some(room) = self.share.rooms.replicas.get_mut(&peer) {
            room.is_stuck = evicted == Evicted::Nothing;
        }
        self.keep_memory_posted();
        matches!(evicted, Evicted::Enough | Evicted::Some) && self.full_replicas() > 0
    }

    /// Evicts up to `bytes` from the slots that have a copy on `replica`, or from all that are led here.
    fn evict_step(&mut self, now: Now, replica: Option<PeerIndex>, bytes: usize) -> Evicted {
        if self.has_lost_log() {
            return Evicted::Nothing;
        }
        let (serve, slots, local) = (&self.serve, &self.slots, self.tables.local_slots());
        // A transaction in doubt may hold its slots for as long as the process runs.
        let later = if self.has_doubts() { Removal::Never } else { Removal::Later };

        let removal = |slot| {
            let index = local.index_of(slot);
            let is_wanted = |peer| replicas_of(&slots[index]).any(|follower| follower.peer == peer);
            match serve[index] {
                Serve::Elsewhere => Removal::Never,
                _ if !replica.is_none_or(is_wanted) => Removal::Never,

                Serve::Leading => Removal::Now,
                Serve::Locked | Serve::Waiting | Serve::Frozen => later,
                Serve::LeadingReadOnly if slots[index].lead().is_some_and(Lead::is_throttled) => later,
                Serve::LeadingReadOnly | Serve::Deposed => Removal::Never,
            }
        };
        let bounds =
            StepBounds { keys: limits::EVICT_KEYS_PER_STEP, name_bytes: limits::EVICT_LOG_BYTES / 2 };
        self.tables.begin_command(now.unix_ms, true);
        let limit = self.tables.used_bytes().saturating_sub(bytes);
        let tracks_growth = self.tracks_growth();
        let of_replica = replica.and_then(|peer| self.share.rooms.replicas.get_mut(&peer));
        let evictor = of_replica.map_or(&mut self.eviction.evictor, |room| &mut room.evictor);
        let rules = self.memory.eviction;
        let evicted =
            evictor.step(&mut self.tables, &mut self.effects, rules, &removal, (limit, bounds), now.unix_ms);
        let victims = if tracks_growth { evictor.victims().to_vec() } else { Vec::new() };
        if !self.effects.is_empty() {
            self.record_effects();
        }
        for (slot, bytes) in victims {
            self.note_growth(slot, self.slot(slot).last_seq, -(bytes as i64));
        }
        evicted
    }
}

#[cfg(test)]
mod tests {
    use carousel_commands::OUT_OF_MEMORY;
    use carousel_commands::Order;
    use carousel_protocol::command_table::lookup;
    use carousel_protocol::resp::{ArgRange, Argv, Version};
    use carousel_protocol::{Database, key_slot};

    use super::*;
    use crate::Request;
    use crate::testing::lone_shard;

    const LIMIT: usize = 2 << 20;

    struct Server {
        shard: Shard,
        now: Now,
    }

    impl Server {
        fn new(rules: MemoryRules) -> Self {
            let mut shard = lone_shard();
            let now = Now { mono_ns: 0, unix_ms: 1_700_000_000_000, unix_us_part: 0 };
            shard.set_memory(now, rules);
            Self { shard, now }
        }

        fn run(&mut self, args: &[&[u8]]) -> Result<Vec<u8>, String> {
            let (mut buffer, mut ranges) = (Vec::new(), Vec::new());
            for arg in args {
                let start = buffer.len() as u32;
                buffer.extend_from_slice(arg);
                ranges.push(ArgRange { start, end: buffer.len() as u32 });
            }
            let spec = lookup(args[0]).unwrap();
            let slot = key_slot(args[spec.keys.first as usize]);
            let request = Request {
                spec,
                slot,
                argv: Argv::new(&buffer, &ranges),
                database: Database::MAIN,
                version: Version::Resp2,
                counts_as_use: true,
            };
            let mut out = Vec::new();
            let result = self.shard.execute(self.now, request, &mut out, |_| Ok(()));
            let turn = self.shard.end_turn().turn;
            self.shard.durable(turn);
            result.map(|_| out).map_err(|refusal| refusal.into_text().into_owned())
        }

        fn has(&mut self, key: &str) -> bool {
            let at = self.shard.tables.key_at(key_slot(key.as_bytes()), Database::MAIN, key.as_bytes());
            self.shard.tables.peek(at, key.as_bytes(), 0).is_some()
        }
    }

    fn rules(scope: Scope, order: Order, tracking: Tracking) -> MemoryRules {
        let eviction = EvictionRules { scope, order, samples: 5 };
        MemoryRules { limit_bytes: Some(LIMIT), eviction, tracking, packing: Packing::default() }
    }

    const LFU: Tracking = Tracking::Frequency { log_factor: 10, decay_minutes: 1 };

    /// Writes 16,000 keys, about four times what fits, while the first 200 are read all the time; returns how many of
    /// those are left, and how many of all.
    fn fill(rules: MemoryRules) -> (usize, usize) {
        let mut server = Server::new(rules);
        let overshoot = 64 << 10;
        for i in 0..16_000 {
            let (key, value) = (format!("key:{i}"), [b'v'; 200]);
            let expiry = format!("{}", 100_000 + i);
            server.run(&[b"SET", key.as_bytes(), &value, b"EX", expiry.as_bytes()]).unwrap();
            let used = server.shard.tables.used_bytes();
            assert!(used <= LIMIT + overshoot, "{used} bytes after {i} keys");
            if i % 100 == 99 {
                // A second: what was used in it was used more recently than what was not.
                server.now.unix_ms += 1000;
                for hot in 0..200 {
                    server.run(&[b"GET", format!("key:{hot}").as_bytes()]).unwrap();
                }
            }
        }
        let (used, slots) = (server.shard.tables.used_bytes(), server.shard.tables.slots());
        let by_slot: usize = slots.map(|slot| server.shard.tables.used_bytes_of(slot)).sum();
        let empty = Server::new(rules).shard.tables.used_bytes();
        assert_eq!(used - empty, by_slot, "what is counted as it changes is what there is");
        assert!(server.shard.tables.counters().evicted > 8000);
        let hot = (0..200).filter(|hot| server.has(&format!("key:{hot}"))).count();
        (hot, server.shard.tables.keys_total())
    }

    #[test]
    fn every_policy_stays_within_the_limit_and_those_that_count_uses_keep_the_hot_keys() {
        for scope in [Scope::All, Scope::Volatile] {
            let (hot, all) = fill(rules(scope, Order::Use, Tracking::Recency));
            assert!(hot >= 195 && all > 3000, "lru: {hot} of 200 hot ones, {all} in all");
            let (hot, all) = fill(rules(scope, Order::Use, LFU));
            assert!(hot >= 195 && all > 3000, "lfu: {hot} of 200 hot ones, {all} in all");
            let (hot, all) = fill(rules(scope, Order::Random, Tracking::Off));
            assert!(hot < 100 && all > 3000, "random: {hot} of 200 hot ones, {all} in all");
        }
        // The first to expire are the oldest, hot or not.
        let (hot, all) = fill(rules(Scope::Volatile, Order::Expiry, Tracking::Off));
        assert!(hot < 20 && all > 3000, "ttl: {hot} of 200, {all} in all");
    }

    #[test]
    fn keys_that_a_transaction_has_may_go_later() {
        let mut server = Server::new(rules(Scope::All, Order::Use, Tracking::Recency));
        for i in 0..8000 {
            server.run(&[b"SET", format!("key:{i}").as_bytes(), &[b'v'; 200]]).unwrap();
        }
        let id = server.shard.new_transaction();
        let (all, free) = (server.shard.tables.slots(), key_slot(b"free"));
        let held: Vec<_> = all.filter(|slot| *slot != free).collect();
        assert_eq!(server.shard.try_lock(id, &crate::LockRequest::Slots(held), true), Ok(true));
        // Longer than it is remembered where the keys are.
        for _ in 0..200 {
            server.now.unix_ms += 1;
            server.run(&[b"SET", b"free", &[b'v'; 9000]]).unwrap();
            assert!(!server.shard.is_out_of_memory());
        }
        server.shard.unlock(id);
        while server.shard.evict(server.now) == Evicted::Some {}
        assert!(server.shard.tables.used_bytes() <= LIMIT);
    }

    #[test]
    fn without_eviction_writes_that_need_memory_are_refused_and_others_are_not() {
        let mut server = Server::new(rules(Scope::Nothing, Order::Random, Tracking::Off));
        let mut refused = None;
        for i in 0..40_000 {
            let key = format!("key:{i}");
            if let Err(text) = server.run(&[b"SET", key.as_bytes(), &[b'v'; 200]]) {
                refused = Some((i, text));
                break;
            }
        }
        let (i, text) = refused.expect("memory is limited");
        assert_eq!(text, OUT_OF_MEMORY);
        assert!(i > 3000);
        assert!(server.run(&[b"GET", b"key:1"]).unwrap().starts_with(b"$200"));
        server.run(&[b"APPEND", b"key:1", b"x"]).unwrap_err();
        for i in 0..100 {
            assert_eq!(server.run(&[b"DEL", format!("key:{i}").as_bytes()]).unwrap(), b":1\r\n");
        }
        server.run(&[b"SET", b"again", b"v"]).unwrap();
    }

    #[test]
    fn keys_without_an_expiry_are_safe_from_volatile_policies() {
        let mut server = Server::new(rules(Scope::Volatile, Order::Use, Tracking::Recency));
        for i in 0..1000 {
            server.run(&[b"SET", format!("kept:{i}").as_bytes(), &[b'v'; 200]]).unwrap();
        }
        let mut outcome = Ok(Vec::new());
        for i in 0..8000 {
            outcome = server.run(&[b"SET", format!("v:{i}").as_bytes(), &[b'v'; 200], b"EX", b"9"]);
        }
        assert!(outcome.is_ok() && (0..1000).all(|i| server.has(&format!("kept:{i}"))));
        for i in 0..40_000 {
            outcome = server.run(&[b"SET", format!("more:{i}").as_bytes(), &[b'v'; 200]]);
            if outcome.is_err() {
                break;
            }
        }
        assert_eq!(outcome.unwrap_err(), OUT_OF_MEMORY, "when nothing volatile is left");
    }

    #[test]
    fn a_lower_limit_is_reached_in_bounded_steps_that_are_recorded() {
        let mut server = Server::new(rules(Scope::All, Order::Random, Tracking::Off));
        for i in 0..3000 {
            server.run(&[b"SET", format!("key:{i}").as_bytes(), &[b'v'; 200]]).unwrap();
        }
        let lower = MemoryRules { limit_bytes: Some(LIMIT * 3 / 4), ..server.shard.memory };
        server.shard.set_memory(server.now, lower);
        let mut steps = 0;
        while server.shard.evict(server.now) == Evicted::Some {
            let made = server.shard.turn.made.len();
            assert!((1..=limits::EVICT_KEYS_PER_STEP).contains(&made), "{made} records");
            let turn = server.shard.end_turn().turn;
            server.shard.durable(turn);
            steps += 1;
        }
        assert!(steps > 1 && server.shard.tables.used_bytes() <= LIMIT * 3 / 4, "{steps} steps");
    }

    #[test]
    fn object_tells_what_the_policy_keeps() {
        let mut server = Server::new(rules(Scope::All, Order::Use, Tracking::Recency));
        let ask = |server: &mut Server, name: &str, key: &str| {
            let request = [&b"OBJECT"[..], name.as_bytes(), key.as_bytes()];
            String::from_utf8(server.run(&request).unwrap()).unwrap()
        };
        server.run(&[b"SET", b"k", b"v"]).unwrap();
        server.now.unix_ms += 7000;
        for _ in 0..2 {
            assert_eq!(ask(&mut server, "IDLETIME", "k"), ":7\r\n", "asking is no use");
            server.run(&[b"TYPE", b"k"]).unwrap();
            server.run(&[b"TTL", b"k"]).unwrap();
        }
        server.run(&[b"TOUCH", b"k"]).unwrap();
        assert_eq!(ask(&mut server, "IDLETIME", "k"), ":0\r\n");
        assert!(ask(&mut server, "FREQ", "k").starts_with("-ERR An LFU maxmemory policy is not selected"));
        assert_eq!(ask(&mut server, "REFCOUNT", "k"), ":1\r\n");
        assert_eq!(ask(&mut server, "IDLETIME", "none"), "$-1\r\n");

        server.shard.set_memory(server.now, rules(Scope::All, Order::Use, LFU));
        server.run(&[b"RPUSH", b"new", b"a"]).unwrap();
        assert_eq!(ask(&mut server, "FREQ", "k"), ":5\r\n", "what is not known yet is as if new");
        assert_eq!(ask(&mut server, "FREQ", "new"), ":5\r\n");
        (0..200).for_each(|_| drop(server.run(&[b"LLEN", b"new"])));
        let often = ask(&mut server, "FREQ", "new");
        assert!(often[1..].trim().parse::<u8>().unwrap() > 6, "{often}");
        assert!(ask(&mut server, "IDLETIME", "k").starts_with("-ERR An LFU maxmemory policy is selected"));

        let noted = server.shard.tables.used_bytes();
        server.shard.set_memory(server.now, rules(Scope::All, Order::Random, Tracking::Off));
        assert!(server.shard.tables.used_bytes() < noted, "what nobody needs is forgotten");
        assert_eq!(ask(&mut server, "IDLETIME", "k"), ":0\r\n", "noted from this question on");
        server.now.unix_ms += 3000;
        // Each tick says the rules again.
        server.shard.set_memory(server.now, rules(Scope::All, Order::Random, Tracking::Off));
        assert_eq!(ask(&mut server, "IDLETIME", "k"), ":3\r\n");
    }
}
