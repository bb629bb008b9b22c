//! What a shard's thread runs: the worker, multi-shard batches, and a task for each client.

use std::rc::Rc;

use carousel_node::clients::session::Session;
use carousel_runtime::current;

use crate::connection::serve;
use crate::dispatch::multi_shard::{Batches, batch_loop};
use crate::proxy::Proxy;
use crate::worker::{self, Accepted, ShardContext, ShardHandle};

/// Runs a shard until it is told to stop.
pub async fn run_shard(context: ShardContext) {
    let (handle, mailbox) = worker::start(context);
    let batches = Rc::new(Batches::default());
    current::spawn(batch_loop(handle.clone(), batches.clone()));
    let proxy = Proxy::start(handle.clone());
    let on_client = |accepted| {
        if let Err(error) = start_client(&handle, (&batches, &proxy), accepted) {
            tracing::warn!(%error, "a client's socket could not be used");
        }
    };
    worker::run(handle.clone(), mailbox, on_client).await;
}

fn start_client(
    handle: &Rc<ShardHandle>,
    (batches, proxy): (&Rc<Batches>, &Rc<Proxy>),
    accepted: Accepted,
) -> std::io::Result<()> {
    let Accepted { stream, addr, laddr, place } = accepted;
    let client = handle.node.clients().register(addr, laddr, handle.id, handle.now());
    let mut session = Session::new(client, &handle.node.settings());
    session.is_tls = stream.is_encrypted();
    if place.is_on_shard_port {
        session.only_shard = Some(handle.id);
        session.client.set_on_shard_port();
    }
    let stream = stream.adopt()?;
    handle.metrics.connections.add(1);
    handle.metrics.connections_accepted.add(1);
    let (handle, batches, proxy) = (handle.clone(), batches.clone(), proxy.clone());
    current::spawn(async move {
        let id = session.id;
        serve(handle.clone(), batches, proxy, stream, session).await;
        handle.forget_forwarded(id);
        handle.metrics.connections.sub(1);
        drop(place);
    });
    Ok(())
}
