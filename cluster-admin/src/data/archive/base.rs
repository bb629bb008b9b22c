//! Makes a new base from the files, so that the cluster is not read again.

use anyhow::{Context as _, Result};
use carousel_commands::{EffectsBuf, effects_as};
use carousel_protocol::{Database, SlotId};
use carousel_store::KeyRef;

use super::directory::{Directory, Kind};
use super::file::Writer;
use crate::data::backup::snapshot::Replayer;
use crate::data::capture::{Collected, Moment, Sink as _};
use crate::data::storage::partial::Partial;

/// Effects are written in pieces of about this size.
const PIECE_BYTES: usize = 256 << 10;

/// A base that is being written.
pub(super) struct NewBase {
    file: Partial,
    pub(super) writer: Writer,
}

impl NewBase {
    pub(super) fn create(directory: &Directory, number: u64) -> Result<Self> {
        let path = directory.file(number, Kind::Base);
        let file = Partial::create(&path)?;
        let writer = Writer::new(
            file.file().try_clone().with_context(|| file.cannot_write())?,
            &path,
            &directory.start(number),
        )?;
        Ok(Self { file, writer })
    }

    /// Its changes lead to this moment.
    pub(super) fn publish(mut self, moment: &Moment) -> Result<()> {
        self.writer.add_moment(moment)?;
        self.writer.finish()?;
        self.file.publish()
    }
}

/// Writes the base `number` from the earlier base `from` and the segments between.
pub(super) fn merge(directory: &Directory, from: u64, number: u64) -> Result<()> {
    let mut slots = Collected::new(&directory.path);
    let moment = directory.replay(from, (number, directory.time_of(number)?), &mut slots)?.moment;
    write(NewBase::create(directory, number)?, &slots, &moment)
}

/// Fills a base with the keys that these changes leave.
pub(super) fn write(mut base: NewBase, slots: &Collected, moment: &Moment) -> Result<()> {
    let mut replayer = Replayer::new(slots);
    for slot in SlotId::all() {
        replayer.replay(slot, |tables| {
            let mut piece = EffectsBuf::default();
            let mut written = Ok(());
            let reserved = (Database::RESERVED, tables.table(slot, Database::RESERVED));
            for (database, table) in tables.tables_of(slot).chain([reserved]) {
                for entry in table.iter().map(KeyRef::expect_plain) {
                    effects_as(entry, entry.key(), tables.hasher(), PIECE_BYTES, &mut |effect| {
                        piece.push(database, &effect);
                        if piece.len_bytes() >= PIECE_BYTES {
                            let full = piece.take();
                            written = std::mem::replace(&mut written, Ok(()))
                                .and_then(|()| base.writer.push(slot, &full));
                        }
                    });
                }
            }
            written.and_then(|()| base.writer.push(slot, &piece.take()))
        })?;
    }
    base.publish(moment)
}
