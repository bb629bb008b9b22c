//! Runs the ordinary handler of a command on slots of several shards.
//!
//! A transaction that has locked the slots *borrows* their tables: each shard moves them to the [`Borrower`] of the
//! transaction's thread, which is a swap of a few words per slot. The handler runs there while the shards serve their other
//! slots. Each shard then takes its tables back, and makes the records of what has changed.

use carousel_commands::{
    Audience, EffectIter, EffectSink, Exec, KeyEvent, Lent, LogRoom, Now, SlotKeys, Tables,
    execute_with_events, writes_lock,
};
use carousel_protocol::command_table::Flags;
use carousel_protocol::resp::ReplyWriter;
use carousel_protocol::{ShardId, SlotId, key_slot};

use crate::command::ReserveLog;
use crate::execute::counts_as_use;
use crate::route::TRY_AGAIN;
use crate::slot::Serve;
use crate::view::Transactions;
use crate::walk::Walk;
use crate::{Refusal, Request, RequestRules, Shard};

/// Holds borrowed tables while one command runs. It is empty between commands.
pub struct Borrower {
    tables: Tables,
    effects: EffectSink,
    events: Vec<KeyEvent>,
    /// The number of loans that it has.
    loans: usize,
    /// [`EffectSink::pushed`] when a shard last counted the changes.
    counted: u64,
    rules: Rules,
}

/// The settings that a handler needs.
#[derive(Clone, Copy, Default)]
struct Rules {
    database_count: u16,
    requests: RequestRules,
    is_alone: bool,
}

/// The tables that one shard has lent.
#[must_use = "the shard must take its tables back"]
pub struct Loan {
    slots: Vec<SlotId>,
    /// `None` if the borrower has got copies.
    lent: Option<Lent>,
}

impl Borrower {
    /// A borrower for the thread of this shard.
    pub fn new(shard: &Shard) -> Self {
        let mut tables = Tables::new(ShardId(0), 1, *shard.tables.hasher());
        tables.set_dice(shard.tables.process_number() ^ u64::from(shard.id().0));
        Self {
            tables,
            effects: EffectSink::new(),
            events: Vec::new(),
            loans: 0,
            counted: 0,
            rules: Rules::default(),
        }
    }

    /// Executes a command whose slots it has borrowed, and appends the reply. `reserve_log` is for results that are longer
    /// than the arguments.
    pub fn execute(
        &mut self,
        now: Now,
        request: Request<'_>,
        out: &mut Vec<u8>,
        reserve_log: &ReserveLog<'_>,
    ) {
        let rules = self.rules;
        self.tables.begin_command(now.unix_ms, counts_as_use(request));
        let mut exec = Exec {
            now,
            tables: &mut self.tables,
            effects: &mut self.effects,
            reply: ReplyWriter::new(out, request.version).up_to(rules.requests.reply_bytes_max),
            slot: request.slot,
            database: request.database.plain(),
            database_count: rules.database_count,
            value_bytes_max: rules.requests.value_bytes_max,
            owned: &|_| true,
            room: LogRoom::new(reserve_log),
            is_alone: rules.is_alone,
            looks_beyond_slot: rules.is_alone && !rules.requests.is_cross_slot_strict,
        };
        self.events = execute_with_events(request.spec, &mut exec, request.argv);
    }
}

impl Transactions<'_> {
    /// Lends slots for one request of the [acting](Shard::act) transaction, which must have locked them. They must be distinct.
    ///
    /// # Errors
    /// The request cannot run on these slots. Nothing was lent.
    pub fn lend(
        &mut self,
        now: Now,
        request: Request<'_>,
        slots: Vec<SlotId>,
        to: &mut Borrower,
    ) -> Result<Loan, Refusal> {
        let shard = &mut *self.0;
        // Transfers and replicas know nothing of loans. A long script may find that the node has got company.
        let is_replicated = shard.cluster().is_some_and(|state| state.members.len() > 1);
        if is_replicated
            || !slots.iter().all(|slot| {
                shard.serve(*slot) == Serve::Locked && shard.locks.is_acting_on(&shard.slots, *slot)
            })
        {
            return Err(Refusal::Unavailable(TRY_AGAIN.into()));
        }
        if writes_lock(&shard.tables, request.spec, request.database, request.argv) {
            return Err(Refusal::Answer(carousel_commands::CommandError::WrongType.to_string()));
        }
        if shard.tables.has_coordination() || shard.effects.audience() & Audience::TRACKING != 0 {
            shard.expire_keys_of(now, request);
        }
        if slots.contains(&request.slot) {
            shard.tables.count_command(request.slot, request.database, request.spec, request.argv);
        }
        if to.loans == 0 {
            to.tables.sampler.set_meter(shard.tables.sampler.meter().cloned());
            to.tables.imitate(&shard.tables);
            to.effects.set_recording(false);
            to.effects.set_event_classes(shard.effects.event_classes());
            to.effects.allow_ranges(true);
            to.rules = Rules {
                database_count: shard.config.options.databases,
                requests: shard.rules,
                is_alone: !shard.config.is_member(),
            };
        }
        to.loans += 1;
        to.effects.allow_ranges(to.effects.allows_ranges() && shard.effects.allows_ranges());
        let is_same_order = shard.tables.hasher().has_seed_of(to.tables.hasher());
        if shard.effects.audience() != 0 || shard.tables.has_coordination() || !is_same_order {
            to.effects.set_recording(true);
        }
        if !is_same_order {
            slots.iter().for_each(|slot| shard.copy_slot(*slot, &mut to.tables));
        }
        shard.locks.set_lent(true);
        Ok(Loan { lent: is_same_order.then(|| shard.tables.lend(&slots, &mut to.tables)), slots })
    }

    /// Ends a loan of the [acting](Shard::act) transaction, and records what the borrower has changed in its slots.
    pub fn take_back(&mut self, now: Now, Loan { slots, lent }: Loan, from: &mut Borrower) {
        let shard = &mut *self.0;
        match &lent {
            Some(lent) => shard.tables.take_back(&slots, lent, &mut from.tables),
            None => slots.iter().for_each(|slot| drop(from.tables.replace(*slot, SlotKeys::new()))),
        }
        shard.locks.set_lent(false);
        shard.tables.take_counters(&mut from.tables);
        shard
            .effects
            .count(from.effects.pushed() - std::mem::replace(&mut from.counted, from.effects.pushed()));
        // Only the first shard has counted the changes, and another may have got a key that is due sooner.
        shard.expire_cycle.wake();
        shard.queue_removal_events();
        shard.tables.begin_command(now.unix_ms, true);
        let local = shard.tables.local_slots();
        for (slot, payload) in from.effects.groups().filter(|(slot, _)| local.has(*slot)) {
            shard.effects.adopt(slot, payload);
            if lent.is_none() || shard.tables.has_coordination() {
                shard.follow_borrower(slot, payload, lent.is_none());
            }
        }
        shard.version_writes(now);
        shard.record_as_one();
        if !from.events.is_empty() {
            shard.queue_events(from.events.extract_if(.., |event| local.has(event.slot)).collect());
        }
        shard.keep_memory_posted();
        from.loans -= 1;
        if from.loans == 0 {
            from.effects.clear();
        }
    }
}

impl Shard {
    /// Tracked keys and cached keys must hear of an expiry as such, and the borrower's effects do not name their cause.
    #[cold]
    fn expire_keys_of(&mut self, now: Now, Request { spec, argv, database, .. }: Request<'_>) {
        self.tables.begin_command(now.unix_ms, false);
        for key in spec.key_indices(argv).map(|index| argv.get(index)) {
            let slot = key_slot(key);
            if self.tables.local_slots().has(slot) {
                let at = self.tables.key_at(slot, database, key);
                if spec.flags.contains(Flags::WRITE) {
                    self.tables.find(at, key, now.unix_ms, &mut self.effects);
                } else if self.tables.peek(at, key, now.unix_ms).is_none() {
                    self.tables.expire(at, key, &mut self.effects);
                }
            }
        }
        self.queue_removal_events();
        self.version_writes(now);
        self.record_as_one();
    }

    /// The shards of a member can have different hash seeds, if only some were empty when it joined its cluster. Their tables
    /// cannot be mixed.
    #[cold]
    fn copy_slot(&self, slot: SlotId, to: &mut Tables) {
        let mut walk = Walk::new();
        while !walk.is_done() {
            let chunk = walk.step(&self.tables, slot, self.config.options.limits);
            for effect in chunk.parts.iter().flat_map(|part| EffectIter::new(part)) {
                let (database, effect) = effect.expect("own effects decode");
                if database != carousel_protocol::Database::RESERVED {
                    to.apply(slot, database, &effect);
                }
            }
        }
    }

    #[cold]
    fn follow_borrower(&mut self, slot: SlotId, payload: &[u8], had_copy: bool) {
        for effect in EffectIter::new(payload) {
            let (database, effect) = effect.expect("own effects decode");
            if had_copy {
                self.tables.apply(slot, database, &effect);
            }
            for (database, key) in effect.written_keys(database) {
                self.tables.note_borrowed_write(self.tables.key_at(slot, database, key), key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use carousel_commands::DirtyFlag;
    use carousel_protocol::resp::Version;
    use carousel_protocol::{Database, NodeId};
    use carousel_wal::RecordKind;

    use super::*;
    use crate::LockRequest;
    use crate::checkpoint::CheckpointStep;
    use crate::testing::{NOW, kinds_in, one_of_shards, request, room, run};

    /// `a` is on the first of two shards, and `p` on the second.
    fn shards() -> [Shard; 2] {
        let owners = [b"a", b"p"].map(|key| ShardId::of_slot(key_slot(key), 2));
        assert_ne!(owners[0], owners[1]);
        owners.map(|id| one_of_shards(NodeId::default(), id, 2))
    }

    /// Runs a command on `a` and `p`. `meanwhile` gets the first shard while its slot is lent.
    fn borrow(shards: &mut [Shard; 2], line: &str, meanwhile: impl FnOnce(&mut Shard)) -> String {
        let id = shards[0].new_transaction();
        let mut borrower = Borrower::new(&shards[0]);
        let command = request(line);
        let request = command.request(command.slots()[0], Version::Resp2);
        let mut loans = Vec::new();
        for (shard, key) in shards.iter_mut().zip([b"a", b"p"]) {
            assert_eq!(
                shard.transactions().try_lock(id, &LockRequest::Slots(vec![key_slot(key)]), true),
                Ok(true)
            );
            loans.push(
                shard
                    .act(id, |shard| {
                        shard.transactions().lend(NOW, request, vec![key_slot(key)], &mut borrower)
                    })
                    .0
                    .unwrap(),
            );
        }
        meanwhile(&mut shards[0]);
        let mut out = Vec::new();
        borrower.execute(NOW, request, &mut out, &room);
        for (shard, loan) in shards.iter_mut().zip(loans) {
            shard.act(id, |shard| shard.transactions().take_back(NOW, loan, &mut borrower));
            shard.transactions().unlock(id);
        }
        assert_eq!(borrower.tables.used_bytes_of_keys(), 0);
        String::from_utf8(out).unwrap().replace("\r\n", "|")
    }

    #[test]
    fn each_owner_records_and_announces_what_the_borrower_has_changed() {
        for seed in [1, 2] {
            let (mut shards, dirty) = (shards(), DirtyFlag::default());
            shards[1].tables.set_hash_seed(seed);
            run(&mut shards[0], "SADD a x y");
            run(&mut shards[1], "SADD p z");
            shards.iter_mut().for_each(|shard| drop(shard.end_turn()));
            shards[1].watch(NOW, &[(key_slot(b"p"), Database::MAIN, (*b"p").into())], &dirty);
            assert_eq!(borrow(&mut shards, "SMOVE a p x", |_| {}), ":1|");
            assert!(dirty.is_set());
            assert_eq!(run(&mut shards[0], "SMEMBERS a"), "*1|$1|y|");
            assert_eq!(run(&mut shards[1], "SMISMEMBER p x z"), "*2|:1|:1|");
            for shard in &mut shards {
                assert_eq!(
                    kinds_in(&shard.end_turn().log.concat()),
                    [RecordKind::Begin, RecordKind::Effects]
                );
            }
        }
    }

    #[test]
    fn lent_keys_still_count_at_their_owner() {
        let mut shards = shards();
        run(&mut shards[0], "SET a 1 EX 100");
        let figures = |shard: &Shard| {
            (shard.stats().key_counts(), shard.stats().keys_by_database(), shard.tables.used_bytes())
        };
        let before = figures(&shards[0]);
        assert_eq!(
            borrow(&mut shards, "MGET a p", |shard| assert_eq!(figures(shard), before)),
            "*2|$1|1|$-1|"
        );
        assert_eq!(figures(&shards[0]), before);
    }

    #[test]
    fn a_checkpoint_waits_for_a_lent_slot_and_then_goes_first() {
        let mut shards = shards();
        run(&mut shards[0], "SET a 1");
        shards[0].log().begin_checkpoint();
        borrow(&mut shards, "MGET a p", |shard| {
            assert!((0..1000).all(|_| matches!(shard.log().step_checkpoint(), CheckpointStep::More(_))));
        });
        let slot = LockRequest::Slots(vec![key_slot(b"a")]);
        assert!(shards[0].locks.claimant_before(u64::MAX, &slot).is_some());
        let last = (0..1000).find_map(|_| match shards[0].log().step_checkpoint() {
            CheckpointStep::More(_) => None,
            CheckpointStep::Last(_, extent) => Some(extent.keys),
        });
        assert_eq!((last, shards[0].locks.claimant_before(u64::MAX, &slot)), (Some(1), None));
    }
}
