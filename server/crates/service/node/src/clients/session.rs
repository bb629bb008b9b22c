//! The state of one connection.

use std::sync::Arc;

use carousel_acl::{Account, Table};
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Version;
use carousel_protocol::{Database, ShardId};
use carousel_settings::{Settings, SettingsChange};
use carousel_shard::Consistency;
use carousel_shard::command::User;

use super::kind::{ClientKind, Inputs, Port};
use super::mode::Routing;
use super::monitors::MonitorHandle;
use super::pubsub::SubscriberHandle;
use super::registry::ClientHandle;
use super::tracking::TrackingHandle;

/// What a connection remembers between requests.
pub struct Session {
    /// The client's id, as `CLIENT ID` tells.
    pub id: u64,
    /// Its entry in the registry, with its names; it leaves with the session.
    pub client: ClientHandle,
    /// What the client understands.
    pub version: Version,
    /// The database that it has selected.
    pub database: Database,
    /// What it asks is a use of the keys it asks for: it has not said `CLIENT NO-TOUCH ON`.
    pub counts_as_use: bool,
    /// It may execute commands without the flag `no_auth`.
    pub authenticated: bool,
    /// Its user's permissions.
    pub login: Login,
    /// It is to be closed once the replies so far have left.
    pub closing: bool,
    /// Which replies it wants.
    pub replies: Replies,
    /// What the connection is to wait for before it answers `WAITAOF`.
    pub wait_aof: Option<WaitAof>,
    /// What `CONFIG SET` asks for, where it takes more than new values: the control thread is to do it, and to answer.
    pub settings_change: Option<SettingsChange>,
    /// All shards are to stand still for so long before the reply leaves: `DEBUG SLEEP`.
    pub standstill: Option<std::time::Duration>,
    /// Its place among those who watch all commands, after `MONITOR`.
    pub monitor: Option<MonitorHandle>,
    /// Its client tracking, after `CLIENT TRACKING on`.
    pub tracking: Option<TrackingHandle>,
    /// Its subscriptions, once it has had any.
    pub subscriber: Option<SubscriberHandle>,
    /// Its own W, from `CLIENT QUORUM`.
    pub write_quorum: Option<u8>,
    /// Its own R, from `CLIENT QUORUM`.
    pub read_quorum: Option<u8>,
    /// Its connection uses TLS.
    pub is_tls: bool,
    kind: ClientKind,
    inputs: Inputs,
    /// The R of the map by which its requests are planned, but at least the 2 that makes a read strong.
    strong_read_quorum: u8,
}

/// What each command needs to know of the connection's user.
pub struct Login {
    /// The version of the node's users that this was read from.
    pub version: u64,
    pub user: User,
    /// The user, if its commands must be checked.
    pub limits: Option<Arc<Account>>,
    /// See [`Table::is_open`].
    pub is_open: bool,
}

/// Which replies a client wants: `CLIENT REPLY`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Replies {
    /// All.
    #[default]
    On,
    /// None.
    Off,
    /// All but that of the next request.
    SkipNext,
    /// All but that of this one, which is being executed.
    SkipThis,
}

impl Session {
    /// The session of a client that just connected.
    pub fn new(client: ClientHandle, settings: &Settings) -> Self {
        let inputs = Inputs::new(&client.laddr, settings);
        client.mode.set_routing(inputs.routing());
        Self {
            id: client.id,
            kind: inputs.kind(),
            inputs,
            strong_read_quorum: 2,
            write_quorum: None,
            read_quorum: None,
            is_tls: false,
            client,
            version: Version::Resp2,
            database: Database::MAIN,
            counts_as_use: true,
            authenticated: !settings.has_password(),
            login: Login { version: 0, user: User::Unlimited, limits: None, is_open: true },
            closing: false,
            replies: Replies::On,
            monitor: None,
            tracking: None,
            subscriber: None,
            wait_aof: None,
            settings_change: None,
            standstill: None,
        }
    }

    /// What this node is for the client.
    #[inline]
    pub fn kind(&self) -> ClientKind {
        self.kind
    }

    fn change_kind(&mut self, change: impl FnOnce(&mut Inputs)) {
        change(&mut self.inputs);
        self.kind = self.inputs.kind();
        self.client.mode.set_routing(self.inputs.routing());
        self.client.mode.set_readonly(self.inputs.is_readonly);
    }

    /// Takes the cluster's mode and its R from a new map.
    pub fn follow_cluster(&mut self, is_standalone: bool, read_quorum: usize) {
        self.change_kind(|inputs| inputs.is_cluster_standalone = is_standalone);
        self.strong_read_quorum = read_quorum.max(2) as u8;
    }

    /// Whether it is redirected now, and would relay in a standalone cluster.
    pub fn would_begin_to_relay(&self) -> bool {
        self.inputs.routing() == Routing::ByCluster && !self.inputs.is_cluster_standalone
    }

    /// Makes it a client of this shard's own port.
    pub fn set_shard_port(&mut self, shard: ShardId) {
        self.change_kind(|inputs| inputs.port = Port::Shard(shard));
        self.client.set_on_shard_port();
    }

    /// Takes the client's choice. It counts only on the client port.
    pub fn choose_routing(&mut self, routing: Routing) {
        self.change_kind(|inputs| inputs.chosen = routing);
    }

    /// `CLIENT FORWARD`.
    pub fn set_forwards(&mut self, forwards: bool) {
        self.change_kind(|inputs| inputs.forwards = forwards);
    }

    /// `READONLY` and `READWRITE`.
    pub fn set_readonly(&mut self, is_readonly: bool) {
        self.change_kind(|inputs| inputs.is_readonly = is_readonly);
    }

    /// Makes the session of a script see the cluster as the script's caller does.
    pub fn follow_caller(&mut self, routing: Routing, only_shard: Option<ShardId>) {
        self.change_kind(|inputs| {
            inputs.port = only_shard.map_or(Port::Client, Port::Shard);
            inputs.chosen = routing;
        });
    }

    /// Whether it sees a standalone cluster as one server, on any port.
    pub fn sees_standalone(&self) -> bool {
        self.kind.relays() && self.inputs.is_cluster_standalone
    }

    /// Gives it a user of `table`, which has this version.
    pub fn set_user(&mut self, account: &Arc<Account>, table: &Table, version: u64) {
        let limits = account.is_limited.then(|| account.clone());
        let user = if account.is_limited { User::Limited(account.serial) } else { User::Unlimited };
        self.login = Login { version, user, limits, is_open: table.is_open() };
        self.client.set_account(account.clone());
    }

    /// The quorums of its requests.
    #[inline]
    pub fn consistency(&self) -> Consistency {
        let is_readonly = self.inputs.is_readonly;
        let default_read_quorum = match self.kind {
            ClientKind::Replica { .. } if is_readonly => Some(1),
            // Some clients send `READONLY` on every connection, and expect one server.
            ClientKind::OneServer { reads_copies: true } => Some(self.strong_read_quorum),
            _ => None,
        };
        Consistency {
            arrived_ns: 0,
            write_quorum: self.write_quorum,
            read_quorum: self.read_quorum.or(default_read_quorum),
            accepts_any_age: self.read_quorum == Some(1),
            // A replica sends no invalidations, so a client that caches keys reads at the primary.
            reads_at_replicas: (is_readonly || self.kind.is_replica()) && self.tracking.is_none(),
        }
    }

    /// Whether the connection is in RESP2's subscriber mode, which allows few commands.
    #[inline]
    pub fn is_resp2_subscriber(&self) -> bool {
        self.subscriber.is_some() && self.version == Version::Resp2 && self.client.is_subscriber()
    }

    /// Moves queued messages in front of the reply that begins at `start`, if the command requires that. No message may
    /// follow the reply that ends its source, and clients send `PING` to learn that they have all earlier messages.
    #[inline]
    pub fn push_before_reply(&self, spec: &CommandSpec, out: &mut Vec<u8>, start: usize) {
        use CommandId::{Hello, PUnsubscribe, Ping, Quit, Reset, SUnsubscribe, Unsubscribe};
        // `CLIENT REPLY` mutes only the latter.
        if self.client.has_pushes()
            && (matches!(spec.id, Unsubscribe | PUnsubscribe | SUnsubscribe)
                || self.replies == Replies::On && matches!(spec.id, Ping | Hello | Reset | Quit))
        {
            out.splice(start..start, self.client.take_messages());
        }
    }

    pub fn set_database(&mut self, database: Database) {
        self.database = database;
        self.client.set_database(database);
    }

    pub fn set_no_touch(&mut self, on: bool) {
        self.counts_as_use = !on;
        self.client.set_no_touch(on);
    }

    pub fn set_version(&mut self, version: Version) {
        let leaves_resp3 = self.version == Version::Resp3 && version == Version::Resp2;
        self.version = version;
        self.client.set_resp3(version == Version::Resp3);
        if leaves_resp3 && self.client.redirect() == 0 {
            // The client could not receive invalidations any more.
            self.set_tracking(None);
        }
    }

    pub fn set_tracking(&mut self, tracking: Option<TrackingHandle>) {
        let handle = tracking.as_ref();
        self.client.set_tracking(handle.map(|handle| handle.mode), handle.and_then(TrackingHandle::redirect));
        self.tracking = tracking;
    }
}

/// What a client waits for by `WAITAOF`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WaitAof {
    /// Until this node's logs are synced.
    pub local: bool,
    /// For so long at most; 0 for as long as it takes.
    pub timeout_ms: u64,
}
