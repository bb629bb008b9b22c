//! Lists the keys of one database of the target.

use anyhow::Result;
use carousel_client::Reply;
use carousel_protocol::{SlotId, key_slot};

use super::batch::Batch;
use super::pipeline::{Outcome, Pipeline};
use crate::connect::wire::scan_page;

/// A scan that returns every key that exists from its start to its end, also while slots move.
pub struct KeyScan {
    database: u64,
    /// `None` at the end.
    cursor: Option<Vec<u8>>,
    command: &'static [u8],
    /// Routes the requests. Without it, the cursor does.
    slot: Option<SlotId>,
}

impl KeyScan {
    /// A scan at its start.
    pub fn new(pipeline: &Pipeline, database: u64) -> Self {
        // A lone node may have its cluster commands switched off.
        let command: &[u8] = if pipeline.destination.is_lone() { b"SCAN" } else { b"CLUSTERSCAN" };
        Self { database, cursor: Some(b"0".to_vec()), command, slot: None }
    }

    /// A scan of only the node that is the primary of `slot`, for a target without `CLUSTERSCAN`. It may miss keys that move.
    pub fn of_primary(slot: SlotId, database: u64) -> Self {
        Self { database, cursor: Some(b"0".to_vec()), command: b"SCAN", slot: Some(slot) }
    }

    /// The next keys, which may be none. `None` after the last.
    ///
    /// # Errors
    /// The target refuses, or stays unavailable.
    pub async fn next(&mut self, pipeline: &mut Pipeline) -> Result<Option<Vec<Vec<u8>>>> {
        let Some(cursor) = self.cursor.take() else { return Ok(None) };
        let mut batch = Batch::default();
        let slot = self.slot.unwrap_or_else(|| key_slot(&cursor));
        batch.push_to_slot(self.database, slot, &[self.command, &cursor, b"COUNT", b"1000"]);
        let reply = match pipeline.send(&batch).await?.pop() {
            Some(Outcome::Reply(reply)) => reply,
            _ => Reply::Null,
        };
        let (cursor, keys) = scan_page(reply)?;
        self.cursor = (cursor != b"0").then_some(cursor);
        Ok(Some(keys))
    }
}
