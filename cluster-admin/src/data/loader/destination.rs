//! The lone node or cluster that is loaded: its slot map, its limits, and requests that need no key.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use carousel_client::feed::Link;
use carousel_client::{Address, Reply};
use carousel_protocol::SlotId;
use carousel_protocol::admin::Databases;
use carousel_protocol::feed::Sources;
use carousel_protocol::text::printable;
use futures::future::join_all;

use super::routes::{Product, Routes};
use super::tally::Tally;
use crate::connect::ask::Target;
use crate::connect::code::Code;
use crate::connect::wire::{info_field, keys_by_database};
use crate::data::stall::Stall;

/// How long the target may make no progress before a load fails.
const PATIENCE: Duration = Duration::from_secs(60);

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The default of `proto-max-bulk-len`.
const REQUEST_BYTES_DEFAULT: usize = 512 << 20;

/// The target of a load. Clones share the slot map and the counts.
#[derive(Clone)]
pub struct Destination {
    shared: Arc<Shared>,
    patience: Duration,
    /// See [`Self::overfilling`].
    pub(super) may_overfill: bool,
}

struct Shared {
    seed: Target,
    product: Product,
    routes: Mutex<Arc<Routes>>,
    tally: Mutex<Tally>,
    /// The operations that are being retried share their reports.
    stall: Mutex<Weak<Mutex<Stall>>>,
    request_bytes_max: usize,
    info: Reply,
}

impl Destination {
    /// Connects to the node and reads the slot map.
    ///
    /// # Errors
    /// The node cannot be reached, or is not a Carousel node.
    pub async fn connect(target: &Target) -> Result<Self> {
        Self::connect_to(target, Product::Carousel).await
    }

    /// As [`Self::connect`], for a Redis or Valkey server or cluster.
    ///
    /// # Errors
    /// The server cannot be reached, or is a Carousel node.
    pub async fn connect_to_redis(target: &Target) -> Result<Self> {
        Self::connect_to(target, Product::Redis).await
    }

    async fn connect_to(target: &Target, product: Product) -> Result<Self> {
        let connection = target.connect().await?;
        let info = connection.request(&[b"INFO", b"server"]).await?;
        if let Reply::Error(text) = &info {
            bail!("{} refuses INFO: {text}", target.node);
        }
        match (product, info_field(&info, "carousel_version")) {
            (Product::Carousel, None) => {
                bail!("{} is not a Carousel node. Name the target with --node HOST:PORT", target.node)
            }
            (Product::Redis, Some(_)) => bail!(
                "{} is a Carousel node, and may be the source itself. To keep another Carousel cluster up to date, use \
                 `cluster-admin standby`",
                target.node
            ),
            _ => {}
        }
        let mut request_bytes_max = REQUEST_BYTES_DEFAULT;
        for name in ["proto-max-bulk-len", "client-query-buffer-limit"] {
            let reply = connection.request(&[b"CONFIG", b"GET", name.as_bytes()]).await?;
            let limit = reply.as_array().and_then(|pair| pair.get(1)?.as_integer());
            if let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) {
                request_bytes_max = request_bytes_max.min(limit);
            }
        }
        let routes = Mutex::new(Arc::new(Routes::ask(target, product).await?));
        let seed = target.clone();
        let shared = Arc::new(Shared {
            seed,
            product,
            routes,
            tally: Mutex::default(),
            stall: Mutex::default(),
            request_bytes_max,
            info,
        });
        Ok(Self { shared, patience: PATIENCE, may_overfill: false })
    }

    /// `INFO server`, as an application would have got it at the start.
    pub fn info_for_applications(&self) -> &Reply {
        &self.shared.info
    }

    /// The same target. A request is retried for `patience` before the load fails.
    #[must_use]
    pub fn with_patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// The same target. A load may pass its memory limit by a small margin.
    #[must_use]
    pub fn overfilling(self) -> Self {
        Self { may_overfill: true, ..self }
    }

    /// How many keys the primaries have evicted since they started.
    ///
    /// # Errors
    /// A node refuses, or stays unreachable.
    pub async fn evicted_keys(&self) -> Result<u64> {
        let infos = self.on_each_primary(&[b"INFO", b"stats"]).await?;
        Ok(infos.iter().filter_map(|info| info_field(info, "evicted_keys")?.parse::<u64>().ok()).sum())
    }

    /// Names the process of a lone node. `None` in a cluster, where the other copies make up for a restart.
    ///
    /// # Errors
    /// The node stays unreachable.
    pub async fn lone_run_id(&self) -> Result<Option<String>> {
        let info = self.call(&[b"INFO", b"server"]).await?;
        Ok(info_field(&info, "run_id").filter(|_| self.is_lone()).map(String::from))
    }

    /// Deletes all keys, except locks.
    ///
    /// # Errors
    /// A node refuses, or stays unreachable.
    pub async fn flush(&self) -> Result<()> {
        self.on_each_primary(&[b"FLUSHALL"]).await.map(drop)
    }

    /// The databases that have keys, and how many.
    ///
    /// # Errors
    /// A node refuses, or stays unreachable.
    pub async fn databases(&self) -> Result<BTreeMap<u64, u64>> {
        let mut databases = BTreeMap::new();
        for info in self.on_each_primary(&[b"INFO", b"keyspace"]).await? {
            for (database, keys) in keys_by_database(&info) {
                *databases.entry(database).or_default() += keys;
            }
        }
        Ok(databases)
    }

    /// The names of the function libraries.
    ///
    /// # Errors
    /// The target stays unreachable.
    pub async fn library_names(&self) -> Result<Vec<Vec<u8>>> {
        let list = self.call(&[b"FUNCTION", b"LIST"]).await?;
        let name = |library: &Reply| Some(library.as_array()?.get(1)?.as_bytes()?.to_vec());
        Ok(list.as_array().unwrap_or_default().iter().filter_map(name).collect())
    }

    /// Loads a function library. One that the target refuses is counted and named like a key.
    ///
    /// # Errors
    /// The target stays unreachable.
    pub async fn load_library(&self, source: &[u8]) -> Result<bool> {
        let reply = self.call(&[b"FUNCTION", b"LOAD", b"REPLACE", source]).await?;
        if let Reply::Error(text) = &reply {
            let first_line = source.split(|byte| *byte == b'\n').next().unwrap_or_default();
            self.refuse(0, first_line, &format!("this function library was refused: {text}"));
        }
        Ok(reply.as_error().is_none())
    }

    /// Sends a request without keys to one node, and again if its outcome is unknown. An error reply is a reply.
    ///
    /// # Errors
    /// The target stays unreachable.
    pub async fn call(&self, args: &[&[u8]]) -> Result<Reply> {
        let mut retry = Retry::new(self);
        loop {
            match self.call_once(&self.routes().primaries[0], args).await {
                Ok(reply) => return Ok(reply),
                Err(error) => retry.pause(&format!("{error:#}")).await?,
            }
        }
    }

    /// Sends a request to every node that leads a slot, until all have executed it in one round.
    ///
    /// # Errors
    /// A node refuses, or stays unreachable.
    pub async fn on_each_primary(&self, args: &[&[u8]]) -> Result<Vec<Reply>> {
        let mut retry = Retry::new(self);
        self.refresh().await;
        loop {
            let routes = self.routes();
            let replies = join_all(routes.primaries.iter().map(|node| self.call_once(node, args))).await;
            let replies = match replies.into_iter().collect::<Result<Vec<_>>>() {
                Ok(replies) => replies,
                Err(error) => {
                    retry.pause(&format!("{error:#}")).await?;
                    continue;
                }
            };
            if let Some(text) = replies.iter().find_map(Reply::as_error) {
                let message = format!("the target refuses {}: {text}", printable(args[0]));
                return Err(Code::of(text).error(message));
            }
            // A node that became a primary meanwhile was not asked.
            self.refresh().await;
            if self.routes().primaries.iter().all(|node| routes.primaries.contains(node)) {
                return Ok(replies);
            }
            retry.pause("its primaries keep changing").await?;
        }
    }

    async fn call_once(&self, node: &Address, args: &[&[u8]]) -> Result<Reply> {
        match self.product().connect(&self.at(node)).await?.call(args).await? {
            Reply::Error(text) if is_temporary(&text) => Err(anyhow!("{node} answers {text}")),
            reply => Ok(reply),
        }
    }

    /// The node that the user has named.
    pub fn seed(&self) -> &Target {
        &self.shared.seed
    }

    /// What the target says of its members and databases. `None` if it is not Carousel, or the user may not ask.
    pub async fn sources(&self) -> Option<Sources> {
        Link::new(self.seed().node.clone(), &self.seed().connect_options()).sources().await.ok()
    }

    /// The modes of the databases. Empty on a lone node, and if the user may not ask.
    ///
    /// # Errors
    /// The target stays unreachable.
    pub async fn modes(&self) -> Result<Databases> {
        if self.product() != Product::Carousel {
            return Ok(Databases::default());
        }
        let reply = self.call(&[b"CAROUSEL", b"DATABASE"]).await?;
        Ok(reply.as_bytes().and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default())
    }

    /// Whether every primary relays requests for this user.
    pub(super) async fn can_relay(&self) -> bool {
        self.product() == Product::Carousel
            && self.on_each_primary(&[b"CLIENT", b"FORWARD", b"ALL"]).await.is_ok()
    }

    /// Each member's reply to `INFO` for a section, also of those that lead no slot. Empty on a lone node, and without [`Self::sources`].
    pub async fn member_infos(&self, section: &[u8]) -> Vec<Result<Reply>> {
        let members = self.sources().await.unwrap_or_default().nodes;
        let nodes: Vec<Address> = members.keys().filter_map(|node| node.parse().ok()).collect();
        let request = [b"INFO", section];
        join_all(nodes.iter().map(|node| self.call_once(node, &request))).await
    }

    /// Whether the target has only one node.
    pub fn is_lone(&self) -> bool {
        self.routes().is_lone
    }

    /// The counts so far.
    pub fn tally(&self) -> Tally {
        self.counts().clone()
    }

    /// Counts and names a key that cannot be written.
    pub fn refuse(&self, database: u64, key: &[u8], reason: &str) {
        self.counts().refuse(database, key, reason);
    }

    /// Sets the counts to zero, when a load starts again from the beginning.
    pub fn reset_tally(&self) {
        *self.counts() = Tally::default();
    }

    /// Reads the slot map again, from the first node that answers.
    pub async fn refresh(&self) {
        let known = self.routes();
        for node in std::iter::once(&self.shared.seed.node).chain(&known.primaries) {
            if let Ok(routes) = Routes::ask(&self.at(node), self.product()).await {
                *self.shared.routes.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(routes);
                return;
            }
        }
    }

    /// The nodes that led a slot when the slot map was last read.
    pub fn primaries(&self) -> Vec<Target> {
        self.routes().primaries.iter().map(|node| self.at(node)).collect()
    }

    /// For each primary, one of its slots.
    pub fn slot_of_each_primary(&self) -> Vec<SlotId> {
        let routes = self.routes();
        let slot_of = |primary| SlotId::all().find(|slot| routes.owner(*slot) == primary);
        (0..routes.primaries.len()).filter_map(slot_of).collect()
    }

    pub(super) fn product(&self) -> Product {
        self.shared.product
    }

    pub(super) fn counts(&self) -> MutexGuard<'_, Tally> {
        self.shared.tally.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn join_stall(&self) -> Arc<Mutex<Stall>> {
        let mut current = self.shared.stall.lock().unwrap_or_else(PoisonError::into_inner);
        let stall = current.upgrade().unwrap_or_default();
        *current = Arc::downgrade(&stall);
        stall
    }

    pub(super) fn routes(&self) -> Arc<Routes> {
        self.shared.routes.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn at(&self, node: &Address) -> Target {
        self.shared.seed.at(node.clone())
    }

    /// The longest request that the nodes take, in bytes.
    pub fn request_bytes_max(&self) -> usize {
        self.shared.request_bytes_max
    }
}

/// Whether a request that got this error may succeed later or at another node.
pub(super) fn is_temporary(error: &str) -> bool {
    let code = error.split(' ').next().unwrap_or_default();
    ["MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "NOREPLICAS", "NOQUORUM", "LOADING", "BUSY"].contains(&code)
}

/// The pauses between the attempts of one operation.
pub(super) struct Retry<'a> {
    destination: &'a Destination,
    failing_since: Option<Instant>,
    stall: Option<Arc<Mutex<Stall>>>,
    pause: Duration,
}

impl<'a> Retry<'a> {
    pub(super) fn new(destination: &'a Destination) -> Self {
        Self { destination, failing_since: None, stall: None, pause: PAUSE_MIN }
    }

    /// Waits and reads the slot map again. Fails with `fault` if the operation has been failing for too long.
    pub(super) async fn pause(&mut self, fault: &str) -> Result<()> {
        let patience = self.destination.patience;
        let waited = self.failing_since.get_or_insert_with(Instant::now).elapsed();
        if waited >= patience {
            bail!("the target has been unavailable for {} s: {fault}", patience.as_secs());
        }
        let stall = self.stall.get_or_insert_with(|| self.destination.join_stall());
        stall.lock().unwrap_or_else(PoisonError::into_inner).report(
            "no progress at the target",
            waited,
            fault,
        );
        tokio::time::sleep(self.pause).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        Box::pin(self.destination.refresh()).await;
        Ok(())
    }
}
