//! The handshakes of TLS clients: bounded in time, and in number by `maxclients`.

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use carousel_node::clients::ClientAddr;
use carousel_node::clients::places::ClientPlace;
use carousel_node::{NodeView, ShardSender, ToShard};
use carousel_peer::log_limit::LogLimit;
use carousel_tls::{ControlStream, Lane, NEEDS_TLS};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::listen::socket::Visitor;
use crate::tasks::spawn;

/// How long a client may take for its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Clients that are refused need a handshake to learn why, and have no descriptor reserved. Further ones are just closed.
static REFUSALS: Semaphore = Semaphore::const_new(16);
static LOG_LIMIT: LazyLock<LogLimit> = LazyLock::new(LogLimit::default);

/// Starts a handshake. Then the client goes to its shard, or gets its refusal.
pub(crate) fn start(
    (stream, addr, laddr): Visitor,
    admission: Result<ClientPlace, &'static str>,
    shards: &[ShardSender],
    view: Arc<NodeView>,
) {
    match admission {
        Ok(place) => {
            let shard = shards[place.shard].clone();
            spawn(async move {
                if let Some(Ok(stream)) =
                    shake_hands(stream, &addr, &view).await.map(ControlStream::into_socket)
                {
                    shard.send(ToShard::Client { stream, addr, laddr, place });
                }
            });
        }
        Err(text) => {
            view.reject_client();
            let Ok(permit) = REFUSALS.try_acquire() else { return };
            spawn(async move {
                if let Some(stream) = shake_hands(stream, &addr, &view).await {
                    carousel_tls::refuse(stream, format!("-{text}\r\n").as_bytes()).await;
                }
                drop(permit);
            });
        }
    }
}

/// `None` if the handshake has failed, which is logged once per source and reason.
async fn shake_hands(
    stream: std::net::TcpStream,
    addr: &ClientAddr,
    view: &NodeView,
) -> Option<ControlStream> {
    let log = |why: &str| {
        if LOG_LIMIT.allows("TLS", format!("{:?} {why}", addr.ip())) {
            tracing::warn!(client = %addr, "TLS handshake with a client failed: {why}");
        }
    };
    let handshake = async {
        let stream = TcpStream::from_std(stream).ok()?;
        stream.set_nodelay(true).ok()?;
        // A health check that only connects is no fault.
        if !carousel_tls::begins_with_tls(&stream).await? {
            log("it sent plain text to a TLS port");
            carousel_tls::refuse(stream, format!("-{NEEDS_TLS}\r\n").as_bytes()).await;
            return None;
        }
        let config = view.tls.load().for_clients().inspect_err(|why| log(why)).ok()?;
        carousel_tls::accept(Lane::Clients, config, stream, |error: &io::Error| {
            log(&carousel_tls::explain(error))
        })
        .await
    };
    timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(|_| {
        log(&format!("it took longer than {} s", HANDSHAKE_TIMEOUT.as_secs()));
        None
    })
}
