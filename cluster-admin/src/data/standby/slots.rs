//! The requests `CAROUSEL STANDBY`, which the server's `feed::standby` explains.

use anyhow::{Context as _, Result, anyhow};
use carousel_client::Reply;
use carousel_protocol::SlotId;
use carousel_protocol::mode_change::FollowedLayout;
use carousel_protocol::prefixes::DatabaseRules;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use crate::data::loader::{Batch, Destination, Outcome, Pipeline};

/// The slot that has the head.
const HEAD_SLOT: SlotId = SlotId::new(0).unwrap();

/// Applications cannot write while all slots close or open, so those requests use several connections to each node.
const CONNECTIONS: usize = 16;

/// The refusals that a writer acts on.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("another process writes to this standby, or has promoted it")]
    Superseded,
    #[error("the standby has lost changes")]
    Diverged,
    #[error(
        "the standby is out of memory. Raise its maxmemory to that of the source plus 64 MiB. If the source compresses values, \
         count them at their full size"
    )]
    Full,
}

/// What a standby holds once its published batch is settled.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Note {
    pub(super) is_promoted: bool,
    /// The id of the source, and where it was.
    pub(super) source: String,
    pub(super) addresses: Vec<String>,
    /// `None` while it holds no whole moment.
    pub(super) moment_ms: Option<u64>,
    /// Where the source's feed goes on. Without a whole moment: the latest one that some slots have.
    pub(super) positions: String,
    /// The wrapping sum of the slots' last batches. It shows whether one has been lost.
    pub(super) applied_sum: u64,
    /// Why it has stopped following, until its next moment.
    #[serde(default)]
    pub(super) stopped: Option<String>,
    /// If it was promoted with all writes of its source: the batch that has stopped the source.
    #[serde(default)]
    pub(super) switched_at: Option<u64>,
    /// Where the keys of its last whole moment are. The standby's cluster is told after the batch, so the next writer repeats that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) layout: Option<FollowedLayout>,
    /// The prefixes in that layout.
    #[serde(default, skip_serializing_if = "DatabaseRules::is_empty")]
    pub(super) rules: DatabaseRules,
}

pub(super) struct Head {
    /// The number before the present writer's first batch.
    pub(super) fence: u64,
    pub(super) published: u64,
    /// `None` if the cluster has never been a standby.
    pub(super) note: Option<Note>,
}

/// The slots of a cluster.
pub(super) struct Slots {
    pub(super) destination: Destination,
    pipeline: Pipeline,
    queued: Batch,
}

impl Slots {
    pub(super) fn new(destination: &Destination) -> Self {
        Self {
            destination: destination.clone(),
            pipeline: Pipeline::new(destination),
            queued: Batch::default(),
        }
    }

    pub(super) async fn head(&mut self) -> Result<Head> {
        self.ask_head(&[b"HEAD"]).await
    }

    /// Supersedes all earlier writers, unless one has published since `seen`.
    pub(super) async fn fence(&mut self, seen: &Head) -> Result<Option<Head>> {
        let head = self.ask_head(&[b"FENCE", seen.published.to_string().as_bytes()]).await?;
        Ok(Some(head).filter(|head| head.published == seen.published))
    }

    async fn ask_head(&mut self, words: &[&[u8]]) -> Result<Head> {
        self.queue(HEAD_SLOT, words);
        let parse = |outcome: Outcome| {
            let Outcome::Reply(Reply::Array(items)) = outcome else { return None };
            let number = |at: usize| u64::try_from(items.get(at)?.as_integer()?).ok();
            let note = items.get(2)?.as_bytes()?;
            let note = if note.is_empty() { None } else { Some(serde_json::from_slice(note).ok()?) };
            Some(Head { fence: number(0)?, published: number(1)?, note })
        };
        self.send()
            .await?
            .pop()
            .and_then(parse)
            .context("this version does not understand the standby's state")
    }

    pub(super) async fn publish(&mut self, batch: u64, note: &Note) -> Result<()> {
        self.queue(HEAD_SLOT, &[b"PUBLISH", batch.to_string().as_bytes(), &serde_json::to_vec(note)?]);
        self.send().await.map(drop)
    }

    /// Makes all slots refuse writes.
    pub(super) async fn close(&mut self) -> Result<()> {
        self.send_to_each(SlotId::all(), &[b"CLOSE"]).await.map(drop)
    }

    /// Whether every slot refuses writes. Settling batch 0 changes no keys.
    pub(super) async fn is_closed(&self) -> Result<bool> {
        let outcomes = self.send_to_each(SlotId::all(), &[b"SETTLE", b"0", b"0"]).await?;
        Ok(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Reply(Reply::Integer(_)))))
    }

    /// Returns the outcomes in any order.
    async fn send_to_each(
        &self,
        slots: impl Iterator<Item = SlotId>,
        words: &[&[u8]],
    ) -> Result<Vec<Outcome>> {
        let mut senders: Vec<_> = (0..CONNECTIONS).map(|_| Self::new(&self.destination)).collect();
        slots.for_each(|slot| senders[slot.index() % CONNECTIONS].queue(slot, words));
        Ok(try_join_all(senders.iter_mut().map(Self::send)).await?.concat())
    }

    /// Makes all slots take writes. The head's slot is the last, because a `FLUSHALL` may delete the head from then on.
    pub(super) async fn open(&mut self) -> Result<()> {
        self.send_to_each(SlotId::all().filter(|slot| *slot != HEAD_SLOT), &[b"OPEN"]).await?;
        self.queue(HEAD_SLOT, &[b"OPEN"]);
        self.send().await.map(drop)
    }

    /// Applies the batch `published`, and ends those up to `floor`. Returns each slot's last batch, or `None` if it is open.
    pub(super) async fn settle(
        &mut self,
        slots: impl Iterator<Item = SlotId>,
        published: u64,
        floor: u64,
    ) -> Result<Vec<Option<u64>>> {
        let (published, floor) = (published.to_string(), floor.to_string());
        slots.for_each(|slot| self.queue(slot, &[b"SETTLE", published.as_bytes(), floor.as_bytes()]));
        let applied = |outcome| {
            if let Outcome::Reply(Reply::Integer(batch)) = outcome { Some(batch as u64) } else { None }
        };
        Ok(self.send().await?.into_iter().map(applied).collect())
    }

    /// Queues one part of a slot's share of a batch. `applied` is the slot's last batch. With `shrinks`, a full node takes it too.
    pub(super) fn stage(
        &mut self,
        slot: SlotId,
        [batch, applied, index]: [u64; 3],
        part: &[u8],
        shrinks: bool,
    ) {
        let [batch, applied, index] = [batch, applied, index].map(|number| number.to_string());
        let words = [b"STAGE", batch.as_bytes(), applied.as_bytes(), index.as_bytes(), part, b"SHRINKS"];
        self.queue(slot, &words[..5 + usize::from(shrinks)]);
    }

    fn queue(&mut self, slot: SlotId, words: &[&[u8]]) {
        self.queued.push_to_slot(
            0,
            slot,
            &[&[b"CAROUSEL", &b"STANDBY"[..], slot.to_string().as_bytes()], words].concat(),
        );
    }

    /// Sends what is queued. An error reply is an error.
    pub(super) async fn send(&mut self) -> Result<Vec<Outcome>> {
        let outcomes = self.pipeline.send(&std::mem::take(&mut self.queued)).await?;
        match outcomes.iter().find_map(Outcome::error) {
            None => Ok(outcomes),
            Some(text) if text.starts_with("SUPERSEDED") => Err(Refusal::Superseded.into()),
            Some(text) if text.starts_with("DIVERGED") => Err(Refusal::Diverged.into()),
            Some(text) if text.starts_with("OOM") => Err(anyhow!("{text}").context(Refusal::Full)),
            Some(text) => Err(anyhow!("a node refuses CAROUSEL STANDBY: {text}")),
        }
    }
}
