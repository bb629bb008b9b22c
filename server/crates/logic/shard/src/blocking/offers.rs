//! Waiters whose clients are on other nodes.
//!
//! A shard cannot know whether such a client still waits, and a pop cannot be undone. So it makes an *offer*: it tells the waiter that
//! a key is ready, and keeps its place in the queue. The client's node then sends the command, or withdraws the waiter. In an unsharded
//! database other commands on the key wait meanwhile, so clients are served in the order of their arrival, and before those commands.
//!
//! Only the first [`AHEAD_MAX`] waiters of a queue get offers, and each answer admits the next one. So a burst costs the same for each waiter.

use std::collections::BTreeSet;

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{
    Awaited, EffectSink, KeyPlace, Now, Tables, awaited_keys, awaited_type, home_of, is_flush, is_move,
};
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::Argv;
use carousel_protocol::{Database, NodeId};
use carousel_store::{Type, Value};

use super::queue::Queue;
use super::{Blocked, Served, Waiter, Wanted};
use crate::Slots;
use crate::command::CommandRef;
use crate::command::OwnedCommand;
use crate::slot::Serve;
use crate::turn::Turn;

/// How many ticks an offer stands. A node that answers later may find the element gone.
pub(crate) const OFFER_TICKS: u8 = 6;
/// The most waiters of one key that have an offer, or wait behind one for their element.
pub(crate) const AHEAD_MAX: usize = 64;

/// Whether a blocking command takes elements from an end of a list or sorted set.
pub(crate) fn is_pop(spec: &CommandSpec) -> bool {
    use CommandId::{BLMPop, BLPop, BRPop, BZMPop, BZPopMax, BZPopMin};
    matches!(spec.id, BLPop | BRPop | BLMPop | BZPopMin | BZPopMax | BZMPop) || is_move(spec)
}

/// The keys that a blocking command waits on.
pub(super) fn places_of(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    database: Database,
) -> impl Iterator<Item = KeyPlace> {
    awaited_keys(spec, argv)
        .map(move |index| (database.slot_of(argv.get(index)), database.plain(), argv.get(index).into()))
}

impl Blocked {
    /// Adds a waiter that is only told when a key is ready. One that is in the queues keeps its place.
    pub(crate) fn add_notice(
        &mut self,
        (slots, tables): (&Slots, &Tables),
        (effects, turn): (&mut EffectSink, &mut Turn),
        waiter: Waiter,
        node: Option<NodeId>,
    ) {
        let connection = waiter.connection;
        self.end_offer(turn, connection);
        match self.waiters.remove(&connection) {
            Some(mut entry) => {
                entry.met_backlog &= self.note_backlog(tables, &waiter, &entry.places);
                entry.waiter.claim = waiter.claim;
                self.waiters.insert(connection, entry);
            }
            None => self.block(slots, tables, effects, waiter),
        }
        let entry = self.waiters.get_mut(&connection).expect("just added");
        entry.notice = Some(node);
        // Only a pop is sure to find nothing in a missing key of a slot that is served here.
        let may_be_ready = |place: &&KeyPlace| {
            !is_pop(entry.waiter.request.spec)
                || slots.serve(place.0) != Serve::Leading
                || tables.is_standby(place.0)
                || contents(tables, 0, place).is_some()
        };
        self.postponed.extend(entry.places.iter().filter(may_be_ready).cloned());
    }

    /// Tells a waiter that a key is ready, once. Returns whether it stays in its queues.
    pub(crate) fn make_offer(&mut self, effects: &mut EffectSink, turn: &mut Turn, connection: u64) -> bool {
        if self.has_offer(connection) {
            return true;
        }
        self.add_served(Served { connection, reply: Vec::new(), holds: Vec::new(), refusal: None });
        let Waiter { request, claim, .. } = &self.waiters[&connection].waiter;
        let stays = request.spec.flags.contains(Flags::WRITE) && (claim.0.is_there)();
        if stays {
            self.offers.insert(connection, OFFER_TICKS);
            for place in &self.waiters[&connection].places {
                self.queues.get_mut(place).expect("it is in that queue").offers += 1;
            }
        } else {
            self.remove_waiter(effects, turn, connection);
        }
        stays
    }

    /// Whether a waiter has an offer.
    pub fn has_offer(&self, connection: u64) -> bool {
        self.offers.contains_key(&connection)
    }

    /// Whether a command must go on waiting for one of its [`Self::offers_before`].
    pub fn holds_up(&self, connection: u64) -> bool {
        let Some(entry) = self.waiters.get(&connection) else { return false };
        self.has_offer(connection)
            || entry.ends_burst && entry.places.iter().any(|place| self.queues[place].offers > 0)
    }

    /// The first [`AHEAD_MAX`] waiters of a key that has so many elements are taken care of, and more are due.
    pub(crate) fn note_burst(&mut self, place: &KeyPlace, elements: usize) {
        let queue = self.queues.get_mut(place).expect("it has waiters");
        let last = elements.min(queue.waiters().len()).checked_sub(1);
        queue.end_of_burst = last.map(|at| queue.waiters()[at].0);
        if let Some(entry) = queue.end_of_burst.and_then(|last| self.waiters.get_mut(&last)) {
            entry.ends_burst = true;
        }
    }

    pub(super) fn end_offer(&mut self, turn: &mut Turn, connection: u64) {
        if self.offers.remove(&connection).is_some() {
            for place in &self.waiters[&connection].places {
                let queue = self.queues.get_mut(place).expect("it is in that queue");
                queue.offers -= 1;
                queue.end_of_burst = None;
                self.postponed.push(place.clone());
            }
            self.postponed.extend(std::mem::take(&mut self.held_back));
            turn.news = true;
        }
    }

    /// Removes a waiter. Its offer has held nobody up on a key that is gone, as after most pops.
    pub(crate) fn withdraw(
        &mut self,
        tables: &Tables,
        effects: &mut EffectSink,
        turn: &mut Turn,
        connection: u64,
    ) {
        let earlier = self.postponed.len();
        self.remove_waiter(effects, turn, connection);
        self.postponed.extract_if(earlier.., |place| contents(tables, 0, place).is_none()).for_each(drop);
    }

    /// Removes the waiters that have not answered their offers.
    pub(crate) fn expire_offers(&mut self, effects: &mut EffectSink, turn: &mut Turn) {
        self.offers.values_mut().for_each(|ticks| *ticks -= 1);
        while let Some((&expired, _)) = self.offers.iter().find(|(_, ticks)| **ticks == 0) {
            let Blocked { waiters, queues, .. } = &*self;
            let queued = waiters[&expired].places.iter().flat_map(|place| queues[place].waiters());
            let stalled = queued
                .map(|(other, _)| *other)
                .filter(|other| waiters[other].notice == waiters[&expired].notice);
            for connection in stalled.chain([expired]).collect::<BTreeSet<_>>() {
                self.make_offer(effects, turn, connection);
                self.remove_waiter(effects, turn, connection);
            }
        }
    }

    /// Whether any waiter has an offer.
    #[inline]
    pub fn has_offers(&self) -> bool {
        !self.offers.is_empty()
    }

    #[inline]
    fn has_offers_to_others(&self, waiter: Option<u64>) -> bool {
        self.offers.keys().any(|other| Some(*other) != waiter)
    }

    /// The waiters whose offers a command of an unsharded database should wait for. `waiter` is its own client's place, if it has one.
    /// A push waits for none, or each would take a round trip to an idle worker.
    pub fn offers_before(
        &self,
        CommandRef { spec, argv, database }: CommandRef<'_>,
        waiter: Option<u64>,
    ) -> Vec<u64> {
        if !self.has_offers_to_others(waiter)
            || home_of(spec, argv, database).is_none()
            || matches!(spec.id, CommandId::LPush | CommandId::RPush | CommandId::ZAdd)
        {
            return Vec::new();
        }
        if is_pop(spec) {
            let offers_in = |place| self.offers_in(&place, awaited_type(spec), waiter);
            return places_of(spec, argv, database).flat_map(offers_in).collect();
        }
        let is_used =
            |key: &[u8]| is_flush(spec) || spec.key_indices(argv).any(|index| argv.get(index) == key);
        let is_affected = |pop: &OwnedCommand| {
            is_pop(pop.spec)
                && pop.database == database
                && pop.spec.key_indices(pop.argv()).any(|index| is_used(pop.argv().get(index)))
        };
        let offers = self.offers.keys().filter(|other| is_affected(&self.waiters[other].waiter.request));
        let ends_of_bursts =
            |other| self.waiters[other].places.iter().filter_map(|place| self.queues[place].end_of_burst);
        offers.flat_map(|other| ends_of_bursts(other).chain([*other])).collect()
    }

    /// Whether a blocking pop of an unsharded database would overtake a waiter that an offer holds up. It must then block, although its
    /// key has elements. `waiter` is its own client's place, if it has one.
    ///
    /// It may overtake waiters that have met a backlog, if enough elements remain for them. Otherwise each pop of a busy queue would
    /// block, get an offer, and so make the next one block.
    pub fn would_overtake(
        &self,
        tables: &Tables,
        now: Now,
        CommandRef { spec, argv, database }: CommandRef<'_>,
        waiter: Option<u64>,
    ) -> bool {
        let is_any_held_up =
            self.has_offers_to_others(waiter) || self.has_offers() && !self.held_back.is_empty();
        if !is_any_held_up || !is_pop(spec) || home_of(spec, argv, database).is_none() {
            return false;
        }
        let kind = awaited_type(spec);
        let first = places_of(spec, argv, database)
            .find_map(|place| Some((contents(tables, now.unix_ms, &place)?, place)));
        let Some(((found, elements), place)) = first else { return false };
        if is_planted(Bug::PopPastWaiters) {
            return found == kind && elements <= self.offers_in(&place, kind, waiter).count();
        }
        found == kind
            && (self.held_back.contains(&place) || self.offers_in(&place, kind, waiter).next().is_some())
            && (!self.has_spare(elements, &place, kind, waiter)
                || self.ahead_in(&place, kind, waiter).any(|other| !self.waiters[&other].met_backlog))
    }

    /// Returns whether a client that blocks, or blocks again, does so although one of its keys has an element for it.
    pub(super) fn note_backlog(&mut self, tables: &Tables, waiter: &Waiter, places: &[KeyPlace]) -> bool {
        let Waiter { connection, request, .. } = waiter;
        if !is_pop(request.spec) || request.home().is_none() {
            return false;
        }
        let mut has_backlog = false;
        for place in places {
            let elements = element_count(tables, 0, place);
            if elements > 0 && self.has_spare(elements, place, awaited_type(request.spec), Some(*connection))
            {
                has_backlog = true;
                if self.has_offers() {
                    self.hold_back(place);
                }
            }
        }
        has_backlog
    }

    /// Serves a key again when the next offer ends, even if that offer is for another key.
    pub(crate) fn hold_back(&mut self, place: &KeyPlace) {
        self.held_back.insert(place.clone());
    }

    /// The waiters before this one in a key's queue that pop from this type. The others do not compete with it.
    fn ahead_in<'a>(
        &'a self,
        place: &KeyPlace,
        kind: Type,
        waiter: Option<u64>,
    ) -> impl Iterator<Item = u64> + use<'a> {
        let queue = self.queues.get(place).into_iter().flat_map(Queue::waiters);
        queue
            .take_while(move |(other, _)| Some(*other) != waiter)
            .filter(move |(_, wanted)| matches!(wanted, Wanted::Elements(Awaited::Value(of)) if *of == kind))
            .map(|(other, _)| *other)
    }

    /// Whether there are more elements than such waiters.
    fn has_spare(&self, elements: usize, place: &KeyPlace, kind: Type, waiter: Option<u64>) -> bool {
        let mut ahead = self.ahead_in(place, kind, waiter).peekable();
        let is_queued = waiter.is_some_and(|waiter| self.waiters.contains_key(&waiter));
        let known = ahead.peek().and_then(|_| self.queues[place].count_before(waiter, is_queued));
        known.unwrap_or_else(|| ahead.take(elements).count()) < elements
    }

    /// Those of them that have an offer.
    fn offers_in<'a>(
        &'a self,
        place: &KeyPlace,
        kind: Type,
        waiter: Option<u64>,
    ) -> impl Iterator<Item = u64> + use<'a> {
        let offers = self.queues.get(place).map_or(0, |queue| queue.offers);
        self.ahead_in(place, kind, waiter).filter(|other| self.has_offer(*other)).take(offers)
    }
}

/// A key's type, and its length if it is a list or sorted set.
fn contents(tables: &Tables, now_ms: u64, (slot, database, key): &KeyPlace) -> Option<(Type, usize)> {
    let entry = tables.peek(tables.key_at(*slot, *database, key), key, now_ms)?;
    Some(match entry.plain_collection() {
        Some(Value::List(list)) => (Type::List, list.len()),
        Some(Value::SortedSet(set)) => (Type::SortedSet, set.len()),
        _ => (entry.type_of(), 0),
    })
}

/// The length of a list or sorted set.
pub(crate) fn element_count(tables: &Tables, now_ms: u64, place: &KeyPlace) -> usize {
    contents(tables, now_ms, place).map_or(0, |(_, elements)| elements)
}

#[cfg(test)]
mod tests {
    use carousel_protocol::key_slot;

    use super::*;
    use crate::Shard;
    use crate::blocking::Claim;
    use crate::testing::{NOW, lone_shard, request, room, run};

    fn waiter(connection: u64) -> Waiter {
        crate::testing::waiter(connection, &Claim::new(|| true), request("BLPOP q 0"))
    }

    fn woken(shard: &mut Shard) -> Vec<u64> {
        shard.serve_blocked(NOW, &room);
        shard.blocked.take_served().iter().map(|served| served.connection).collect()
    }

    fn may_pop(shard: &Shard, waiter: Option<u64>) -> bool {
        let pop = request("BLPOP q 0");
        shard
            .blocked
            .offers_before(
                CommandRef { database: Database::MAIN.with_home(Some(pop.slots()[0])), ..pop.borrowed() },
                waiter,
            )
            .is_empty()
    }

    /// A command in an unsharded database. Its keys must have the tag `{q}`, so that sharded commands reach them too.
    fn unsharded(line: &str) -> OwnedCommand {
        let database = Database::MAIN.with_home(Some(key_slot(b"q")));
        OwnedCommand::command(database, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    fn unsharded_waiter(connection: u64, line: &str) -> Waiter {
        crate::testing::waiter(connection, &Claim::new(|| true), unsharded(line))
    }

    fn overtakes(shard: &Shard, line: &str, waiter: Option<u64>) -> bool {
        let pop = unsharded(line);
        shard.blocked.would_overtake(&shard.tables, NOW, pop.borrowed(), waiter)
    }

    #[test]
    fn no_pop_overtakes_a_worker_that_waited_for_the_push() {
        for push in ["RPUSH q a", "RPUSH q a b", "RPUSH q a b c d e"] {
            let mut shard = lone_shard();
            shard.blocking().await_ready(unsharded_waiter(1, "BLPOP q 0"), None);
            shard.blocking().block(unsharded_waiter(2, "BLPOP q 0"));
            shard.blocking().await_ready(unsharded_waiter(3, "BLPOP q 0"), None);
            run(&mut shard, push);
            run(&mut shard, "RPUSH {q}other x");
            for (pop, waiter, expected) in [
                ("BLPOP q 0", Some(1), false),
                ("BLPOP q 0", Some(3), true),
                ("BLPOP q 0", None, true),
                ("BLPOP {q}empty q {q}other 0", None, true),
                ("BLPOP {q}other q 0", None, false),
                ("BLMPOP 0 1 q LEFT COUNT 9", None, true),
                ("BLMOVE q {q}other LEFT LEFT 0", None, true),
            ] {
                assert_eq!(overtakes(&shard, pop, waiter), expected, "{push}: {pop} of {waiter:?}");
            }
        }
    }

    #[test]
    fn a_worker_that_met_a_backlog_holds_up_only_the_pop_of_its_element() {
        let mut shard = lone_shard();
        run(&mut shard, "RPUSH q a b");
        shard.blocking().await_ready(unsharded_waiter(1, "BLPOP q 0"), None);
        assert_eq!(woken(&mut shard), [1]);
        assert!(!overtakes(&shard, "BLPOP q 0", None));
        run(&mut shard, "LPOP q");
        assert!(overtakes(&shard, "BLPOP q 0", None));
    }

    #[test]
    fn a_pop_of_another_type_neither_waits_nor_holds_anyone_up() {
        let mut shard = lone_shard();
        shard.blocking().block(unsharded_waiter(1, "BZPOPMIN q 0"));
        shard.blocking().await_ready(unsharded_waiter(2, "BLPOP q 0"), None);
        run(&mut shard, "RPUSH q a b c");
        shard.blocking().await_ready(unsharded_waiter(3, "BLPOP q 0"), None);
        assert_eq!(woken(&mut shard), [2, 3]);
        assert!(!overtakes(&shard, "BLPOP q 0", Some(2)));
        assert!(!overtakes(&shard, "BZPOPMIN q 0", None), "it gets WRONGTYPE");
    }

    #[test]
    fn a_push_to_its_second_key_lets_no_worker_overtake_on_its_first() {
        let mut shard = lone_shard();
        shard.blocking().await_ready(unsharded_waiter(1, "BLPOP q 0"), None);
        shard.blocking().block(unsharded_waiter(2, "BLPOP q {q}other 0"));
        run(&mut shard, "RPUSH q a");
        run(&mut shard, "RPUSH {q}other x");
        assert_eq!(woken(&mut shard), [1]);
        assert_eq!(run(&mut shard, "LPOP q"), "$1|a|");
        shard.blocking().unblock(1);
        assert_eq!(woken(&mut shard), [2]);
    }

    #[test]
    fn each_element_is_offered_to_one_waiter_and_they_pop_in_order() {
        let mut shard = lone_shard();
        (1..=3).for_each(|connection| shard.blocking().await_ready(waiter(connection), None));
        run(&mut shard, "RPUSH q a b");
        assert_eq!(woken(&mut shard), [1, 2]);
        assert_eq!([Some(1), Some(2), None].map(|waiter| may_pop(&shard, waiter)), [true, false, false]);
        shard.blocking().unblock(1);
        assert_eq!(woken(&mut shard), [3], "the element of a waiter that has left goes to the next");
        assert!(may_pop(&shard, Some(2)));
    }

    #[test]
    fn a_burst_has_few_open_offers_and_later_commands_wait_for_its_end() {
        let mut shard = lone_shard();
        let last = 3 * AHEAD_MAX as u64;
        for connection in 1..=last {
            shard.blocking().await_ready(unsharded_waiter(connection, "BLPOP q 0"), None);
        }
        // The last job goes to a client of this node, which gets no offer.
        for connection in last + 1..=last + 2 {
            shard.blocking().block(waiter(connection));
        }
        run(&mut shard, &format!("RPUSH q{}", " job".repeat(last as usize + 1)));
        let mut offered = woken(&mut shard);
        assert_eq!(offered.len(), AHEAD_MAX);
        let awaited = shard.blocked.offers_before(unsharded("LLEN q").borrowed(), None);
        for connection in 1..=last {
            assert!(awaited.iter().any(|waiter| shard.blocked.holds_up(*waiter)), "before {connection}");
            assert!(!overtakes(&shard, "BLPOP q 0", Some(connection)));
            run(&mut shard, "LPOP q");
            shard.blocking().unblock(connection);
            offered.extend(woken(&mut shard));
            assert!(shard.blocked.offers.len() <= AHEAD_MAX);
        }
        assert_eq!(offered, Vec::from_iter(1..=last + 1));
        assert!(!awaited.iter().any(|waiter| shard.blocked.holds_up(*waiter)));
    }

    #[test]
    fn as_many_readers_of_a_group_get_offers_as_its_new_entries_need() {
        for (count, entries, offers) in
            [("COUNT 1", 3, 3), ("COUNT 2", 3, 2), ("COUNT 2", 4, 2), ("NOACK", 3, 1)]
        {
            let mut shard = lone_shard();
            run(&mut shard, "XGROUP CREATE q g $ MKSTREAM");
            (0..entries).for_each(|_| drop(run(&mut shard, "XADD q * f v")));
            for connection in 1..=5 {
                let read = format!("XREADGROUP GROUP g c{connection} {count} BLOCK 0 STREAMS q >");
                shard.blocking().await_ready(unsharded_waiter(connection, &read), None);
            }
            assert_eq!(woken(&mut shard), Vec::from_iter(1..=offers), "{count}, {entries} entries");
        }
    }

    #[test]
    fn a_waiter_that_has_found_nothing_keeps_its_place() {
        let mut shard = lone_shard();
        (1..=2).for_each(|connection| shard.blocking().await_ready(waiter(connection), None));
        for _ in 0..2 {
            run(&mut shard, "RPUSH q a");
            assert_eq!(woken(&mut shard), [1]);
            run(&mut shard, "DEL q");
            shard.blocking().await_ready(waiter(1), None);
        }
    }

    #[test]
    fn a_local_waiter_is_served_when_the_offer_before_it_expires() {
        let mut shard = lone_shard();
        shard.blocking().await_ready(waiter(1), None);
        shard.blocking().await_ready(waiter(3), None);
        shard.blocking().block(waiter(2));
        run(&mut shard, "RPUSH q a");
        assert_eq!(woken(&mut shard), [1]);
        (0..OFFER_TICKS).for_each(|_| shard.upkeep().expire_offers());
        assert_eq!(woken(&mut shard), [3, 2], "one expiry removes all waiters of a node");
        assert!(may_pop(&shard, None));
    }
}
