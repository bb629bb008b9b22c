//! `REDIRECT` to a connection of another node. A *stand-in* with the same id takes its invalidations here, and a task forwards them.

use std::sync::Arc;

use carousel_commands::Now;
use carousel_protocol::ShardId;

use super::ClientTracking;
use crate::clients::{Client, ClientRegistry};

impl ClientTracking {
    /// The stand-in for a connection of another node, if there is one.
    pub fn stand_in(&self, id: u64) -> Option<Arc<Client>> {
        self.stand_ins.lock().get(&id).map(|handle| Arc::clone(handle))
    }

    /// Returns the stand-in for a connection, and whether it is new and needs a task.
    pub fn ensure_stand_in(&self, id: u64, shard: ShardId, now: Now) -> (Arc<Client>, bool) {
        let mut stand_ins = self.stand_ins.lock();
        let is_new = !stand_ins.contains_key(&id);
        let handle = stand_ins.entry(id).or_insert_with(|| ClientRegistry::unlisted(id, shard, now));
        // The real connection decides whether it can take an invalidation.
        handle.set_resp3(true);
        (Arc::clone(handle), is_new)
    }

    /// The connection has closed. The clients that redirect to it are told so.
    pub fn close_stand_in(&self, id: u64) {
        let handle = self.stand_ins.lock().remove(&id);
        drop(handle);
    }

    /// Removes a stand-in that only its task still uses. Returns whether it has.
    pub fn retire_stand_in(&self, stand_in: &Arc<Client>) -> bool {
        let mut stand_ins = self.stand_ins.lock();
        // The other reference is that of the map.
        let is_unused = Arc::strong_count(stand_in) <= 2 && !stand_in.has_pushes();
        if is_unused {
            stand_ins.remove(&stand_in.id);
        }
        is_unused
    }
}
