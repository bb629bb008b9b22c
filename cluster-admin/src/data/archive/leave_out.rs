//! Keeps the changes of some databases out of an archive.

use anyhow::{Result, bail};
use carousel_commands::{Effect, EffectIter, EffectsBuf};
use carousel_protocol::{Database, SlotId};

use crate::data::capture::Sink;

/// Keys have come from a database that is left out. The archive lacks their values, so it must copy the cluster again.
#[derive(Debug, thiserror::Error)]
#[error("MOVE or SWAPDB has brought keys from a database that is left out")]
pub(super) struct Crossing;

/// What a restore says of the databases that an archive lacks.
pub(super) fn notes(left_out: &[u16]) -> impl Iterator<Item = String> {
    left_out.iter().map(|number| format!("the archive leaves out database {number}"))
}

/// Passes on the changes of all other databases.
pub(super) struct Without<'a> {
    pub(super) databases: &'a [u16],
    pub(super) sink: &'a mut dyn Sink,
}

impl Sink for Without<'_> {
    fn reset(&mut self, slot: SlotId) -> Result<()> {
        self.sink.reset(slot)
    }

    fn push(&mut self, slot: SlotId, effects: &[u8]) -> Result<()> {
        if self.databases.is_empty() {
            return self.sink.push(slot, effects);
        }
        let is_kept = |database: Database| !self.databases.contains(&database.get());
        let mut kept = EffectsBuf::default();
        for effect in EffectIter::new(effects) {
            let (database, effect) = effect?;
            match effect {
                Effect::Swap { with } if is_kept(with) != is_kept(database) => bail!(Crossing),
                Effect::Rename { database: to, .. } if is_kept(to) && !is_kept(database) => bail!(Crossing),
                _ if !is_kept(database) => {}
                Effect::Rename { key, database: to, .. } if !is_kept(to) => {
                    kept.push(database, &Effect::Delete { key })
                }
                _ => kept.push(database, &effect),
            }
        }
        self.sink.push(slot, &kept.take())
    }
}
