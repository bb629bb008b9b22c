//! One socket with any number of requests outstanding.
//!
//! Requests are encoded straight into one output buffer under a lock that nobody holds across an await. One
//! task writes what has gathered there, in one piece, and reads replies, which arrive in the order of the
//! requests. So pipelining needs no effort of the caller: requests made at the same time share writes.

mod dial;
mod names;
pub(crate) mod session;
mod tls_halves;

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use carousel_protocol::resp::{Reply, ReplyParser, encode_request};
use rustix::io::Errno;
use rustix::net::RecvFlags;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{tcp, unix};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use self::dial::Dial;
use self::session::{OpenError, Selection, Session};
use crate::{Address, ClientError, ConnectOptions};

/// Bytes that one read may bring.
const READ_BYTES: usize = 64 * 1024;

/// Buffers that grew beyond this for one large value are given back.
const BUFFER_KEPT_BYTES_MAX: usize = 1024 * 1024;

/// Replies of a request without end that wait to be taken; while there are so many the connection reads no further.
const FOLLOWED_MAX: usize = 128;

/// After a failed write, replies that have already arrived are read for at most this long.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

const CLOSED: &str = "closed by the server";

const UNASKED: &str = "the server sent a reply that nobody asked for";

/// Why a request has no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The request never left this process.
    #[error("not sent: {why}")]
    NotSent {
        /// What broke.
        why: String,
    },
    /// The request was written, at least in part: it may have been executed.
    #[error("sent, but no reply: {why}")]
    Unknown {
        /// What broke.
        why: String,
    },
}

/// A connection to one node. Clones share the socket, which closes with the last of them.
#[derive(Clone, Debug)]
pub struct Connection {
    handle: Arc<Handle>,
}

#[derive(Debug)]
struct Handle {
    shared: Arc<Shared>,
    task: AbortHandle,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Debug)]
struct Shared {
    address: Address,
    queue: Mutex<Queue>,
    /// Something is in `Queue::out`.
    output: Notify,
    /// Free places for outstanding requests.
    places: Semaphore,
    made: Instant,
    /// When the server last sent anything, in milliseconds since `made`.
    heard_ms: AtomicU64,
}

#[derive(Debug, Default)]
struct Queue {
    out: Vec<u8>,
    waiting: VecDeque<Waiting>,
    /// How many of `waiting`, from the front, were given to the socket.
    handed: usize,
    /// Where replies go that nobody waits for; see [`Connection::follow`].
    follower: Option<mpsc::Sender<Reply>>,
    /// Why the connection is over.
    closed: Option<String>,
}

#[derive(Debug)]
enum Waiting {
    Reply(oneshot::Sender<Result<Reply, RequestError>>),
    /// The reply of an `ASKING`, which nobody reads.
    Ignored,
}

impl Connection {
    /// Connects, authenticates and makes sure that the server answers.
    ///
    /// # Errors
    /// [`ClientError::Connect`] with the operating system's or the server's words.
    pub async fn connect(address: &Address, options: &ConnectOptions) -> Result<Self, ClientError> {
        let opened = Self::connect_for(address, options, Session::Plain, Selection::default()).await;
        opened.map_err(|error| ClientError::Connect { address: address.clone(), why: error.into_text() })
    }

    /// As [`Self::connect`], and applies the settings of `session` and `selection`.
    pub(crate) async fn connect_for(
        address: &Address,
        options: &ConnectOptions,
        session: Session,
        selection: Selection,
    ) -> Result<Self, OpenError> {
        let timeout = options.connect_timeout;
        // A plain port may take a handshake for the start of a request, and wait for the rest.
        let hint = if address.tls().is_some() { " over TLS" } else { "" };
        let dial = Dial { address: address.clone(), options: options.clone(), session, selection };
        // Boxed to keep the future of an ordinary call small.
        tokio::time::timeout(timeout, Box::pin(dial.open()))
            .await
            .unwrap_or_else(|_| Err(OpenError::Failed(format!("no answer{hint} within {timeout:?}"))))
    }

    fn start<R, W>(address: &Address, reader: R, writer: W, options: &ConnectOptions) -> Self
    where
        R: AsyncRead + Send + Unpin + 'static,
        W: Writer + Send + 'static,
    {
        let shared = Arc::new(Shared {
            address: address.clone(),
            queue: Mutex::default(),
            output: Notify::new(),
            // An `ASKING` and its request need two.
            places: Semaphore::new(options.in_flight_max.max(2)),
            made: Instant::now(),
            heard_ms: AtomicU64::new(0),
        });
        let task = tokio::spawn(drive(shared.clone(), reader, writer, options.pushes.clone())).abort_handle();
        Self { handle: Arc::new(Handle { shared, task }) }
    }

    async fn authenticate(&self, options: &ConnectOptions) -> Result<(), String> {
        let ask = async |args: &[&[u8]]| self.request(args).await.map_err(|error| error.to_string());
        let user = self.address().user().map(str::as_bytes);
        // A user without a password is one with `nopass`, which accepts any.
        let password = options.password.as_deref().or(self.address().password()).or(user.map(|_| ""));
        let mut authenticated = false;
        if options.resp3 {
            let reply = match password {
                Some(password) => {
                    ask(&[b"HELLO", b"3", b"AUTH", user.unwrap_or(b"default"), password.as_bytes()]).await?
                }
                None => ask(&[b"HELLO", b"3"]).await?,
            };
            match reply {
                // A Redis before 6.0, or one without `HELLO`: RESP2 then.
                Reply::Error(text)
                    if text.starts_with("ERR unknown command") || text.starts_with("NOPROTO") => {}
                Reply::Error(text) => return Err(text),
                _ => authenticated = true,
            }
        }
        let reply = match (user, password.filter(|_| !authenticated)) {
            (_, None) => return Ok(()),
            (None, Some(password)) => ask(&[b"AUTH", password.as_bytes()]).await?,
            (Some(user), Some(password)) => ask(&[b"AUTH", user, password.as_bytes()]).await?,
        };
        if let Reply::Error(text) = reply { Err(text) } else { Ok(()) }
    }

    async fn ping(&self) -> Result<(), String> {
        match self.request(&[b"PING"]).await.map_err(|error| error.to_string())? {
            // Nor will it answer anything else: a password is missing, or it closes the connection.
            Reply::Error(text)
                if ["NOAUTH", "DENIED", "ERR max number of clients", "ERR this port requires TLS"]
                    .iter()
                    .any(|code| text.starts_with(code)) =>
            {
                Err(text)
            }
            // It answers. What it refuses for now (LOADING, ...) each request will hear for itself.
            _ => Ok(()),
        }
    }

    /// The node at the other end.
    pub fn address(&self) -> &Address {
        &self.handle.shared.address
    }

    /// Is the connection over?
    pub fn is_closed(&self) -> bool {
        self.handle.shared.lock().closed.is_some()
    }

    /// How long the server has sent nothing at all. Replies come in order, so a server that sends is on its
    /// way to every outstanding request.
    pub(crate) fn silent_for(&self) -> Duration {
        let shared = &self.handle.shared;
        shared.made.elapsed().saturating_sub(Duration::from_millis(shared.heard_ms.load(Ordering::Relaxed)))
    }

    /// Do both share one socket?
    pub fn is_same(&self, other: &Connection) -> bool {
        Arc::ptr_eq(&self.handle, &other.handle)
    }

    /// Ends the connection; every outstanding request fails with `why`.
    pub fn close(&self, why: &str) {
        self.handle.shared.fail(why.to_owned());
        self.handle.task.abort();
    }

    /// Sends one request and waits for its reply. Error replies are replies.
    ///
    /// Waits for a place first where [`ConnectOptions::in_flight_max`] requests are outstanding. Dropping the
    /// future does not take the request back.
    ///
    /// # Errors
    /// Where the connection is or gets closed, and whether the request may have been executed.
    pub async fn request(&self, args: &[&[u8]]) -> Result<Reply, RequestError> {
        self.send(args, false).await
    }

    /// As [`Self::request`], with `ASKING` directly before it.
    ///
    /// # Errors
    /// As [`Self::request`].
    pub async fn request_asking(&self, args: &[&[u8]]) -> Result<Reply, RequestError> {
        self.send(args, true).await
    }

    /// Sends a request that is answered for as long as the connection lasts, as `MONITOR` is. Returns its first reply, and
    /// where those that follow come; that ends with the connection, which is of no other use from now on.
    ///
    /// # Errors
    /// As [`Self::request`].
    pub async fn follow(&self, args: &[&[u8]]) -> Result<(Reply, mpsc::Receiver<Reply>), RequestError> {
        let (follower, followed) = mpsc::channel(FOLLOWED_MAX);
        self.handle.shared.lock().follower = Some(follower);
        Ok((self.request(args).await?, followed))
    }

    pub(crate) async fn send(&self, args: &[&[u8]], asking: bool) -> Result<Reply, RequestError> {
        let shared = &self.handle.shared;
        match shared.places.acquire_many(1 + u32::from(asking)).await {
            Ok(places) => places.forget(),
            Err(_) => return Err(RequestError::NotSent { why: shared.why_closed() }),
        }
        let reply = shared.enqueue(args, asking)?;
        // The sender goes without a word only where the runtime ends.
        reply
            .await
            .unwrap_or_else(|_| Err(RequestError::Unknown { why: "the client is shutting down".to_owned() }))
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        // Nothing inside panics half way, so a poisoned queue is still whole.
        crate::sync::lock(&self.queue)
    }

    fn why_closed(&self) -> String {
        self.lock().closed.clone().unwrap_or_else(|| "the connection is closed".to_owned())
    }

    fn enqueue(
        &self,
        args: &[&[u8]],
        asking: bool,
    ) -> Result<oneshot::Receiver<Result<Reply, RequestError>>, RequestError> {
        let (sender, receiver) = oneshot::channel();
        let mut queue = self.lock();
        if let Some(why) = &queue.closed {
            return Err(RequestError::NotSent { why: why.clone() });
        }
        let was_empty = queue.out.is_empty();
        if asking {
            encode_request(&mut queue.out, &[b"ASKING"]);
            queue.waiting.push_back(Waiting::Ignored);
        }
        encode_request(&mut queue.out, args);
        queue.waiting.push_back(Waiting::Reply(sender));
        drop(queue);
        if was_empty {
            self.output.notify_one();
        }
        Ok(receiver)
    }

    /// Ends the connection: requests that were given to the socket have an unknown outcome, the others were
    /// never sent.
    fn fail(&self, why: String) {
        self.places.close();
        let mut queue = self.lock();
        if queue.closed.is_some() {
            return;
        }
        queue.closed = Some(why.clone());
        queue.follower = None;
        queue.out = Vec::new();
        let waiting = std::mem::take(&mut queue.waiting);
        let handed = std::mem::take(&mut queue.handed);
        drop(queue);
        for (i, waiting) in waiting.into_iter().enumerate() {
            if let Waiting::Reply(sender) = waiting {
                let why = why.clone();
                let error =
                    if i < handed { RequestError::Unknown { why } } else { RequestError::NotSent { why } };
                // A receiver that is gone does not want to know.
                let _ = sender.send(Err(error));
            }
        }
    }

    /// Gives `replies` to those who wait, in order, and those that nobody waits for to who follows the connection.
    ///
    /// # Errors
    /// Why the connection ends, where nobody does.
    async fn deliver(&self, replies: &mut Vec<Reply>, matched: &mut Vec<Waiting>) -> Result<(), String> {
        let (unasked, follower) = self.answer(replies, matched);
        if unasked.is_empty() {
            return Ok(());
        }
        let Some(follower) = follower else {
            return Err(match unasked.into_iter().next() {
                // A server that takes no client says why before it has read anything.
                Some(Reply::Error(text)) => text,
                _ => UNASKED.to_owned(),
            });
        };
        for reply in unasked {
            // A receiver that is gone does not want to know.
            let _ = follower.send(reply).await;
        }
        Ok(())
    }

    /// Gives `replies` to those who wait, in order. Returns those that are left, and who may want them.
    fn answer(
        &self,
        replies: &mut Vec<Reply>,
        matched: &mut Vec<Waiting>,
    ) -> (Vec<Reply>, Option<mpsc::Sender<Reply>>) {
        let mut queue = self.lock();
        let unasked = replies.split_off(replies.len().min(queue.handed));
        let follower = if unasked.is_empty() { None } else { queue.follower.clone() };
        queue.handed -= replies.len();
        matched.extend(queue.waiting.drain(..replies.len()));
        drop(queue);
        self.places.add_permits(replies.len());
        for (waiting, reply) in matched.drain(..).zip(replies.drain(..)) {
            if let Waiting::Reply(sender) = waiting {
                let _ = sender.send(Ok(reply));
            }
        }
        (unasked, follower)
    }
}

/// The writing half of a socket.
trait Writer: AsyncWrite + Unpin {
    /// See [`why_ended`].
    fn why_ended(&self) -> Option<String>;
}

impl Writer for tcp::OwnedWriteHalf {
    fn why_ended(&self) -> Option<String> {
        why_ended(self.as_ref().as_fd())
    }
}

impl Writer for unix::OwnedWriteHalf {
    fn why_ended(&self) -> Option<String> {
        why_ended(self.as_ref().as_fd())
    }
}

async fn drive(
    shared: Arc<Shared>,
    reader: impl AsyncRead + Unpin,
    writer: impl Writer,
    pushes: Option<mpsc::Sender<Vec<Reply>>>,
) {
    let mut reading = std::pin::pin!(read_all(&shared, reader, pushes));
    let why = tokio::select! {
        why = write_all(&shared, writer) => {
            // A server may answer and then close. Those requests have a known outcome.
            if shared.lock().handed > 0 {
                let _ = tokio::time::timeout(DRAIN_TIMEOUT, reading).await;
            }
            why
        }
        why = &mut reading => why,
    };
    tracing::debug!(address = %shared.address, why, "connection closed");
    shared.fail(why);
}

async fn write_all(shared: &Shared, mut writer: impl Writer) -> String {
    let mut batch = Vec::new();
    loop {
        shared.output.notified().await;
        let is_idle = shared.lock().handed == 0;
        if is_idle && let Some(why) = writer.why_ended() {
            return why;
        }
        {
            let mut queue = shared.lock();
            std::mem::swap(&mut queue.out, &mut batch);
            queue.handed = queue.waiting.len();
        }
        // TLS keeps bytes back while the socket is full.
        if let Err(error) = writer.write_all(&batch).await.and(writer.flush().await) {
            return words(&error);
        }
        batch.clear();
        if batch.capacity() > BUFFER_KEPT_BYTES_MAX {
            batch = Vec::new();
        }
    }
}

/// Whether the server has closed the socket. The runtime may not have noticed yet, and a write into a closed socket
/// succeeds, which would leave its outcome unknown.
fn why_ended(socket: BorrowedFd<'_>) -> Option<String> {
    match rustix::net::recv(socket, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
        Ok((0, _)) => Some(CLOSED.to_owned()),
        Ok(_) | Err(Errno::AGAIN | Errno::INTR) => None,
        Err(errno) => Some(words(&errno.into())),
    }
}

async fn read_all(
    shared: &Shared,
    mut reader: impl AsyncRead + Unpin,
    pushes: Option<mpsc::Sender<Vec<Reply>>>,
) -> String {
    let mut input: Vec<u8> = Vec::with_capacity(READ_BYTES);
    let mut parser = ReplyParser::new();
    let mut replies = Vec::new();
    let mut matched = Vec::new();
    loop {
        input.reserve(READ_BYTES);
        match reader.read_buf(&mut input).await {
            Ok(0) => return CLOSED.to_owned(),
            Ok(_) => shared.heard_ms.store(shared.made.elapsed().as_millis() as u64, Ordering::Relaxed),
            Err(error) => return words(&error),
        }
        let mut start = 0;
        loop {
            match parser.parse(&input[start..]) {
                // Out of band, the answer to nothing that was asked.
                Ok(Some((Reply::Push(items), consumed))) => {
                    start += consumed;
                    let Some(pushes) = &pushes else { continue };
                    // What came before it is seen before it.
                    if let Err(why) = shared.deliver(&mut replies, &mut matched).await {
                        return why;
                    }
                    // A receiver that is gone does not want to know.
                    let _ = pushes.send(items).await;
                }
                Ok(Some((reply, consumed))) => {
                    start += consumed;
                    replies.push(reply);
                }
                Ok(None) => break,
                Err(error) => return format!("the server does not speak the Redis protocol: {error}"),
            }
        }
        input.drain(..start);
        if input.is_empty() && input.capacity() > BUFFER_KEPT_BYTES_MAX {
            input = Vec::new();
        }
        if let Err(why) = shared.deliver(&mut replies, &mut matched).await {
            return why;
        }
    }
}

/// The operating system's words without its number.
pub(crate) fn words(error: &io::Error) -> String {
    let text = crate::tls::explain(error).unwrap_or_else(|| error.to_string());
    match text.find(" (os error") {
        Some(end) => text[..end].to_lowercase(),
        None => text,
    }
}
