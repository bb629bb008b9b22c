//! The one connection to a node that carries all of a client's watches and waits for locks.
//!
//! Each wait is a `CO.WAIT`. While there are any, a task keeps a `CO.POLL` open, and passes the replies on. The node ends a poll when a
//! further request arrives, so a new wait is not held up behind it.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use carousel_protocol::resp::Reply;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::Connection;
use crate::pool::Pool;
use crate::sync::lock;

/// How long a poll blocks. A node that has gone silent is noticed when a poll overruns this.
const POLL_TIME: Duration = Duration::from_secs(1);

/// A node that forbids shared waits is asked again after this long, because the user's rights may have changed.
const PROBE_PAUSE: Duration = Duration::from_secs(30);

/// How a wait has ended.
#[derive(Debug)]
pub(crate) enum Waited {
    /// The command's reply, which may be an error.
    Replied(Reply),
    /// The user may not share waits. The command needs a connection of its own.
    Forbidden,
    /// The connection has failed.
    Broken,
}

/// The waits at one node.
#[derive(Debug)]
pub(crate) struct SharedWaits {
    pool: Pool,
    /// How long the node may be silent.
    silence_max: Duration,
    line: Mutex<Option<Arc<Line>>>,
}

/// One connection, and the waits that end with it.
#[derive(Debug)]
struct Line {
    connection: Connection,
    silence_max: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last_id: u64,
    waiters: HashMap<u64, oneshot::Sender<Reply>>,
    poller: Option<JoinHandle<()>>,
    /// When the node has said that the user may not share waits.
    refused_at: Option<Instant>,
}

/// Cancels its wait, unless that has ended.
struct Registration {
    line: Arc<Line>,
    id: u64,
    runtime: Handle,
}

impl SharedWaits {
    /// `pool` has one connection. `attempt_timeout` is how long the node may take to answer.
    pub(crate) fn new(pool: Pool, attempt_timeout: Duration) -> Self {
        Self { pool, silence_max: POLL_TIME.saturating_add(attempt_timeout), line: Mutex::default() }
    }

    /// Runs a `CO.WATCH` or `CO.LOCK`. Dropping the future ends the wait.
    pub(crate) async fn run(&self, command: &[&[u8]]) -> Waited {
        if lock(&self.line).as_ref().is_some_and(|line| line.is_refused()) {
            return Waited::Forbidden;
        }
        let Ok(connection) = self.pool.get(0).await else { return Waited::Broken };
        let line = self.line_of(connection);
        match line.run(command).await {
            Some(reply) => Waited::Replied(reply),
            None if line.is_refused() => Waited::Forbidden,
            None => Waited::Broken,
        }
    }

    fn line_of(&self, connection: Connection) -> Arc<Line> {
        let mut line = lock(&self.line);
        line.take_if(|line| !line.connection.is_same(&connection));
        let new = || Arc::new(Line { connection, silence_max: self.silence_max, state: Mutex::default() });
        line.get_or_insert_with(new).clone()
    }
}

impl Line {
    /// The command's reply, or `None` if the connection has ended.
    async fn run(self: &Arc<Self>, command: &[&[u8]]) -> Option<Reply> {
        let (sender, reply) = oneshot::channel();
        let registration = self.register(sender);
        let id = registration.id.to_string();
        let request = [&[b"CO.WAIT", id.as_bytes()], command].concat();
        match self.connection.request(&request).await.ok()? {
            Reply::Error(text) if forbids_waits(&text) => {
                self.refuse(&text);
                None
            }
            error @ Reply::Error(_) => Some(error),
            _ => reply.await.ok(),
        }
    }

    fn register(self: &Arc<Self>, sender: oneshot::Sender<Reply>) -> Registration {
        let mut state = lock(&self.state);
        state.last_id += 1;
        let id = state.last_id;
        state.waiters.insert(id, sender);
        // A poller also ends with its runtime.
        if state.poller.as_ref().is_none_or(JoinHandle::is_finished) {
            state.poller = Some(tokio::spawn(self.clone().poll_while_awaited()));
        }
        Registration { line: self.clone(), id, runtime: Handle::current() }
    }

    async fn poll_while_awaited(self: Arc<Self>) {
        loop {
            match self.poll().await {
                Ok(Reply::Array(rows)) => self.deliver(rows),
                Ok(Reply::Error(text)) if forbids_waits(&text) => self.refuse(&text),
                Ok(other) => self.close(&format!("CO.POLL was answered with {other:?}")),
                Err(why) => self.close(&why),
            }
            let mut state = lock(&self.state);
            if state.waiters.is_empty() {
                state.poller = None;
                return;
            }
        }
    }

    async fn poll(&self) -> Result<Reply, String> {
        let block_ms = POLL_TIME.as_millis().to_string();
        let request: [&[u8]; 3] = [b"CO.POLL", b"BLOCK", block_ms.as_bytes()];
        let mut reply = pin!(self.connection.request(&request));
        let mut patience = self.silence_max;
        // A node that is still answering earlier requests is not silent.
        while !patience.is_zero() {
            if let Ok(reply) = timeout(patience, reply.as_mut()).await {
                return reply.map_err(|error| error.to_string());
            }
            patience = self.silence_max.saturating_sub(self.connection.silent_for());
        }
        Err(format!("no reply within {:.3?}", self.silence_max))
    }

    fn deliver(&self, rows: Vec<Reply>) {
        let mut state = lock(&self.state);
        for (id, reply) in rows.into_iter().filter_map(parse_row) {
            // A reply may cross the cancellation of its wait.
            if let Some(waiter) = state.waiters.remove(&id) {
                let _ = waiter.send(reply);
            }
        }
    }

    fn is_refused(&self) -> bool {
        lock(&self.state).refused_at.is_some_and(|at| at.elapsed() < PROBE_PAUSE)
    }

    fn refuse(&self, why: &str) {
        lock(&self.state).refused_at = Some(Instant::now());
        self.close(why);
    }

    fn close(&self, why: &str) {
        self.connection.close(why);
        lock(&self.state).waiters.clear();
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        if lock(&self.line.state).waiters.remove(&self.id).is_some() {
            let connection = self.line.connection.clone();
            let id = self.id.to_string();
            self.runtime.spawn(async move { connection.request(&[b"CO.CANCEL", id.as_bytes()]).await });
        }
    }
}

/// `[id, reply, error]`
fn parse_row(row: Reply) -> Option<(u64, Reply)> {
    let Reply::Array(fields) = row else { return None };
    let mut fields = fields.into_iter();
    let id = fields.next()?.as_integer()?.try_into().ok()?;
    let reply = fields.next()?;
    match fields.next()?.as_bytes() {
        Some(error) => Some((id, Reply::Error(String::from_utf8_lossy(error).into_owned()))),
        None => Some((id, reply)),
    }
}

/// Whether an error says that the user may not run the commands of shared waits.
fn forbids_waits(error: &str) -> bool {
    error.starts_with("NOPERM") && ["'co.wait'", "'co.poll'"].iter().any(|name| error.contains(name))
}
