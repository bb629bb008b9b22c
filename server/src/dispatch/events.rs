//! Keyspace events of commands that ran on copies of their keys.

use carousel_commands::KeyEvent;

use super::coordinator::Coordinator;
use super::split::by_shard;
use crate::worker::Stopped;

impl Coordinator {
    /// Gives each event to the shard of its key, which publishes it when this transaction is committed.
    pub(super) async fn queue_events(&mut self, events: Vec<KeyEvent>) -> Result<(), Stopped> {
        for (shard, events) in by_shard(&self.handle, events, |event| event.slot) {
            self.act(shard, move |_, core| core.queue_events(events)).await?;
        }
        Ok(())
    }
}
