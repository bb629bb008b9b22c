//! Waiters whose clients are on other nodes.
//!
//! A shard cannot know whether such a client still waits, and a pop cannot be undone. So it makes an *offer*: it tells the waiter that
//! a key is ready, and keeps its place in the queue. The client's node then sends the command, or withdraws the waiter. In an unsharded
//! database other commands on the key wait meanwhile, so clients are served in the order of their arrival, and before those commands.

use carousel_commands::{KeyPlace, Now, is_move};
use carousel_protocol::Database;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::Argv;
use carousel_store::Value;

use super::{Served, Waiter};
use crate::{Refusal, Shard};

/// How many ticks an offer stands. A node that answers later may find the element gone.
const OFFER_TICKS: u8 = 6;

/// Whether a blocking command takes elements from an end of a list or sorted set.
pub(super) fn is_pop(spec: &CommandSpec) -> bool {
    use CommandId::{BLMPop, BLPop, BRPop, BZMPop, BZPopMax, BZPopMin};
    matches!(spec.id, BLPop | BRPop | BLMPop | BZPopMin | BZPopMax | BZMPop) || is_move(spec)
}

impl Shard {
    /// As [`Self::block`], but the waiter is served an empty reply once a key is ready, which may be now. If it has had an offer and
    /// has found nothing, it keeps its place.
    pub fn await_ready(&mut self, waiter: Waiter) {
        self.end_offer(waiter.connection);
        self.blocked.postponed.extend(self.places_of(&waiter));
        self.blocked.notices.insert(waiter.connection);
        self.block(waiter);
    }

    /// Tells a waiter that a key is ready, once. Returns whether it stays in its queues.
    pub(super) fn make_offer(&mut self, connection: u64) -> bool {
        if self.has_offer(connection) {
            return true;
        }
        self.blocked.served.push(Served { connection, reply: Vec::new(), holds: Vec::new(), refusal: None });
        let Waiter { request, claim, .. } = &self.blocked.waiters[&connection];
        let stays = request.spec.flags.contains(Flags::WRITE) && (claim.0.is_there)();
        if stays {
            self.blocked.offers.insert(connection, OFFER_TICKS);
        } else {
            self.unblock(connection);
        }
        stays
    }

    /// Whether a waiter has an offer.
    pub fn has_offer(&self, connection: u64) -> bool {
        self.blocked.offers.contains_key(&connection)
    }

    pub(super) fn end_offer(&mut self, connection: u64) {
        if self.blocked.offers.remove(&connection).is_some() {
            self.blocked.postponed.extend(self.places_of(&self.blocked.waiters[&connection]));
            self.turn.news = true;
        }
    }

    /// Removes the waiters that have not answered their offers. To be called on every tick.
    pub fn expire_offers(&mut self) {
        self.blocked.offers.values_mut().for_each(|ticks| *ticks -= 1);
        let expired = self.blocked.offers.iter().filter(|(_, ticks)| **ticks == 0);
        for connection in expired.map(|(connection, _)| *connection).collect::<Vec<_>>() {
            self.unblock(connection);
        }
    }

    /// Admits a command, before its transaction begins. `waiter` is its client's place in the queues, if it has one.
    ///
    /// # Errors
    /// One of its keys is offered to an earlier waiter. A push need not wait, or each would take a round trip to an idle worker.
    #[inline]
    pub fn admit_past_offers(
        &self,
        (spec, argv, database): (&CommandSpec, Argv<'_>, Database),
        waiter: Option<u64>,
    ) -> Result<(), Refusal> {
        let Some(home) = database.home().filter(|_| !self.blocked.offers.is_empty()) else { return Ok(()) };
        let is_offered = |index| {
            let queue = self
                .blocked
                .queues
                .get(&(home, database.plain(), argv.get(index).into()))
                .into_iter()
                .flatten();
            queue
                .take_while(|(other, _)| Some(*other) != waiter)
                .any(|(other, _)| self.has_offer(*other) && is_pop(self.blocked.waiters[other].request.spec))
        };
        let is_push = matches!(spec.id, CommandId::LPush | CommandId::RPush | CommandId::ZAdd);
        // The destination of a move is pushed to.
        let mut keys = spec.key_indices(argv).take(if is_move(spec) { 1 } else { usize::MAX });
        if !is_push && keys.any(is_offered) { Err(Refusal::Locked) } else { Ok(()) }
    }

    /// The length of a list or sorted set.
    pub(super) fn element_count(&self, now: Now, (slot, database, key): &KeyPlace) -> usize {
        match self
            .tables
            .peek(self.tables.key_at(*slot, *database, key), key, now.unix_ms)
            .map(|entry| entry.value())
        {
            Some(Value::List(list)) => list.len(),
            Some(Value::SortedSet(set)) => set.len(),
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::resp::Version;

    use super::*;
    use crate::blocking::Claim;

    use crate::testing::{NOW, lone_shard, request, room, run};

    fn waiter(connection: u64) -> Waiter {
        Waiter {
            connection,
            claim: Claim::new(|| true),
            request: request("BLPOP q 0"),
            whole: None,
            version: Version::Resp2,
        }
    }

    fn woken(shard: &mut Shard) -> Vec<u64> {
        shard.serve_blocked(NOW, &room);
        shard.take_served().iter().map(|served| served.connection).collect()
    }

    fn may_pop(shard: &Shard, waiter: Option<u64>) -> bool {
        let pop = request("LPOP q");
        shard
            .admit_past_offers((pop.spec, pop.argv(), Database::MAIN.with_home(Some(pop.slots()[0]))), waiter)
            .is_ok()
    }

    #[test]
    fn each_element_is_offered_to_one_waiter_and_they_pop_in_order() {
        let mut shard = lone_shard();
        (1..=3).for_each(|connection| shard.await_ready(waiter(connection)));
        run(&mut shard, "RPUSH q a b");
        assert_eq!(woken(&mut shard), [1, 2]);
        assert_eq!([Some(1), Some(2), None].map(|waiter| may_pop(&shard, waiter)), [true, false, false]);
        shard.unblock(1);
        assert_eq!(woken(&mut shard), [3], "the element of a waiter that has left goes to the next");
        assert!(may_pop(&shard, Some(2)));
    }

    #[test]
    fn a_waiter_that_has_found_nothing_keeps_its_place() {
        let mut shard = lone_shard();
        (1..=2).for_each(|connection| shard.await_ready(waiter(connection)));
        for _ in 0..2 {
            run(&mut shard, "RPUSH q a");
            assert_eq!(woken(&mut shard), [1]);
            run(&mut shard, "DEL q");
            shard.await_ready(waiter(1));
        }
    }

    #[test]
    fn a_local_waiter_is_served_when_the_offer_before_it_expires() {
        let mut shard = lone_shard();
        shard.await_ready(waiter(1));
        shard.block(waiter(2));
        run(&mut shard, "RPUSH q a");
        assert_eq!(woken(&mut shard), [1]);
        (0..OFFER_TICKS).for_each(|_| shard.expire_offers());
        assert_eq!(woken(&mut shard), [2]);
        assert!(may_pop(&shard, None));
    }
}
