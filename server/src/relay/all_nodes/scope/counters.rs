//! Collects the figures of all nodes for `INFO`.
//!
//! An `INFO` that names its sections exchanges ledgers with the other nodes, so every count in its reply is known to two nodes. Some
//! applications send a plain `INFO` on each connection. That one uses a recent exchange, if the client's own requests are in it.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use carousel_admin::counts_cluster_keys;
use carousel_node::clients::session::Session;
use carousel_node::metrics::{Collected, Figures, Ledger};
use carousel_protocol::Database;
use carousel_shard::command::OwnedCommand;
use futures::future::join;

use super::info::{Cluster, OwnCounters};
use super::{
    ANSWER_TIMEOUT, Answer, Question, Router, execute_detached, execute_for_node, execute_here, info, parsed,
};
use crate::execute::{each_shard, reply_of};
use crate::worker::ShardHandle;

/// How long `INFO` waits for a node. That node then keeps its last counters, and its gauges are left out.
const INFO_TIMEOUT: Duration = Duration::from_millis(300);
/// For how long a plain `INFO` uses the figures that other nodes have given.
const REUSE_NS: u64 = 500_000_000;

pub(super) async fn serve(handle: &Rc<ShardHandle>, ledger: Ledger) -> Answer {
    handle.node.scope.counters.lock().merge(ledger);
    each_shard::publish_metrics(handle).await;
    let gauges = record(handle);
    Answer::Figures { ledger: handle.node.scope.counters.lock().ledger(), gauges }
}

/// Adds this node's counters to its ledger, and returns its gauges.
fn record(handle: &ShardHandle) -> Figures {
    let words: Vec<_> = ["INFO"].into_iter().chain(info::SECTIONS).map(str::as_bytes).collect();
    let me = handle.node.map().me;
    // Locked first, so that the samples of two threads are recorded in their order.
    let mut counters = handle.node.scope.counters.lock();
    let reply = parsed(&execute_detached(handle, &OwnedCommand::command(Database::MAIN, &words)));
    let sample = info::read(reply.as_str().unwrap_or_default());
    counters.record(me, sample.counters);
    sample.gauges
}

impl Router {
    pub(super) async fn cluster_info(&self, command: &OwnedCommand, session: &mut Session) -> Vec<u8> {
        let (collected, own_counters) = match self.reusable_figures(command, session) {
            Some(collected) => {
                each_shard::publish_metrics(&self.handle).await;
                (Some(collected), OwnCounters::Present)
            }
            None => (Box::pin(self.fresh_figures(command, session)).await, OwnCounters::Recorded),
        };
        let own = parsed(&execute_here(&self.handle, command, session));
        let cluster = collected.as_deref().map(|collected| Cluster { collected, own_counters });
        let text = info::write(own.as_str().unwrap_or_default(), cluster);
        reply_of(session.version, |out| out.verbatim("txt", text.as_bytes()))
    }

    /// The latest figures of the other nodes, if they will do for this `INFO`.
    fn reusable_figures(&self, command: &OwnedCommand, session: &Session) -> Option<Arc<Collected>> {
        if command.argv().len() > 1 || session.client.take_use_of_other_nodes() {
            return None;
        }
        let since_ns = self.handle.now().mono_ns.saturating_sub(REUSE_NS);
        self.handle.node.scope.counters.lock().collected_since(since_ns)
    }

    /// Asks the other nodes for what this `INFO` shows of them. `None` if that has no counters.
    async fn fresh_figures(&self, command: &OwnedCommand, session: &Session) -> Option<Arc<Collected>> {
        let began_ns = self.handle.now().mono_ns;
        let counts_keys = counts_cluster_keys(command.argv(), session);
        let keys = async {
            if counts_keys {
                self.refresh_key_counts().await;
            }
        };
        let gauges = async {
            each_shard::publish_metrics(&self.handle).await;
            if info::has_figures(command.argv()) { self.exchange_figures(INFO_TIMEOUT).await } else { None }
        };
        let ((), gauges) = join(keys, gauges).await;
        // A plain `INFO` also shows the keys, so it must not reuse an exchange without them.
        let began_ns = if counts_keys { began_ns } else { 0 };
        Some(self.handle.node.scope.counters.lock().collect(began_ns, gauges?))
    }

    /// `CONFIG RESETSTAT`.
    pub(super) async fn reset_counters(&self, command: &OwnedCommand) -> Vec<u8> {
        let (own, _) = join(execute_for_node(&self.handle, command), self.replies_of_others(command)).await;
        // Every node records its new starting point, and this one learns of earlier resets.
        self.exchange_figures(ANSWER_TIMEOUT).await;
        self.handle.node.scope.counters.lock().reset();
        self.exchange_ledgers(ANSWER_TIMEOUT).await;
        own
    }

    /// Brings the ledger up to date, and returns the other nodes' combined gauges. `None` if this process has yet to learn what was
    /// counted before it started.
    async fn exchange_figures(&self, timeout: Duration) -> Option<Figures> {
        let counters = &self.handle.node.scope.counters;
        let is_informed = || {
            self.handle.node.map().state.members.len() == 1 && self.handle.node.map().joined()
                || counters.lock().has_merged()
        };
        if !is_informed() {
            self.exchange_ledgers(timeout).await;
        }
        if !is_informed() {
            return None;
        }
        record(&self.handle);
        let mut figures = Figures::new();
        for gauges in self.exchange_ledgers(timeout).await {
            info::add_gauges(&mut figures, gauges);
        }
        Some(figures)
    }

    /// Returns the gauges of each node that has answered.
    async fn exchange_ledgers(&self, timeout: Duration) -> Vec<Figures> {
        let counters = &self.handle.node.scope.counters;
        let question = Question::Figures(counters.lock().ledger());
        let mut all = Vec::new();
        for (_, answer) in self.put_to_others(question, timeout).await {
            if let Answer::Figures { ledger, gauges } = answer {
                counters.lock().merge(ledger);
                all.push(gauges);
            }
        }
        all
    }
}
