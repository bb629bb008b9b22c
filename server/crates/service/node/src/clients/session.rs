//! The state of one connection.

use std::sync::Arc;

use carousel_acl::{Account, Table};
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Version;
use carousel_protocol::{Database, ShardId};
use carousel_settings::{Settings, SettingsChange};
use carousel_shard::Consistency;
use carousel_shard::command::User;

use super::mode::Routing;
use super::monitors::MonitorHandle;
use super::pubsub::SubscriberHandle;
use super::registry::{ClientAddr, ClientHandle};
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
    /// `CLIENT FORWARD`: on the client port, commands on keys of unsharded databases are forwarded instead of refused.
    pub forwards: bool,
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
    /// It came by this shard's own port. Commands on the whole keyspace then cover only that shard.
    pub only_shard: Option<ShardId>,
    port: Port,
    /// The kind of the cluster in the map by which its requests are planned.
    is_cluster_standalone: bool,
    /// The R of that map, but at least the 2 that makes a read strong.
    strong_read_quorum: u8,
    /// The node has no proxy port.
    has_only_cluster_clients: bool,
}

/// The port by which a connection came.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Port {
    /// Also the Unix socket and the ports of shards.
    Client,
    Proxy,
    Replica,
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
        let port = match client.laddr {
            ClientAddr::Tcp(local) if local.port() == settings.replica_port && local.port() != 0 => {
                Port::Replica
            }
            ClientAddr::Tcp(local) if settings.is_proxy_port(local.port()) => Port::Proxy,
            _ => Port::Client,
        };
        client.mode.set_routing(if port == Port::Client { Routing::ByCluster } else { Routing::Relay });
        Self {
            id: client.id,
            port,
            is_cluster_standalone: false,
            strong_read_quorum: 2,
            has_only_cluster_clients: !settings.has_proxy_port(),
            write_quorum: None,
            read_quorum: None,
            is_tls: false,
            only_shard: None,
            client,
            version: Version::Resp2,
            database: Database::MAIN,
            counts_as_use: true,
            forwards: false,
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

    /// Takes the cluster's mode and its R from a new map.
    pub fn follow_cluster(&mut self, is_standalone: bool, read_quorum: usize) {
        self.is_cluster_standalone = is_standalone;
        self.strong_read_quorum = read_quorum.max(2) as u8;
    }

    /// Makes it a client of this shard's own port.
    pub fn set_shard_port(&mut self, shard: ShardId) {
        self.only_shard = Some(shard);
        self.client.set_on_shard_port();
        self.client.mode.set_routing(Routing::Redirect);
    }

    /// Takes the client's choice. Only the client port has one.
    pub fn choose_routing(&mut self, routing: Routing) {
        if self.port == Port::Client && self.only_shard.is_none() {
            self.client.mode.set_routing(routing);
        }
    }

    /// Whether its requests are relayed to other nodes.
    #[inline]
    pub fn relays(&self) -> bool {
        self.client.mode.relays(self.is_cluster_standalone)
    }

    #[inline]
    pub fn is_on_replica_port(&self) -> bool {
        self.port == Port::Replica
    }

    /// Whether it sees a standalone cluster as one server, on any port.
    pub fn sees_standalone(&self) -> bool {
        self.relays() && self.is_cluster_standalone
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
        let is_readonly = self.client.mode.is_readonly();
        let default_read_quorum = match self.port {
            _ if !is_readonly => None,
            Port::Replica => Some(1),
            // Some clients send `READONLY` on every connection, and expect one server.
            Port::Client | Port::Proxy => self.relays().then_some(self.strong_read_quorum),
        };
        Consistency {
            arrived_ns: 0,
            write_quorum: self.write_quorum,
            read_quorum: self.read_quorum.or(default_read_quorum),
            accepts_any_age: self.read_quorum == Some(1),
            // A replica sends no invalidations, so a client that caches keys reads at the primary.
            reads_at_replicas: (is_readonly || self.is_on_replica_port()) && self.tracking.is_none(),
        }
    }

    /// Whether its reads try this node's copies before they are relayed.
    #[inline]
    pub fn reads_copies(&self) -> bool {
        self.is_on_replica_port() || self.client.mode.is_readonly() && self.relays()
    }

    /// Whether it is a cluster client. On the replica port those send `READONLY`, and the clients of a Sentinel do not.
    pub fn follows_redirections(&self) -> bool {
        !self.relays()
            || self.is_on_replica_port()
                && (self.client.mode.is_readonly()
                    || self.has_only_cluster_clients && !self.is_cluster_standalone)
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
