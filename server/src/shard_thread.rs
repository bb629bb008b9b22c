//! What a shard's thread runs: the worker, the proxy, and a task for each client.

use carousel_runtime::current;

use crate::connection::serve;
use crate::remote::Proxy;
use crate::worker::{self, ShardContext};

/// Runs a shard until it is told to stop.
pub async fn run_shard(context: ShardContext) {
    let (handle, mailbox) = worker::start(context);
    let proxy = Proxy::start(handle.clone());
    let on_client = |arrival| match serve(handle.clone(), proxy.clone(), arrival) {
        Ok(task) => current::spawn(task),
        Err(error) => tracing::warn!(%error, "a client's socket could not be used"),
    };
    worker::run(handle.clone(), mailbox, on_client).await;
}
