//! The search indexes of the target.

use anyhow::Result;
use carousel_client::Reply;
use carousel_protocol::admin::StoredIndex;

use super::Destination;
use crate::connect::code::Code;

/// The target's error reply to a change of its indexes.
#[derive(Debug, thiserror::Error)]
#[error("the target refuses the search indexes: {0}")]
pub struct IndexesRefused(pub String);

impl Destination {
    /// The definitions of the indexes. A user who may not list them sees none.
    ///
    /// # Errors
    /// The target stays unreachable.
    pub async fn indexes(&self) -> Result<Vec<StoredIndex>> {
        let reply = self.call(&[b"CAROUSEL", b"INDEXES"]).await?;
        Ok(reply.as_bytes().and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default())
    }

    /// The error reply, if the user may not list the indexes.
    ///
    /// # Errors
    /// The target stays unreachable.
    pub async fn refusal_of_indexes(&self) -> Result<Option<String>> {
        let reply = self.call(&[b"CAROUSEL", b"INDEXES"]).await?;
        Ok(reply.as_error().filter(|text| Code::of(text) == Code::NoPerm).map(String::from))
    }

    /// Gives the target these search indexes. With `keeps_others`, those of other names stay.
    ///
    /// # Errors
    /// [`IndexesRefused`], or the target stays unreachable.
    pub async fn set_indexes(&self, wanted: &[StoredIndex], keeps_others: bool) -> Result<()> {
        let held = self.indexes().await?;
        let is_replaced = |old: &StoredIndex| {
            wanted.iter().any(|new| {
                new.database == old.database && new.names().any(|name| old.names().any(|other| other == name))
            })
        };
        let all: Vec<_> = held.iter().filter(|old| keeps_others && !is_replaced(old)).chain(wanted).collect();
        if !all.iter().copied().eq(&held)
            && let Reply::Error(text) =
                self.call(&[b"CAROUSEL", b"SETINDEXES", &serde_json::to_vec(&all)?]).await?
        {
            return Err(IndexesRefused(text).into());
        }
        Ok(())
    }
}
