//! Executes the steps of a [relocation](crate::relocation) on a slot. Each makes at most one record.

use carousel_commands::{EffectIter, EffectSink, Now, Tables, relocation_mark};
use carousel_protocol::command_table::Flags;
use carousel_protocol::{Database, SlotId};

use crate::command::ReserveLog;
use crate::relocation::keys::Misplaced;
use crate::relocation::{Progress, Step, Task};
use crate::{Refusal, Shard};

/// Log space for a record, besides the effects on its keys.
const RECORD_LOG_BYTES: usize = 1024;

impl Shard {
    /// The slot has been admitted. `bytes_left` bounds the copies of all steps of one message.
    pub(crate) fn relocate(
        &mut self,
        now: Now,
        slot: SlotId,
        step: &Step,
        bytes_left: &mut usize,
        room: &ReserveLog<'_>,
    ) -> Result<Progress, Refusal> {
        let wanted = step.admit(self.cluster().map(|state| &**state))?;
        let misplaced = Misplaced { tables: &self.tables, slot, wanted };
        let mut progress = Progress::default();
        match &step.task {
            Task::Read { from, .. } if *bytes_left == 0 => progress.next = Some(from.clone()),
            Task::Read { from, budget } => {
                // A transaction that was prepared before the freeze may still write.
                self.admit_whole(slot)?;
                progress = misplaced.read(from, *budget);
                *bytes_left =
                    bytes_left.saturating_sub(progress.copies.iter().map(|(_, one)| one.len()).sum());
            }
            Task::Write { number, effects } => {
                self.admit_unless_standby(slot)?;
                self.admit_by_replica_logs(slot)?;
                self.make_room(now, room)?;
                self.admit_by_replicas(Flags::DENYOOM, slot)?;
                let bytes = RECORD_LOG_BYTES + effects.len() + self.config.log_bytes_left(true);
                room(self.turn_log_bytes() + bytes).map_err(Refusal::of_log)?;
                if self.relocated.record(slot, step.database, *number) {
                    apply(&mut self.tables, &mut self.effects, slot, step.database, effects);
                }
            }
            Task::Sweep { .. } if self.tables.table(slot, step.database).is_empty() => {}
            Task::Sweep { .. } if misplaced.is_whole_table() => {
                self.effects.adopt(slot, &relocation_mark(step.database));
                self.tables.clear(slot, step.database, &mut self.effects);
            }
            Task::Sweep { from, budget } => {
                let (effects, next) = misplaced.deletions(from, *budget);
                room(self.turn_log_bytes() + RECORD_LOG_BYTES + effects.len()).map_err(Refusal::of_log)?;
                apply(&mut self.tables, &mut self.effects, slot, step.database, &effects);
                progress.next = next;
            }
        }
        self.record_as_one();
        self.keep_memory_posted();
        Ok(progress)
    }
}

/// Applies and records effects as they are. They make no keyspace events and no versions, because to clients no key changes.
fn apply(tables: &mut Tables, sink: &mut EffectSink, slot: SlotId, database: Database, effects: &[u8]) {
    if effects.is_empty() {
        return;
    }
    sink.adopt(slot, &relocation_mark(database));
    sink.adopt(slot, effects);
    for (database, effect) in EffectIter::new(effects).map_while(Result::ok) {
        tables.apply(slot, database, &effect);
        sink.count(1);
    }
}
