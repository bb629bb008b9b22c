//! Executes requests. `routing::admit` says when they may run, and `routing::replies` when their replies may leave.

use std::cell::Cell;

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{
    Exec, KeyAt, LogRoom, Now, execute, execute_with_events, filled_slots, has_foreign_cursor, home_of,
    is_flush,
};
use carousel_protocol::command_table::{CommandId, Flags};
use carousel_protocol::resp::ReplyWriter;
use carousel_protocol::{Database, SlotId};
use carousel_store::prefetch;
use carousel_wal::record::RECORD_BYTES_MAX;

use crate::command::{ReserveLog, Scope, slots_of};
use crate::consistency::admit_write_quorum;
use crate::context::context;
use crate::databases::scan_home;
use crate::message::FlushScope;
use crate::receipts::{LongRead, NextRecord};
use crate::refusal::TRY_AGAIN;
use crate::replication::replica_read::replica_read_quorum;
use crate::slot::Serve;
use crate::slots::is_listed;
use crate::{CommitWait, Consistency, LogReservation, Membership, Refusal, Request, Shard, limits};

impl Shard {
    /// Executes a request, appends its reply to `out`, and gives `wait` everything that the reply must wait for.
    ///
    /// # Errors
    /// A [`Refusal`], with nothing executed and nothing appended.
    #[inline]
    #[expect(clippy::too_many_arguments, reason = "the request, and the three places that its results go to")]
    pub fn execute_in(
        &mut self,
        now: Now,
        scope: Scope,
        request: Request<'_>,
        consistency: Consistency,
        out: &mut Vec<u8>,
        reserve_log: impl crate::LogReservation,
        mut wait: impl FnMut(CommitWait),
    ) -> Result<(), Refusal> {
        if scope == Scope::Slot && consistency.is_plain() {
            let seq_before =
                request.spec.flags.contains(Flags::WRITE).then(|| self.slot(request.slot).last_seq);
            let hold = self.execute(now, request, out, reserve_log)?;
            let has_written = seq_before.is_some_and(|seq| seq != self.slot(request.slot).last_seq);
            wait(if has_written { hold } else { self.slots.wait_of_read(request, hold) });
            return Ok(());
        }
        let reserve_log: &ReserveLog<'_> = &reserve_log;
        let waits = match scope {
            Scope::Slot => return self.execute_with(now, request, consistency, out, reserve_log).map(wait),
            Scope::Backup => return self.execute_for_backup(now, request, out, reserve_log).map(wait),
            Scope::Slots => {
                let slots = slots_of(request.spec, request.argv);
                match self.execute_across(now, request, &slots, out, reserve_log) {
                    // Waiting for several slots takes a claim on them, or the request could starve.
                    Err(Refusal::Locked) => Err(Refusal::NotAlone),
                    other => other,
                }
            }
            // The planner may have named a slot of another shard.
            Scope::Shard => {
                self.execute_on_any(now, Request { slot: self.slot_at(0), ..request }, out, reserve_log)
            }
        };
        let write_quorum = consistency.write_quorum.filter(|_| request.spec.flags.contains(Flags::WRITE));
        waits?.into_iter().for_each(|one| wait(one.at_least(write_quorum)));
        Ok(())
    }

    /// [`Self::execute`] for a connection's own quorums. All keys of the request are in its slot.
    ///
    /// # Errors
    /// A [`Refusal`], with nothing executed and nothing appended.
    pub fn execute_with(
        &mut self,
        now: Now,
        request: Request<'_>,
        consistency: Consistency,
        out: &mut Vec<u8>,
        room: impl LogReservation,
    ) -> Result<CommitWait, Refusal> {
        let slot = request.slot;
        let flags = request.spec.flags;
        // Coordination runs on the primary, and its replies wait for the commit.
        let is_coordination = request.spec.is_coordination();
        if flags.contains(Flags::READONLY)
            && !is_coordination
            && let Some(copies) = replica_read_quorum(&self.config, &self.slots, now, slot, consistency)
            // A scan that began again at every copy would never end, so only the primary begins it again.
            && !has_foreign_cursor(request.spec.id, request.argv, self.tables.hasher())
        {
            if request.spec.id != CommandId::ClusterScan {
                self.admit_database(request.database, false)?;
            }
            self.read_at_replica(now, request, copies, consistency.arrived_ns, out)?;
            return Ok(CommitWait::None);
        }
        let Some(copies) = consistency.write_quorum.filter(|_| flags.contains(Flags::WRITE)) else {
            return self.execute(now, request, out, room);
        };
        admit_write_quorum(&self.slots, slot, copies)?;
        let hold = self.execute(now, request, out, room)?;
        if hold == CommitWait::None {
            return Ok(self.slots.wait_for_copies(slot, copies));
        }
        // Without a lease this node may have been replaced already, and an early reply would be certain to be lost.
        if self.config.lease.has_expired || is_coordination {
            return Ok(hold.at_least(Some(copies)));
        }
        let CommitWait::Commit { slot, seq, reign } = hold else { return Ok(hold.at_least(Some(copies))) };
        // After an early reply, the holder of a read lease could still answer without the write.
        let has_holders = self.primary.grants.covers(slot) && !is_planted(Bug::EarlyReplyPastHolder);
        let is_early = usize::from(copies) < self.stats().copies_of(hold).1 && !has_holders;
        if is_early && is_planted(Bug::CommitByConnectionQuorum) {
            let index = self.slots.index(slot);
            self.slots[index].commit = seq;
        }
        Ok(CommitWait::Copies { slot, seq, reign, round: 0, copies, is_early })
    }

    /// Starts loading what a request on a key of this slot, of this shard, will look at first.
    #[inline]
    pub fn prefetch_slot(&self, slot: SlotId, database: Database) {
        prefetch(&raw const self.slots.serve[self.slots.index(slot)]);
        self.tables.table(slot, database).prefetch_table();
    }

    /// Loads into the caches what requests on these keys, of slots of this shard, will look at. See [`Tables::prefetch`].
    ///
    /// [`Tables::prefetch`]: carousel_commands::Tables::prefetch
    #[inline]
    pub fn prefetch(&self, keys: &[KeyAt]) {
        keys.iter().for_each(|at| prefetch(&raw const self.slots.serve[self.slots.index(at.slot)]));
        if self.effects.is_recording() {
            // A record needs its slot's seq.
            keys.iter().for_each(|at| prefetch(self.slot(at.slot)));
        }
        self.tables.prefetch(keys);
    }

    /// Runs `run`, and names `client` as the author of its changes, for `NOLOOP`. 0 stands for no client.
    pub fn on_behalf_of<T>(&mut self, client: u64, run: impl FnOnce(&mut Self) -> T) -> T {
        self.effects.set_author(client);
        let result = run(self);
        self.effects.set_author(0);
        result
    }

    /// Executes a request that this shard may answer now, appending the reply to `out`.
    ///
    /// # Errors
    /// A [`Refusal`], with nothing executed and nothing appended.
    #[inline]
    pub fn execute(
        &mut self,
        now: Now,
        request: Request<'_>,
        out: &mut Vec<u8>,
        room: impl LogReservation,
    ) -> Result<CommitWait, Refusal> {
        let write = request.spec.flags.contains(Flags::WRITE);
        self.config.check_lease(now);
        self.admit(request.slot, write)?;
        // `CLUSTERSCAN` lists one slot, whatever the names of its keys.
        if request.spec.id != CommandId::ClusterScan {
            self.admit_database(request.database, write)?;
        }
        self.admit_keys(request.spec, (request.slot, request.database), request.argv)?;

        let taken = if write { self.make_way_for_write(now, request, 1, &room)? } else { 0 };
        let hold = self.execute_admitted(now, request, &[request.slot], out, &|bytes| room(taken + bytes));
        self.after_command(now, &room);
        Ok(hold)
    }

    /// Admits a write to so many slots, and takes room for it as [`Self::take_room`] does.
    #[inline(always)]
    fn make_way_for_write(
        &mut self,
        now: Now,
        request: Request<'_>,
        slots: usize,
        room: &impl LogReservation,
    ) -> Result<usize, Refusal> {
        let mut flags = request.spec.flags_for(request.argv);
        if carousel_commands::may_end_compression(
            &self.tables,
            request.slot,
            request.database,
            request.spec,
            request.argv,
        ) {
            // A transaction is not stopped at the limit. But its few bytes could expand all hashes.
            if !self.may_serve_blocked() && self.memory.is_far_beyond_limit() {
                return Err(Refusal::OutOfMemory);
            }
            flags = flags | Flags::DENYOOM;
        }
        self.admit_by_backlogs(Some(&request))?;
        if flags.contains(Flags::DENYOOM) {
            // A transaction has asked before its first write.
            if let Err(refusal) = self.admit_by_replica_logs(request.slot)
                && self.may_serve_blocked()
            {
                return Err(refusal);
            }
            self.make_room(now, room)?;
        }
        self.admit_by_replicas(flags, request.slot)?;
        self.admit_alone(|| filled_slots(request.spec, request.argv, request.database))?;
        self.take_room(request, slots, room)
    }

    /// Serves the clients that are blocked on keys which the last command has filled, before anything else is executed.
    #[inline]
    pub(crate) fn after_command(&mut self, now: Now, room: &impl LogReservation) {
        if self.effects.interest().has_changed() && self.may_serve_blocked() {
            self.serve_blocked(now, room);
        }
    }

    /// Executes a request whose keys are of several slots of this shard, which a lone node and a cluster of one allow.
    ///
    /// # Errors
    /// A [`Refusal`] of one of the slots, with nothing executed and nothing appended.
    pub fn execute_across(
        &mut self,
        now: Now,
        request: Request<'_>,
        slots: &[SlotId],
        out: &mut Vec<u8>,
        room: impl LogReservation,
    ) -> Result<Vec<CommitWait>, Refusal> {
        let write = request.spec.flags.contains(Flags::WRITE);
        self.config.check_lease(now);
        slots.iter().try_for_each(|slot| self.admit(*slot, write))?;
        self.admit_database(request.database, write)?;
        self.admit_keys(request.spec, (request.slot, request.database), request.argv)?;

        let taken = if write { self.make_way_for_write(now, request, slots.len(), &room)? } else { 0 };
        let hold = self.execute_admitted(now, request, slots, out, &|bytes| room(taken + bytes));
        self.after_command(now, &room);
        Ok(match self.config.standing {
            Membership::Member { .. } => {
                slots.iter().map(|slot| self.slots.hold_of(&self.config, *slot)).collect()
            }
            Membership::Lone | Membership::Reserved { .. } => vec![hold],
        })
    }

    /// Executes a request that is about no one slot: on those that are led here, as KEYS, DBSIZE, SCAN and FLUSHALL
    /// do, or on whatever the shard holds.
    ///
    /// # Errors
    /// A [`Refusal`], with nothing executed and nothing appended.
    pub fn execute_on_any(
        &mut self,
        now: Now,
        request: Request<'_>,
        out: &mut Vec<u8>,
        room: impl LogReservation,
    ) -> Result<Vec<CommitWait>, Refusal> {
        self.admit_to_all()?;
        let mut taken = 0;
        if request.spec.flags.contains(Flags::WRITE) {
            self.admit_write_on_all()?;
            self.admit_all_whole()?;
            // A transaction has asked before it changed anything.
            if is_flush(request.spec) && !self.locks.is_acting() {
                self.flushes.admit_flush(&self.config, &self.slots, now)?;
                let is_all = request.spec.id == CommandId::FlushAll;
                self.admit_unless_frozen(|database| is_all || database == request.database.plain())?;
            }
            self.config.check_lease(now);
            if !self.locks.is_acting() {
                self.tables.slots().try_for_each(|slot| self.slots.admit_by_lease(&self.config, slot))?;
            }
            taken = self.take_room(request, self.slots.len(), &room)?;
        } else if lists_keys(request) && self.config.is_member() {
            self.begin_listing(now, request)?;
        }
        let start = out.len();
        let sizes = is_flush(request.spec).then(|| self.memory.slot_sizes(&self.slots, &self.tables));
        let hold = self.execute_admitted(now, request, &[], out, &|bytes| room(taken + bytes));
        if let Some(sizes) = sizes.filter(|_| out.get(start) == Some(&b'+')) {
            self.memory.note_growth_since(&self.slots, &self.tables, &sizes);
            let is_all = request.spec.id == CommandId::FlushAll;
            let scope = if is_all { FlushScope::All } else { FlushScope::Database(request.database) };
            self.flushes.note_flushed(&context!(self), &mut self.replica, now, scope);
            self.resume_hand_overs();
        }
        self.after_command(now, &room);
        Ok(match self.config.standing {
            Membership::Member { .. } => self.holds_of_open(),
            // What is in memory may be in no other place by now: it can at least be listed, and what was on disk be read.
            Membership::Lone | Membership::Reserved { .. } if self.turn.has_lost_log() && taken == 0 => {
                Vec::new()
            }
            Membership::Lone | Membership::Reserved { .. } => vec![hold],
        })
    }

    /// Admits a read of all slots that are led here, as a read of each of them would be.
    ///
    /// # Errors
    /// The read should wait for a new primary, or for the lease.
    pub fn admit_listing(&mut self, now: Now) -> Result<(), Refusal> {
        if !self.config.is_member() {
            return Ok(());
        }
        self.config.check_lease(now);
        // Without an early exit, the compiler compares many slots at once.
        let has = |wanted: Serve| self.slots.serve.iter().fold(false, |any, serve| any | (*serve == wanted));
        // No node lists a deposed slot until the map names a successor. A frozen one may be gone before its replicas confirm the read.
        if has(Serve::Deposed) || self.config.lease.has_expired && has(Serve::Frozen) {
            return Err(Refusal::Park(TRY_AGAIN.into()));
        }
        if self.config.lease.has_expired {
            self.listed_slots().try_for_each(|slot| self.slots.admit_by_lease(&self.config, slot))?;
        }
        Ok(())
    }

    /// As [`Self::admit_listing`], for a request that is then executed.
    fn begin_listing(&mut self, now: Now, request: Request<'_>) -> Result<(), Refusal> {
        if request.spec.id == CommandId::Scan && self.config.is_named_for_down_slots() {
            return Err(Refusal::Park(TRY_AGAIN.into()));
        }
        self.admit_listing(now)?;
        if self.config.lease.has_expired {
            let listed = Vec::from_iter(self.listed_slots());
            self.confirm_without_lease(&listed);
        }
        Ok(())
    }

    /// Takes room in the log for what a request writes to so many slots, on top of what the turn has written; returns the
    /// bytes that it takes with the whole turn.
    #[inline]
    fn take_room(
        &self,
        request: Request<'_>,
        slots: usize,
        room: &impl LogReservation,
    ) -> Result<usize, Refusal> {
        let arguments: usize = request.argv.iter().map(<[u8]>::len).sum();
        let in_a_record = arguments + (request.argv.len() + 1) * limits::RECORD_OVERHEAD_BYTES;
        if arguments > limits::WRITE_ARGUMENTS_BYTES_MAX || in_a_record > RECORD_BYTES_MAX {
            return Err(too_long_for_a_record());
        }
        let records = (request.argv.len() + slots) * limits::RECORD_OVERHEAD_BYTES;
        let bytes = self.turn_log_bytes() + arguments + records;
        let left = self.config.log_bytes_left(request.spec.flags_for(request.argv).contains(Flags::DENYOOM));
        room(bytes + left).map_err(Refusal::of_log)?;
        Ok(bytes)
    }

    /// Executes a read on a replica's copy, which it does not change: keys whose time has passed are only hidden.
    pub(crate) fn execute_on_copy(&mut self, now: Now, request: Request<'_>, out: &mut Vec<u8>) {
        self.tables.set_read_only(true);
        self.run_command(now, request, out, &|_| Ok(()));
        self.tables.set_read_only(false);
        assert!(self.effects.is_empty(), "{} has changed a replica's copy", request.spec.name);
    }

    #[inline]
    fn run_command(&mut self, now: Now, request: Request<'_>, out: &mut Vec<u8>, room: &ReserveLog<'_>) {
        self.tables.begin_command(now.unix_ms, counts_as_use(request));
        if request.spec.id == CommandId::Scan
            && let Some(home) = home_of(request.spec, request.argv, request.database)
        {
            return scan_home(&self.tables, now.unix_ms, request, home, out);
        }
        self.tables.watch_command(request.slot, request.database, request.spec, request.argv);
        let serve = &self.slots.serve;
        let slots = &self.slots.states;
        let local = self.tables.local_slots();
        let has_lease = !self.config.lease.has_expired;
        let owned = |slot: SlotId| {
            // A client on this shard's own port may ask about any slot.
            if !local.has(slot) {
                return false;
            }
            let index = local.index_of(slot);
            let serve = serve[index];
            let slot = &slots[index];
            match request.spec.id {
                // Its reply waits only for its first slot, so it goes on only into slots that nothing has to wait for.
                CommandId::ClusterScan => {
                    matches!(serve, Serve::Leading | Serve::LeadingReadOnly)
                        && has_lease
                        && slot.last_seq <= slot.commit
                }
                _ => is_listed(serve, slot),
            }
        };
        let is_alone = !self.config.is_member();
        let mut exec = Exec {
            now,
            tables: &mut self.tables,
            effects: &mut self.effects,
            reply: ReplyWriter::new(out, request.version).up_to(self.rules.reply_bytes_max),
            slot: request.slot,
            database: request.database.plain(),
            database_count: self.config.options.databases,
            value_bytes_max: self.rules.value_bytes_max,
            owned: &owned,
            room: LogRoom::new(room),
            is_alone,
            looks_beyond_slot: is_alone && !self.rules.is_cross_slot_strict
                || request.database.lasting_home() == Some(request.slot),
        };
        if exec.effects.event_classes().is_enabled() {
            let events = execute_with_events(request.spec, &mut exec, request.argv);
            self.queue_events(events);
        } else {
            execute(request.spec, &mut exec, request.argv);
        }
    }

    /// Executes a request that has passed all checks, and records its effects. Returns what the reply waits for. `seen` are the slots
    /// that the request reads, or none for all.
    pub(crate) fn execute_admitted(
        &mut self,
        now: Now,
        request: Request<'_>,
        seen: &[SlotId],
        out: &mut Vec<u8>,
        room: &ReserveLog<'_>,
    ) -> CommitWait {
        let bytes_before = self.tables.used_bytes();
        // A slot that is changing hands is listed, but must not change: RANDOMKEY only hides the expired keys that it meets.
        // Neither must a key that a transaction holds.
        let hides_expired = request.spec.id == CommandId::RandomKey
            && (self.cluster().is_some()
                && self.slots.serve.iter().any(|serve| matches!(serve, Serve::Frozen | Serve::Waiting))
                || self.tables.slots_with_held_keys().next().is_some());
        self.tables.set_read_only(hides_expired);
        self.close_revisions();
        if request.spec.is_coordination() {
            self.reset_if_lossy(now, request.slot);
        }
        let start = out.len();
        let ticket = self.receipts.take_wanted();
        self.effects.allows_derivations =
            matches!(request.spec.id, CommandId::Copy | CommandId::BitOp) && self.may_derive(request.slot);
        self.run_command(now, request, out, room);
        if !self.tables.coordination.timers.is_empty() {
            self.change_timers(now);
        }
        self.tables.set_read_only(false);
        self.confirm_without_lease(seen);
        if self.is_collecting {
            self.seen_inline.add(&self.slots, request);
        }
        if !self.effects.is_empty() {
            if let Some(ticket) = ticket {
                let read = LongRead::of(request.command(), request.version, out.len() - start);
                let takes_references = self.config.is_member();
                let record = NextRecord { effects: &mut self.effects, slot: request.slot, takes_references };
                self.receipts.finish_receipt(record, ticket, &out[start..], read);
            }
            if self.memory.tracks_growth() && !seen.is_empty() {
                let seq = self.slot(request.slot).last_seq.next();
                let bytes = self.tables.used_bytes();
                self.memory.note_growth(&self.slots, request.slot, seq, bytes as i64 - bytes_before as i64);
            }
            if request.database.lasting_home() == Some(request.slot) {
                self.slots.note_changed_keys(request.slot);
            }
            self.record_having_seen(if reads_any_slot(request) { &[] } else { seen });
        }
        self.keep_memory_posted();
        if is_planted(Bug::GrantBeforeCommit) && request.spec.id == CommandId::CoLock {
            return CommitWait::None;
        }
        match self.config.standing {
            Membership::Lone | Membership::Reserved { .. } if reads_any_slot(request) => {
                self.hold_of_seen(&[])
            }
            Membership::Lone | Membership::Reserved { .. } => self.hold_of_seen(seen),
            Membership::Member { .. } => self.slots.hold_of(&self.config, request.slot),
        }
    }

    /// Removes keys whose time has come among about `budget` that it looks at; returns whether there are many more.
    pub fn expire(&mut self, now: Now, budget: usize) -> bool {
        if self.turn.has_lost_log() || self.cut.is_closed() {
            return false;
        }
        let serve = &self.slots.serve;
        let local = self.tables.local_slots();
        // A slot that is led here, but cannot change just now, will be served again without a new map.
        let has_skipped = Cell::new(false);
        let owned = |slot: SlotId| {
            let serve = serve[local.index_of(slot)];
            has_skipped.update(|before| before || !matches!(serve, Serve::Leading | Serve::Elsewhere));
            serve == Serve::Leading
        };
        let expired =
            self.expire_cycle.step(&mut self.tables, &mut self.effects, &owned, now.unix_ms, budget);
        if has_skipped.get() {
            self.expire_cycle.wake();
        }
        self.version_writes(now);
        if !self.effects.is_empty() {
            self.record_effects();
        }
        expired.is_worth_more()
    }
}

/// Whether the reply of a request on no one slot tells of the keys that are led here.
fn lists_keys(request: Request<'_>) -> bool {
    use CommandId::{Cluster, DbSize, Keys, RandomKey, Scan};
    matches!(request.spec.id, Scan | Keys | DbSize | RandomKey | Cluster)
}

/// The keys that the patterns of `SORT` name may be anywhere.
#[inline]
fn reads_any_slot(request: Request<'_>) -> bool {
    matches!(request.spec.id, CommandId::Sort | CommandId::SortRo)
}

/// Whether a command uses the keys that it looks at, rather than asking about them. As in Redis.
#[inline]
pub(crate) fn counts_as_use(request: Request<'_>) -> bool {
    // `TOUCH` always does, whatever `CLIENT NO-TOUCH` has said.
    (request.counts_as_use || request.spec.id == CommandId::Touch)
        && !matches!(
            request.spec.id,
            CommandId::Object
                | CommandId::Type
                | CommandId::Exists
                | CommandId::Ttl
                | CommandId::PTtl
                | CommandId::ExpireTime
                | CommandId::PExpireTime
                | CommandId::Memory
                | CommandId::Debug
        )
}

#[cold]
fn too_long_for_a_record() -> Refusal {
    Refusal::Answer(format!(
        "ERR the arguments of this command are too long for one record: at most {} bytes together",
        limits::WRITE_ARGUMENTS_BYTES_MAX
    ))
}

#[cfg(test)]
mod tests {
    use carousel_protocol::command_table::lookup;
    use carousel_protocol::resp::{ArgRange, Argv, Version};

    use super::*;
    use crate::command::Caller;
    use crate::testing::{NOW, lone_shard, run};

    const NO_ROOM: &str = "MISCONF no room";

    /// What `SET key v` answers where the log has no room, on a slot that is served so.
    fn set_without_room(serve: Serve) -> Result<CommitWait, Refusal> {
        let mut shard = lone_shard();
        let slot = carousel_protocol::key_slot(b"key");
        let index = shard.slots.index(slot);
        shard.slots.set_serve(index, serve);
        let set = crate::testing::request("SET key v");
        let request = set.request(slot, Version::Resp2);
        let mut out = Vec::new();
        let result = shard.execute(NOW, request, &mut out, |bytes| {
            assert!(bytes > 7, "room for its arguments");
            Err(NO_ROOM)
        });
        assert!(out.is_empty() && shard.tables.keys_of(slot) == 0, "nothing was executed");
        result
    }

    #[test]
    fn a_write_finds_the_log_full_only_where_it_would_be_executed() {
        assert_eq!(set_without_room(Serve::Leading), Err(Refusal::NoStorage(NO_ROOM.into())));
        let redirected = set_without_room(Serve::Elsewhere).unwrap_err().into_text();
        assert!(redirected.starts_with("CLUSTERDOWN"), "{redirected}");
        assert!(matches!(set_without_room(Serve::LeadingReadOnly), Err(Refusal::Park(_))));
    }

    #[test]
    fn a_reply_that_is_too_long_ends_or_does_not_begin() {
        let mut shard = lone_shard();
        shard.rules.reply_bytes_max = 1000;
        ["SADD s a", "HSET h a b", "ZADD z 1 a"].into_iter().for_each(|line| drop(run(&mut shard, line)));
        for line in ["SRANDMEMBER s -150", "HRANDFIELD h -150 WITHVALUES", "ZRANDMEMBER z -150 WITHSCORES"] {
            let reply = run(&mut shard, line);
            assert!(reply.starts_with('*') && reply.matches('$').count() < 150, "{line}: {reply}");
            // There is no need to make that.
            let endless = line.replace("150", "4611686018427387903");
            assert!(run(&mut shard, &endless).starts_with("-ERR value is out of range"), "{endless}");
        }
    }

    #[test]
    fn keys_expire_as_fast_as_they_are_written() {
        const PER_TICK: u64 = 500;
        const LIVE_TICKS: u64 = 20;
        let mut shard = lone_shard();
        let mut effects = carousel_commands::EffectSink::new();
        for tick in 0..4 * LIVE_TICKS {
            let now = Now { unix_ms: tick, ..NOW };
            for i in 0..PER_TICK {
                let key = (tick * PER_TICK + i).to_string();
                let slot = carousel_protocol::key_slot(key.as_bytes());
                let at = shard.tables.key_at(slot, Database::MAIN, key.as_bytes());
                shard.tables.set(at, key.as_bytes(), b"v", Some(tick + LIVE_TICKS), &mut effects);
            }
            while shard.expire(now, limits::EXPIRE_KEYS_PER_STEP) {}
            let keys = shard.tables.keys_total() as u64;
            assert!(keys <= PER_TICK * LIVE_TICKS * 5 / 4, "{keys} keys at tick {tick}");
        }
    }

    /// What an MSET answers of so many pairs with a value of 64 MiB, and so many short ones.
    fn mset_of(long: usize, short: usize) -> String {
        let mut shard = lone_shard();
        // Many times the same 64 MiB: what counts is what a record would have to hold.
        let buffer = [&b"MSETk"[..], &vec![0; LONG]].concat();
        let range = |start, end| ArgRange { start, end };
        let pairs = std::iter::repeat_n([range(4, 5), range(5, 5 + LONG as u32)], long)
            .chain(std::iter::repeat_n([range(4, 5); 2], short));
        let ranges: Vec<_> = std::iter::once(range(0, 4)).chain(pairs.flatten()).collect();
        let spec = lookup(b"MSET").unwrap();
        let slot = carousel_protocol::key_slot(b"k");
        let caller = Caller::internal(Database::MAIN, Version::Resp2);
        let request = caller.request(spec, slot, Argv::new(&buffer, &ranges));
        let mut out = Vec::new();
        let refused = shard.execute(NOW, request, &mut out, |_| Ok(())).unwrap_err().into_text();
        assert!(out.is_empty() && shard.tables.keys_of(slot) == 0, "nothing was executed");
        refused.into()
    }

    const LONG: usize = 64 << 20;

    #[test]
    fn arguments_that_no_record_could_hold_are_refused() {
        let long = limits::WRITE_ARGUMENTS_BYTES_MAX / LONG;
        for refused in [mset_of(long + 1, 0), mset_of(long, 1 << 20)] {
            assert!(refused.starts_with("ERR the arguments of this command are too long"), "{refused}");
        }
    }
}
