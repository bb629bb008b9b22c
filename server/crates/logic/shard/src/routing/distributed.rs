//! Executes the steps of [two-phase commit](crate::distributed) on a slot. Each step makes at most one record.

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{
    BatchEnd, CommandError, EffectIter, Exec, KeyPlace, LogRoom, Now, condition_holds, with_fixed_ids,
};
use carousel_protocol::command_table::Flags;
use carousel_protocol::command_table::coordination::Condition;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_protocol::{Database, SlotId};

use crate::command::{OwnedCommand, ReserveLog};
use crate::distributed::holds::holder_of_key;
use crate::distributed::message::{Decision, End, Gather, Prepare, Test, Vote, Work};
use crate::distributed::partial::Arrival;
use crate::distributed::participant::{names, outcome_for};
use crate::distributed::reads::{copy_keys, fetch_piece, stamp_of};
use crate::distributed::stored::{
    HOLDS, INTENTS, Intent, IntentState, REQUESTS, Stored, awaits_work, encode, intent_of, load, record_of,
};
use crate::distributed::workspace::new_workspace;
use crate::distributed::{
    Action, Answer, BYTES_MAX, Blob, Check, Computation, REPLY_TOO_LONG, Recovery, Step, StepContext, Token,
    TxnId, Workspace,
};
use crate::view::{Transactions, Upkeep};
use crate::{CommitWait, Refusal, Shard, limits};

/// The most that a slot's commands may log. A short command, such as `SETRANGE`, can make a long record.
const RECORD_BYTES_MAX: usize = limits::BULK_BYTES_MAX as usize + 2 * BYTES_MAX;

impl Transactions<'_> {
    /// A new id, for a transaction that this shard coordinates or for a client's watched keys.
    pub fn new_txn_id(&mut self, now: Now) -> TxnId {
        let id = self.0.new_transaction();
        TxnId {
            started_us: now.unix_us(),
            process: id.process,
            shard: id.shard.0,
            number: id.number,
            attempt: 0,
        }
    }

    /// Executes a step on a slot of this shard. The answer may be sent once all of the waits are released. If one of
    /// them fails, the step is [uncertain](crate::distributed::Undelivered::is_uncertain).
    ///
    /// # Errors
    /// The step was not executed. After `Park` or `Locked`, the caller may try again when the shard has news.
    pub fn execute_step(
        &mut self,
        now: Now,
        Step { slot, action }: &Step,
        context: &mut StepContext,
        room: &ReserveLog<'_>,
    ) -> Result<(Answer, Vec<CommitWait>), Refusal> {
        let shard = &mut *self.0;
        let slot = *slot;
        if let Action::Unwatch { id } = action {
            shard.participation.end_watch(&mut shard.effects, *id, slot);
            return Ok((Answer::Done, Vec::new()));
        }
        shard.admit_step(now, slot, action, room)?;
        if let Action::ReadAcross { slots, .. } | Action::ValidateAcross { slots, .. } = action {
            return shard.execute_step_across(now, (slots, action), context, room);
        }
        shard.confirm_without_lease(&[slot]);
        if let Action::ChangeMode(step) = action {
            let progress = shard.step_of_mode_change(now, slot, step, room)?;
            // What is read need not be committed: without it, the slot would get a new epoch, which prevents the switch.
            let waits = Vec::from_iter(step.writes().then(|| shard.slots.hold_of(&shard.config, slot)));
            return Ok((Answer::ModeChanged(Box::new(progress)), waits));
        }
        shard.collect();
        let answer = shard.run_step(now, slot, action, context, room);
        if !shard.tables.coordination.timers.is_empty() {
            shard.sessions.change_timers(&mut shard.tables, now);
        }
        let waits = shard.end_inline(now, (&[slot], false), room);
        shard.keep_memory_posted();
        let is_early = match (action, &answer) {
            (Action::Prepare(prepare) | Action::PrepareToCarry(prepare), Ok(Answer::Vote(_))) => {
                prepare.work.is_none()
            }
            // If the slot loses what the watch has seen, it has a new primary, and the `EXEC` fails.
            (Action::Watch { .. }, _) => true,
            (Action::Decide { .. }, _) => is_planted(Bug::DecisionBeforeCommit),
            _ => false,
        };
        Ok((answer?, if is_early { Vec::new() } else { waits }))
    }

    /// Whether a [watched key](Check::unchanged) of a slot that is served here is unchanged. Expiry counts as a change.
    pub fn is_unchanged(&mut self, now: Now, check: &Check) -> bool {
        let Test::Unchanged(id, receipt) = check.test else { return false };
        if self.0.admit_database(check.database, false).is_err() {
            return false;
        }
        let place: KeyPlace = (check.slot(), check.database.plain(), check.key[..].into());
        self.0.expire_watched(now, [&place]);
        self.0.participation.is_watch_clean(&self.0.slots, (id, receipt), &place)
    }

    /// Takes the copies of a computation. The workspace has this shard's settings.
    pub fn workspace(&mut self, now: Now, computation: &mut Computation) -> Workspace {
        new_workspace(&self.0.config, &mut self.0.tables, &self.0.effects, &self.0.rules, now, computation)
    }
}

impl Upkeep<'_> {
    /// Returns the recoveries that the driver must start now. To be called every few dozen milliseconds.
    pub fn tick_transactions(&mut self, now: Now) -> Vec<Recovery> {
        self.0.participation.tick(&self.0.slots, &self.0.tables, &mut self.0.effects, now)
    }

    /// Frees at least so many bytes of the keys that relaying clients watch here. Returns the memory of the remaining ones.
    pub fn trim_watches(&mut self, excess_bytes: usize) -> usize {
        if excess_bytes > 0 {
            self.0.participation.end_largest_watches(&mut self.0.effects, excess_bytes);
        }
        self.0.participation.watch_bytes()
    }

    /// Gives the open transactions more time, because some shard has been busy for this long.
    pub fn postpone_recoveries(&mut self, ns: u64) {
        self.0.participation.postpone_recoveries(ns);
    }
}

impl Shard {
    fn stored(&mut self, slot: SlotId) -> Stored<'_> {
        Stored { tables: &mut self.tables, effects: &mut self.effects, slot }
    }

    fn admit_step(
        &mut self,
        now: Now,
        slot: SlotId,
        action: &Action,
        room: &ReserveLog<'_>,
    ) -> Result<(), Refusal> {
        self.config.check_lease(now);
        self.admit_slot(slot, action.writes())?;
        if action.writes() {
            self.admit_during_cut()?;
        }
        // A transaction that has begun may end on a standby.
        if action.begins_write() {
            self.admit_unless_standby(slot)?;
            if self.copying.is_behind() {
                return Err(Refusal::Locked);
            }
        }
        let mut bytes = action.state_log_bytes();
        // A repeated `Decide` must get its answer, whatever has become of the memory.
        let is_repeat = matches!(action, Action::Decide { id, .. } if record_of(&self.tables, slot, *id).is_none_or(|it| it.decision.is_some()));
        if let Some(work) = action.work().filter(|_| !is_repeat) {
            self.admit_work_by_modes(slot, work)?;
            if work.refuses_locks && work.commands.iter().any(|command| self.is_write_of_lock(command)) {
                return Err(Refusal::Answer(CommandError::WrongType.to_string()));
            }
            if work.may_grow() {
                let is_indexed = |it: &OwnedCommand| {
                    it.spec
                        .key_indices(it.argv())
                        .any(|at| self.tables.is_observed(it.database, it.argv().get(at)))
                };
                if !work.effects.is_empty() || work.commands.iter().any(is_indexed) {
                    self.admit_by_indexes(None)?;
                }
                self.admit_by_replica_logs(slot)?;
                self.make_room(now, room)?;
                self.admit_by_replicas(Flags::DENYOOM, slot)?;
            }
            bytes += work.log_bytes() + self.config.log_bytes_left(work.may_grow());
        }

        match action.writes() {
            true => room(self.turn_log_bytes() + bytes).map_err(Refusal::of_log),
            false => Ok(()),
        }
    }

    /// Refuses work whose coordinator has placed a key by another mode of its database.
    fn admit_work_by_modes(&self, slot: SlotId, work: &Work) -> Result<(), Refusal> {
        work.commands.iter().try_for_each(|command| self.admit_database(command.database, true))?;
        let modes = &self.tables.modes;
        let is_misplaced =
            |&(database, key): &(_, &[u8])| modes.slot_of(database, key) != slot || modes.is_frozen(database);
        work.changed_keys()
            .find(is_misplaced)
            .map_or(Ok(()), |(database, _)| Err(Refusal::ModeChange(database)))
    }

    /// The same for reads. Copies name no layout, but a coordinator can only be ahead of a shard that is frozen. A stray
    /// may then be the key itself.
    fn admit_gather_by_modes(&self, slot: SlotId, gather: &Gather) -> Result<(), Refusal> {
        gather.reads.iter().try_for_each(|read| self.admit_database(read.database, false))?;
        // A watch fails by itself.
        let mut conditions =
            gather.checks.iter().filter(|(_, check)| !matches!(check.test, Test::Unchanged(..)));
        conditions.try_for_each(|(_, check)| self.admit_database(check.database, false))?;
        let modes = &self.tables.modes;
        let hasher = self.tables.hasher();
        let has_stray = |database: &&Database| {
            gather.copied.iter().any(|key| {
                modes.change().is_stray(slot, **database, key)
                    && self.tables.table(slot, **database).get(hasher.hash(key), key).is_some()
            })
        };
        modes.frozen().iter().find(has_stray).map_or(Ok(()), |database| Err(Refusal::ModeChange(*database)))
    }

    fn run_step(
        &mut self,
        now: Now,
        slot: SlotId,
        action: &Action,
        context: &mut StepContext,
        room: &ReserveLog<'_>,
    ) -> Result<Answer, Refusal> {
        let is_held = |key: &[u8]| holder_of_key(&self.tables, slot, key).is_some();
        Ok(match action {
            Action::Read(gather) => {
                if names(&gather.keys).any(is_held) && !is_planted(Bug::ReadPastIntent) {
                    return Err(Refusal::Held);
                }
                self.admit_gather_by_modes(slot, gather)?;
                let stamp = stamp_of(&self.slots, &self.tables, &self.effects, &[slot]);
                Answer::Vote(self.gather(now, (slot, stamp), gather, None, context)?)
            }
            Action::Validate(stamp)
                if *stamp == stamp_of(&self.slots, &self.tables, &self.effects, &[slot]) =>
            {
                Answer::Done
            }
            Action::Validate(_) => Answer::Conflict,
            Action::Prepare(prepare) => self.prepare(now, slot, prepare, None, context)?,
            Action::PrepareToCarry(prepare) => self.prepare(now, slot, prepare, Some(prepare.id), context)?,
            Action::Fetch { id, token, .. }
            | Action::Append { id, token, .. }
            | Action::Renew { id, token } => {
                self.carry(now, slot, (*id, *token), action).unwrap_or(Answer::Gone)
            }
            Action::Stage { id, token, work } => {
                self.stored(slot).abort_if_pieces_are_lost(*id, *token, work);
                self.stored(slot).stage((*id, *token), work)
            }
            Action::Decide { id, token, work, decision } => {
                self.stored(slot).abort_if_pieces_are_lost(*id, *token, work);
                self.decide(now, slot, (*id, *token), (work, decision), context)
            }
            Action::Apply { id, token } => {
                let intent = intent_of(&self.tables, slot, *id);
                if let Some(Intent { state: IntentState::Prepared { work: Some(work), .. }, .. }) = &intent {
                    // The transaction is committed, so this may only be delayed.
                    room(self.turn_log_bytes() + work.log_bytes())
                        .map_err(|text| Refusal::Park(text.into()))?;
                }
                self.apply_intent(now, slot, (*id, *token), (intent, None), context)
            }
            Action::Drop { id } => self.stored(slot).abort(*id),
            Action::Finish { id, token, end } => self.finish(now, slot, (*id, *token), end.as_ref()),
            Action::Ask { id, participant } => outcome_for(&self.tables, slot, *id, *participant),
            Action::Watch { id, keys } => {
                // The holder may be committed already. Its change must not count as a later one.
                if keys.iter().any(|(_, key)| is_held(key)) {
                    return Err(Refusal::Held);
                }
                let is_gone = &context.is_sender_gone;
                let (receipt, places, dirty) =
                    self.participation.start_watch(&self.slots, &self.tables, (*id, slot), keys, is_gone);
                self.watch(now, &places, &dirty);
                Answer::Watching(receipt)
            }
            Action::Unwatch { .. }
            | Action::ReadAcross { .. }
            | Action::ValidateAcross { .. }
            | Action::ChangeMode(_) => {
                unreachable!("the caller has handled it")
            }
            Action::Retired18(retired) => match *retired {},
            Action::FixIds(command) => {
                self.admit_database(command.database, false)?;
                self.admit_keys(command.spec, (slot, command.database), command.argv())?;
                match with_fixed_ids(command.spec, command.argv(), &self.tables, command.database) {
                    Some(args) => Answer::Replies(args.into_iter().map(Blob).collect()),
                    None => Answer::Done,
                }
            }
        })
    }

    fn prepare(
        &mut self,
        now: Now,
        slot: SlotId,
        prepare: &Prepare,
        carrying: Option<TxnId>,
        context: &mut StepContext,
    ) -> Result<Answer, Refusal> {
        let &Prepare { id, decider, ref gather, .. } = prepare;
        match intent_of(&self.tables, slot, id) {
            Some(Intent { token, state: IntentState::Prepared { unix_ms, .. }, .. }) => {
                return Ok(Answer::Vote(self.gather(
                    Now { unix_ms, ..now },
                    (slot, token),
                    gather,
                    carrying,
                    context,
                )?));
            }
            None if slot != decider || record_of(&self.tables, slot, id).is_none() => {}
            // A late duplicate. Nobody waits for its answer.
            _ => return Ok(Answer::Conflict),
        }
        self.admit_gather_by_modes(slot, gather)?;
        if let Some(once) = &prepare.once {
            self.admit_database(once.database(), true)?;
            self.reset_if_lossy(now, slot);
            if load::<()>(&self.tables, slot, REQUESTS, &once.name()).is_some() {
                return Err(Refusal::Held);
            }
            if let Some(reply) =
                once.check(&self.tables, slot).map_err(|error| Refusal::Answer(error.to_string()))?
            {
                return Ok(Answer::Remembered(Blob(reply)));
            }
        }
        let is_draining = self.cut.is_draining();
        let Some(token) = self.participation.admit_prepare(&self.tables, slot, prepare, is_draining)? else {
            return Ok(Answer::Conflict);
        };
        self.remove_expired(now, slot, &gather.keys);
        let vote = self.gather(now, (slot, token), gather, carrying, context)?;
        self.stored(slot).store_intent(now, token, prepare);
        Ok(Answer::Vote(vote))
    }

    /// Executes a `Fetch`, `Append` or `Renew`. `None` if the attempt cannot go on.
    fn carry(
        &mut self,
        now: Now,
        slot: SlotId,
        (id, token): (TxnId, Token),
        action: &Action,
    ) -> Option<Answer> {
        if !awaits_work(&self.tables, slot, id, token) {
            return None;
        }
        self.participation.renew(slot, id);
        match action {
            Action::Fetch { fetch, .. } => return fetch_piece(&self.slots, &self.tables, slot, fetch),
            Action::Append { append, .. } => match self.stored(slot).count_piece(id, append) {
                Arrival::Next => self.apply_staged_effects(now, slot, &append.work),
                Arrival::Duplicate => {}
                Arrival::AfterGap => return None,
            },
            _ => {}
        }
        Some(Answer::Done)
    }

    fn decide(
        &mut self,
        now: Now,
        slot: SlotId,
        (id, token): (TxnId, Token),
        (work, decision): (&Work, &Decision),
        context: &mut StepContext,
    ) -> Answer {
        if !self.stored(slot).store_decision((id, token), decision) {
            return Answer::Gone;
        }
        let intent = intent_of(&self.tables, slot, id);
        match self.apply_intent(now, slot, (id, token), (intent, Some(work)), context) {
            // It was applied before, and its replies were not kept.
            Answer::Gone => Answer::Replies(Vec::new()),
            replies => replies,
        }
    }

    /// Executes an intent's own work, or the decider's `work`, and releases its keys.
    fn apply_intent(
        &mut self,
        now: Now,
        slot: SlotId,
        (id, token): (TxnId, Token),
        (intent, work): (Option<Intent>, Option<&Work>),
        context: &mut StepContext,
    ) -> Answer {
        let Some(intent) = intent else { return Answer::Gone };
        if intent.token != token {
            // A late duplicate of `Prepare` has made it.
            self.stored(slot).remove_all_of(id, None);
            return Answer::Gone;
        }
        let (keys, unix_ms, own_work) = match intent.state {
            IntentState::Prepared { keys, unix_ms, work } => (keys, unix_ms, work.unwrap_or_default()),
            IntentState::Applied(replies) => return Answer::Replies(replies),
        };
        let (work, then) = (work.unwrap_or(&own_work), Now { unix_ms, ..now });
        self.stored(slot).unstore(HOLDS, names(&keys));
        self.apply_staged_effects(then, slot, work);
        self.stored(slot).remove_partial_copies(id);
        let replies =
            self.run_commands(then, slot, (&work.commands, work.version), &mut context.reply_bytes_left);
        let field = encode(&id);
        if (1..=work.kept_bytes_max).contains(&names(&replies).map(<[u8]>::len).sum()) {
            let state = IntentState::Applied(replies.clone());
            self.stored(slot).store(INTENTS, [&field[..]], &Intent { state, ..intent });
        } else {
            self.stored(slot).unstore(INTENTS, [&field[..]]);
        }
        Answer::Replies(replies)
    }

    fn apply_staged_effects(&mut self, now: Now, slot: SlotId, work: &Work) {
        let bytes_before = self.tables.used_bytes();
        self.queue_removal_events();
        self.tables.begin_command(now.unix_ms, true);
        for (database, effect) in EffectIter::new(&work.effects).map_while(Result::ok) {
            let at = self.tables.key_at(slot, database, effect.key().unwrap_or_default());
            self.tables.change(at, &effect, &mut self.effects);
        }
        self.version_writes(now);
        self.queue_events(work.events.clone());
        if self.memory.tracks_growth() {
            let bytes = self.tables.used_bytes() as i64 - bytes_before as i64;
            self.memory.note_growth(&self.slots, slot, self.slot(slot).last_seq.next(), bytes);
        }
    }

    fn finish(&mut self, now: Now, slot: SlotId, (id, token): (TxnId, Token), end: Option<&End>) -> Answer {
        let Some(record) = record_of(&self.tables, slot, id).filter(|record| record.token == token) else {
            return Answer::Gone;
        };
        self.stored(slot).remove_all_of(id, Some(&record));
        let Some((once, end)) = record.once.zip(end) else { return Answer::Done };
        self.reset_if_lossy(now, slot);
        let replies: Vec<&[u8]>;
        let end = match end {
            End::Failed(index) => BatchEnd::Failed(*index),
            End::Executed(executed) => {
                replies = names(executed).collect();
                BatchEnd::Executed(&replies)
            }
        };
        Answer::Remembered(Blob(once.remember((&mut self.tables, &mut self.effects), now, slot, &end)))
    }

    /// Executes a `ReadAcross` or `ValidateAcross` whose first slot has been admitted.
    pub(crate) fn execute_step_across(
        &mut self,
        now: Now,
        (slots, action): (&[SlotId], &Action),
        context: &mut StepContext,
        room: &ReserveLog<'_>,
    ) -> Result<(Answer, Vec<CommitWait>), Refusal> {
        if !slots.iter().all(|slot| self.tables.local_slots().has(*slot) && self.admit(*slot, false).is_ok())
        {
            return Ok((Answer::Conflict, Vec::new()));
        }
        let answer = match action {
            Action::ReadAcross { reads, version, .. } => {
                let first_slot = |read: &OwnedCommand| read.database.slot_of(read.argv().get(1));
                for read in reads {
                    self.admit_database(read.database, false)?;
                    self.admit_keys(read.spec, (first_slot(read), read.database), read.argv())?;
                }
                self.collect();
                let mut replies = Vec::new();
                for read in reads {
                    let read_alone = (std::slice::from_ref(read), *version);
                    replies.extend(self.run_commands(
                        now,
                        first_slot(read),
                        read_alone,
                        &mut context.reply_bytes_left,
                    ));
                }
                self.record_each_slot();
                Answer::Vote(Vote {
                    token: stamp_of(&self.slots, &self.tables, &self.effects, slots),
                    failed: None,
                    replies,
                    copies: Blob::default(),
                })
            }
            Action::ValidateAcross { token, .. }
                if *token == stamp_of(&self.slots, &self.tables, &self.effects, slots) =>
            {
                Answer::Done
            }
            _ => Answer::Conflict,
        };
        self.confirm_without_lease(slots);
        Ok((answer, self.end_inline(now, (slots, false), room)))
    }

    /// Reads what a transaction asks for. The keys are free, or held by that transaction.
    pub(crate) fn gather(
        &mut self,
        now: Now,
        (slot, token): (SlotId, Token),
        gather: &Gather,
        carrying: Option<TxnId>,
        context: &mut StepContext,
    ) -> Result<Vote, Refusal> {
        let mut checks = gather.checks.iter();
        let failed = checks.find(|(_, check)| !self.passes(now, slot, check)).map(|(index, _)| *index);
        let copies =
            copy_keys(&self.tables, now, slot, &gather.copied, carrying, &mut context.copy_bytes_left)?;
        gather.copied.iter().for_each(|key| self.tables.count_copy(slot, key, now.unix_ms));
        let replies =
            self.run_commands(now, slot, (&gather.reads, gather.version), &mut context.reply_bytes_left);
        Ok(Vote { token, failed, replies, copies })
    }

    /// Removes those of the keys that have expired, in all databases. Effects that were computed without them can then be
    /// applied as they are.
    pub(crate) fn remove_expired(&mut self, now: Now, slot: SlotId, keys: &[Blob]) {
        let tables = self.tables.tables_of(slot).filter(|(_, table)| table.has_expiries());
        let databases: Vec<_> = tables.map(|(database, _)| database).collect();
        self.tables.begin_command(now.unix_ms, false);
        for database in databases {
            for key in keys {
                let at = self.tables.key_at(slot, database, key);
                self.tables.find(at, key, now.unix_ms, &mut self.effects);
            }
        }
        self.version_writes(now);
    }

    fn passes(&mut self, now: Now, slot: SlotId, check: &Check) -> bool {
        let condition = match &check.test {
            Test::Unchanged(..) => return self.transactions().is_unchanged(now, check),
            Test::Version(version) => Condition::Version(*version),
            Test::Value(value) => Condition::Value(value),
            Test::Held(token) => Condition::Held(*token),
        };
        self.reset_if_lossy(now, slot);
        let mut no_reply = Vec::new();
        let mut exec = Exec {
            now,
            tables: &mut self.tables,
            effects: &mut self.effects,
            reply: ReplyWriter::new(&mut no_reply, Version::Resp2),
            slot,
            database: check.database.plain(),
            database_count: self.config.options.databases,
            value_bytes_max: self.rules.value_bytes_max,
            owned: &|_| false,
            room: LogRoom::new(&|_| Ok(())),
            is_alone: false,
            looks_beyond_slot: false,
        };
        condition_holds(&mut exec, &check.key, condition)
    }

    /// Executes commands on one slot without any check, and returns their replies.
    pub(crate) fn run_commands(
        &mut self,
        now: Now,
        slot: SlotId,
        (commands, version): (&[OwnedCommand], Version),
        bytes_left: &mut usize,
    ) -> Vec<Blob> {
        let bytes_max = self.turn_log_bytes() + RECORD_BYTES_MAX;
        let room = |bytes| if bytes <= bytes_max { Ok(()) } else { Err(limits::RECORD_TOO_LONG) };
        let run = |command: &OwnedCommand| {
            let mut out = Vec::new();
            self.execute_admitted(now, command.request(slot, version), &[slot], &mut out, &room);
            if out.len() > self.rules.reply_bytes_max.min(*bytes_left) {
                out = Vec::new();
                ReplyWriter::new(&mut out, version).error(REPLY_TOO_LONG);
            }
            *bytes_left = bytes_left.saturating_sub(out.len());
            Blob(out)
        };
        commands.iter().map(run).collect()
    }
}
