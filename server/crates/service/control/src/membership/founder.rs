//! Prepares a lone node without keys to become a member of a standalone cluster whose databases have their homes at once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_commands::{Tables, revision_of, sessions_of};
use carousel_node::{MapView, NodeView, ShardSender};
use tokio::time::timeout;

use crate::catalog::error::DatabaseError;
use crate::error::{RequestError, Result};
use crate::mode_change::member::drain;

/// How long the node waits for the requests that began before it held them back.
const DRAIN_PATIENCE: Duration = Duration::from_secs(1);

/// The highest revision that the node has given out.
///
/// # Errors
/// The node has a session, which would not be found in its database's home.
pub(crate) async fn highest_revision(shards: &[ShardSender]) -> Result<u64> {
    let mut highest = 0;
    for shard in shards {
        let found = shard.ask(|core| highest_revision_in(&core.tables)).await;
        highest = highest.max(found.map_err(|_| RequestError::Stopping)??);
    }
    Ok(highest)
}

fn highest_revision_in(tables: &Tables) -> Result<u64, DatabaseError> {
    let mut highest = 0;
    for slot in tables.coordinated_slots().into_iter().filter_map(|index| tables.local_slots().slot_at(index))
    {
        highest = highest.max(revision_of(tables, slot).unwrap_or(0));
        // The sessions of a standby are its source's.
        if !tables.is_standby(slot)
            && let Some((id, _)) = sessions_of(tables, slot).first()
        {
            return Err(DatabaseError::HasSessions { number: id.database.get() });
        }
    }
    Ok(highest)
}

/// Holds back all requests on keys of a lone node, until it has a cluster's map or this is dropped. A request that began on
/// a lone node could otherwise end on a member, which refuses keys of several slots.
pub(crate) struct HeldRequests<'a>(&'a NodeView);

impl<'a> HeldRequests<'a> {
    pub(crate) async fn begin(view: &'a NodeView, shards: &[ShardSender]) -> Self {
        let map = view.map();
        if !map.joined() {
            view.map.publish(MapView::new(
                Arc::new(ClusterState::lone_and_paused()),
                map.me,
                BTreeSet::new(),
            ));
            let _ = timeout(DRAIN_PATIENCE, drain(view, shards)).await;
        }
        Self(view)
    }
}

impl Drop for HeldRequests<'_> {
    fn drop(&mut self) {
        let map = self.0.map();
        if !map.joined() {
            self.0.map.publish(MapView::lone(map.me));
        }
    }
}
