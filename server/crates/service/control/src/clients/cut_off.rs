//! Disconnects the clients that a node cannot keep current while it is cut off.

use std::sync::Arc;
use std::time::Duration;

use carousel_node::clients::pubsub::{Loss, Missed};
use carousel_node::{NodeView, Unfit};
use carousel_runtime::cadence::next_tick;
use carousel_runtime::clock;

use crate::run::Control;

const INTERVAL: Duration = Duration::from_millis(100);
/// A node that has just started or resumed reaches nobody for a moment.
const CUT_OFF_AFTER: Duration = Duration::from_millis(500);

impl Control {
    pub(crate) async fn watch_cut_off(self: Arc<Self>) {
        let view = &self.view;
        let mut since = None;
        let mut has_disconnected = false;
        loop {
            next_tick(INTERVAL).await;
            let map = view.map();
            map.unreachable.iter().for_each(|node| view.pubsub.prolong_listening(*node));
            let is_cut_off = map.is_cut_off() || matches!(view.unfit(), Some(Unfit::Problem(_)));
            since = is_cut_off.then(|| since.unwrap_or_else(clock::now));
            if since.is_none_or(|since| clock::now() < since + CUT_OFF_AFTER) {
                has_disconnected = false;
                continue;
            }
            // A new subscriber would miss messages too. A new cache stays empty, because the reads fail.
            let subscribers = view.pubsub.disconnect_after(Loss::now(Missed::Messages));
            if !std::mem::replace(&mut has_disconnected, true) {
                disconnect_others(view, subscribers);
            }
        }
    }
}

fn disconnect_others(view: &NodeView, subscribers: usize) {
    let caches = view.tracking.disconnect_all();
    if subscribers + caches > 0 {
        tracing::warn!(
            subscribers,
            caches,
            "this node is cut off from its cluster: disconnecting its subscribers and caches"
        );
    }
    let settings = view.settings();
    // Several clients ask a Sentinel again only after a disconnect.
    if settings.sentinel_port != 0 || settings.sentinel_tls_port != 0 {
        tracing::warn!(
            "this node is cut off from its cluster: closing the connections whose requests it relays"
        );
        view.clients.close_proxy_connections();
    }
}
