//! Clients that wait until a key has elements.
//!
//! A client waits in a queue of each key that it named, on the shard of the key. When a command has changed such a key,
//! those who wait are served before anything else is executed, in the order in which they came: their command is executed
//! for them, as if it had been sent now. A client that waits on several shards is served by the one that *claims* it first;
//! so is the end of its patience a claim. What a transaction over several shards has filled is served by that transaction
//! (`execute/transaction/ready_keys.rs`), and a command that may bring what somebody waits to move to another shard becomes one: see `Moves`.
//! `CO.LOCK` and `CO.WATCH` wait in the same way, on a name in the slot's coordination state.
//! Source: `blocked.c` of Redis 7.2.

pub(crate) mod offers;
mod queue;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use carousel_commands::{
    Awaited, CoordinationWait, EffectSink, KeyPlace, Tables, awaited_type, is_move, is_stream_read,
    reply_still_waiting, stays_at_home, with_fixed_ids,
};
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_protocol::{Database, SlotId};

use self::queue::Queue;
use crate::command::OwnedCommand;
use crate::receipts::Stamp;
use crate::slot::Serve;
use crate::transaction::Locks;
use crate::turn::Turn;
use crate::{CommitWait, Refusal, Slots};

/// Says who may end a client's waiting: whoever takes it first.
#[derive(Clone)]
pub struct Claim(Arc<Claimed<dyn Fn() -> bool + Send + Sync>>);

struct Claimed<F: ?Sized> {
    is_taken: AtomicBool,
    is_there: F,
}

impl Claim {
    /// That of a client of which `is_there` says whether it can be given something. Its own shard may hear later than another
    /// one is told of a new element that it has gone.
    pub fn new(is_there: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(Claimed { is_taken: AtomicBool::new(false), is_there }))
    }

    /// Takes it; false where somebody has.
    pub fn take(&self) -> bool {
        !self.0.is_taken.swap(true, Ordering::AcqRel)
    }

    /// Takes it to give the client something; false also where that has gone.
    pub(crate) fn take_to_serve(&self) -> bool {
        (self.0.is_there)() && self.take()
    }

    /// Whether somebody has taken it.
    pub fn is_taken(&self) -> bool {
        self.0.is_taken.load(Ordering::Acquire)
    }
}

/// A client that waits.
pub struct Waiter {
    /// Its connection, as the process numbers them.
    pub connection: u64,
    /// Shared by all shards that it waits on.
    pub claim: Claim,
    /// Its command, with those of its keys that this shard has.
    pub request: OwnedCommand,
    /// Where it waits on other shards too, the command with all its keys.
    pub whole: Option<Arc<OwnedCommand>>,
    /// What it understands.
    pub version: Version,
}

/// How a client's waiting has ended.
pub struct Served {
    /// The client's connection.
    pub connection: u64,
    /// What it gets.
    pub reply: Vec<u8>,
    /// What the reply waits for.
    pub holds: Vec<CommitWait>,
    /// Why its command was not executed, if the reply says so.
    pub refusal: Option<Refusal>,
}

/// From which slots clients wait to move elements to which others (`BLMOVE`, `BRPOPLPUSH`), and how many do.
///
/// An element is moved on before anything else is executed, and that needs the slot that it goes to. So what brings elements to a slot
/// that they leave for another shard, or for a slot that is locked, is not for the shard alone: it [is refused](Refusal::NotAlone), and comes
/// again as a transaction that has locked both.
#[derive(Default)]
struct Moves(BTreeMap<SlotId, BTreeMap<SlotId, usize>>);

impl Moves {
    fn add(&mut self, request: &OwnedCommand) {
        let Some((from, to)) = slots_of_move(request) else { return };
        *self.0.entry(from).or_default().entry(to).or_default() += 1;
    }

    fn remove(&mut self, request: &OwnedCommand) {
        let Some((from, to)) = slots_of_move(request) else { return };
        let Some(all) = self.0.get_mut(&from) else { return };
        if let Some(count) = all.get_mut(&to) {
            *count -= 1;
        }
        all.retain(|_, count| *count > 0);
        if all.is_empty() {
            self.0.remove(&from);
        }
    }

    fn from(&self, slot: SlotId) -> impl Iterator<Item = SlotId> {
        self.0.get(&slot).into_iter().flat_map(|all| all.keys().copied())
    }

    /// Whether what comes into a slot may be moved, and moved on, until it is in a slot that is not `here`.
    fn lead_away(&self, slot: SlotId, is_here: impl Fn(SlotId) -> bool) -> bool {
        let mut seen = BTreeSet::new();
        let mut next = vec![slot];
        while let Some(slot) = next.pop() {
            if !is_here(slot) {
                return true;
            }
            if seen.insert(slot) {
                next.extend(self.from(slot));
            }
        }
        false
    }
}

/// The clients that wait on a shard's keys.
#[derive(Default)]
pub struct Blocked {
    waiters: BTreeMap<u64, Box<Entry>>,
    queues: BTreeMap<KeyPlace, Queue>,
    /// Keys that have changed while their slot could not be used.
    postponed: Vec<KeyPlace>,
    served: Vec<Served>,
    /// The waiters that have been told that a key is ready, and keep their places, each for so many more ticks.
    offers: BTreeMap<u64, u8>,
    /// Keys that have elements for a waiter which an offer holds up.
    held_back: BTreeSet<KeyPlace>,
    /// How many of the waiters wait on other shards too.
    on_several: usize,
    moves: Moves,
    is_serving: bool,
}

struct Entry {
    waiter: Waiter,
    /// Its queues, each once. `CO.LOCK` and `CO.WATCH` have one.
    places: Vec<KeyPlace>,
    /// Its client's node, if it is only told when a key is ready: see [`crate::view::Blocking::await_ready`].
    notice: Option<Option<carousel_protocol::NodeId>>,
    /// It has blocked although a key had an element for it: see [`Blocked::would_overtake`].
    met_backlog: bool,
    /// Commands may be waiting for it as the last of a [burst](Blocked::note_burst).
    ends_burst: bool,
    stamp: Option<Stamp>,
}

/// What a client waits for in one place.
pub(crate) enum Wanted {
    Elements(Awaited),
    Coordination {
        wait: CoordinationWait,
        /// The commit of what the call did and saw before it waited.
        executed: CommitWait,
        /// The slot's leadership term then. In another one, what the call saw may have been lost.
        reign: u32,
    },
}

/// The slots that a command moves an element from and to, if it does and they are two.
pub(crate) fn slots_of_move(request: &OwnedCommand) -> Option<(SlotId, SlotId)> {
    match is_move(request.spec).then(|| request.slots())?.as_slice() {
        &[from, to] if from != to => Some((from, to)),
        _ => None,
    }
}

impl Blocked {
    /// A command of one that waits is being executed.
    pub(crate) fn is_serving(&self) -> bool {
        self.is_serving
    }

    /// Adds a client to the queues of its keys.
    pub(crate) fn block(
        &mut self,
        slots: &Slots,
        tables: &Tables,
        effects: &mut EffectSink,
        mut waiter: Waiter,
    ) {
        let request = &waiter.request;
        if is_stream_read(request.spec) {
            // Only this shard knows what `$` meant for its keys, so it serves the client from those alone.
            waiter.whole = None;
            let fixed = with_fixed_ids(request.spec, request.argv(), tables, request.database);
            if let Some(args) = fixed {
                waiter.request = request.with_arguments(&args);
            }
        }
        let spec = waiter.request.spec;
        let argv = waiter.request.argv();
        let connection = waiter.connection;
        let database = waiter.request.database;
        let coordination = CoordinationWait::begin(spec, argv, database, connection, tables, effects);
        let mut places = Vec::new();
        let mut join = |place: KeyPlace, wanted| {
            match self.queues.get_mut(&place) {
                // The command names this key twice.
                Some(queue) if queue.waiters().back().is_some_and(|(last, _)| *last == connection) => return,
                Some(queue) => queue.push(connection, wanted),
                None => {
                    effects.change_interest(|interest| interest.await_key(place.clone()));
                    self.queues.entry(place.clone()).or_default().push(connection, wanted);
                }
            }
            places.push(place);
        };
        match coordination {
            Some(wait) => {
                let place = wait.place(tables);
                let executed = slots.commit_hold_of(place.0);
                let reign = slots.slot(place.0).reign();
                join(place, Wanted::Coordination { wait, executed, reign });
            }
            None if is_stream_read(spec) => offers::places_of(spec, argv, database)
                .zip(Awaited::of(spec, argv))
                .for_each(|(place, awaited)| join(place, Wanted::Elements(awaited))),
            None => offers::places_of(spec, argv, database)
                .for_each(|place| join(place, Wanted::Elements(Awaited::Value(awaited_type(spec))))),
        }
        self.on_several += usize::from(waiter.whole.is_some());
        self.moves.add(&waiter.request);
        let met_backlog = self.note_backlog(tables, &waiter, &places);
        self.waiters.insert(
            connection,
            Box::new(Entry { waiter, places, notice: None, met_backlog, ends_burst: false, stamp: None }),
        );
    }

    /// The first position after `at` in a key's queue whose client waits for something else. Idle workers all wait for the same, and
    /// looking at each of them would make a push cost more the more workers there are.
    pub(crate) fn end_of_run(&self, place: &KeyPlace, at: usize) -> usize {
        self.queues[place].end_of_run(at)
    }

    /// Makes the command of a client that has just blocked leave a receipt when it is served.
    pub fn set_stamp(&mut self, connection: u64, stamp: Stamp) {
        self.waiters.get_mut(&connection).expect("it has just blocked").stamp = Some(stamp);
    }

    pub(crate) fn coordination_slot(&self, connection: u64) -> SlotId {
        self.waiters[&connection].places[0].0
    }

    pub(crate) fn coordination_wait(&self, connection: u64) -> Option<(&Waiter, &Wanted)> {
        let entry =
            self.waiters.get(&connection).filter(|entry| entry.waiter.request.spec.is_coordination())?;
        let (_, wanted) = self
            .queues
            .get(entry.places.first()?)?
            .waiters()
            .iter()
            .find(|(known, _)| *known == connection)?;
        Some((&entry.waiter, wanted))
    }

    /// Removes a client whose command is to be executed now.
    pub(crate) fn take_waiter(
        &mut self,
        tables: &Tables,
        effects: &mut EffectSink,
        turn: &mut Turn,
        connection: u64,
    ) -> Option<Waiter> {
        let resumed = match self.coordination_wait(connection) {
            Some((waiter, Wanted::Coordination { wait, .. })) => {
                wait.resumed(waiter.request.argv(), tables, effects)
            }
            _ => None,
        };
        let mut waiter = self.remove_waiter(effects, turn, connection)?;
        if let Some(args) = resumed {
            waiter.request = waiter.request.with_arguments(&args);
        }
        Some(waiter)
    }

    pub(crate) fn remove_waiter(
        &mut self,
        effects: &mut EffectSink,
        turn: &mut Turn,
        connection: u64,
    ) -> Option<Waiter> {
        self.end_offer(turn, connection);
        let Entry { waiter, places, .. } = *self.waiters.remove(&connection)?;
        self.on_several -= usize::from(waiter.whole.is_some());
        self.moves.remove(&waiter.request);
        for place in places {
            let queue = self.queues.get_mut(&place).expect("it is in that queue");
            queue.remove(connection);
            if queue.waiters().is_empty() {
                self.queues.remove(&place);
                effects.change_interest(|interest| interest.forget_key(&place));
            }
        }
        Some(waiter)
    }

    /// Those who wait for keys of slots that are led elsewhere by now are to be told where.
    pub(crate) fn redirect_blocked(&mut self, slots: &Slots) {
        let is_gone = |place: &&KeyPlace| slots.serve(place.0) == Serve::Elsewhere;
        let gone: Vec<_> = self.queues.keys().filter(is_gone).cloned().collect();
        self.postponed.extend(gone);
    }

    /// The slot of each key that clients wait for.
    pub(crate) fn awaited_slots(&self) -> impl Iterator<Item = SlotId> {
        self.queues.keys().map(|place| place.0)
    }

    /// Number of keys that clients wait for.
    pub fn blocking_keys(&self) -> usize {
        self.queues.len()
    }

    /// Whether what comes into these slots may be moved on to one that is not free.
    pub(crate) fn moves_lead_away(
        &self,
        mut filled: impl Iterator<Item = SlotId>,
        is_free: impl Fn(SlotId) -> bool + Copy,
    ) -> bool {
        filled.any(|slot| self.moves.lead_away(slot, is_free))
    }

    /// Whether any client waits to move an element to another slot.
    #[inline]
    pub fn has_blocked_moves(&self) -> bool {
        !self.moves.0.is_empty()
    }

    /// The slots to which clients wait to move elements from these.
    pub fn moved_to(&self, filled: &BTreeSet<SlotId>) -> Vec<SlotId> {
        filled.iter().flat_map(|slot| self.moves.from(*slot)).collect()
    }

    /// Gives the new layout of its database to each waiter whose keys stay in the home, so that it keeps its place. A call for a lock
    /// has its place in the slot's data, and is simply made again.
    pub(crate) fn keep_waiters_at_home(&mut self, route: impl Fn(Database) -> Database) {
        for entry in self.waiters.values_mut() {
            let request = &mut entry.waiter.request;
            let routed = route(request.database);
            if routed != request.database
                && !request.spec.is_coordination()
                && stays_at_home(request.spec, request.argv(), request.database, routed)
            {
                request.database = routed;
            }
        }
    }

    /// Ends the waiting of the clients for whose command `why` has an error.
    pub(crate) fn fail_waiters(
        &mut self,
        effects: &mut EffectSink,
        turn: &mut Turn,
        why: impl Fn(&OwnedCommand) -> Option<Refusal>,
    ) {
        let failed = self
            .waiters
            .iter()
            .filter_map(|(connection, entry)| Some((*connection, why(&entry.waiter.request)?)));
        for (connection, refusal) in failed.collect::<Vec<_>>() {
            self.end_waiting(effects, turn, connection, Some(refusal));
        }
    }

    /// Ends a client's waiting without executing its command. A `CO.LOCK` gets no error, because that would say that it
    /// has made no entry.
    pub(crate) fn end_waiting(
        &mut self,
        effects: &mut EffectSink,
        turn: &mut Turn,
        connection: u64,
        refusal: Option<Refusal>,
    ) {
        let executed = match self.coordination_wait(connection) {
            Some((_, Wanted::Coordination { executed, .. })) => Some(*executed),
            _ => None,
        };
        let Some(Waiter { claim, request, version, .. }) = self.remove_waiter(effects, turn, connection)
        else {
            return;
        };
        if claim.take() {
            let mut reply = Vec::new();
            let is_lock = request.spec.id == CommandId::CoLock;
            let mut out = ReplyWriter::new(&mut reply, version);
            let refusal = refusal.filter(|_| !is_lock);
            match refusal.clone() {
                Some(refusal) => out.error(&refusal.into_text()),
                None => reply_still_waiting(request.spec, request.argv(), &mut out),
            }
            let holds = executed.filter(|_| is_lock).into_iter().collect();
            self.add_served(Served { connection, reply, holds, refusal });
        }
    }

    /// Whether somebody waits for a key that may have something for him.
    #[inline]
    pub(crate) fn has_to_serve(&self, effects: &EffectSink) -> bool {
        effects.interest().has_changed() || !self.postponed.is_empty()
    }

    pub(crate) fn postpone_keys(&mut self, mut postponed: Vec<KeyPlace>) {
        self.postponed.append(&mut postponed);
    }

    pub(crate) fn take_postponed(&mut self) -> Vec<KeyPlace> {
        std::mem::take(&mut self.postponed)
    }

    pub(crate) fn take_stamp(&mut self, connection: u64) -> Option<Stamp> {
        self.waiters.get_mut(&connection)?.stamp.take()
    }

    /// Whether a waiter is only told that a key is ready.
    pub(crate) fn is_remote(&self, connection: u64) -> bool {
        self.waiters[&connection].notice.is_some()
    }

    /// The client at this position of a key's queue.
    pub(crate) fn waiter_at(&self, place: &KeyPlace, at: usize) -> Option<(&Waiter, &Wanted)> {
        let (connection, wanted) = self.queues.get(place)?.waiters().get(at)?;
        Some((&self.waiters[connection].waiter, wanted))
    }

    /// Whether a key may have changed for which a client waits that needs other shards too: it waits there, or is to move something
    /// there.
    pub(crate) fn has_to_serve_with_others(&self, effects: &EffectSink) -> bool {
        (self.on_several > 0 || !self.moves.0.is_empty()) && self.has_to_serve(effects)
    }

    /// The keys that the acting transaction has changed and that somebody waits for, for it to [serve](crate::view::Blocking::claim_filled) them.
    pub(crate) fn take_filled(
        &mut self,
        slots: &Slots,
        effects: &mut EffectSink,
        locks: &Locks,
    ) -> Vec<KeyPlace> {
        let mut places = std::mem::take(&mut self.postponed);
        places.extend(effects.change_interest(|interest| interest.take_changed()));
        let (filled, others) = places.into_iter().partition(|place| locks.is_acting_on(slots, place.0));
        self.postponed = others;
        filled
    }

    /// Those whose waiting has ended.
    pub fn take_served(&mut self) -> Vec<Served> {
        std::mem::take(&mut self.served)
    }

    /// Returns the previous value.
    pub(crate) fn set_serving(&mut self, is_serving: bool) -> bool {
        std::mem::replace(&mut self.is_serving, is_serving)
    }

    /// Whether [`Self::take_served`] has any.
    #[inline]
    pub fn has_served(&self) -> bool {
        !self.served.is_empty()
    }

    pub(crate) fn add_served(&mut self, served: Served) {
        self.served.push(served);
    }
}

#[cfg(test)]
mod tests {

    use carousel_protocol::{NodeId, ShardId, key_slot};

    use super::*;
    use crate::testing::{NOW, lock_slot_of, lone_shard, one_of_shards, request, room, run, try_run, waiter};
    use crate::{LockRequest, Shard};

    fn block(shard: &mut Shard, connection: u64, line: &str) -> Claim {
        let claim = Claim::new(|| true);
        shard.blocking().block(waiter(connection, &claim, request(line)));
        claim
    }

    /// Who was served, with what.
    fn served(shard: &mut Shard) -> Vec<(u64, String)> {
        let text = |reply| String::from_utf8(reply).unwrap().replace("\r\n", "|");
        shard
            .blocked
            .take_served()
            .into_iter()
            .map(|served| (served.connection, text(served.reply)))
            .collect()
    }

    fn nobody_waits(shard: &Shard) -> bool {
        shard.blocked.waiters.is_empty()
            && shard.blocked.queues.is_empty()
            && shard.effects.interest().is_empty()
    }

    #[test]
    fn who_came_first_is_served_first() {
        let mut shard = lone_shard();
        for connection in 1..=3 {
            block(&mut shard, connection, "BLPOP a b 0");
        }
        run(&mut shard, "RPUSH b 1 2");
        assert_eq!(served(&mut shard), [(1, "*2|$1|b|$1|1|".into()), (2, "*2|$1|b|$1|2|".into())]);
        assert_eq!(run(&mut shard, "EXISTS b"), ":0|");
        run(&mut shard, "RPUSH a 3");
        assert_eq!(served(&mut shard), [(3, "*2|$1|a|$1|3|".into())]);
        assert!(nobody_waits(&shard));
    }

    #[test]
    fn only_values_of_the_type_that_is_waited_for_serve() {
        let mut shard = lone_shard();
        block(&mut shard, 1, "BLPOP k 0");
        block(&mut shard, 2, "BZPOPMIN k 0");
        run(&mut shard, "SET k text");
        run(&mut shard, "DEL k");
        run(&mut shard, "HSET k f v");
        run(&mut shard, "DEL k");
        assert_eq!(served(&mut shard), []);
        run(&mut shard, "ZADD k 2 b 1 a");
        assert_eq!(served(&mut shard), [(2, "*3|$1|k|$1|a|$1|1|".into())]);
        shard.blocking().unblock(1);
        assert!(nobody_waits(&shard));
    }

    /// The reply to a stream read that finds one entry of `XADD key id f v`.
    fn entry_of(key: &str, id: &str) -> String {
        format!("*1|*2|$1|{key}|*1|*2|$3|{id}|*2|$1|f|$1|v|")
    }

    #[test]
    fn all_readers_get_what_follows_the_id_that_they_began_to_wait_at() {
        let mut shard = lone_shard();
        run(&mut shard, "XADD s 1 f v");
        block(&mut shard, 1, "XREAD BLOCK 0 STREAMS t s + $");
        block(&mut shard, 2, "XREAD BLOCK 0 STREAMS s 5");
        block(&mut shard, 3, "XREAD BLOCK 0 STREAMS s $");
        block(&mut shard, 4, "BLPOP s 0");
        run(&mut shard, "XADD s 2 f v");
        assert_eq!(served(&mut shard), [(1, entry_of("s", "2-0")), (3, entry_of("s", "2-0"))]);
        run(&mut shard, "DEL s");
        run(&mut shard, "XADD s 6 f v");
        assert_eq!(served(&mut shard), [(2, entry_of("s", "6-0"))]);
    }

    #[test]
    fn a_group_gives_an_entry_to_one_waiting_consumer_and_its_loss_fails_the_others() {
        for loss in ["XGROUP DESTROY s g", "DEL s", "SET s text"] {
            let mut shard = lone_shard();
            run(&mut shard, "XGROUP CREATE s g $ MKSTREAM");
            for connection in 1..=3 {
                block(
                    &mut shard,
                    connection,
                    &format!("XREADGROUP GROUP g c{connection} BLOCK 0 STREAMS s >"),
                );
            }
            run(&mut shard, "XADD s 1 f v");
            assert_eq!(served(&mut shard), [(1, entry_of("s", "1-0"))]);
            run(&mut shard, "XGROUP SETID s g 0");
            assert_eq!(served(&mut shard), [(2, entry_of("s", "1-0"))]);
            run(&mut shard, loss);
            let failed = served(&mut shard);
            let error = if loss.starts_with("SET") { "-WRONGTYPE" } else { "-NOGROUP" };
            assert!(matches!(&failed[..], [(3, reply)] if reply.starts_with(error)), "{failed:?}");
            assert!(nobody_waits(&shard));
        }
    }

    #[test]
    fn a_reader_of_several_streams_need_not_wait_for_those_that_are_locked() {
        let mut shard = lone_shard();
        block(&mut shard, 1, "XREAD BLOCK 0 STREAMS b a 7 $");
        lock_slot_of(&mut shard, b"b");
        run(&mut shard, "XADD a 1 f v");
        assert_eq!(served(&mut shard), [(1, entry_of("a", "1-0"))]);
    }

    #[test]
    fn who_has_been_claimed_elsewhere_takes_nothing() {
        let mut shard = lone_shard();
        let gone = block(&mut shard, 1, "BLPOP k 0");
        block(&mut shard, 2, "BLPOP k 0");
        assert!(gone.take());
        run(&mut shard, "RPUSH k x");
        assert_eq!(served(&mut shard), [(2, "*2|$1|k|$1|x|".into())]);
        assert!(nobody_waits(&shard));
    }

    #[test]
    fn who_has_gone_takes_nothing() {
        let mut shard = lone_shard();
        let claim = Claim::new(|| false);
        shard.blocking().block(waiter(1, &claim, request("BLPOP k 0")));
        block(&mut shard, 2, "BLPOP k 0");
        run(&mut shard, "RPUSH k x");
        assert_eq!(served(&mut shard), [(2, "*2|$1|k|$1|x|".into())]);
        assert!(!claim.is_taken() && nobody_waits(&shard));
    }

    #[test]
    fn a_move_serves_those_who_wait_for_its_destination() {
        let mut shard = lone_shard();
        block(&mut shard, 1, "BLMOVE a b LEFT RIGHT 0");
        block(&mut shard, 2, "BLPOP b 0");
        run(&mut shard, "RPUSH a x");
        assert_eq!(served(&mut shard), [(1, "$1|x|".into()), (2, "*2|$1|b|$1|x|".into())]);
        assert_eq!(run(&mut shard, "EXISTS a b"), ":0|");
        assert!(nobody_waits(&shard));
    }

    #[test]
    fn a_transaction_serves_when_it_is_over() {
        let mut shard = lone_shard();
        block(&mut shard, 1, "BLPOP k 0");
        let slot = key_slot(b"k");
        let two = |shard: &mut Shard| (run(shard, "RPUSH k x"), run(shard, "DEL k"));
        shard.transact(NOW, (&[slot], false), true, room, two).unwrap();
        assert_eq!(served(&mut shard), [], "it is gone again");
        let three = |shard: &mut Shard| (two(shard), run(shard, "RPUSH k y"));
        shard.transact(NOW, (&[slot], false), true, room, three).unwrap();
        assert_eq!(served(&mut shard), [(1, "*2|$1|k|$1|y|".into())]);
    }

    #[test]
    fn a_locked_key_serves_when_it_is_given_back() {
        let mut shard = lone_shard();
        block(&mut shard, 1, "BLPOP k 0");
        let id = shard.new_transaction();
        let wanted = LockRequest::Slots(vec![key_slot(b"k")]);
        assert_eq!(shard.transactions().try_lock(id, &wanted, true), Ok(true));
        shard.act(id, |shard| run(shard, "RPUSH k x"));
        assert!(shard.has_to_serve());
        shard.serve_blocked(NOW, &room);
        assert_eq!(served(&mut shard), []);
        shard.transactions().unlock(id);
        assert!(shard.has_to_serve());
        shard.serve_blocked(NOW, &room);
        assert_eq!(served(&mut shard), [(1, "*2|$1|k|$1|x|".into())]);
    }

    #[test]
    fn who_waits_for_several_keys_need_not_wait_for_those_that_are_locked() {
        let mut shard = lone_shard();
        block(&mut shard, 1, "BLPOP a b 0");
        block(&mut shard, 2, "BLPOP a 0");
        let id = shard.new_transaction();
        let wanted = LockRequest::Slots(vec![key_slot(b"b")]);
        assert_eq!(shard.transactions().try_lock(id, &wanted, true), Ok(true));
        run(&mut shard, "RPUSH a x y");
        assert_eq!(served(&mut shard), [(1, "*2|$1|a|$1|x|".into()), (2, "*2|$1|a|$1|y|".into())]);
        assert!(nobody_waits(&shard));
    }
    #[test]
    fn what_somebody_waits_to_move_to_a_slot_that_is_locked_waits_for_that() {
        let mut shard = lone_shard();
        block(&mut shard, 1, "BLMOVE a b LEFT LEFT 0");
        let id = lock_slot_of(&mut shard, b"b");
        assert_eq!(try_run(&mut shard, "RPUSH a 1"), Err(Refusal::NotAlone));
        shard.transactions().unlock(id);
        assert_eq!(run(&mut shard, "RPUSH a 1"), ":1|");
        assert_eq!(served(&mut shard), [(1, "$1|1|".into())]);
    }

    #[test]
    fn what_somebody_waits_to_move_to_another_shard_is_not_for_one_shard() {
        let slot = |key: &str| key_slot(key.as_bytes());
        let of = |key: &str| ShardId::of_slot(slot(key), 2);
        let mut elsewhere = (0..).map(|n| format!("far{n}")).filter(|key| of(key) != of("a"));
        let far = elsewhere.next().unwrap();
        let other = elsewhere.next().unwrap();
        let mut shard = one_of_shards(NodeId::default(), of("a"), 2);
        assert_eq!(run(&mut shard, "RPUSH a 1"), ":1|");
        assert_eq!(run(&mut shard, "DEL a"), ":1|");

        let wait = format!("BLMOVE a {far} LEFT LEFT 0");
        [1, 2].into_iter().for_each(|connection| drop(block(&mut shard, connection, &wait)));
        assert_eq!(try_run(&mut shard, "RPUSH a 1"), Err(Refusal::NotAlone));
        assert_eq!(try_run(&mut shard, "LLEN a"), Ok(":0|".into()), "it brings nothing");
        shard.blocking().unblock(1);
        assert_eq!(try_run(&mut shard, "SET a 1"), Ok("+OK|".into()), "and neither does that");
        assert_eq!(try_run(&mut shard, "DEL a"), Ok(":1|".into()));
        assert_eq!(try_run(&mut shard, "LPUSH a 1"), Err(Refusal::NotAlone));

        assert_eq!(shard.blocked.moved_to(&[slot("a")].into()), [slot(&far)]);
        assert_eq!(shard.blocked.moved_to(&[slot(&far)].into()), []);

        shard.blocking().fail_moves(&[slot(&other)].into(), &Refusal::Answer("ERR full".into()));
        assert_eq!(served(&mut shard), []);
        shard.blocking().fail_moves(&[slot(&far)].into(), &Refusal::Answer("ERR full".into()));
        assert_eq!(served(&mut shard), [(2, "-ERR full|".into())]);
        assert_eq!(run(&mut shard, "RPUSH a 1"), ":1|");
        assert!(nobody_waits(&shard) && shard.blocked.moves.0.is_empty());
    }
}
