//! Brings a standby from one moment of its source to the next.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use carousel_client::Reply;
use carousel_commands::{Effect, EffectsBuf, append_payload};
use carousel_protocol::feed::{Positions, Sources};
use carousel_protocol::{Database, SlotId};

use super::slots::{Head, Note, Refusal, Slots};
use crate::capture::{Collected, Moment};
use crate::loader::Destination;

/// The nodes hold a batch in memory besides their keys. More changes take several batches, with no whole moment between.
const BATCH_BYTES_MAX: usize = 64 << 20;
const PART_BYTES_MAX: usize = 512 << 10;
/// Staged parts are sent when they have this many bytes.
const SENT_BYTES_MAX: usize = 4 << 20;

pub(super) const NEEDS_CLUSTER: &str = "the source has unsharded databases, so the standby must be a cluster: run `cluster-admin create` with its node";

/// Whether the standby is a node outside any cluster. A cluster of one node can have unsharded databases.
pub(super) async fn has_no_modes(standby: &Destination) -> Result<bool> {
    let is_refused = |reply: Reply| reply.as_error().is_some_and(|text| text.contains("in no cluster"));
    Ok(standby.is_lone() && is_refused(standby.call(&[b"CAROUSEL", b"DATABASE"]).await?))
}

/// The only process that changes a standby, until another one sets the fence.
pub(super) struct Writer {
    pub(super) slots: Slots,
    /// As it was last published.
    pub(super) note: Note,
    batch: u64,
    /// By slot, the last batch that has changed it.
    applied: Vec<u64>,
    /// The slots of the next batch, and its size.
    staged: Vec<SlotId>,
    staged_bytes: usize,
    homes: BTreeMap<u16, SlotId>,
}

impl Writer {
    /// Finishes the published batch of the writer before. `head` is from the fence, and `own` is what the standby says of itself.
    pub(super) async fn take_over(mut slots: Slots, head: Head, own: &Sources) -> Result<Self> {
        let mut note = head.note.unwrap_or_default();
        let applied = slots.settle(SlotId::all(), head.published, head.fence).await?;
        // A source that was stopped for a switch has its own keys.
        if note.source != own.id
            && applied.iter().try_fold(0_u64, |sum, one| Some(sum.wrapping_add((*one)?)))
                != Some(note.applied_sum)
        {
            note.moment_ms = None;
        }
        let (applied, homes) =
            (applied.into_iter().map(Option::unwrap_or_default).collect(), own.homes.clone());
        Ok(Self { slots, note, batch: head.fence, applied, staged: Vec::new(), staged_bytes: 0, homes })
    }

    /// Drops what a failed attempt has staged, and reads the note again.
    pub(super) async fn recover(self, own: &Sources) -> Result<Self> {
        let mut slots = Slots::new(&self.slots.destination);
        let seen = slots.head().await?;
        let head = slots.fence(&seen).await?.ok_or(Refusal::Superseded)?;
        Self::take_over(slots, head, own).await
    }

    /// Where the source's feed goes on, if the standby holds a moment.
    pub(super) fn after(&self) -> Option<(String, Positions)> {
        let positions = Positions::from_text(&self.note.positions)
            .filter(|all| all.has_all() && self.note.moment_ms.is_some());
        Some((self.note.source.clone(), positions?))
    }

    /// Applies what is staged, and stores [`Self::note`].
    pub(super) async fn commit(&mut self) -> Result<()> {
        self.slots.send().await?;
        self.batch += 1;
        self.staged.iter().for_each(|slot| self.applied[slot.index()] = self.batch);
        self.note.applied_sum = self.applied.iter().fold(0, |sum, one| sum.wrapping_add(*one));
        self.slots.publish(self.batch, &self.note).await?;
        self.staged_bytes = 0;
        let applied = self.slots.settle(self.staged.drain(..), self.batch, self.batch).await?;
        if applied.iter().any(|applied| *applied != Some(self.batch)) {
            bail!(Refusal::Diverged);
        }
        Ok(())
    }

    /// Applies the changes that lead to a moment. Returns false if all keys must be copied again instead.
    pub(super) async fn apply(&mut self, changes: &Collected, moment: &Moment) -> Result<bool> {
        let definitions = &moment.definitions;
        if definitions.homes != self.homes && !self.change_modes(&definitions.homes).await? {
            return Ok(false);
        }
        for slot in SlotId::all() {
            let mut share = vec![u8::from(changes.is_reset(slot))];
            for block in changes.blocks(slot) {
                if self.staged_bytes + share.len() >= BATCH_BYTES_MAX {
                    self.stage(slot, &std::mem::replace(&mut share, vec![0])).await?;
                    self.commit_part().await?;
                }
                append_payload(&mut share, &block?);
            }
            self.stage(slot, &share).await?;
        }
        (self.note.moment_ms, self.note.positions) = (Some(moment.unix_ms), moment.positions.to_text());
        self.commit().await?;
        if self.slots.destination.call(&[b"FUNCTION", b"DUMP"]).await?.as_bytes()
            != Some(&definitions.libraries)
        {
            self.call("the function libraries", &[b"FUNCTION", b"RESTORE", &definitions.libraries, b"FLUSH"])
                .await?;
        }
        self.slots.destination.set_indexes(&definitions.indexes, false).await?;
        Ok(true)
    }

    /// Commits a batch after which the standby holds no whole moment.
    async fn commit_part(&mut self) -> Result<()> {
        (self.note.moment_ms, self.note.positions) = (None, String::new());
        self.commit().await
    }

    /// `share` begins with whether the slot is emptied first.
    async fn stage(&mut self, slot: SlotId, share: &[u8]) -> Result<()> {
        if share == [0] {
            return Ok(());
        }
        self.staged.push(slot);
        for (index, part) in (0..).zip(share.chunks(PART_BYTES_MAX)) {
            self.slots.stage(slot, [self.batch + 1, self.applied[slot.index()], index], part);
            let before = self.staged_bytes;
            self.staged_bytes += part.len();
            if self.staged_bytes / SENT_BYTES_MAX > before / SENT_BYTES_MAX {
                self.slots.send().await?;
            }
        }
        Ok(())
    }

    /// Gives the databases the source's modes and slots. Returns false if one had to be emptied for that.
    async fn change_modes(&mut self, homes: &BTreeMap<u16, SlotId>) -> Result<bool> {
        if has_no_modes(&self.slots.destination).await? {
            bail!(NEEDS_CLUSTER);
        }
        let mut clear = EffectsBuf::default();
        for number in self
            .slots
            .destination
            .databases()
            .await?
            .into_keys()
            .filter_map(|number| u16::try_from(number).ok())
        {
            if let Some(database) =
                Database::new(number).filter(|_| homes.get(&number) != self.homes.get(&number))
            {
                clear.push(database, &Effect::Clear);
            }
        }
        let share = [vec![0], clear.take()].concat();
        for slot in SlotId::all() {
            self.stage(slot, &share).await?;
        }
        // Either fails if this writer is superseded.
        if share == [0] {
            self.commit().await?
        } else {
            self.commit_part().await?
        }
        let sharded =
            self.homes.keys().filter(|number| !homes.contains_key(number)).map(u16::to_string).collect();
        let unsharded = homes.iter().map(|(number, slot)| format!("{number}:{slot}")).collect();
        for (mode, words) in [("SHARD", sharded), ("UNSHARD", unsharded)] as [(&str, Vec<String>); 2] {
            let args = ["CAROUSEL", "DATABASE", mode].into_iter().chain(words.iter().map(String::as_str));
            if !words.is_empty() {
                self.call("the source's database modes", &args.map(str::as_bytes).collect::<Vec<_>>())
                    .await?;
            }
        }
        self.homes.clone_from(homes);
        Ok(share == [0])
    }

    async fn call(&self, what: &str, args: &[&[u8]]) -> Result<()> {
        match self.slots.destination.call(args).await? {
            Reply::Error(text) => bail!("the standby refuses {what}: {text}"),
            _ => Ok(()),
        }
    }
}
