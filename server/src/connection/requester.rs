//! The client whose requests a connection executes, and how it follows the modes of the cluster and of its database.

use std::rc::Rc;
use std::sync::Arc;

use carousel_cluster::config::ClusterState;
use carousel_commands::Now;
use carousel_node::clients::session::{Replies, Session};
use carousel_node::clients::{ClientKind, TrackingHandle};
use carousel_node::metrics::CheckpointKind;
use carousel_protocol::Database;
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::Argv;
use carousel_shard::Refusal;
use carousel_shard::command::{Caller, OwnedCommand};

use crate::execute::observe::Observer;
use crate::execute::{caller, view};
use crate::plan::{Planner, holds_requests};
use crate::relay::Router;
use crate::worker::ShardHandle;

const JOINING_STANDALONE: &str = "TRYAGAIN The node is joining a standalone cluster, try again";
const NO_MAP: &str = "CLUSTERDOWN This node has restarted, and has not reached its cluster yet";
const REMOVED: &str = "CLUSTERDOWN This node has been removed from its cluster. Connect to another node";

/// A client, on the thread that serves it.
pub(super) struct Requester {
    pub(super) handle: Rc<ShardHandle>,
    pub(super) router: Rc<Router>,
    pub(super) session: Session,
    pub(super) observer: Observer,
    /// The planner of the current window of requests.
    planner: Planner,
    /// The session's database, with its layout.
    database: Database,
    /// The node's state when `database` got its layout.
    routed_by: Option<RoutedBy>,
    /// The state of that map, while it changes the mode of some databases.
    mode_change: Option<Arc<ClusterState>>,
    /// The node has restarted, and its map may be old.
    lacks_map: bool,
    /// No hook applies to the requests of the current window.
    is_plain: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct RoutedBy {
    map_version: u64,
    was_loading: bool,
}

impl Requester {
    pub(super) fn new(handle: Rc<ShardHandle>, router: Rc<Router>, session: Session) -> Self {
        Self {
            planner: Planner::new(session.kind(), session.database, view(&handle, None)),
            observer: Observer::of(&session),
            database: session.database,
            routed_by: None,
            mode_change: None,
            lacks_map: false,
            is_plain: true,
            handle,
            router,
            session,
        }
    }

    #[inline]
    pub(super) fn planner(&self) -> &Planner {
        &self.planner
    }

    #[inline]
    pub(super) fn kind(&self) -> ClientKind {
        self.session.kind()
    }

    /// The selected database, with its layout.
    #[inline]
    pub(super) fn database(&self) -> Database {
        self.database
    }

    /// The state of the cluster, while that holds requests up to change the mode of some databases.
    #[inline]
    pub(super) fn mode_change(&self) -> Option<&ClusterState> {
        self.mode_change.as_deref()
    }

    #[inline]
    pub(super) fn lacks_map(&self) -> bool {
        self.lacks_map
    }

    #[inline]
    pub(super) fn is_plain(&self) -> bool {
        self.is_plain
    }

    #[inline]
    pub(super) fn is_logged_in(&self) -> bool {
        caller(&self.handle, &self.session).user.is_some()
    }

    /// The caller of the next request. Only a client that relays names the layout of its database.
    #[inline]
    pub(super) fn caller(&self) -> Caller {
        if self.kind().relays() { self.routed_caller() } else { caller(&self.handle, &self.session) }
    }

    /// The caller of a request that names the layout of its database.
    #[inline]
    pub(super) fn routed_caller(&self) -> Caller {
        Caller { database: self.database, ..caller(&self.handle, &self.session) }
    }

    /// A copy of a request that outlives its batch.
    pub(super) fn owned(&self, spec: &'static CommandSpec, argv: Argv<'_>) -> OwnedCommand {
        OwnedCommand::of_caller(self.caller(), spec, argv)
    }

    /// The connection's own W, for a request that writes.
    #[inline]
    pub(super) fn write_quorum_if(&self, writes: bool) -> Option<u8> {
        self.session.write_quorum.filter(|_| writes)
    }

    /// See [`carousel_relay::Options::user`].
    pub(super) fn user_name(&self) -> Option<String> {
        self.session.login.limits.as_ref().map(|account| account.name.clone())
    }

    /// See [`carousel_relay::ClientMarks::author`].
    #[inline]
    pub(super) fn author(&self) -> Option<u64> {
        self.session.tracking.as_ref().and_then(TrackingHandle::author)
    }

    /// Makes a new planner, and checks whether any hook applies. Runs once per window, and after a command of this client that may
    /// change either.
    #[inline]
    pub(super) fn refresh(&mut self, now: Now) {
        let present = RoutedBy {
            map_version: self.handle.node.map.version(),
            was_loading: self.handle.is_node_loading(),
        };
        if self.routed_by != Some(present) || self.database.plain() != self.session.database {
            self.routed_by = Some(present);
            self.follow_map();
        }
        self.planner = Planner::new(self.kind(), self.database, view(&self.handle, None));
        let node = &self.handle.node;
        node.refresh_login(&mut self.session);
        self.observer.tracker = None;
        self.is_plain = self.session.replies == Replies::On
            && self.mode_change.is_none()
            && self.session.monitor.is_none()
            && self.session.tracking.is_none()
            && node.monitors.is_empty()
            && !self.handle.is_node_loading()
            && !node.scripts.running.is_busy()
            && node.pause.kind(now.unix_ms).is_none()
            && node.persistence.is_ok(CheckpointKind::Save);
    }

    /// Takes the kind of the client and the layout of its database from the node's present map.
    pub(super) fn follow_map(&mut self) {
        let node = &self.handle.node;
        let map = node.map();
        let modes = &map.state.databases;
        let read_quorum = map.state.read_quorum_of(map.state.copies_wanted());
        self.database = modes.route(self.session.database);
        self.session.follow_cluster(node.is_standalone_in(&map), read_quorum);
        self.lacks_map = self.session.kind().relays()
            && !(map.joined() && map.registered)
            && (map.has_left() || node.cluster_stats.started_as_member() != Some(false));
        self.mode_change = holds_requests(modes).then(|| map.state.clone());
    }

    /// Holds a request up instead of redirecting it, if its shard has heard before this client that the node is in a standalone cluster.
    #[cold]
    pub(super) fn without_early_redirection(&self, refusal: Refusal) -> Refusal {
        match refusal {
            Refusal::Redirect(to) if to.is_standalone && self.session.would_begin_to_relay() => {
                Refusal::Park(JOINING_STANDALONE.into())
            }
            other => other,
        }
    }

    /// Takes the layout of the selected database from the relay's present routes, for a request that has outlasted its window.
    pub(super) fn follow_routes(&mut self) {
        self.database = self.router.route(self.database);
    }

    /// The refusal of a request that depends on the map, while the node [lacks it](Self::lacks_map). The request is parked for at most
    /// `write-timeout` from `arrived_ns`.
    #[cold]
    pub(super) fn refusal_without_map(&mut self, now: Now, arrived_ns: Option<u64>) -> Refusal {
        if self.handle.node.map().has_left() {
            // Most clients try another address only after a disconnect.
            self.session.closing = true;
            return Refusal::Answer(REMOVED.into());
        }
        let until_ns = arrived_ns.unwrap_or(now.mono_ns) + self.handle.settings().commit_timeout_ns;
        if now.mono_ns < until_ns { Refusal::Locked } else { Refusal::Unavailable(NO_MAP.into()) }
    }

    /// Carries out what a command on the session has asked of the node.
    pub(super) fn end_session_command(&mut self) {
        self.handle.spread_settings();
        if let Some(duration) = self.session.standstill.take() {
            self.handle.stand_still(duration);
        }
    }

    /// Whether `bytes` of unexecuted input are within the limit. If not, it disconnects the client.
    #[inline]
    pub(super) fn check_input(&self, bytes: usize) -> bool {
        self.session.client.set_input(bytes);
        if bytes <= self.handle.settings().input_bytes_max {
            return true;
        }
        self.cut_off_for_input(bytes);
        false
    }

    #[cold]
    fn cut_off_for_input(&self, bytes: usize) {
        self.handle.metrics.clients_cut_for_input.add(1);
        tracing::warn!(
            client = %self.session.client.addr,
            bytes,
            "a client's request is longer than client-query-buffer-limit allows: it is disconnected"
        );
        self.session.client.kill();
    }
}
