//! Feeds the [`Sampler`](crate::Sampler).

use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::Argv;
use carousel_protocol::{Database, SlotId};

use super::Tables;
use crate::keyspace::sampler::KEYS_PER_REQUEST;

impl Tables {
    /// Counts a command on keys. `slot` is that of its first key.
    #[inline]
    pub fn count_command(&mut self, slot: SlotId, database: Database, spec: &CommandSpec, argv: Argv<'_>) {
        if self.sampler.count(slot) {
            self.sample_command(slot, database, spec, argv);
        }
    }

    #[cold]
    fn sample_command(&mut self, slot: SlotId, database: Database, spec: &CommandSpec, argv: Argv<'_>) {
        let (weight, roll) = self.sampler.draw();
        if spec.keys.is_one() && (1..argv.len()).contains(&(spec.keys.first as usize)) {
            return self.sampler.push(slot, database.plain(), argv.get(spec.keys.first as usize), weight);
        }
        let step = spec.key_indices(argv).count().div_ceil(KEYS_PER_REQUEST).max(1);
        for key in spec.key_indices(argv).skip(roll as usize % step).step_by(step).map(|at| argv.get(at)) {
            let slot = self.modes.slot_of(database, key);
            self.sampler.push(slot, database.plain(), key, weight.saturating_mul(step as u32));
        }
    }

    /// Counts a read of a key by a transaction that executes on another node. It does not say in which database.
    pub fn count_copy(&mut self, slot: SlotId, key: &[u8], now_ms: u64) {
        if self.sampler.count(slot) {
            let (weight, _) = self.sampler.draw();
            let has_key =
                |database: &Database| self.peek(self.key_at(slot, *database, key), key, now_ms).is_some();
            let database = self.tables_of(slot).map(|(database, _)| database).find(has_key);
            self.sampler.push(slot, database.unwrap_or(Database::MAIN), key, weight);
        }
    }
}
