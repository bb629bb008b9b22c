//! Executes the steps of a [change of mode](crate::mode_change).

use std::collections::BTreeSet;

use carousel_cluster::config::{ChangeStage, ModeChange};
use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{
    Effect, EffectIter, EffectsBuf, Now, Tracking, owner_of_item, prepare_for_items, relocation_mark,
    store_stray_count,
};
use carousel_protocol::prefixes::Rules;
use carousel_protocol::{Database, SlotId};

use crate::blob::Blob;
use crate::command::ReserveLog;
use crate::distributed::stored::{REQUESTS, stored};
use crate::mode_change::source::Source;
use crate::mode_change::table_steps::{deletions, measure};
use crate::mode_change::{Cursor, Progress, Reading, Step, Task, USAGE_DATA, disturbed};
use crate::view::Upkeep;
use crate::{Refusal, Shard};

/// Log space for a record, besides the effects on its keys.
const RECORD_LOG_BYTES: usize = 1024;

const NO_MEMORY: &str = "ERR a node's memory has run short";

impl Upkeep<'_> {
    /// Lets writes go on that wait for a driver which no longer reads; to be called on each tick.
    pub fn tick_mode_change(&mut self, now: Now) {
        self.0.turn.news |= self.0.copying.source.as_mut().is_some_and(|source| source.tick(now.mono_ns));
    }
}

impl Shard {
    /// The slot has been admitted.
    pub(crate) fn step_of_mode_change(
        &mut self,
        now: Now,
        slot: SlotId,
        step: &Step,
        room: &ReserveLog<'_>,
    ) -> Result<Progress, Refusal> {
        let state = self.cluster().cloned();
        step.admit(state.as_deref())?;
        let change =
            || state.as_ref().and_then(|state| state.databases.change.as_ref()).ok_or_else(disturbed);
        let progress = match &step.task {
            &Task::Measure { database, tags_of, from } => {
                measure(&self.tables, slot, (database, Rules::default()), tags_of, from)
            }
            &Task::MeasureMoving { database, tags_of, from, rules } => {
                measure(&self.tables, slot, (database, rules), tags_of, from)
            }
            Task::Read { number, slots, reading } => {
                if *number == 1 && self.copying.source.is_none() {
                    self.reset_lossy_sources(now, slots)?;
                    self.copying.source = Some(Box::new(Source::new(change()?.divisions(), slots)));
                }
                // After a pause has been given up, no switch follows this read.
                let is_last = *reading == Reading::Last && change()?.stage == ChangeStage::Frozen;
                self.read_piece(now, *number, is_last)?
            }
            Task::Write { number, copies } => {
                self.admit_copies(slot, copies, change()?.options.may_evict, room)?;
                if self.copying.record_write(slot, *number) {
                    copies
                        .iter()
                        .for_each(|(database, effects)| self.write_copies(now, slot, *database, effects));
                }
                self.count_copies(slot, copies, change()?)
            }
            &Task::Sweep { from } => Progress::Swept(self.sweep_strays(slot, from, room)?),
        };
        self.keep_memory_posted();
        Ok(progress)
    }

    /// A session whose grant may have been lost must end before it could move to a slot that has lost nothing.
    fn reset_lossy_sources(&mut self, now: Now, slots: &[SlotId]) -> Result<(), Refusal> {
        for &slot in slots {
            if !self.tables.local_slots().has(slot) {
                return Err(disturbed());
            }
            if !self.tables.table(slot, Database::RESERVED).is_empty() {
                self.admit_slot(slot, true)?;
                self.reset_in_own_record(now, slot);
            }
        }
        Ok(())
    }

    fn reset_in_own_record(&mut self, now: Now, slot: SlotId) {
        self.close_revisions();
        self.reset_if_lossy(now, slot);
        self.record_as_one();
        self.sessions.change_timers(&mut self.tables, now);
    }

    fn read_piece(&mut self, now: Now, number: u64, is_last: bool) -> Result<Progress, Refusal> {
        let source = self.copying.source.as_ref().ok_or_else(disturbed)?;
        if let Some(answer) = source.repeated(number)? {
            return Ok(answer);
        }
        if is_last && !is_planted(Bug::SwitchPastHeldKeys) {
            for slot in source.slots() {
                // A transaction that has begun before the freeze may still write, or store its reply in a session.
                self.admit_slot(slot, false).and_then(|()| self.admit_whole(slot))?;
                if stored(&self.tables, slot, REQUESTS).is_some() {
                    return Err(Refusal::Held);
                }
            }
        }
        let mut source = self.copying.source.take().expect("it was there");
        self.turn.news |= source.is_behind();
        self.tables.begin_command(now.unix_ms, false);
        let may_read = |slot| self.admit_slot(slot, false).is_ok();
        let with_usage = self.tables.tracking() != Tracking::Off;
        let answer = source.read(number, (&self.tables, with_usage), self.config.options.limits, may_read);
        self.copying.source = Some(source);
        Ok(answer)
    }

    fn admit_copies(
        &mut self,
        slot: SlotId,
        copies: &[(Database, Blob)],
        may_evict: bool,
        room: &ReserveLog<'_>,
    ) -> Result<(), Refusal> {
        self.admit_unless_standby(slot)?;
        self.admit_by_replica_logs(slot)?;
        self.admit_by_indexes(None)?;
        // What is left is for clients. A cache that may evict does so for the copies as for any write.
        if self.memory.is_out_of_memory()
            || self.memory.has_full_replica(&self.slots, slot)
            || self.memory.needs_room() && !may_evict
        {
            return Err(Refusal::Answer(NO_MEMORY.into()));
        }
        let bytes: usize = copies.iter().map(|(_, effects)| RECORD_LOG_BYTES + effects.len()).sum();
        room(self.turn_log_bytes() + bytes + self.config.log_bytes_left(true)).map_err(Refusal::of_log)
    }

    /// The answer to a write, also to a repeated one.
    fn count_copies(&self, slot: SlotId, copies: &[(Database, Blob)], change: &ModeChange) -> Progress {
        let copies = copies.iter().filter(|(database, _)| *database != USAGE_DATA);
        if change.rules.is_empty() {
            let keys_of = |&(database, _): &_| (database, self.tables.table(slot, database).len() as u64);
            return Progress::Written(copies.map(keys_of).collect());
        }
        let effects = copies.flat_map(|(_, effects)| EffectIter::new(effects).map_while(Result::ok));
        let sources: BTreeSet<_> = effects
            .filter_map(|(database, effect)| Some((database, self.source_of(database, &effect)?)))
            .collect();
        let strays_from = |(database, source)| {
            (database, source, self.copying.strays.get(&(database, slot, source)).copied().unwrap_or(0))
        };
        Progress::WrittenFrom(sources.into_iter().map(strays_from).collect())
    }

    /// The slot of the key whose copy an effect changes. `None` for coordination state.
    fn source_of(&self, database: Database, effect: &Effect<'_>) -> Option<SlotId> {
        Some(self.tables.modes.division_of(database)?.route(database).slot_of(effect.key()?))
    }

    fn write_copies(&mut self, now: Now, slot: SlotId, database: Database, effects: &[u8]) {
        if database == USAGE_DATA {
            self.tables.begin_command(now.unix_ms, false);
            return self.tables.import_usage(slot, effects);
        }
        self.reset_in_own_record(now, slot);
        let bytes_before = self.tables.used_bytes();
        let keys_before = self.tables.table(slot, database).len() as u64;
        self.effects.adopt(slot, &relocation_mark(database));
        if self.apply_silently(slot, effects) {
            prepare_for_items(&mut self.tables, &mut self.effects, now, slot);
        }
        if self
            .tables
            .modes
            .division_of(database)
            .is_some_and(|division| division.has_strays_among_keys_in(slot))
        {
            let keys = self.tables.table(slot, database).len() as u64;
            let count = (self.tables.stored_stray_count(slot, database) + keys).saturating_sub(keys_before);
            let mut counted = EffectsBuf::default();
            store_stray_count(database, count, &mut counted);
            self.apply_silently(slot, &counted.take());
        }
        self.record_change_of_size(slot, bytes_before);
    }

    fn sweep_strays(
        &mut self,
        slot: SlotId,
        from: Cursor,
        room: &ReserveLog<'_>,
    ) -> Result<Option<Cursor>, Refusal> {
        let change =
            self.cluster().and_then(|state| state.databases.change.as_ref()).ok_or_else(disturbed)?;
        let (mut all, next) = deletions(&self.tables, slot, &change.divisions(), from);
        all.retain(|_, effects| effects.len_bytes() > 0);
        if !all.is_empty() {
            self.admit_unless_standby(slot)?;
            let bytes: usize = all.values().map(|effects| RECORD_LOG_BYTES + effects.len_bytes()).sum();
            room(self.turn_log_bytes() + bytes).map_err(Refusal::of_log)?;
        }
        for (database, mut effects) in all {
            let bytes_before = self.tables.used_bytes();
            self.effects.adopt(slot, &relocation_mark(database));
            self.apply_silently(slot, &effects.take());
            self.record_change_of_size(slot, bytes_before);
        }
        Ok(next)
    }

    /// Applies effects as they are. They make no keyspace events and no versions, because to clients no key changes. Returns whether
    /// some are on coordination state that moves.
    fn apply_silently(&mut self, slot: SlotId, effects: &[u8]) -> bool {
        self.effects.adopt(slot, effects);
        let mut has_items = false;
        let change = self.cluster().and_then(|state| state.databases.change.as_ref());
        let counts_sources = change.is_some_and(|change| change.is_copying() && !change.rules.is_empty());
        for (database, effect) in EffectIter::new(effects).map_while(Result::ok) {
            has_items |= database == Database::RESERVED && effect.key().and_then(owner_of_item).is_some();
            let keys_before = self.tables.table(slot, database).len() as u64;
            self.tables.apply(slot, database, &effect);
            self.effects.count(1);
            if counts_sources && let Some(source) = self.source_of(database, &effect) {
                let strays = self.copying.strays.entry((database, slot, source)).or_default();
                *strays =
                    (*strays + self.tables.table(slot, database).len() as u64).saturating_sub(keys_before);
            }
        }
        has_items
    }

    fn record_change_of_size(&mut self, slot: SlotId, bytes_before: usize) {
        if self.memory.tracks_growth() {
            let bytes = self.tables.used_bytes() as i64 - bytes_before as i64;
            self.memory.note_growth(&self.slots, slot, self.slot(slot).last_seq.next(), bytes);
        }
        self.record_as_one();
    }
}
