//! Lists the keys of one database of the target.

use anyhow::Result;
use carousel_client::Reply;
use carousel_protocol::{SlotId, key_slot};

use super::batch::Batch;
use super::pipeline::{Outcome, Pipeline};
use crate::connect::wire::scan_page;

/// A scan that returns every key that exists from its start to its end, also while slots move or the database changes its
/// mode. During such a change it may return a key twice.
pub struct KeyScan {
    database: u64,
    /// `None` at the end.
    cursor: Option<Vec<u8>>,
    command: &'static [u8],
    /// Routes the requests. Without it, the cursor does.
    slot: Option<SlotId>,
    /// Takes the requests in the place of the caller's pipeline.
    relayed: Option<Pipeline>,
}

impl KeyScan {
    /// A scan at its start.
    pub async fn new(pipeline: &Pipeline, database: u64) -> Self {
        let destination = &pipeline.destination;
        let at_one_node = Self::of_primary(SlotId::new(0).expect("the first slot"), database);
        if destination.can_relay().await {
            Self { relayed: Some(Pipeline::relayed(destination)), ..at_one_node }
        } else if destination.is_lone() {
            // It may have its cluster commands switched off.
            at_one_node
        } else {
            Self { command: b"CLUSTERSCAN", slot: None, ..at_one_node }
        }
    }

    /// A scan of only the node that is the primary of `slot`, for a target without `CLUSTERSCAN`. It may miss keys that move.
    pub fn of_primary(slot: SlotId, database: u64) -> Self {
        Self { database, cursor: Some(b"0".to_vec()), command: b"SCAN", slot: Some(slot), relayed: None }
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
        let reply = match self.relayed.as_mut().unwrap_or(pipeline).send(&batch).await?.pop() {
            Some(Outcome::Reply(reply)) => reply,
            _ => Reply::Null,
        };
        let (cursor, keys) = scan_page(reply)?;
        self.cursor = (cursor != b"0").then_some(cursor);
        Ok(Some(keys))
    }
}
