//! Keeping the slot map current.
//!
//! The map matters most just after a node has failed, so no single node may hold a refresh up. Nodes are asked in
//! rotation, with those that recently failed a request last, and a slow one is overtaken by the next.

use std::sync::MutexGuard;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::database::{Layout, Mode};
use super::{ClusterClient, State};
use crate::connection::session::Session;
use crate::node::Node;
use crate::replicas::Replicas;
use crate::router::Subject;
use crate::topology::{ShardEndpoints, parse_with_shards};
use crate::{Address, ClientError, SlotRange};

/// If a node has not sent the map after this long, the next node is asked too.
const NEXT_NODE_AFTER: Duration = Duration::from_millis(50);

/// No redirection announces a new replica, so a client that reads from replicas refreshes the map this often.
const REPLICAS_AGE_MAX: Duration = Duration::from_secs(10);

/// A node that relays requests does not redirect them when the primary changes. A busy client of such nodes refreshes this often.
const RELAYED_MAP_AGE_MAX: Duration = Duration::from_secs(2);

/// Any other busy client refreshes this often, because its cluster may have become standalone.
const MAP_AGE_MAX: Duration = Duration::from_secs(60);

/// The state of the background refresh.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    is_running: bool,
    /// A refresh was requested after the last one began.
    is_wanted: bool,
    ask_first: Option<Address>,
}

/// One node's answer.
enum Map {
    /// A server without cluster support.
    Single(Address),
    Cluster {
        ranges: Vec<SlotRange>,
        shards: ShardEndpoints,
        /// `None` if they were not requested.
        replicas: Option<Replicas>,
        mode: Mode,
        is_standalone: bool,
    },
}

impl ClusterClient {
    /// Fetches the slot map now.
    ///
    /// # Errors
    /// [`ClientError::NoNode`] with each node's fault.
    pub async fn refresh(&self) -> Result<(), ClientError> {
        self.refresh_over(Session::Control, None).await
    }

    /// Refreshes the map in the background: at once, or when the pause after the last refresh ends.
    ///
    /// `ask_first` is a node that has just redirected a request, and so knows of a change.
    pub(super) fn refresh_soon(&self, ask_first: Option<&Address>) {
        let mut schedule = self.schedule();
        schedule.is_wanted = true;
        if ask_first.is_some() {
            schedule.ask_first = ask_first.cloned();
        }
        if !std::mem::replace(&mut schedule.is_running, true) {
            drop(schedule);
            tokio::spawn(self.clone().refresh_while_wanted());
        }
    }

    /// Refreshes the map in the background if it is too old at `now`.
    pub(super) fn refresh_if_old(&self, now: Instant) {
        let is_old = self.state().refresh_at.is_some_and(|at| at <= now);
        if is_old {
            self.state_mut().refresh_at = Some(now + RELAYED_MAP_AGE_MAX);
            self.refresh_soon(None);
        }
    }

    async fn refresh_while_wanted(self) {
        loop {
            let ask_first = {
                let mut schedule = self.schedule();
                schedule.is_running = std::mem::take(&mut schedule.is_wanted);
                if !schedule.is_running {
                    return;
                }
                schedule.ask_first.take()
            };
            if let Err(error) = self.refresh_over(Session::Control, ask_first).await {
                tracing::debug!(%error, "no node tells the slot map");
            }
            // Slots move in batches: one more fetch serves all redirections that arrive meanwhile.
            tokio::time::sleep(self.shared.options.refresh_pause).await;
        }
    }

    /// Makes the map include replicas from now on. Only the first call waits for a fetch.
    pub(super) async fn track_replicas(&self) {
        let first_fetch = async || {
            self.shared.tracks_replicas.store(true, Ordering::Release);
            // If this fails, reads go to primaries until a later refresh succeeds.
            let _ = Box::pin(self.refresh()).await;
        };
        self.shared.replicas_fetched.get_or_init(first_fetch).await;
        if self.state().replicas_at.is_none_or(|at| at.elapsed() >= REPLICAS_AGE_MAX) {
            self.refresh_soon(None);
        }
    }

    /// Waits for `pause`, or until a refresh gives `subject` a different primary.
    pub(super) async fn pause_for_map(&self, subject: Subject, pause: Duration) {
        let before = self.primary(subject);
        let changed = async {
            loop {
                let refreshed = self.shared.refreshed.notified();
                if self.primary(subject) != before {
                    return;
                }
                refreshed.await;
            }
        };
        self.refresh_soon(None);
        let _ = tokio::time::timeout(pause, changed).await;
    }

    /// Moves `node` to the end of the order in which nodes are asked for the map.
    pub(super) fn ask_last_for_map(&self, node: &Node) {
        let rank = 1 + self.shared.map_ranks.fetch_add(1, Ordering::Relaxed);
        node.set_map_rank(rank);
        // The map is fetched from a node's own port, also if its shards have ports.
        let state = self.state();
        if let Some(whole) = state.nodes.get(state.router.node_of(node.address())) {
            whole.set_map_rank(rank);
        }
    }

    pub(super) async fn refresh_over(
        &self,
        session: Session,
        ask_first: Option<Address>,
    ) -> Result<(), ClientError> {
        let mut members = self.members();
        members.reverse();
        members.sort_by_cached_key(|address| self.node(address).map_rank());
        if let Some(first) = ask_first {
            members.retain(|address| *address != first);
            members.insert(0, first);
        }
        // A seed that the map does not name may have left the cluster, so it must not overtake a slow member.
        let seeds = self.shared.seeds.iter().filter(|seed| !members.contains(seed)).cloned().collect();
        let mut faults = Vec::new();
        for addresses in [members, seeds] {
            if let Some(map) = self.first_map(addresses, session, &mut faults).await {
                self.learn(map);
                return Ok(());
            }
        }
        Err(ClientError::NoNode { why: faults.join("; ") })
    }

    async fn first_map(
        &self,
        addresses: Vec<Address>,
        session: Session,
        faults: &mut Vec<String>,
    ) -> Option<Map> {
        let mut addresses = addresses.into_iter();
        let mut fetches = JoinSet::new();
        loop {
            if let Some(address) = addresses.next() {
                fetches.spawn(self.clone().fetch_map(address, session));
            }
            let ended = match addresses.len() {
                0 => Ok(fetches.join_next().await),
                _ => tokio::time::timeout(NEXT_NODE_AFTER, fetches.join_next()).await,
            };
            let Ok(ended) = ended else { continue };
            match ended?.unwrap_or_else(|error| Err(error.to_string())) {
                Ok(map) => return Some(map),
                Err(fault) => faults.push(fault),
            }
        }
    }

    async fn fetch_map(self, address: Address, session: Session) -> Result<Map, String> {
        let node = self.node(&address);
        // Rotation keeps a node that is cut off from the cluster from being the only source.
        self.ask_last_for_map(&node);
        let connection = node.pool(session, &self.shared.options).get(0).await.map_err(|error| {
            ClientError::Connect { address: address.clone(), why: error.into_text() }.to_string()
        })?;
        let ask = |args: &'static [&'static [u8]]| {
            let request = connection.request(args);
            async move { request.await.map_err(|error| error.to_string()) }
        };
        let replicas = async {
            if !self.shared.tracks_replicas.load(Ordering::Acquire) {
                return Ok(None);
            }
            ask(&[b"CAROUSEL", b"SLOTS"]).await.map(|reply| Some(Replicas::parse(&reply)))
        };
        let slots = async {
            let reply = ask(&[b"CLUSTER", b"SLOTS"]).await?;
            let hides_map = reply.as_error().is_some()
                && parse_with_shards(&reply, &address).is_err_and(|error| error.is_single_server());
            let layout = match hides_map || self.shared.tracks_home.load(Ordering::Acquire) {
                true => Box::pin(self.fetch_layout(&node, hides_map)).await?,
                false => Layout::default(),
            };
            Ok::<_, String>((reply, layout))
        };
        let both = async { tokio::try_join!(slots, replicas) };
        let timeout = self.shared.options.retry.attempt_timeout;
        let ((reply, layout), replicas) = match tokio::time::timeout(timeout, both).await {
            Ok(replies) => replies.map_err(|error| format!("{address}: {error}"))?,
            Err(_) => {
                connection.close("no answer to CLUSTER SLOTS");
                if let Some(other) = node.pool(Session::Layout, &self.shared.options).live(0) {
                    other.close("no answer to CLUSTER SLOTS");
                }
                return Err(format!("{address}: no answer to CLUSTER SLOTS within {timeout:?}"));
            }
        };
        let is_standalone = layout.slots.is_some();
        match parse_with_shards(&layout.slots.unwrap_or(reply), &address) {
            // A node that is starting may know no slots yet. Its map would make the client forget all members.
            Ok((ranges, _)) if ranges.is_empty() && self.state().router.knows_slots() => {
                Err(format!("{address}: its slot map is empty"))
            }
            Ok((ranges, shards)) => {
                Ok(Map::Cluster { ranges, shards, replicas, mode: layout.mode, is_standalone })
            }
            // One member of several that knows no cluster is lost, not the only one.
            Err(error) if error.is_single_server() && self.shared.seeds.len() == 1 => {
                Ok(Map::Single(address))
            }
            Err(error) => Err(format!("{address}: {error}")),
        }
    }

    fn learn(&self, map: Map) {
        let mut state = self.state_mut();
        let needed_relay = state.needs_relay();
        let State { router, is_mixed, layout, replicas, replicas_at, refresh_at, .. } = &mut *state;
        let fetched = match map {
            Map::Single(address) => {
                router.set_single(address);
                router.set_home(None);
                *is_mixed = false;
                *layout = None;
                *refresh_at = None;
                Some(Replicas::default())
            }
            Map::Cluster { ranges, shards, replicas, mode, is_standalone } => {
                router.learn(&ranges);
                router.learn_shards(shards);
                match mode {
                    Mode::Unknown => {}
                    Mode::Sharded | Mode::Mixed => router.set_home(None),
                    Mode::PartlySharded(_) => {
                        router.set_home(None);
                        self.shared.tracks_home.store(true, Ordering::Release);
                    }
                    Mode::Unsharded(home) => {
                        router.set_home(Some(home));
                        self.shared.tracks_home.store(true, Ordering::Release);
                    }
                }
                if !matches!(mode, Mode::Unknown) {
                    *is_mixed = matches!(mode, Mode::Mixed);
                    *layout = if let Mode::PartlySharded(database) = mode { Some(database) } else { None };
                }
                let is_relayed = is_standalone || router.home().is_some() || *is_mixed || layout.is_some();
                *refresh_at =
                    Some(Instant::now() + if is_relayed { RELAYED_MAP_AGE_MAX } else { MAP_AGE_MAX });
                replicas
            }
        };
        if let Some(fetched) = fetched {
            *replicas = fetched;
            *replicas_at = Some(Instant::now());
        }
        if state.needs_relay() != needed_relay {
            // Their connections were set up for the other mode.
            state.nodes.clear();
        }
        let State { router, replicas, nodes, .. } = &mut *state;
        // Requests in flight keep their connection open until they are answered.
        nodes.retain(|address, _| {
            [router.nodes(), router.whole_nodes(), replicas.nodes()]
                .iter()
                .any(|known| known.contains(address))
        });
        drop(state);
        self.shared.refreshed.notify_waiters();
    }

    fn schedule(&self) -> MutexGuard<'_, Schedule> {
        crate::sync::lock(&self.shared.schedule)
    }
}
