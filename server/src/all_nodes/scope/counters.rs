//! Collects the figures of all nodes for `INFO`.
//!
//! Each `INFO` exchanges ledgers with the other nodes, so every count that a client has seen is known to two nodes.

use std::rc::Rc;
use std::time::Duration;

use carousel_admin::counts_cluster_keys;
use carousel_node::clients::session::Session;
use carousel_node::metrics::{Figures, Ledger};
use carousel_protocol::Database;
use carousel_shard::command::OwnedCommand;
use futures::future::join;

use super::{
    ANSWER_TIMEOUT, Answer, Question, Router, execute_detached, execute_for_node, execute_here, info, parsed,
};
use crate::execute::{each_shard, reply_of};
use crate::worker::ShardHandle;

/// How long `INFO` waits for a node. That node then keeps its last counters, and its gauges are left out.
const INFO_TIMEOUT: Duration = Duration::from_millis(300);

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
        let keys = async {
            if counts_cluster_keys(command.argv(), session) {
                self.refresh_key_counts().await;
            }
        };
        let figures = async {
            each_shard::publish_metrics(&self.handle).await;
            if info::has_figures(command.argv()) { self.collect_figures(INFO_TIMEOUT).await } else { None }
        };
        let ((), figures) = join(keys, figures).await;
        let own = parsed(&execute_here(&self.handle, command, session));
        let text = info::write(own.as_str().unwrap_or_default(), figures.as_ref());
        reply_of(session.version, |out| out.verbatim("txt", text.as_bytes()))
    }

    /// `CONFIG RESETSTAT`.
    pub(super) async fn reset_counters(&self, command: &OwnedCommand) -> Vec<u8> {
        let (own, _) = join(execute_for_node(&self.handle, command), self.replies_of_others(command)).await;
        // Every node records its new starting point, and this one learns of earlier resets.
        self.collect_figures(ANSWER_TIMEOUT).await;
        self.handle.node.scope.counters.lock().reset();
        self.exchange_ledgers(ANSWER_TIMEOUT).await;
        own
    }

    /// The cluster's counters and gauges. `None` if this process has yet to learn what was counted before it started.
    async fn collect_figures(&self, timeout: Duration) -> Option<Figures> {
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
        let mut figures = record(&self.handle);
        for gauges in self.exchange_ledgers(timeout).await {
            info::add_gauges(&mut figures, gauges);
        }
        figures.extend(counters.lock().sums());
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
