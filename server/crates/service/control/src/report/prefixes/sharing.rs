//! Tells the nodes that have a copy of a home what this node knows of the uses of its prefixes. So that knowledge outlasts a failover,
//! a move and a rolling restart. It is only in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_commands::keyspace::prefixes::Watched;
use carousel_node::prefix_watches::{self, Progress};
use carousel_node::{NodeView, ShardSender};
use carousel_protocol::{Incarnation, NodeId, SlotId};
use tokio::time::{Instant, sleep, timeout};

use super::TIMEOUT;
use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::tasks::join_all;

/// How often a node looks for news. A new map makes it look at once, because that may have a restarted node.
const INTERVAL: Duration = Duration::from_secs(1);
/// The least time between two looks.
const PAUSE: Duration = Duration::from_millis(100);
/// Without news, a primary tells the time that it has watched this often.
const TIME_INTERVAL: Duration = Duration::from_secs(10);

/// By database number.
pub(crate) type AllWatched = BTreeMap<u16, Watched>;

/// What a node has last been told of a database.
#[derive(Clone, Copy)]
struct Told {
    /// The process that was told. The next one knows nothing.
    incarnation: Incarnation,
    /// See [`Progress::revision`].
    revision: u64,
    at: Instant,
}

/// By node and database number.
type AllTold = BTreeMap<(NodeId, u16), Told>;

/// What is to be sent to one node.
#[derive(Default)]
struct Message {
    watched: AllWatched,
    told: AllTold,
}

/// All that this node knows.
pub(crate) async fn watched_here(view: &NodeView, shards: &[ShardSender]) -> AllWatched {
    prefix_watches::watched(view.map().state.databases.homes.clone(), shards).await
}

/// Adds what another node knows. Returns false if this node has not taken all of it, as while it starts.
pub(crate) async fn learn(view: &NodeView, shards: &[ShardSender], all: AllWatched) -> bool {
    let mut homes = view.map().state.databases.homes.clone();
    homes.retain(|number, _| all.contains_key(number));
    let count = all.len();
    prefix_watches::learn(homes, shards, all).await == count
}

impl Control {
    /// Runs as long as the config group.
    pub(crate) async fn share_prefix_uses(self: Arc<Self>) {
        let mut states = self.group.state();
        let mut told = AllTold::new();
        loop {
            let state = states.borrow_and_update().clone();
            if state.members.len() > 1 {
                self.tell_copies(&state, &mut told).await;
            }
            sleep(PAUSE).await;
            if let Ok(Err(_)) = timeout(INTERVAL - PAUSE, states.changed()).await {
                return;
            }
        }
    }

    async fn tell_copies(&self, state: &ClusterState, told: &mut AllTold) {
        told.retain(|(node, number), _| {
            state.members.contains_key(node) && state.databases.homes.contains_key(number)
        });
        let send = async |(node, message): (NodeId, Message)| {
            let request = NodeRequest::LearnPrefixUses(message.watched);
            let reply = ask(&self.group, node, &request, TIMEOUT).await;
            matches!(reply, Ok(NodeReply::LearntPrefixUses(true))).then_some(message.told)
        };
        let sending: Vec<_> = self.messages_for_copies(state, told).await.into_iter().map(send).collect();
        told.extend(join_all(sending).await.into_iter().flatten().flatten());
    }

    /// What the reachable nodes with copies of homes have yet to be told.
    async fn messages_for_copies(&self, state: &ClusterState, told: &AllTold) -> BTreeMap<NodeId, Message> {
        let homes = &state.databases.homes;
        let unreachable = self.group.unreachable().borrow().clone();
        let mut messages = BTreeMap::<_, Message>::new();
        for (number, Progress { revision, watched_ms }) in
            prefix_watches::progress(homes.clone(), &self.shards).await
        {
            let home = homes[&number];
            let Some(run) = state.slots.run_of(home) else { continue };
            for &node in run.replicas.iter().filter(|node| **node != self.me && !unreachable.contains(node)) {
                let Some(incarnation) = state.members.get(&node).map(|member| member.incarnation) else {
                    continue;
                };
                let is_current = |last: &&Told| last.incarnation == incarnation && last.revision == revision;
                let watched = match told.get(&(node, number)).filter(is_current) {
                    None => self.watched_in(number, home).await,
                    Some(last) if run.primary() == self.me && last.at.elapsed() >= TIME_INTERVAL => {
                        Some(Watched::for_ms(watched_ms))
                    }
                    Some(_) => None,
                };
                if let Some(watched) = watched {
                    let message = messages.entry(node).or_default();
                    message.watched.insert(number, watched);
                    message.told.insert((node, number), Told { incarnation, revision, at: Instant::now() });
                }
            }
        }
        messages
    }

    async fn watched_in(&self, number: u16, home: SlotId) -> Option<Watched> {
        prefix_watches::watched([(number, home)].into(), &self.shards).await.remove(&number)
    }
}
