//! Calls between the control threads of two nodes: one connection per direction and pair, many calls at once.
//!
//! The caller's side ([`RpcPool`]) makes a connection with the first call and keeps it while calls come. Calls
//! that cannot be made fail at once and say why; nothing is ever called twice here, that is the callers' choice.
//! What the bytes mean is theirs too.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use carousel_protocol::NodeId;
use carousel_runtime::cadence::next_tick;
use carousel_tls::ControlStream;
use futures::future::BoxFuture;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{Semaphore, broadcast, mpsc, oneshot};
use tokio::time::Instant;

use super::dial::{Connection, Dialer};
use super::frame::{put_frame, read_frame, read_frame_of};
use super::handshake::SecretMismatch;
use super::hello::RpcHello;
use super::patience::Patience;
use super::secret::Guard;
use super::{
    CALLS_QUEUED_MAX, CALLS_SERVED_MAX, FRAME_BYTES_MAX, IDLE_MAX, SILENCE_MAX, STRANGERS_FRAME_BYTES_MAX,
};

/// Lost connections that a receiver of [`RpcPool::losses`] may be behind.
const LOSSES_QUEUED_MAX: usize = 1024;

/// Why a call has no answer. After [`Self::Closed`] and [`Self::Timeout`] the peer may have done it all the same.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RpcError {
    /// The nodes do not accept each other's certificates, or only one of them uses TLS.
    #[error("no TLS connection to the peer port {address}: {reason}")]
    Tls {
        /// The peer's address.
        address: String,
        /// What failed.
        reason: String,
    },
    /// Nobody listens there: the peer's process is gone.
    #[error("{address} refuses connections")]
    Refused {
        /// `host:port` of the peer.
        address: String,
    },
    /// No connection came about.
    #[error("cannot connect to {address}: {reason}")]
    Connect {
        /// `host:port` of the peer.
        address: String,
        /// What failed.
        reason: String,
    },
    /// The two nodes do not share a secret.
    #[error("the node with the peer port {address} {mismatch}")]
    Secret {
        /// `host:port` of the peer.
        address: String,
        /// How the secrets differ.
        mismatch: SecretMismatch,
    },
    /// The connection ended before the answer.
    #[error("connection to {address} lost: {reason}")]
    Closed {
        /// `host:port` of the peer.
        address: String,
        /// What failed.
        reason: String,
    },
    /// No answer in time.
    #[error("no answer from {address} within {after:?}")]
    Timeout {
        /// `host:port` of the peer.
        address: String,
        /// How long the caller was ready to wait.
        after: Duration,
    },
    /// Too many calls wait for this peer already, or the request is too long.
    #[error("call to {address} not made: {reason}")]
    Busy {
        /// `host:port` of the peer.
        address: String,
        /// Which limit.
        reason: &'static str,
    },
}

impl RpcError {
    /// The peer cannot have got the request.
    pub fn was_not_sent(&self) -> bool {
        match self {
            RpcError::Refused { .. }
            | RpcError::Connect { .. }
            | RpcError::Secret { .. }
            | RpcError::Tls { .. }
            | RpcError::Busy { .. } => true,
            RpcError::Closed { .. } | RpcError::Timeout { .. } => false,
        }
    }
}

/// Serves calls.
pub trait RpcService: Send + Sync + 'static {
    /// Who serves: a call meant for another node is refused before it gets here.
    fn node(&self) -> NodeId;

    /// Whether callers are known to be members. Others get little memory, and few connections.
    fn has_peers(&self) -> bool;

    /// Decides who may connect.
    fn guard(&self) -> &Guard;

    /// A caller at `source` has passed the guard. It may mean another node, and is then refused afterwards.
    fn note_caller(&self, hello: &RpcHello, source: IpAddr);

    /// A connection was refused because its protocol is too old. Nothing proves that it came from this node.
    fn note_outdated_caller(&self, _node: NodeId, _protocol: u16) {}

    /// Answers one call. The future runs to its end even if the caller gives up.
    fn serve(self: Arc<Self>, from: NodeId, request: Vec<u8>) -> BoxFuture<'static, Vec<u8>>;
}

/// The caller's connections, by peer. Clones share them.
#[derive(Clone)]
pub struct RpcPool {
    dialer: Dialer,
    peers: Arc<Mutex<HashMap<PeerKey, mpsc::Sender<Call>>>>,
    lost: broadcast::Sender<NodeId>,
}

/// A peer is its address and who should answer there.
type PeerKey = (String, Option<NodeId>);

struct Call {
    request: Vec<u8>,
    answer: oneshot::Sender<Result<Vec<u8>, RpcError>>,
}

impl RpcPool {
    /// A pool without connections.
    pub fn new(dialer: Dialer) -> Self {
        Self { dialer, peers: Arc::default(), lost: broadcast::Sender::new(LOSSES_QUEUED_MAX) }
    }

    pub fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// Calls the node `to` at `address` (`host:port`) and waits up to `timeout` for its answer.
    ///
    /// Must run on a tokio runtime. `to: None` takes whoever listens there.
    pub async fn call(
        &self,
        address: &str,
        to: Option<NodeId>,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, RpcError> {
        let busy = |reason| RpcError::Busy { address: address.into(), reason };
        if request.len() > FRAME_BYTES_MAX {
            return Err(busy("the request is too long"));
        }
        let (answer, answered) = oneshot::channel();
        self.peer(address, to).try_send(Call { request, answer }).map_err(|_| busy("too many calls wait"))?;
        match tokio::time::timeout(timeout, answered).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => {
                Err(RpcError::Closed { address: address.into(), reason: "the caller shut down".into() })
            }
            Err(_) => Err(RpcError::Timeout { address: address.into(), after: timeout }),
        }
    }

    /// Names the node of each connection that is lost after this call: a hint to look at once whether that node lives.
    pub fn losses(&self) -> broadcast::Receiver<NodeId> {
        self.lost.subscribe()
    }

    fn peer(&self, address: &str, to: Option<NodeId>) -> mpsc::Sender<Call> {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (address.to_owned(), to);
        if let Some(sender) = peers.get(&key).filter(|sender| !sender.is_closed()) {
            return sender.clone();
        }
        peers.retain(|_, sender| !sender.is_closed());
        let (sender, calls) = mpsc::channel(CALLS_QUEUED_MAX);
        peers.insert(key, sender.clone());
        let dialer = self.dialer.clone();
        let lost = self.lost.clone();
        let silence = Patience::new(SILENCE_MAX);
        tokio::spawn(Caller { dialer, address: address.into(), to, calls, lost, silence }.run());
        sender
    }
}

/// One peer's connection, made when there are calls, until there have been none for [`IDLE_MAX`].
struct Caller {
    dialer: Dialer,
    address: String,
    to: Option<NodeId>,
    calls: mpsc::Receiver<Call>,
    lost: broadcast::Sender<NodeId>,
    /// See [`SILENCE_MAX`].
    silence: Patience,
}

/// Calls whose answer is awaited, by number.
type Waiting = Arc<Mutex<HashMap<u64, oneshot::Sender<Result<Vec<u8>, RpcError>>>>>;

impl Caller {
    async fn run(mut self) {
        while let Ok(Some(first)) = tokio::time::timeout(IDLE_MAX, self.calls.recv()).await {
            let failed = match self.dialer.for_calls(&self.address, self.to).await {
                Ok(connection) => {
                    let failed = self.talk(connection, first).await;
                    if let Some(node) = self.to {
                        let _ = self.lost.send(node);
                    }
                    failed
                }
                Err(error) => {
                    let _ = first.answer.send(Err(error.clone()));
                    Some(error)
                }
            };
            let Some(error) = failed else { return };
            // What was queued meanwhile would meet the same fault: its callers choose what to do.
            while let Ok(call) = self.calls.try_recv() {
                let _ = call.answer.send(Err(error.clone()));
            }
        }
    }

    /// Carries calls until the connection fails (the reason) or has been idle for long (`None`).
    async fn talk(&mut self, connection: Connection<ControlStream>, first: Call) -> Option<RpcError> {
        let is_encrypted = connection.stream.is_encrypted();
        let (read_half, mut write_half) = tokio::io::split(connection.stream);
        let guard = self.dialer.guard().clone();
        let waiting = Waiting::default();
        let heard = Arc::new(Mutex::new(Instant::now()));
        let mut reader = tokio::spawn(read_answers(read_half, waiting.clone(), heard.clone()));
        let mut number = 0;
        let mut next = Some(first);
        let mut out = Vec::new();
        let mut used = Instant::now();
        // When the first call was sent that nothing has been heard after.
        let mut asked = used;
        let reason = loop {
            while let Some(call) = next.take() {
                number += 1;
                put_frame(&mut out, number, &call.request);
                lock(&waiting).insert(number, call.answer);
                if out.len() < FRAME_BYTES_MAX {
                    next = self.calls.try_recv().ok();
                }
            }
            if !out.is_empty() {
                used = Instant::now();
                if *lock(&heard) >= asked {
                    asked = used;
                } else if let Some(reason) = self.gives_up(asked.elapsed()) {
                    // Steady calls keep the timer below from firing. A new connection beats TCP's retransmission back-off.
                    break reason;
                }
                match tokio::time::timeout(SILENCE_MAX, send(&mut write_half, &out)).await {
                    Ok(Ok(())) => out.clear(),
                    Ok(Err(error)) => break error.to_string(),
                    Err(_) => break format!("it took nothing for {SILENCE_MAX:?}"),
                }
                out.shrink_to(64 * 1024);
            }
            let check_period = if lock(&waiting).is_empty() { IDLE_MAX / 2 } else { SILENCE_MAX / 4 };
            tokio::select! {
                call = self.calls.recv() => match call {
                    Some(call) => next = Some(call),
                    // Every handle on the pool is gone.
                    None => { reader.abort(); return None }
                },
                () = guard.revokes(connection.is_proven) => break "the cluster secret is required now".into(),
                () = guard.tls.revokes(is_encrypted) => break "TLS is required now".into(),
                ended = &mut reader => {
                    break ended.unwrap_or_else(|panic| panic.to_string());
                }
                () = next_tick(check_period) => {
                    let mut waiting = lock(&waiting);
                    waiting.retain(|_, answer| !answer.is_closed());
                    let quiet = lock(&heard).max(used).elapsed();
                    if !waiting.is_empty() && let Some(reason) = self.gives_up(quiet) {
                        break reason;
                    }
                    if waiting.is_empty() && quiet >= IDLE_MAX {
                        reader.abort();
                        return None;
                    }
                }
            }
        };
        reader.abort();
        let error = RpcError::Closed { address: self.address.clone(), reason };
        for (_, answer) in lock(&waiting).drain() {
            let _ = answer.send(Err(error.clone()));
        }
        Some(error)
    }

    /// The reason to close a connection that has been silent for so long, if that is too long.
    fn gives_up(&mut self, silent: Duration) -> Option<String> {
        let now = Instant::now();
        let timeout = self.silence.timeout(now);
        if silent < timeout {
            return None;
        }
        self.silence.missed(now, timeout);
        Some(format!("no sign of it for {silent:?}"))
    }
}

/// Hands answers to their callers until the connection ends; returns why it did.
async fn read_answers(
    read_half: ReadHalf<ControlStream>,
    waiting: Waiting,
    heard: Arc<Mutex<Instant>>,
) -> String {
    let mut stream = tokio::io::BufReader::new(read_half);
    loop {
        match read_frame(&mut stream).await {
            Ok(Some((number, answer))) => {
                *lock(&heard) = Instant::now();
                // Nobody there: the caller gave up.
                if let Some(caller) = lock(&waiting).remove(&number) {
                    let _ = caller.send(Ok(answer));
                }
            }
            Ok(None) => return "closed by the peer".into(),
            Err(error) => return error.to_string(),
        }
    }
}

async fn send(out: &mut WriteHalf<ControlStream>, bytes: &[u8]) -> io::Result<()> {
    out.write_all(bytes).await?;
    out.flush().await
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Serves the calls of one connection whose handshake has succeeded, until it ends.
///
/// # Errors
/// A frame could not be read. The kind is [`io::ErrorKind::InvalidData`] for one that is too long.
pub(crate) async fn serve_calls(
    stream: ControlStream,
    hello: RpcHello,
    service: Arc<dyn RpcService>,
) -> io::Result<()> {
    let (read_half, mut write_half) = tokio::io::split(stream);
    let (answers, answered) = mpsc::channel::<(u64, Vec<u8>)>(CALLS_SERVED_MAX);
    let writer = async {
        if let Err(error) = write_answers(&mut write_half, answered).await {
            tracing::debug!(peer = %hello.from, %error, "answers to a peer stopped");
        }
    };
    // Either half's end ends the connection; calls being served run on and answer nobody.
    tokio::select! {
        () = writer => Ok(()),
        ended = read_calls(read_half, hello.from, service, answers) => ended,
    }
}

async fn read_calls(
    read_half: ReadHalf<ControlStream>,
    from: NodeId,
    service: Arc<dyn RpcService>,
    answers: mpsc::Sender<(u64, Vec<u8>)>,
) -> io::Result<()> {
    let mut stream = tokio::io::BufReader::new(read_half);
    let places = Arc::new(Semaphore::new(CALLS_SERVED_MAX));
    loop {
        let place = places.clone().acquire_owned().await.expect("never closed");
        let frame = async {
            // The node may be asked to join while this waits, and the first entry of a large cluster is long.
            stream.fill_buf().await?;
            let bytes_max = if service.has_peers() { FRAME_BYTES_MAX } else { STRANGERS_FRAME_BYTES_MAX };
            read_frame_of(&mut stream, bytes_max).await
        };
        // Callers close what they have no use for sooner than that.
        let (number, request) = match tokio::time::timeout(2 * IDLE_MAX, frame).await {
            Ok(Ok(Some(frame))) => frame,
            Ok(Ok(None)) | Err(_) => return Ok(()),
            Ok(Err(error)) => return Err(error),
        };
        let (service, answers) = (service.clone(), answers.clone());
        tokio::spawn(async move {
            let answer = service.serve(from, request).await;
            let _ = answers.send((number, answer)).await;
            drop(place);
        });
    }
}

async fn write_answers(
    out: &mut WriteHalf<ControlStream>,
    mut answered: mpsc::Receiver<(u64, Vec<u8>)>,
) -> io::Result<()> {
    let mut bytes = Vec::new();
    while let Some((number, answer)) = answered.recv().await {
        put_frame(&mut bytes, number, &answer);
        while bytes.len() < FRAME_BYTES_MAX
            && let Ok((number, answer)) = answered.try_recv()
        {
            put_frame(&mut bytes, number, &answer);
        }
        send(out, &bytes).await?;
        bytes.clear();
        bytes.shrink_to(64 * 1024);
    }
    Ok(())
}
