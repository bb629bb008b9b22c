//! What is hot and what is big: each node's figures, and the cluster's for `CAROUSEL TOP` and `REBALANCE BY`. See decision 58.

mod database_rates;
mod history;
mod largest;
mod rates;
mod rebalance;
mod top;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use carousel_commands::Tables;
use carousel_node::{NodeView, ShardSender};
use carousel_protocol::{NodeId, Retired, SlotId};
use carousel_runtime::cadence::next_tick;
use carousel_shard::Shard;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use self::database_rates::DatabaseRates;
use self::history::{History, Point, ServicePoint};
use self::largest::Largest;
use self::rates::Rates;
use self::top::NodeTop;
use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::tasks::join_all;

const INTERVAL: Duration = Duration::from_secs(1);
/// How long a shard may take to answer. One that is busy for longer is left out.
const SHARD_TIMEOUT: Duration = Duration::from_secs(1);
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// A question about a node's figures.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub enum Question {
    /// This many of its busiest and largest keys and slots.
    Top(usize),
    /// All slots that have keys or requests.
    Slots,
    #[doc(hidden)]
    Retired2(Retired),
    /// The requests per second of each database that has had any lately.
    DatabaseRates,
    /// Its last minutes, with how it has served its clients.
    ServiceHistory,
}

/// The answer to the [`Question`] of the same name.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Answer {
    Top(NodeTop),
    /// `None` if a shard has not answered.
    Slots(Option<Vec<SlotUsage>>),
    #[doc(hidden)]
    Retired2(Retired),
    DatabaseRates(BTreeMap<u16, f32>),
    ServiceHistory(Vec<(Point, ServicePoint)>),
}

/// A slot on one node. Only its primary reports keys and bytes.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct SlotUsage {
    slot: SlotId,
    keys: u64,
    bytes: u64,
    /// Requests per second over the last seconds.
    recent: f32,
    /// The same over the last minute.
    lasting: f32,
}

/// This node's figures.
pub(crate) struct Usage {
    view: Arc<NodeView>,
    shards: Vec<ShardSender>,
    /// Locked while samples are collected, so that each period is counted once.
    rates: Arc<tokio::sync::Mutex<Rates>>,
    database_rates: Arc<Mutex<DatabaseRates>>,
    history: Mutex<History>,
    largest: Largest,
}

impl Usage {
    pub(crate) fn new(view: &Arc<NodeView>, shards: &[ShardSender]) -> Arc<Self> {
        let (view, shards) = (view.clone(), shards.to_vec());
        Arc::new(Self {
            view,
            shards,
            rates: Arc::default(),
            database_rates: Arc::default(),
            history: Mutex::default(),
            largest: Largest::default(),
        })
    }

    /// Collects the shards' samples and extends the history, until the process ends.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let this = self.clone();
            // With many shards the sums take milliseconds, which this thread needs for leases.
            let recording = tokio::task::spawn_blocking(move || {
                this.history.lock().record(&this.view);
                let map = this.view.map();
                let is_metered = this.view.settings().meters_slots();
                let is_led = |slot| map.state.primary_of(slot).is_none_or(|node| node == map.me);
                this.view.reset_slot_costs(SlotId::all().filter(|slot| !is_metered || !is_led(*slot)));
            });
            let _ = tokio::join!(recording, self.collect());
            next_tick(INTERVAL).await;
        }
    }

    async fn collect(&self) {
        let mut rates = self.rates.clone().lock_owned().await;
        let elapsed = rates.begin_period();
        let elapsed_ms = elapsed.as_millis() as u64;
        let state = self.view.map().state.clone();
        let samples = self.on_shards(move |core| core.tables.sampler.take(elapsed_ms)).await;
        let database_rates = self.database_rates.clone();
        let adding = tokio::task::spawn_blocking(move || {
            rates.add(elapsed, &samples);
            let mut homes = state.databases.homes.clone();
            homes.retain(|number, _| !state.databases.rules.contains_key(number));
            database_rates.lock().add(elapsed, &samples, &homes);
        });
        let _ = adding.await;
    }

    /// The results of the shards that answer in time.
    async fn on_shards<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Shard) -> T + Clone + Send + 'static,
    ) -> Vec<T> {
        let asked =
            self.shards.iter().map(|shard| tokio::time::timeout(SHARD_TIMEOUT, shard.ask(work.clone())));
        join_all(asked).await.into_iter().flatten().flatten().collect()
    }

    pub(crate) async fn answer(self: &Arc<Self>, question: Question) -> Answer {
        match question {
            Question::Top(count) => Answer::Top(self.top(count).await),
            Question::Slots => {
                let (slots, is_whole) = self.slots(Tables::used_bytes_of).await;
                Answer::Slots(is_whole.then_some(slots))
            }
            Question::ServiceHistory => Answer::ServiceHistory(self.history.lock().points_with_service()),
            Question::DatabaseRates => Answer::DatabaseRates(self.database_rates.lock().all()),
        }
    }

    /// The slots that have keys or requests, and whether all shards have answered.
    async fn slots(&self, bytes_of: fn(&Tables, SlotId) -> usize) -> (Vec<SlotUsage>, bool) {
        self.collect().await;
        let sizes = self.on_shards(move |core| {
            let led = core.tables.slots().filter(|slot| core.slots.is_primary_of(*slot));
            led.map(|slot| (slot, core.tables.keys_of(slot), bytes_of(&core.tables, slot)))
                .collect::<Vec<_>>()
        });
        let (sizes, rates) = (sizes.await, self.rates.lock().await);
        let usage = |slot| {
            let [recent, lasting] = rates.of_slot(slot);
            SlotUsage { slot, keys: 0, bytes: 0, recent, lasting }
        };
        let mut slots: Vec<_> = SlotId::all().map(usage).collect();
        for &(slot, keys, bytes) in sizes.iter().flatten() {
            (slots[slot.index()].keys, slots[slot.index()].bytes) = (keys as u64, bytes as u64);
        }
        slots.retain(|slot| slot.keys > 0 || slot.lasting > 0.0);
        (slots, sizes.len() == self.shards.len())
    }
}

impl Control {
    /// Asks this node and all other members. `None` stands for one that did not answer.
    async fn ask_members(&self, question: Question) -> Vec<(NodeId, Option<Answer>)> {
        let map = self.view.map();
        let (map, others) = (&map, map.state.members.keys().filter(|node| **node != self.me));
        let asked = others.chain([&self.me]).map(|&node| async move {
            if node == self.me {
                return (node, Some(self.usage.answer(question).await));
            }
            if map.unreachable.contains(&node) {
                return (node, None);
            }
            match ask(&self.group, node, &NodeRequest::Usage(question), NODE_TIMEOUT).await {
                Ok(NodeReply::Usage(answer)) => (node, Some(answer)),
                _ => (node, None),
            }
        });
        join_all(asked).await
    }
}
