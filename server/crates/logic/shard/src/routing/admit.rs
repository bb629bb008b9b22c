//! Whether a request may execute now, as far as each part is concerned.

use carousel_cluster::config::DatabaseModes;
use carousel_commands::Now;
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::Argv;
use carousel_protocol::{Database, SlotId};

use crate::databases::admit_by_mode;
use crate::refusal::TRY_AGAIN;
use crate::route::NO_REPLICAS;
use crate::slot::Serve;
use crate::{Refusal, Request, Shard};

/// The error for a write to a standby.
pub(crate) const READ_ONLY: &str =
    "READONLY You can't write against a standby. Promote it with 'cluster-admin standby --promote'.";
/// What requests on the slots of a transaction in doubt are answered.
pub(crate) const IN_DOUBT: &str = "MISCONF A transaction that holds the slot could not be written to the log of every shard, \
                                   see the server's log. Nothing was executed.";
const REPLICAS_FULL: &str = "MISCONF Errors writing to the log: no space left on the disks of the slot's replicas. Writes are \
                             refused until there is room again; nothing was changed.";

impl Shard {
    /// May a request that writes, or not, execute on the slot now? Hot: a few comparisons when it may.
    #[inline]
    pub fn admit(&self, slot: SlotId, write: bool) -> Result<(), Refusal> {
        self.admit_slot(slot, write)?;
        let may_be_stopped = match write {
            true => self.cut.is_closed() || self.tables.has_coordination(),
            false => self.cut.flushes.is_closed(),
        };
        if may_be_stopped { self.admit_unless_stopped(slot, write) } else { Ok(()) }
    }

    #[inline(never)]
    fn admit_unless_stopped(&self, slot: SlotId, write: bool) -> Result<(), Refusal> {
        if write {
            self.admit_unless_standby(slot)?;
        }
        self.admit_during_cut()
    }

    pub(crate) fn admit_unless_standby(&self, slot: SlotId) -> Result<(), Refusal> {
        if self.tables.is_standby(slot) { Err(Refusal::NoStorage(READ_ONLY.into())) } else { Ok(()) }
    }

    /// As [`Self::admit`], without regard to cuts and standbys.
    #[inline]
    pub(crate) fn admit_slot(&self, slot: SlotId, write: bool) -> Result<(), Refusal> {
        match self.serve(slot) {
            Serve::Leading if !self.config.lease.has_expired => Ok(()),
            other => self.admit_slowly(slot, write, other),
        }
    }

    #[cold]
    fn admit_slowly(&self, slot: SlotId, write: bool, serve: Serve) -> Result<(), Refusal> {
        match serve {
            Serve::Locked if self.locks.is_acting_on(&self.slots, slot) => Ok(()),
            _ if self.config.refusals.of_data.is_some() => Err(self.config.moved(slot)),
            Serve::Leading => self.slots.admit_by_lease(&self.config, slot),
            Serve::LeadingReadOnly if !write => self.slots.admit_by_lease(&self.config, slot),
            // The slot is being copied, and its writers have to wait for the copy.
            Serve::LeadingReadOnly if self.slots.is_throttled(&self.config, slot) => Err(Refusal::Locked),
            Serve::LeadingReadOnly => Err(Refusal::Park(NO_REPLICAS.into())),
            Serve::Waiting | Serve::Deposed => Err(Refusal::Park(TRY_AGAIN.into())),
            Serve::Locked if self.locks.is_in_doubt(&self.slots, slot) => {
                Err(Refusal::NoStorage(IN_DOUBT.into()))
            }
            Serve::Locked => Err(Refusal::Locked),
            Serve::Frozen => Err(self.config.ask(&self.slots, slot)),
            Serve::Elsewhere => Err(self.config.moved(slot)),
        }
    }

    /// Refuses a request about all slots while the node serves no data, unless its transaction has begun.
    pub(crate) fn admit_data(&self) -> Result<(), Refusal> {
        match &self.config.refusals.of_data {
            Some(error) if !self.locks.is_acting() => Err(Refusal::Unavailable(error.to_string())),
            _ => Ok(()),
        }
    }

    /// Admits a request whose sender has taken its database for this.
    ///
    /// # Errors
    /// The database has another mode, or it is being changed and the request writes.
    #[inline]
    pub fn admit_database(&self, database: Database, writes: bool) -> Result<(), Refusal> {
        if !self.tables.modes.are_all_sharded() || !database.is_sharded() {
            admit_by_mode(&self.config, database, writes)
        } else {
            Ok(())
        }
    }

    /// Admits a write that may add data, as far as the disks of the slot's replicas go.
    ///
    /// # Errors
    /// Too few of them have space.
    #[inline]
    pub fn admit_by_replica_logs(&self, slot: SlotId) -> Result<(), Refusal> {
        match self.primary.needs_full_log(&self.config, &self.slots, slot) {
            true => Err(Refusal::of_log(REPLICAS_FULL)),
            false => Ok(()),
        }
    }

    /// Admits a write as far as the work goes that follows writes: the indexes, and the copy of a change of mode. Without a request,
    /// it may be to any key.
    ///
    /// # Errors
    /// It must wait.
    #[inline]
    pub fn admit_by_backlogs(&mut self, request: Option<&Request<'_>>) -> Result<(), Refusal> {
        if self.copying.is_behind() && self.may_serve_blocked() {
            return Err(Refusal::Locked);
        }
        self.admit_by_indexes(request)
    }

    /// The part of [`Self::admit_by_backlogs`] that is about the indexes.
    #[inline]
    pub(crate) fn admit_by_indexes(&mut self, request: Option<&Request<'_>>) -> Result<(), Refusal> {
        let is_indexed = |it: &Request<'_>| {
            it.spec.key_indices(it.argv).any(|at| self.tables.is_observed(it.database, it.argv.get(at)))
        };
        if !self.index_lag.do_indexes_lag(&self.tables)
            || !self.may_serve_blocked()
            || !request.is_none_or(is_indexed)
        {
            return Ok(());
        }
        self.index_lag.note_wait(&mut self.turn);
        Err(Refusal::Locked)
    }

    /// Admits a command whose first key is in `slot`, as far as held keys are concerned.
    #[inline]
    pub(crate) fn admit_keys(
        &self,
        spec: &CommandSpec,
        (slot, database): (SlotId, Database),
        argv: Argv<'_>,
    ) -> Result<(), Refusal> {
        if self.tables.has_coordination() {
            self.participation.admit_keys_slowly(&self.tables, spec, (slot, database), argv)
        } else {
            Ok(())
        }
    }

    /// Admits a request that may use any key of the slot, as far as held keys are concerned.
    ///
    /// # Errors
    /// A transaction holds one of its keys.
    #[inline]
    pub fn admit_whole(&self, slot: SlotId) -> Result<(), Refusal> {
        self.participation.admit_whole(&self.tables, slot)
    }

    /// As [`Self::admit_whole`], for all slots that are served here.
    ///
    /// # Errors
    /// A transaction holds a key of one of them.
    pub fn admit_all_whole(&self) -> Result<(), Refusal> {
        self.participation.admit_all_whole(&self.slots, &self.tables)
    }

    /// Makes a request wait during a cut, unless its transaction has begun.
    #[inline]
    pub(crate) fn admit_during_cut(&self) -> Result<(), Refusal> {
        if self.cut.is_closed() && !self.locks.is_acting() && !self.is_collecting() {
            Err(Refusal::Locked)
        } else {
            Ok(())
        }
    }

    /// May a request execute now that is about all slots, whichever there are here?
    ///
    /// # Errors
    /// A transaction holds one of them, or the node serves no data.
    pub fn admit_to_all(&self) -> Result<(), Refusal> {
        self.admit_data()?;
        match self.locks.has_locks() && !self.locks.is_acting() {
            true if self.locks.has_doubts() => Err(Refusal::NoStorage(IN_DOUBT.into())),
            true => Err(Refusal::Locked),
            false => Ok(()),
        }
    }

    /// A command that changes all slots of the node, as FLUSHALL, must not pass over those that are just being handed
    /// over, and must not be held for want of replicas.
    pub(crate) fn admit_write_on_all(&self) -> Result<(), Refusal> {
        self.admit_during_cut()?;
        self.admit_write_on_all_slots()
    }

    /// As [`Self::admit_write_on_all`], without regard to cuts.
    pub(crate) fn admit_write_on_all_slots(&self) -> Result<(), Refusal> {
        self.tables
            .coordinated_slots()
            .into_iter()
            .try_for_each(|index| self.admit_unless_standby(self.slot_at(index)))?;
        for (slot, serve) in self.tables.slots().zip(self.slots.serve.iter()) {
            // Outside a cluster every slot is the node's, even while it does not serve them.
            let is_own = self.cluster().is_none() || self.slot(slot).lead().is_some();
            // Slots that are locked are so for the one who asks.
            if is_own && !matches!(serve, Serve::Leading | Serve::Locked) {
                return Err(match self.admit(slot, true) {
                    // The command has no slot to be redirected by.
                    _ if *serve == Serve::Frozen => Refusal::Park(TRY_AGAIN.into()),
                    Err(refusal) => refusal,
                    Ok(()) => continue,
                });
            }
        }
        Ok(())
    }

    /// Whether a flush of several shards would now remove all keys that this one answers for. `node_modes` are those of the node's map,
    /// by which requests wait during a pause.
    ///
    /// # Errors
    /// Some of its slots are on their way to it, or are not served at the moment. Or it lacks the map that has ended a pause.
    pub fn admit_flush(&self, now: Now, node_modes: &DatabaseModes) -> Result<(), Refusal> {
        self.flushes.admit_flush(&self.config, &self.slots, now)?;
        self.admit_unless_frozen(|database| !node_modes.is_frozen(database.get()))
    }

    /// Makes a request wait while a database that matters to it is frozen here.
    pub(crate) fn admit_unless_frozen(&self, matters: impl Fn(Database) -> bool) -> Result<(), Refusal> {
        let frozen = self.tables.modes.frozen().iter().copied().find(|database| matters(*database));
        frozen.map_or(Ok(()), |database| Err(Refusal::ModeChange(database)))
    }
}
