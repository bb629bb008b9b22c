//! Brings a standby from one moment of its source to the next.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use carousel_client::Reply;
use carousel_commands::append_payload;
use carousel_protocol::SlotId;
use carousel_protocol::admin::Databases;
use carousel_protocol::feed::{Positions, Sources};
use carousel_protocol::mode_change::{ChangeLayout, FollowedLayout};
use carousel_protocol::prefixes::{DatabaseRules, Rules};

use super::Cluster;
use super::difference::Changes;
use super::slots::{Head, Note, Refusal, Slots};
use crate::connect::code::Code;
use crate::data::capture::{Capture, Collected, Moment, Purpose};
use crate::data::loader::Destination;

/// The nodes hold a batch in memory besides their keys. More changes take several batches, with no whole moment between.
const BATCH_BYTES_MAX: usize = 64 << 20;
/// Batches once the moment is broken anyway, and once such a batch has not fitted.
pub(super) const LATER_BATCH_BYTES: usize = 8 << 20;
const BATCH_BYTES_MIN: usize = 512 << 10;
const PART_BYTES_MAX: usize = 512 << 10;
/// Staged parts are sent when they have this many bytes.
const SENT_BYTES_MAX: usize = 4 << 20;
/// Nodes free deleted values in the background, so a full standby gets this many more attempts, each after a pause.
const FULL_RETRIES: u32 = 10;
const FULL_PAUSE: Duration = Duration::from_millis(300);

pub(super) const NEEDS_CLUSTER: &str = "the source has unsharded databases, so the standby must be a cluster: run `cluster-admin create` with its node";

/// Whether the standby is a node outside any cluster. A cluster of one node can have unsharded databases.
pub(super) async fn has_no_modes(standby: &Destination) -> Result<bool> {
    let is_refused = |reply: Reply| reply.as_error().map(Code::of) == Some(Code::NoCluster);
    Ok(standby.is_lone() && is_refused(standby.call(&[b"CAROUSEL", b"DATABASE"]).await?))
}

/// What [`Writer::apply`] has reached.
pub(super) enum Applied {
    Moment,
    /// All keys must be copied again, for this reason.
    NeedsCopy(&'static str),
}

/// The first block of the changes that is not applied yet.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// It is in [`Changes::shrinking`].
    is_shrinking: bool,
    slot: usize,
    block: usize,
}

/// The only process that changes a standby, until another one sets the fence.
pub(super) struct Writer {
    pub(super) slots: Slots,
    /// As it was last published.
    pub(super) note: Note,
    batch: u64,
    /// By slot, the last batch that has changed it.
    applied: Vec<u64>,
    /// The slots of the next batch with their numbers of parts, and its size.
    staged: BTreeMap<SlotId, u64>,
    staged_bytes: usize,
    /// The one that the standby's cluster has.
    layout: FollowedLayout,
    /// The prefixes in that layout.
    rules: DatabaseRules,
    /// It can take any layout of its source with its keys in place. A lone node cannot, nor can a user who may not run
    /// `CAROUSEL DATABASE`.
    takes_layouts: bool,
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
        let Databases { mode_change, databases, .. } = slots.destination.modes().await?;
        let mut rules = DatabaseRules::default();
        rules
            .rules
            .extend(databases.iter().filter_map(|one| Some((one.number, Rules::of(one.rule.as_ref()?)))));
        let mut writer = Self {
            rules,
            takes_layouts: !databases.is_empty(),
            slots,
            note,
            batch: head.fence,
            applied: applied.into_iter().map(Option::unwrap_or_default).collect(),
            staged: BTreeMap::new(),
            staged_bytes: 0,
            // A change of the standby's own differs from every layout of the source.
            layout: FollowedLayout {
                homes: own.homes.clone(),
                change: mode_change.map(|_| ChangeLayout::default()),
            },
        };
        writer.follow_layout().await.map(|()| writer)
    }

    /// Gives the standby's cluster the layout of the note.
    async fn follow_layout(&mut self) -> Result<()> {
        if let Some(layout) = &self.note.layout {
            let json = serde_json::to_vec(layout)?;
            let rules = serde_json::to_vec(&self.note.rules)?;
            self.call("the source's database modes", &[b"CAROUSEL", b"DATABASE", b"FOLLOW", &json, &rules])
                .await?;
            self.rules.clone_from(&self.note.rules);
            self.layout = layout.clone();
        }
        Ok(())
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

    /// Reads the source from where the standby stands.
    ///
    /// # Errors
    /// As [`Capture::open`] and [`Capture::check`].
    pub(super) async fn capture(&self, source: &Cluster, purpose: Purpose) -> Result<Capture> {
        let mut capture = Capture::open(&source.target, purpose, self.after(), 0).await?;
        capture.held = Positions::from_text(&self.note.positions)
            .filter(Positions::has_all)
            .map(|all| (self.note.source.clone(), all));
        if !self.takes_layouts {
            capture.skip_mode_changes();
        }
        capture.check().await?;
        Ok(capture)
    }

    /// Applies what is staged, and stores [`Self::note`].
    pub(super) async fn commit(&mut self) -> Result<()> {
        self.slots.send().await?;
        self.batch += 1;
        self.staged.keys().for_each(|slot| self.applied[slot.index()] = self.batch);
        self.note.applied_sum = self.applied.iter().fold(0, |sum, one| sum.wrapping_add(*one));
        self.slots.publish(self.batch, &self.note).await?;
        self.staged_bytes = 0;
        let applied =
            self.slots.settle(std::mem::take(&mut self.staged).into_keys(), self.batch, self.batch).await?;
        if applied.iter().any(|applied| *applied != Some(self.batch)) {
            bail!(Refusal::Diverged);
        }
        Ok(())
    }

    /// Applies the changes that lead to a moment.
    pub(super) async fn apply(
        &mut self,
        read: Collected,
        moment: &Moment,
        (standby, source): (&Cluster, &Cluster),
    ) -> Result<Applied> {
        let definitions = &moment.definitions;
        if !self.takes_layouts && definitions.homes != self.layout.homes {
            // A lone node may have become a cluster meanwhile.
            if has_no_modes(&self.slots.destination).await? {
                bail!(NEEDS_CLUSTER);
            }
            self.takes_layouts = true;
        }
        if !self.apply_keys(read, moment, (standby, source)).await? {
            return Ok(Applied::NeedsCopy("the standby has no room for the changes beside its keys"));
        }
        if self.slots.destination.call(&[b"FUNCTION", b"DUMP"]).await?.as_bytes()
            != Some(&definitions.libraries)
        {
            self.call("the function libraries", &[b"FUNCTION", b"RESTORE", &definitions.libraries, b"FLUSH"])
                .await?;
        }
        self.slots.destination.set_indexes(&definitions.indexes, false).await?;
        Ok(Applied::Moment)
    }

    /// Uses smaller batches while the standby is out of memory. Returns false if only a copy of all slots can fit.
    async fn apply_keys(
        &mut self,
        read: Collected,
        moment: &Moment,
        (standby, source): (&Cluster, &Cluster),
    ) -> Result<bool> {
        let is_full_copy = SlotId::all().all(|slot| read.is_reset(slot));
        // Without positions, the standby has no keys of this source, or the operator has given them up.
        let mut may_empty = self.note.positions.is_empty();
        let changes = if may_empty {
            Changes::replacing(read)
        } else {
            Changes::in_place(read, &standby.target).await?
        };
        let mut next = Progress { is_shrinking: changes.shrinking.is_some(), ..Progress::default() };
        let mut bytes_max = BATCH_BYTES_MAX;
        let mut is_forced = false;
        let mut retries = 0;
        loop {
            let error = match self.stage_batch(&changes, next, bytes_max, is_forced).await {
                Ok(None) => return self.commit_towards(moment, Some(moment.unix_ms)).await.map(|()| true),
                Ok(Some(rest)) => {
                    self.commit_towards(moment, None).await?;
                    next = rest;
                    bytes_max = bytes_max.min(LATER_BATCH_BYTES);
                    is_forced &= rest.is_shrinking;
                    retries = 0;
                    continue;
                }
                Err(error) if error.downcast_ref() == Some(&Refusal::Full) => error,
                Err(error) => return Err(error),
            };
            self.drop_staged().await?;
            // A standby that is too small must not give up its moment for an attempt that will fail.
            if !standby.can_hold(source).await {
                return Err(error);
            } else if bytes_max > BATCH_BYTES_MIN {
                bytes_max = if bytes_max > LATER_BATCH_BYTES { LATER_BATCH_BYTES } else { BATCH_BYTES_MIN };
            } else if next.is_shrinking && !is_forced {
                is_forced = true;
            } else if std::mem::take(&mut may_empty) {
                // The old keys of the later slots and the new keys of the earlier ones may be more than the source ever had.
                for slot in SlotId::all()
                    .skip(next.slot + usize::from(next.block > 0))
                    .filter(|slot| changes.rest.is_reset(*slot))
                {
                    self.stage(slot, &[1], false).await?;
                }
                self.commit_towards(moment, None).await?;
                bytes_max = LATER_BATCH_BYTES;
            } else if retries < FULL_RETRIES {
                retries += 1;
                tokio::time::sleep(FULL_PAUSE).await;
            } else {
                return if is_full_copy { Err(error) } else { Ok(false) };
            }
        }
    }

    /// Stages about `bytes_max` of the changes. Returns where the rest begins. A forced batch has only shrinking changes,
    /// and the nodes take it even when they are full.
    async fn stage_batch(
        &mut self,
        changes: &Changes,
        from: Progress,
        bytes_max: usize,
        is_forced: bool,
    ) -> Result<Option<Progress>> {
        let rest = match &changes.shrinking {
            Some(shrinking) if from.is_shrinking => {
                match self.stage_slots(shrinking, from, bytes_max, is_forced).await? {
                    None if is_forced => Some(Progress::default()),
                    None => self.stage_slots(&changes.rest, Progress::default(), bytes_max, false).await?,
                    rest => rest,
                }
            }
            _ => self.stage_slots(&changes.rest, from, bytes_max, false).await?,
        };
        self.slots.send().await.map(|_| rest)
    }

    /// Adds changes to the batch until it has `bytes_max`. Returns where the rest of them begins.
    async fn stage_slots(
        &mut self,
        changes: &Collected,
        from: Progress,
        bytes_max: usize,
        is_forced: bool,
    ) -> Result<Option<Progress>> {
        let mut rest = None;
        for slot in SlotId::all().skip(from.slot) {
            let first = if slot.index() == from.slot { from.block } else { 0 };
            let mut share = vec![0];
            for (block, bytes) in (first..).zip(changes.blocks_from(slot, first)) {
                if self.staged_bytes + share.len() >= bytes_max {
                    rest = Some(Progress { slot: slot.index(), block, ..from });
                    break;
                }
                append_payload(&mut share, &bytes?);
            }
            share[0] =
                u8::from(changes.is_reset(slot) && first == 0 && rest.is_none_or(|rest| rest.block > 0));
            self.stage(slot, &share, is_forced).await?;
            if rest.is_some() {
                break;
            }
        }
        Ok(rest)
    }

    async fn drop_staged(&mut self) -> Result<()> {
        (self.batch, self.staged_bytes) = (self.batch + 1, 0);
        self.slots.settle(std::mem::take(&mut self.staged).into_keys(), 0, self.batch).await.map(drop)
    }

    /// Commits a batch of the changes that lead to a moment. Only the last one has its time.
    async fn commit_towards(&mut self, moment: &Moment, moment_ms: Option<u64>) -> Result<()> {
        let source = moment.source.clone();
        let positions = moment.positions.to_text();
        self.note = Note { source, positions, moment_ms, stopped: None, ..std::mem::take(&mut self.note) };
        let layout =
            FollowedLayout { homes: moment.definitions.homes.clone(), change: moment.change.clone() };
        let rules = &moment.definitions.rules;
        if moment_ms.is_none() || layout == self.layout && self.rules == *rules {
            return self.commit().await;
        }
        self.note.layout = Some(layout);
        self.note.rules = rules.clone();
        self.call("the source's database modes", &[b"CAROUSEL", b"DATABASE", b"PAUSE"]).await?;
        self.commit().await?;
        self.follow_layout().await
    }

    /// `share` begins with whether the slot is emptied first. If the batch has the slot already, the effects are appended.
    async fn stage(&mut self, slot: SlotId, share: &[u8], is_forced: bool) -> Result<()> {
        if share == [0] {
            return Ok(());
        }
        let share = if self.staged.contains_key(&slot) { &share[1..] } else { share };
        for part in share.chunks(PART_BYTES_MAX) {
            let parts = self.staged.entry(slot).or_default();
            self.slots.stage(slot, [self.batch + 1, self.applied[slot.index()], *parts], part, is_forced);
            *parts += 1;
            let before = self.staged_bytes;
            self.staged_bytes += part.len();
            if self.staged_bytes / SENT_BYTES_MAX > before / SENT_BYTES_MAX {
                self.slots.send().await?;
            }
        }
        Ok(())
    }

    async fn call(&self, what: &str, args: &[&[u8]]) -> Result<()> {
        match self.slots.destination.call(args).await? {
            Reply::Error(text) => bail!("the standby refuses {what}: {text}"),
            _ => Ok(()),
        }
    }
}
