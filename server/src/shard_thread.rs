//! What a shard's thread runs: the worker, the proxy, and a task for each client.

use std::rc::Rc;

use carousel_node::clients::session::Session;
use carousel_runtime::current;
use futures::FutureExt as _;

use crate::connection::serve;

use crate::remote::Proxy;
use crate::worker::{self, Accepted, ShardContext, ShardHandle};

/// Runs a shard until it is told to stop.
pub async fn run_shard(context: ShardContext) {
    let (handle, mailbox) = worker::start(context);
    let proxy = Proxy::start(handle.clone());
    let on_client = |accepted| {
        if let Err(error) = start_client(&handle, &proxy, accepted) {
            tracing::warn!(%error, "a client's socket could not be used");
        }
    };
    worker::run(handle.clone(), mailbox, on_client).await;
}

fn start_client(handle: &Rc<ShardHandle>, proxy: &Rc<Proxy>, accepted: Accepted) -> std::io::Result<()> {
    let Accepted { stream, addr, laddr, place } = accepted;
    let client = handle.node.clients().register(addr, laddr, handle.id, handle.now());
    let mut session = Session::new(client, &handle.node.settings());
    session.is_tls = stream.is_encrypted();
    if place.is_on_shard_port {
        session.only_shard = Some(handle.id);
        session.client.set_on_shard_port();
    }
    let names = stream.certified_names(handle.node.settings().tls.auth_clients_user);
    let stream = stream.adopt()?;
    handle.node.log_out(&mut session);
    handle.node.log_in_by_certificate(&mut session, &names, handle.now());
    handle.metrics.connections.add(1);
    handle.metrics.connections_accepted.add(1);
    let handle = handle.clone();
    current::spawn(serve(handle.clone(), proxy.clone(), stream, session).map(move |()| {
        handle.metrics.connections.sub(1);
        drop(place);
    }));
    Ok(())
}
