//! What `restore --check` says of an archive: the times that can be restored, the flushes among them, and the faults.

use std::collections::BTreeSet;

use anyhow::Result;
use carousel_commands::{Effect, EffectIter};
use carousel_protocol::{Database, SlotId};
use serde::Serialize;

use crate::data::capture::Sink;
use crate::{Format, Verdict, human, time};

/// Moments that are further apart begin a new range.
pub(super) const GAP_MS: u64 = 5000;
/// The text names so many flushes, the latest ones.
const FLUSHES_SHOWN: usize = 20;

#[derive(Default, Serialize)]
pub(super) struct Range {
    pub(super) from_ms: u64,
    pub(super) to_ms: u64,
    from: String,
    to: String,
    moments: u64,
}

/// The ends of an archive.
#[derive(Serialize)]
pub struct Span {
    /// The time of its first moment.
    pub from_ms: u64,
    /// The time of its last moment.
    pub to_ms: u64,
}

#[derive(Serialize)]
pub(super) struct Flush {
    /// The last moment before it.
    pub(super) after_ms: u64,
    after: String,
    pub(super) databases: BTreeSet<u16>,
}

/// Collects the databases that some changes flush.
#[derive(Default)]
pub(super) struct FlushFinder(pub(super) BTreeSet<u16>);

#[derive(Default, Serialize)]
pub struct Coverage {
    directory: String,
    pub(super) source: Option<String>,
    pub(super) bytes: u64,
    pub(super) covered: Vec<Range>,
    pub(super) flushes: Vec<Flush>,
    pub(super) faults: Vec<String>,
    pub(super) notes: Vec<String>,
    /// Some changes are encrypted, and no key was given.
    pub(super) has_unread_changes: bool,
    /// Takes the changes before the next moment.
    #[serde(skip)]
    pub(super) flush_finder: FlushFinder,
}

impl Sink for FlushFinder {
    fn reset(&mut self, _: SlotId) -> Result<()> {
        Ok(())
    }

    fn push(&mut self, _: SlotId, effects: &[u8]) -> Result<()> {
        for (database, effect) in EffectIter::new(effects).map_while(Result::ok) {
            if matches!(effect, Effect::Clear) && database != Database::RESERVED {
                self.0.insert(database.get());
            }
        }
        Ok(())
    }
}

impl Coverage {
    pub(super) fn new(directory: String, bytes: u64) -> Self {
        Self { directory, bytes, ..Self::default() }
    }

    /// Adds the next moment that can be restored.
    pub(super) fn cover(&mut self, unix_ms: u64) {
        let databases = std::mem::take(&mut self.flush_finder.0);
        if let Some(last) = self.covered.last().filter(|_| !databases.is_empty()) {
            self.flushes.push(Flush { after_ms: last.to_ms, after: time::show(last.to_ms), databases });
        }
        match self.covered.last_mut().filter(|last| (last.to_ms..=last.to_ms + GAP_MS).contains(&unix_ms)) {
            Some(last) => {
                last.moments += u64::from(unix_ms > last.to_ms);
                last.to_ms = unix_ms;
            }
            None => {
                self.covered.push(Range { from_ms: unix_ms, to_ms: unix_ms, moments: 1, ..Range::default() })
            }
        }
    }

    /// Prints it. The verdict is bad if a file is.
    pub fn report(mut self, format: Format) -> Result<Verdict> {
        for range in &mut self.covered {
            range.from = time::show(range.from_ms);
            range.to = time::show(range.to_ms);
        }
        let covers = if self.covered.is_empty() { "no time" } else { "these times:" };
        format.text(format!(
            "{} is an archive of {}, and covers {covers}",
            self.directory,
            human::bytes(self.bytes)
        ));
        for Range { from, to, moments, .. } in &self.covered {
            format.text(format!("  {from} to {to}, {}", human::plural(*moments, "moment")));
        }
        let hidden = self.flushes.len().saturating_sub(FLUSHES_SHOWN);
        if hidden > 0 {
            format.text(format!("earlier flushes, which --json lists: {}", human::count(hidden as u64)));
        }
        for Flush { after, databases, .. } in &self.flushes[hidden..] {
            let numbers = Vec::from_iter(databases.iter().map(u16::to_string)).join(", ");
            format.text(format!("a flush of database {numbers}: to undo it, restore --to {after}"));
        }
        if self.has_unread_changes {
            self.notes.push(
                "it is encrypted. With --identity, the check also reads its changes and lists its flushes"
                    .into(),
            );
        }
        format.notes(&self.notes);
        self.faults.iter().for_each(|fault| format.text(format!("DAMAGED: {fault}")));
        format.json(&self)?;
        Ok(if self.faults.is_empty() { Verdict::Good } else { Verdict::Bad })
    }
}
