//! The client of a whole cluster: pools, driven by the router and one [`Operation`] per call.

mod attempt;
mod database;
mod lane;
mod once;
mod primary;
mod refresh;
mod replica;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use carousel_protocol::command_table::{self, Flags};
use carousel_protocol::resp::Reply;
use carousel_protocol::{SlotId, key_slot};
use tokio::sync::{Notify, OnceCell};
use tokio::task::JoinSet;
use tokio::time::Instant;

pub(crate) use self::lane::Lane;
use crate::changes::{ChangeFeed, Cursor, FeedError};
use crate::connection::session::{Selection, Session};
use crate::node::Node;
use crate::operation::{Next, Operation, Outcome};
use crate::read_policy::suits_replicas;
use crate::replicas::Replicas;
use crate::router::{Router, Subject};
use crate::{Address, ClientError, Intent, Options, ReadPolicy, RetryOptions};

/// Asks the right node for each key and follows the cluster as it changes. Clones share everything.
///
/// Calls may run at the same time in any number; they share connections and writes. Calls that run at the
/// same time are not ordered among each other, also not for the same key.
///
/// The `with_*` methods return a handle with other quorums or another read policy. A handle is as cheap as a clone,
/// so it can be made for a single call. It does not affect the handle it was made from.
#[derive(Clone, Debug)]
pub struct ClusterClient {
    shared: Arc<Shared>,
    write_quorum: Option<u8>,
    read_quorum: Option<u8>,
    read_policy: ReadPolicy,
    is_exactly_once: bool,
}

#[derive(Debug)]
struct Shared {
    seeds: Vec<Address>,
    options: Options,
    database: u16,
    /// Whether each refresh asks for the database's slot, also in a sharded cluster.
    tracks_home: AtomicBool,
    state: RwLock<State>,
    dice: AtomicU64,
    schedule: Mutex<refresh::Schedule>,
    /// Notified after each refresh of the map.
    refreshed: Notify,
    /// The source of [`Node::map_rank`].
    map_ranks: AtomicU64,
    /// Set by the first read that may go to a replica.
    tracks_replicas: AtomicBool,
    replicas_fetched: OnceCell<()>,
    once: once::Sessions,
}

#[derive(Debug)]
struct State {
    router: Router,
    /// The database is changing its mode.
    is_mixed: bool,
    /// Where the keys are, if the database is partly sharded.
    layout: Option<carousel_protocol::Database>,
    replicas: Replicas,
    /// When `replicas` was fetched.
    replicas_at: Option<Instant>,
    /// A call from this time on starts a refresh of the map.
    refresh_at: Option<Instant>,
    nodes: HashMap<Address, Arc<Node>>,
}

/// What all attempts of one call have in common.
struct Call<'a> {
    lane: Lane,
    retry: &'a RetryOptions,
    intent: Intent,
    subject: Subject,
    args: &'a [&'a [u8]],
    started: Instant,
    /// Differs between calls. Chooses connections and replicas.
    dice: u64,
}

impl State {
    /// Whether a sharded cluster serves the database only to connections that ask for the relay.
    fn needs_relay(&self) -> bool {
        self.router.home().is_some() || self.is_mixed || self.layout.is_some()
    }
}

impl ClusterClient {
    /// Fetches the slot map from the first of `seeds` that answers. A server without cluster support is
    /// taken as the only node. The client uses database 0.
    ///
    /// All nodes are reached with the TLS options and the login of the first seed that has them.
    ///
    /// # Errors
    /// [`ClientError::NoNode`] with the fault of each seed.
    pub async fn connect(seeds: Vec<Address>, options: Options) -> Result<Self, ClientError> {
        Self::connect_to_database(seeds, options, 0).await
    }

    /// As [`Self::connect`], for the database that `SELECT` calls `database`. It may be sharded or unsharded.
    ///
    /// # Errors
    /// As [`Self::connect`], and [`ClientError::Refused`] if there is no such database or the user may not use it.
    pub async fn connect_to_database(
        mut seeds: Vec<Address>,
        options: Options,
        database: u16,
    ) -> Result<Self, ClientError> {
        if seeds.is_empty() {
            return Err(ClientError::NoNode { why: "no address was given".to_owned() });
        }
        seeds[0] = seeds.iter().rev().fold(seeds[0].clone(), Address::with_access_of);
        let state = State {
            router: Router::new(seeds.clone()),
            is_mixed: false,
            layout: None,
            replicas: Replicas::default(),
            replicas_at: None,
            refresh_at: None,
            nodes: HashMap::new(),
        };
        let shared = Arc::new(Shared {
            seeds,
            options,
            database,
            tracks_home: AtomicBool::new(database != 0),
            state: RwLock::new(state),
            dice: AtomicU64::new(0),
            schedule: Mutex::default(),
            refreshed: Notify::new(),
            map_ranks: AtomicU64::new(0),
            tracks_replicas: AtomicBool::new(false),
            replicas_fetched: OnceCell::new(),
            once: once::Sessions::default(),
        });
        let client = Self {
            shared,
            write_quorum: None,
            read_quorum: None,
            read_policy: ReadPolicy::Primary,
            is_exactly_once: false,
        };
        if database == 0 {
            // No request can be ahead of this fetch, so it needs no connection of its own.
            client.refresh_over(Session::Plain, None).await?;
        } else {
            client.refresh().await?;
            client.check_database().await?;
        }
        Ok(client)
    }

    /// A handle whose writes return once `copies` copies hold them (W).
    ///
    /// Below the cluster's W, the reply comes early and a failover may lose the write. If the server rejects the
    /// value or lacks `CLIENT QUORUM`, writes fail with [`ClientError::Refused`] and are not sent.
    #[must_use]
    pub fn with_write_quorum(&self, copies: u8) -> Self {
        Self { write_quorum: Some(copies), ..self.clone() }
    }

    /// A handle whose reads at a replica consult `copies` copies (R).
    ///
    /// Such a read is strong if R is at least 2. Otherwise it may be stale. A read at the primary is
    /// strong whatever R is, so R has an effect only together with [`Self::with_read_policy`].
    #[must_use]
    pub fn with_read_quorum(&self, copies: u8) -> Self {
        Self { read_quorum: Some(copies), ..self.clone() }
    }

    /// A handle whose reads go where `policy` says. They fall back to the primary if that copy fails.
    #[must_use]
    pub fn with_read_policy(&self, policy: ReadPolicy) -> Self {
        Self { read_policy: policy, ..self.clone() }
    }

    /// Opens all connections that this handle uses, and waits until each is served; else the first requests wait for that.
    ///
    /// A node is given up at its first connection that fails or stays silent: requests for it try again, and tell what is wrong.
    pub async fn warm_up(&self) {
        let mut sessions = vec![Session::Plain];
        if self.write_quorum.is_some() {
            sessions.push(self.primary_session(Intent::Write));
        }
        let mut wanted: Vec<(Address, Session)> = Vec::new();
        if self.read_policy != ReadPolicy::Primary {
            self.track_replicas().await;
            let replicas = {
                let State { router, replicas, .. } = &*self.state();
                router.home().map_or(replicas.nodes(), |home| replicas.of(home)).to_vec()
            };
            wanted.extend(replicas.into_iter().map(|address| (address, self.replica_session())));
        }
        for address in self.primaries() {
            wanted.extend(sessions.iter().map(|session| (address.clone(), *session)));
        }
        let places = self.shared.options.connections_per_node as u64;
        let mut pools = JoinSet::new();
        for (address, session) in wanted {
            let pool = self.node(&address).pool(session, &self.shared.options);
            pools.spawn(async move {
                for place in 0..places {
                    if pool.get(place).await.is_err() {
                        return;
                    }
                }
            });
        }
        pools.join_all().await;
    }

    /// The value of `key`, `None` where there is none.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
        match self.run(Intent::Read, Some(key_slot(key)), &[b"GET", key]).await? {
            (_, Reply::Bulk(value)) => Ok(Some(value)),
            (_, Reply::Null) => Ok(None),
            (from, reply) => Err(unexpected(from, "a string or null", &reply)),
        }
    }

    /// Sets `key` to `value`, without expiry.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn set(&self, key: &[u8], value: &[u8]) -> Result<(), ClientError> {
        match self.run(Intent::Write, Some(key_slot(key)), &[b"SET", key, value]).await? {
            (_, Reply::Simple(_)) => Ok(()),
            (from, reply) => Err(unexpected(from, "OK", &reply)),
        }
    }

    /// Deletes `key`; was it there?
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn del(&self, key: &[u8]) -> Result<bool, ClientError> {
        match self.run(Intent::Write, Some(key_slot(key)), &[b"DEL", key]).await? {
            (_, Reply::Integer(deleted)) => Ok(deleted > 0),
            (from, reply) => Err(unexpected(from, "an integer", &reply)),
        }
    }

    /// Any command, its name first. The command table says where its first key is and whether it only reads;
    /// all others count as writes. For a command that the table does not have the key is its first argument.
    ///
    /// # Errors
    /// See [`ClientError`]; an error reply is [`ClientError::Refused`].
    pub async fn command(&self, args: &[&[u8]]) -> Result<Reply, ClientError> {
        let Some(name) = args.first() else {
            return Err(ClientError::NoNode { why: "an empty command has no node to go to".to_owned() });
        };
        let (intent, key) = match command_table::lookup(name) {
            Some(spec) => {
                let reads = spec.flags.contains(Flags::READONLY);
                let intent = if reads { Intent::Read } else { Intent::Write };
                (intent, spec.keys.indices(args.len(), |index| args[index]).next())
            }
            None => (Intent::Write, Some(1)),
        };
        let slot = key.and_then(|index| args.get(index)).map(|key| key_slot(key));
        Ok(self.run(intent, slot, args).await?.1)
    }

    /// The nodes that the map names, with the TLS options and the login of the seeds. A node with `announce-shards` is
    /// listed once, by its own port.
    pub fn nodes(&self) -> Vec<Address> {
        let with_access = |node: &Address| node.clone().with_access_of(&self.shared.seeds[0]);
        self.state().router.whole_nodes().iter().map(with_access).collect()
    }

    /// As [`Self::nodes`], with the shards of a node with `announce-shards` in its place. Each has its own connections.
    pub fn endpoints(&self) -> Vec<Address> {
        let with_access = |endpoint: &Address| endpoint.clone().with_access_of(&self.shared.seeds[0]);
        self.state().router.nodes().iter().map(with_access).collect()
    }

    /// Those of [`Self::endpoints`] that take this client's writes: all, or the one node that is primary of its unsharded database.
    pub fn primaries(&self) -> Vec<Address> {
        match self.primary(Subject::Keys(None)) {
            Some(primary) => vec![primary.with_access_of(&self.shared.seeds[0])],
            None => self.endpoints(),
        }
    }

    /// The number of the database that the client uses.
    pub fn database(&self) -> u16 {
        self.shared.database
    }

    /// The committed [changes](crate::changes) of the keys that match a glob pattern, in all databases. They begin after
    /// `cursor`, or else when this call returns. The user needs `CAROUSEL FEED` and all keys.
    ///
    /// # Errors
    /// See [`FeedError`].
    pub async fn changes(&self, pattern: &[u8], cursor: Option<Cursor>) -> Result<ChangeFeed, FeedError> {
        ChangeFeed::open(self.nodes(), self.shared.options.connect.clone(), pattern, cursor).await
    }

    /// Is this one server without cluster support?
    pub(crate) fn is_single(&self) -> bool {
        self.state().router.is_single()
    }

    /// Runs one command to its end. `slot` is the slot of its keys, `None` for one that any node answers.
    /// In an unsharded or partly sharded database, the slot that has those keys takes its place. Returns also who answered.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn run(
        &self,
        intent: Intent,
        slot: Option<SlotId>,
        args: &[&[u8]],
    ) -> Result<(Address, Reply), ClientError> {
        if self.is_exactly_once && intent == Intent::Write {
            // Boxed to keep the future of an ordinary call small.
            return Box::pin(self.write_once(slot, args)).await;
        }
        self.run_in(Lane::Ordinary, &self.shared.options.retry, intent, Subject::Keys(slot), args).await
    }

    /// Runs a read that names `slot` by its number, such as `CAROUSEL READSLOT`, at that slot's primary. Returns also who answered.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn read_at_slot(&self, slot: SlotId, args: &[&[u8]]) -> Result<(Address, Reply), ClientError> {
        self.run_in(Lane::Primary, &self.shared.options.retry, Intent::Read, Subject::Slot(slot), args).await
    }

    async fn run_in(
        &self,
        lane: Lane,
        retry: &RetryOptions,
        intent: Intent,
        subject: Subject,
        args: &[&[u8]],
    ) -> Result<(Address, Reply), ClientError> {
        let dice = self.shared.dice.fetch_add(1, Ordering::Relaxed);
        let by_rules = self.state().layout.and_then(|layout| database::slot_by_rules(layout, args));
        let subject = by_rules.map_or(subject, |slot| Subject::Keys(Some(slot)));
        let call = Call { lane, retry, intent, subject, args, started: Instant::now(), dice };
        let mut operation = Operation::new(intent, retry, dice);
        let may_use_replicas = self.read_policy != ReadPolicy::Primary
            && lane == Lane::Ordinary
            && intent == Intent::Read
            && args.first().is_some_and(|name| suits_replicas(name));
        self.refresh_if_old(call.started);
        'route: loop {
            // Boxed to keep the future of an ordinary call small.
            if let (true, Subject::Keys(Some(slot))) = (may_use_replicas, subject)
                && let Some(answer) = Box::pin(self.ask_copies(slot, &call)).await
            {
                return match answer {
                    (address, Reply::Error(text)) => Err(ClientError::Refused { address, text }),
                    (address, reply) => Ok((self.node_of(&address), reply)),
                };
            }
            let (node, has_shards, is_relayed) = {
                let state = self.state();
                (state.router.route(subject, dice).cloned(), state.router.has_shards(), state.needs_relay())
            };
            let mut next = operation.route(call.started.elapsed(), node.as_ref());
            let pause: Duration = loop {
                let (to, asking) = match next {
                    Next::Send { to, asking, .. } => (to, asking),
                    Next::Wait { pause } => break pause,
                    Next::Fail(error) => return Err(error),
                    Next::Return(_) => unreachable!("only an attempt returns"),
                };
                let outcome = self.ask_primary(&to, asking, &call, &operation).await;
                if let Outcome::Replied(Reply::Error(text)) = &outcome
                    && !is_relayed
                    && self.says_unsharded(text)
                    && Box::pin(self.find_home(&to, &call)).await
                {
                    continue 'route;
                }
                next = match operation.on_outcome(call.started.elapsed(), &to, outcome) {
                    Next::Return(reply) if has_shards => return Ok((self.node_of(&to), reply)),
                    Next::Return(reply) => return Ok((to, reply)),
                    next => next,
                };
                self.note_outcome(&to, &next);
            };
            self.pause_for_map(subject, pause).await;
        }
    }

    /// Updates the map after an attempt at `from` that did not end the call.
    fn note_outcome(&self, from: &Address, next: &Next) {
        match next {
            Next::Send { to, moved: Some(slot), .. } => {
                self.state_mut().router.moved(*slot, to);
                // A node that is shutting down has given up all its slots, and will close its connections soon.
                self.refresh_soon(Some(from));
            }
            // The node may be cut off from the cluster, with an old map.
            Next::Wait { .. } => self.ask_last_for_map(&self.node(from)),
            Next::Send { moved: None, .. } | Next::Return(_) | Next::Fail(_) => {}
        }
    }

    /// The first connection of a node's pool.
    #[cfg(test)]
    pub(crate) async fn connection(&self, address: &Address) -> Result<crate::Connection, String> {
        let pool = self.node(address).pool(Session::Plain, &self.shared.options);
        pool.get(0).await.map_err(crate::connection::session::OpenError::into_text)
    }

    /// The subject's primary, if the map names one.
    fn primary(&self, subject: Subject) -> Option<Address> {
        self.state().router.primary(subject).cloned()
    }

    /// The node that an endpoint belongs to.
    fn node_of(&self, endpoint: &Address) -> Address {
        self.state().router.node_of(endpoint).clone()
    }

    /// All known primaries and replicas.
    fn members(&self) -> Vec<Address> {
        let state = self.state();
        let primaries = state.router.whole_nodes();
        let others = state.replicas.nodes().iter().filter(|replica| !primaries.contains(replica));
        others.chain(primaries).cloned().collect()
    }

    fn node(&self, address: &Address) -> Arc<Node> {
        if let Some(node) = self.state().nodes.get(address) {
            return node.clone();
        }
        let mut state = self.state_mut();
        let selection = Selection { database: self.shared.database, needs_relay: state.needs_relay() };
        let new = || Arc::new(Node::new(address.clone().with_access_of(&self.shared.seeds[0]), selection));
        state.nodes.entry(address.clone()).or_insert_with(new).clone()
    }

    fn state(&self) -> std::sync::RwLockReadGuard<'_, State> {
        self.shared.state.read().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn state_mut(&self) -> std::sync::RwLockWriteGuard<'_, State> {
        self.shared.state.write().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

pub(crate) fn unexpected(address: Address, expected: &'static str, reply: &Reply) -> ClientError {
    let mut got = format!("{reply:?}");
    if got.len() > 80 {
        got = got.chars().take(77).collect::<String>() + "...";
    }
    ClientError::UnexpectedReply { address, expected, got }
}
