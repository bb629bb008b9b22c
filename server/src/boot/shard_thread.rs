//! What a shard's thread runs: the worker, the router, and a task for each client.

use carousel_runtime::current;

use crate::connection::serve;
use crate::relay::Router;
use crate::worker::{self, ShardContext};

/// Runs a shard until it is told to stop.
pub(crate) async fn run_shard(context: ShardContext) {
    let (handle, mailbox) = worker::start(context);
    let router = Router::start(handle.clone());
    let on_client = |arrival| match serve(handle.clone(), router.clone(), arrival) {
        Ok(task) => current::spawn(task),
        Err(error) => tracing::warn!(%error, "a client's socket could not be used"),
    };
    worker::run(handle.clone(), mailbox, on_client).await;
}
