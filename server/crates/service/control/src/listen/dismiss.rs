//! Closes clients' connections after their replies, when the node stops or has been removed.

use std::sync::Arc;
use std::time::Duration;

use carousel_node::NodeView;
use carousel_node::clients::Client;
use tokio::time::{Instant, sleep};

/// How long the last requests may take, with the reading of their replies.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);
pub(crate) const POLL: Duration = Duration::from_millis(5);

/// [Dismisses](Client::dismiss) these clients, and waits until they have gone. Those that are left after `patience` are disconnected.
pub(crate) async fn dismiss(view: &NodeView, mut clients: Vec<Arc<Client>>, patience: Duration) {
    clients.iter().for_each(|client| client.dismiss());
    let until = Instant::now() + patience;
    while !clients.is_empty() && Instant::now() < until {
        sleep(POLL).await;
        clients.retain(|client| view.clients().get(client.id).is_some() && !client.awaits_shutdown());
    }
    if let Some(first) = clients.first() {
        tracing::warn!(
            count = clients.len(),
            first = %first.addr,
            "disconnecting clients whose requests have not ended in time, or that do not read their replies"
        );
        clients.iter().for_each(|client| client.kill());
    }
}
