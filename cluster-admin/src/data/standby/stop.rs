//! Makes a source refuse writes, for a switch that loses nothing.
//!
//! A stopped cluster is a standby of itself, so `standby --promote` opens it again.

use anyhow::{Context as _, Result, ensure};

use super::Cluster;
use super::slots::{Note, Slots};
use crate::data::loader::{Destination, unix_ms};

/// A source that may be stopped.
pub(in crate::data) struct Stopper {
    slots: Slots,
    id: String,
}

impl Stopper {
    /// Checks the user's permissions, and that the writes are the source's own. Changes nothing.
    pub async fn prepare(source: &Cluster) -> Result<Self> {
        let mut slots = Slots::new(&Destination::connect(&source.target).await?);
        let id = source.sources.id.clone();
        ensure!(
            slots.head().await?.note.is_none_or(|own| own.is_promoted || own.source == id),
            "the source is itself a standby, so its writes come from elsewhere and cannot be stopped there. Switch to it first"
        );
        Ok(Self { slots, id })
    }

    /// Returns the number of the batch that has stopped the source.
    pub async fn stop(&mut self) -> Result<u64> {
        let head = self.slots.head().await?;
        if head.note.as_ref().is_none_or(|note| note.is_promoted) {
            let head = self.slots.fence(&head).await?.context("another process changes the source")?;
            let note = Note { source: self.id.clone(), moment_ms: Some(unix_ms()), ..Note::default() };
            self.slots.publish(head.fence + 1, &note).await?;
        }
        self.slots.close().await?;
        Ok(self.slots.head().await?.published)
    }

    /// Fails unless every slot has refused writes since that batch.
    pub async fn confirm(&mut self, batch: u64) -> Result<()> {
        let is_closed = self.slots.head().await?.published == batch && self.slots.is_closed().await?;
        ensure!(is_closed, "the source takes writes again");
        Ok(())
    }
}

/// Whether a switch has stopped this cluster.
pub(in crate::data) async fn is_stopped(cluster: &Cluster) -> Result<bool> {
    let head = Slots::new(&Destination::connect(&cluster.target).await?).head().await?;
    Ok(head.note.is_some_and(|own| !own.is_promoted && own.source == cluster.sources.id))
}
