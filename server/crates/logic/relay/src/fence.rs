//! Keeps a shard from executing what an old link delivers late.

use std::collections::BTreeMap;

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::DirtyFlag;
use carousel_protocol::{NodeId, ShardId};

/// The newest link from each thread of the other nodes.
///
/// A thread has one link to a shard at a time, and sends nothing before the shard has accepted it. So a link that has carried a request
/// was accepted before its successor, and the links need no numbers.
#[derive(Default)]
pub struct Fence(BTreeMap<(NodeId, ShardId), DirtyFlag>);

impl Fence {
    /// Accepts a link, and fences the previous one of its sender. Returns the flag that will fence this one.
    pub fn accept(&mut self, sender: (NodeId, ShardId)) -> DirtyFlag {
        self.0.retain(|_, is_fenced| !is_fenced.is_set());
        let is_fenced = DirtyFlag::default();
        if let Some(older) = self.0.insert(sender, is_fenced.clone())
            && !is_planted(Bug::UnfencedLink)
        {
            older.set();
        }
        is_fenced
    }
}
