//! The handshakes of clients on one TLS port: bounded in time and number.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::door::Visitor;
use crate::clients::ClientAddr;
use crate::clients::places::ClientPlace;
use crate::node::NodeView;
use crate::peer::log_limit::LogLimit;
use crate::tls::{self, ControlStream, Lane, NEEDS_TLS};
use crate::worker::ToShard;
use crate::worker::mailbox::Sender;

/// How long a client may take for its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Handshakes in progress. Further clients wait in the listen queue.
const HANDSHAKES_MAX: usize = 256;
/// While clients wait, a handshake that has lasted this long gives way. So silent connections cannot block the port.
const CROWDED_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a full port looks for finished handshakes.
const CROWDED_POLL: Duration = Duration::from_millis(2);

/// Clients that are refused need a handshake to learn why, and have no descriptor reserved. Further ones are just closed.
static REFUSALS: Semaphore = Semaphore::const_new(16);
static LOG_LIMIT: LazyLock<LogLimit> = LazyLock::new(LogLimit::default);

/// The handshakes in progress, oldest first.
#[derive(Default)]
pub(super) struct Handshakes(VecDeque<(Instant, JoinHandle<()>)>);

impl Handshakes {
    /// Starts a handshake, as soon as there is room for one. Then the client goes to its shard, or gets its refusal.
    pub(super) async fn start(
        &mut self,
        (stream, addr, laddr): Visitor,
        admission: Result<ClientPlace, &'static str>,
        shards: &[Sender<ToShard>],
        view: &Arc<NodeView>,
    ) {
        self.make_room().await;
        let view = view.clone();
        let task = match admission {
            Ok(place) => {
                let shard = shards[place.shard].clone();
                tokio::spawn(async move {
                    if let Some(Ok(stream)) =
                        shake_hands(stream, &addr, &view).await.map(ControlStream::into_socket)
                    {
                        shard.send(ToShard::Client { stream, addr, laddr, place });
                    }
                })
            }
            Err(text) => {
                view.reject_client();
                let Ok(permit) = REFUSALS.try_acquire() else { return };
                tokio::spawn(async move {
                    if let Some(stream) = shake_hands(stream, &addr, &view).await {
                        tls::refuse(stream, format!("-{text}\r\n").as_bytes()).await;
                    }
                    drop(permit);
                })
            }
        };
        self.0.push_back((Instant::now(), task));
    }

    async fn make_room(&mut self) {
        loop {
            self.0.retain(|(_, task)| !task.is_finished());
            if self.0.len() < HANDSHAKES_MAX {
                return;
            }
            if let Some((_, task)) = self.0.pop_front_if(|(began, _)| began.elapsed() >= CROWDED_TIMEOUT) {
                return task.abort();
            }
            tokio::time::sleep(CROWDED_POLL).await;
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
        if !tls::begins_with_tls(&stream).await? {
            log("it sent plain text to a TLS port");
            tls::refuse(stream, format!("-{NEEDS_TLS}\r\n").as_bytes()).await;
            return None;
        }
        let config = view.tls.load().for_clients().inspect_err(|why| log(why)).ok()?;
        tls::accept(Lane::Clients, config, stream, |error: &io::Error| log(&tls::explain(error))).await
    };
    timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(|_| {
        log(&format!("it took longer than {} s", HANDSHAKE_TIMEOUT.as_secs()));
        None
    })
}
