//! One typed method for each `CO.*` command.

use std::sync::LazyLock;
use std::time::Duration;

use carousel_protocol::key_slot;

use super::batch::{Batch, BatchOutcome, Put, PutOutcome};
use super::entry::{Events, Revision, SessionId, Snapshot, Token};
use super::error::RETRY_PAUSE;
use super::wire::{self, Args, parse};
use crate::cluster::Lane;
use crate::waits::Waited;
use crate::{Address, ClientError, ClusterClient, Intent, Reply};

/// The name of this machine.
static HOST: LazyLock<Option<String>> = LazyLock::new(|| {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .ok()
        .or_else(|| std::env::var("HOSTNAME").ok())?;
    Some(name.trim().to_owned()).filter(|name| (1..=255).contains(&name.len()))
});

/// The keys that a read or a watch covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// One key.
    Key(Vec<u8>),
    /// The tracked keys that start with these bytes, which must include a hash tag.
    Prefix(Vec<u8>),
}

/// The `ONCE` clause of `CO.EXEC`.
#[derive(Clone, Copy, Debug)]
pub struct Once<'a> {
    /// The session that remembers the reply.
    pub session: &'a SessionId,
    /// The request number, from 1. Batches and locks of a session share one sequence.
    pub number: u64,
    /// The server may forget the requests up to this number.
    pub ack: Option<u64>,
}

/// The options of `CO.LOCK`. The default tries to lock exclusively.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct LockRequest {
    pub(super) is_shared: bool,
    permits: Option<u32>,
    label: Option<Vec<u8>>,
}

/// What `CO.LOCK` does if the lock is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockWait {
    /// It is refused, and leaves no entry.
    Try,
    /// It joins the queue and returns.
    Queue,
    /// It joins the queue and waits at most this long.
    Block(Duration),
}

/// The result of `CO.LOCK`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockStatus {
    /// The entry holds the lock.
    Held(Token),
    /// The entry waits. Repeat the call with the same number, or unlock.
    Queued,
    /// There is no entry: the try was refused, or the number was unlocked.
    Refused,
}

/// For how long one request blocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlockTime {
    /// On the connection that all waits share, whose polls notice a silent node.
    pub(super) shared: Duration,
    /// On a connection of its own. There a silent node is noticed only when the request overruns this.
    pub(super) alone: Duration,
}

impl BlockTime {
    pub(super) const fn of(time: Duration) -> Self {
        Self { shared: time, alone: time }
    }
}

impl Scope {
    /// One key.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        Self::Key(key.as_ref().to_vec())
    }

    /// The tracked keys that start with `prefix`, which must include a hash tag.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::Prefix(prefix.as_ref().to_vec())
    }
}

impl LockRequest {
    /// Excludes all other holders.
    pub fn exclusive() -> Self {
        Self::default()
    }

    /// Admits other shared holders.
    pub fn shared() -> Self {
        Self { is_shared: true, ..Self::default() }
    }

    /// Takes one of `permits` permits. All entries of a lock must give the same number.
    pub fn one_of(permits: u32) -> Self {
        Self { permits: Some(permits), ..Self::default() }
    }

    /// Shows `label` to those who read the lock's holders.
    pub fn label(self, label: impl AsRef<[u8]>) -> Self {
        Self { label: Some(label.as_ref().to_vec()), ..self }
    }

    /// The command, without the option that says how to wait.
    pub(super) fn args(&self, key: &[u8], session: &SessionId, number: u64) -> Args {
        let args = Args::new("CO.LOCK", key).arg(&session.0).number(number);
        let args = if self.is_shared { args.arg("SHARED") } else { args };
        args.number_option("PERMITS", self.permits).option("LABEL", self.label.as_ref())
    }
}

/// The coordination commands. Most programs use the [recipes](crate::coordination) instead.
///
/// Each method retries a broken connection or a failover where that is safe. The server's errors, such as
/// `NOSESSION` and `COMPACTED`, are [`ClientError::Refused`], and [`ClientError::kind`] returns their code.
impl ClusterClient {
    /// `CO.OPEN`: opens a session in the slot of `key`. It ends after `ttl` (1 s to 10 min) without a ping.
    pub async fn co_open(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<SessionId, ClientError> {
        self.open_session(&open_args(key.as_ref(), ttl)).await
    }

    /// `CO.PING`: restarts the session's ttl and returns it. The server may forget the requests up to `ack`.
    pub async fn co_ping(
        &self,
        key: impl AsRef<[u8]>,
        session: &SessionId,
        ack: Option<u64>,
    ) -> Result<Duration, ClientError> {
        self.heartbeat(key.as_ref(), session, ack, Duration::MAX).await
    }

    /// `CO.CLOSE`: ends the session. Returns `false` if it had ended, possibly by an earlier attempt of this call.
    pub async fn co_close(&self, key: impl AsRef<[u8]>, session: &SessionId) -> Result<bool, ClientError> {
        let args = Args::new("CO.CLOSE", key.as_ref()).arg(&session.0);
        parse(self.repeat(Lane::Primary, &args).await?, "0 or 1", wire::flag)
    }

    /// `CO.PUT`. A sequential put always runs as on a handle from [`Self::with_exactly_once`].
    pub async fn co_put(&self, put: &Put) -> Result<PutOutcome, ClientError> {
        let client = if put.is_sequential { &self.with_exactly_once() } else { self };
        let args = put.args();
        let answer = client.run(Intent::Write, Some(key_slot(&put.key)), &args.slices()).await?;
        parse(answer, "the result of CO.PUT", PutOutcome::from_reply)
    }

    /// `CO.GET`: reads one key. The snapshot is empty if it does not exist.
    pub async fn co_get(&self, key: impl AsRef<[u8]>) -> Result<Snapshot, ClientError> {
        let args = Args::new("CO.GET", key.as_ref());
        parse(self.repeat(Lane::Primary, &args).await?, "a revision and keys", wire::snapshot)
    }

    /// `CO.GET ... PREFIX`: reads at most `count` tracked keys that start with `prefix` and sort after `after`.
    pub async fn co_get_prefix(
        &self,
        prefix: impl AsRef<[u8]>,
        after: Option<&[u8]>,
        count: usize,
    ) -> Result<Snapshot, ClientError> {
        let args = Args::new("CO.GET", prefix.as_ref()).arg("PREFIX").option("AFTER", after);
        let args = args.arg("COUNT").number(count);
        parse(self.repeat(Lane::Primary, &args).await?, "a revision and keys", wire::snapshot)
    }

    /// `CO.WATCH`: the events after `cursor`. Waits at most `block` for the first. All waits at one node share a connection.
    ///
    /// `count` limits the events, but the server never splits a revision.
    pub async fn co_watch(
        &self,
        scope: &Scope,
        cursor: Revision,
        count: Option<usize>,
        block: Duration,
    ) -> Result<Events, ClientError> {
        self.events_after(scope, cursor, count, BlockTime::of(block)).await
    }

    pub(super) async fn events_after(
        &self,
        scope: &Scope,
        cursor: Revision,
        count: Option<usize>,
        time: BlockTime,
    ) -> Result<Events, ClientError> {
        let args = match scope {
            Scope::Key(key) => Args::new("CO.WATCH", key).number(cursor),
            Scope::Prefix(prefix) => Args::new("CO.WATCH", prefix).number(cursor).arg("PREFIX"),
        };
        let args = args.number_option("COUNT", count);
        let answer = match time.shared.is_zero() {
            true => self.repeat(Lane::Primary, &args).await?,
            // Boxed to keep the futures of the recipes small.
            false => Box::pin(self.block(&args, time, &args)).await?,
        };
        parse(answer, "a cursor and events", wire::events)
    }

    /// `CO.EXEC`. It is retried after an attempt of unknown outcome if `once` is given, or on a handle from
    /// [`Self::with_exactly_once`].
    pub async fn co_exec(&self, batch: &Batch, once: Option<Once<'_>>) -> Result<BatchOutcome, ClientError> {
        let key = batch.key()?;
        let clauses = batch.clauses();
        let answer = match once {
            Some(once) => {
                let args = exec_args(key, Some(once), clauses);
                self.run_repeatable(Intent::Write, Lane::Primary, key_slot(key), &args.slices()).await?
            }
            None if self.is_exactly_once() => Box::pin(self.exec_once(key, &clauses.slices())).await?,
            None => {
                let args = exec_args(key, None, clauses);
                self.run(Intent::Write, Some(key_slot(key)), &args.slices()).await?
            }
        };
        parse(answer, "the result of a batch", BatchOutcome::from_reply)
    }

    /// `CO.LOCK`: makes or finds the session's entry `number`. All waits at one node share a connection.
    ///
    /// After an error the entry may exist. [`Self::co_unlock`] removes it, or prevents it.
    pub async fn co_lock(
        &self,
        key: impl AsRef<[u8]>,
        session: &SessionId,
        number: u64,
        request: &LockRequest,
        wait: LockWait,
    ) -> Result<LockStatus, ClientError> {
        let args = request.args(key.as_ref(), session, number);
        let answer = match wait {
            LockWait::Try => self.repeat(Lane::Primary, &args).await?,
            LockWait::Queue | LockWait::Block(Duration::ZERO) => {
                self.repeat(Lane::Primary, &args.arg("QUEUE")).await?
            }
            LockWait::Block(time) => return self.await_grant(&args, BlockTime::of(time)).await,
        };
        lock_status(answer)
    }

    /// Sends a `CO.LOCK` that joins the queue and waits.
    pub(super) async fn await_grant(&self, args: &Args, time: BlockTime) -> Result<LockStatus, ClientError> {
        lock_status(Box::pin(self.block(args, time, &args.clone().arg("QUEUE"))).await?)
    }

    /// `CO.UNLOCK`: removes the session's entry `number`. Returns `false` if there was none, possibly because an
    /// earlier attempt of this call removed it.
    pub async fn co_unlock(
        &self,
        key: impl AsRef<[u8]>,
        session: &SessionId,
        number: u64,
    ) -> Result<bool, ClientError> {
        let args = Args::new("CO.UNLOCK", key.as_ref()).arg(&session.0).number(number);
        parse(self.repeat(Lane::Primary, &args).await?, "0 or 1", wire::flag)
    }

    /// Opens a session that the list of locks shows with this process.
    pub(super) async fn open_for_process(&self, key: &[u8], ttl: Duration) -> Result<SessionId, ClientError> {
        let args = open_args(key, ttl);
        let args = args.option("HOST", HOST.as_ref()).arg("PID").number(std::process::id());
        self.open_session(&args).await
    }

    async fn open_session(&self, args: &Args) -> Result<SessionId, ClientError> {
        // A repeat leaves an empty session behind, which expires.
        match self.repeat(Lane::Primary, args).await {
            Err(ClientError::Refused { address, text }) if is_from_old_server(&text) => {
                Err(too_old(address, &text))
            }
            answer => parse(answer?, "a session id", wire::bytes).map(SessionId),
        }
    }

    /// Sends a command with `BLOCK`. If the wait fails, the answer is that of `at_once`, which does not block. So one kind of call
    /// finds the slot's new primary, keeps to the deadline and reports errors.
    async fn block(
        &self,
        args: &Args,
        time: BlockTime,
        at_once: &Args,
    ) -> Result<(Address, Reply), ClientError> {
        let shared = with_block(args, time.shared);
        match self.wait_shared(key_slot(&args.0[1]), &shared.slices(), time.shared).await {
            Some((address, Waited::Replied(Reply::Error(text)))) if is_final(&text) => {
                Err(ClientError::Refused { address, text })
            }
            Some((address, Waited::Replied(Reply::Error(text)))) if is_from_old_server(&text) => {
                Err(too_old(address, &text))
            }
            None | Some((_, Waited::Broken | Waited::Replied(Reply::Error(_)))) => {
                tokio::time::sleep(RETRY_PAUSE).await;
                self.repeat(Lane::Primary, at_once).await
            }
            Some((address, Waited::Replied(reply))) => Ok((address, reply)),
            Some((_, Waited::Forbidden)) => {
                self.repeat(Lane::Blocking { time: time.alone }, &with_block(args, time.alone)).await
            }
        }
    }

    /// `CO.PING`, retried often enough for a session with this `ttl`.
    pub(super) async fn heartbeat(
        &self,
        key: &[u8],
        session: &SessionId,
        ack: Option<u64>,
        ttl: Duration,
    ) -> Result<Duration, ClientError> {
        let args = Args::new("CO.PING", key).arg(&session.0).number_option("ACK", ack);
        parse(self.repeat(Lane::Heartbeat { ttl }, &args).await?, "a ttl", wire::unsigned)
            .map(Duration::from_millis)
    }

    /// Sends a command for which it does not matter whether an earlier attempt was executed.
    pub(super) async fn repeat(&self, lane: Lane, args: &Args) -> Result<(Address, Reply), ClientError> {
        self.run_repeatable(Intent::Read, lane, key_slot(&args.0[1]), &args.slices()).await
    }
}

/// Whether an error of `CO.OPEN` or `CO.WAIT` says that the server, or another member of its cluster, lacks the command or an option.
fn is_from_old_server(error: &str) -> bool {
    let starts = ["ERR unknown command", "ERR syntax error", "ERR wrong number of arguments"];
    starts.iter().any(|start| error.starts_with(start)) || error.contains("need peer protocol")
}

fn too_old(address: Address, error: &str) -> ClientError {
    let text = format!(
        "ERR this client's coordination needs Carousel 0.7.0 or later on all nodes; the server answers: {error}"
    );
    ClientError::Refused { address, text }
}

pub(super) fn exec_args(key: &[u8], once: Option<Once<'_>>, clauses: Args) -> Args {
    let args = Args::new("CO.EXEC", key);
    match once {
        Some(Once { session, number, ack }) => {
            args.arg("ONCE").arg(&session.0).number(number).number_option("ACK", ack).then(clauses)
        }
        None => args.then(clauses),
    }
}

fn with_block(args: &Args, time: Duration) -> Args {
    // `BLOCK 0` would wait without limit, and so never notice a node that has gone silent.
    let time = time.clamp(Duration::from_millis(1), Duration::from_millis(u32::MAX.into()));
    args.clone().arg("BLOCK").number(time.as_millis())
}

/// Whether the error of a wait would only come again.
fn is_final(error: &str) -> bool {
    ["COMPACTED ", "NOSESSION ", "LIMIT "].iter().any(|code| error.starts_with(code))
}

fn lock_status(answer: (Address, Reply)) -> Result<LockStatus, ClientError> {
    parse(answer, "a token, 0 or null", |reply| match reply {
        Reply::Null => Some(LockStatus::Refused),
        Reply::Integer(0) => Some(LockStatus::Queued),
        token => Some(LockStatus::Held(Token(wire::unsigned(token)?))),
    })
}

/// `NOFLUSH` states the default. Without it, a server before 0.7.0 would free the locks in a flush, and a user with only `+@coordination`
/// cannot ask for the version.
fn open_args(key: &[u8], ttl: Duration) -> Args {
    Args::new("CO.OPEN", key).number(ttl.as_millis()).arg("NOFLUSH")
}
