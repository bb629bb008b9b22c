//! One node as the client knows it: its connection pools and its health.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use carousel_protocol::resp::Reply;
use tokio::time::Instant;

use crate::connection::session::{Selection, Session};
use crate::latency::Latency;
use crate::pool::Pool;
use crate::read_policy::Candidate;
use crate::sync::lock;
use crate::waits::SharedWaits;
use crate::{Address, Options};

/// Least time between two probes of a node that is down.
const PROBE_PAUSE: Duration = Duration::from_millis(500);

/// A probe without a reply fails after this long.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Idle connections kept for calls that block.
const DEDICATED_IDLE_MAX: usize = 32;

#[derive(Debug)]
pub(crate) struct Node {
    address: Address,
    selection: Selection,
    pools: Mutex<Vec<(Session, Arc<Pool>)>>,
    waits: OnceLock<SharedWaits>,
    /// Idle connections for calls that block, each in a pool of one. They are needed only where waits cannot be shared.
    dedicated: Mutex<Vec<Pool>>,
    health: Mutex<Health>,
}

#[derive(Debug, Default)]
struct Health {
    latency: Latency,
    /// While the node is down: when to probe it next. Read policies avoid it until a probe succeeds.
    probe_at: Option<Instant>,
    /// Nodes are asked for the slot map in ascending order of this.
    map_rank: u64,
}

impl Node {
    pub(crate) fn new(address: Address, selection: Selection) -> Self {
        Self {
            address,
            selection,
            pools: Mutex::default(),
            waits: OnceLock::new(),
            dedicated: Mutex::default(),
            health: Mutex::default(),
        }
    }

    pub(crate) fn address(&self) -> &Address {
        &self.address
    }

    /// The pool whose connections have the settings of `session`.
    pub(crate) fn pool(&self, session: Session, options: &Options) -> Arc<Pool> {
        let mut pools = lock(&self.pools);
        if let Some((_, pool)) = pools.iter().find(|(known, _)| *known == session) {
            return pool.clone();
        }
        let size = if matches!(session, Session::Control | Session::Layout) {
            1
        } else {
            options.connections_per_node
        };
        let pool =
            Arc::new(Pool::new(self.address.clone(), options.connect.clone(), session, self.selection, size));
        pools.push((session, pool.clone()));
        pool
    }

    /// The connection that the calls which block share.
    pub(crate) fn waits(&self, options: &Options) -> &SharedWaits {
        self.waits
            .get_or_init(|| SharedWaits::new(self.take_dedicated(options), options.retry.attempt_timeout))
    }

    /// A connection that no other call uses.
    pub(crate) fn take_dedicated(&self, options: &Options) -> Pool {
        let idle = lock(&self.dedicated).pop();
        idle.unwrap_or_else(|| {
            Pool::new(self.address.clone(), options.connect.clone(), Session::Plain, self.selection, 1)
        })
    }

    /// Keeps a connection from [`Self::take_dedicated`] whose request was answered.
    pub(crate) fn keep_dedicated(&self, pool: Pool) {
        let mut idle = lock(&self.dedicated);
        if idle.len() < DEDICATED_IDLE_MAX {
            idle.push(pool);
        }
    }

    pub(crate) fn latency(&self) -> Latency {
        lock(&self.health).latency
    }

    pub(crate) fn record_latency(&self, sample: Duration) {
        lock(&self.health).latency.record(sample);
    }

    pub(crate) fn map_rank(&self) -> u64 {
        lock(&self.health).map_rank
    }

    pub(crate) fn set_map_rank(&self, rank: u64) {
        lock(&self.health).map_rank = rank;
    }

    pub(crate) fn mark_down(&self) {
        lock(&self.health).probe_at.get_or_insert_with(|| Instant::now() + PROBE_PAUSE);
    }

    /// The node's health, for a read policy. Starts a probe in the background if one is due.
    pub(crate) fn candidate(self: &Arc<Self>, options: &Options) -> Candidate {
        let mut health = lock(&self.health);
        let candidate = Candidate { latency: health.latency.mean(), is_down: health.probe_at.is_some() };
        if health.probe_at.is_some_and(|at| at <= Instant::now()) {
            health.probe_at = Some(Instant::now() + PROBE_PAUSE);
            drop(health);
            tokio::spawn(self.clone().probe(self.pool(Session::Control, options)));
        }
        candidate
    }

    async fn probe(self: Arc<Self>, pool: Arc<Pool>) {
        let Ok(connection) = pool.get(0).await else { return };
        let sent = Instant::now();
        match tokio::time::timeout(PROBE_TIMEOUT, connection.request(&[b"PING"])).await {
            Ok(Ok(Reply::Simple(_))) => {
                let mut health = lock(&self.health);
                health.probe_at = None;
                // Measurements from before the failure no longer apply.
                health.latency = Latency::default();
                health.latency.record(sent.elapsed());
            }
            Ok(_) => {}
            Err(_) => pool.discard(0, &connection),
        }
    }
}
