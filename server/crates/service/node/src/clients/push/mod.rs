//! The push queue: what a connection is sent without having asked for it.
//!
//! Every client has one queue. Any thread may add to it, and only the connection's task takes from it. It holds two
//! kinds of data, each with its own bound:
//!
//! | data | source | when the bound is exceeded |
//! |---|---|---|
//! | encoded messages, in order | MONITOR, pub/sub | the client is disconnected |
//! | a set of invalidated keys | client tracking | the set is replaced by one invalidation of all keys |
//!
//! While the queue is empty, it costs the connection one atomic load per batch and one per wait for input.

mod invalidations;
mod wakeups;

use crate::clients::tracking::Tracker;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;

use carousel_protocol::resp::Version;
use carousel_shard::blocking::Claim;
pub(super) use invalidations::Grouping;
pub use invalidations::Invalidations;
use parking_lot::Mutex;
use wakeups::Task;
pub use wakeups::start_wakeups;

use super::Client;

/// See the module.
#[derive(Default)]
pub(super) struct PushQueue {
    /// Whether the connection has a reason to lock `state`.
    is_pending: AtomicBool,
    /// Bytes of messages that are queued or being written.
    bytes: AtomicUsize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    messages: Vec<u8>,
    /// Bytes that the connection has taken and is still writing.
    writing_bytes: usize,
    invalidations: Invalidations,
    /// Set while the client waits in a blocking command.
    blocked: Option<Claim>,
    task: Option<Task>,
    /// The task has been woken and has not looked at the queue since.
    is_woken: bool,
    is_closed: bool,
    /// Those that have redirected their invalidations here.
    trackers: Vec<Weak<Tracker>>,
}

/// What a connection is doing when it asks for pushes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Activity {
    /// It has sent all replies and waits for input.
    Reading,
    /// It executes a command whose reply is still to come.
    Executing,
}

/// A message would have exceeded the client's limit, so the client has been disconnected.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Overflow;

impl PushQueue {
    /// The connection has ended. Frees the queue, and ignores whatever is added later.
    pub(super) fn close(&self) {
        let last =
            self.change(|state| std::mem::replace(state, State { is_closed: true, ..State::default() }));
        last.trackers.iter().filter_map(Weak::upgrade).for_each(|tracker| tracker.check_redirect());
    }

    /// The tracker is told when the queue closes.
    pub(super) fn add_tracker(&self, tracker: &Arc<Tracker>) {
        let (trackers, new) = (&mut self.state.lock().trackers, Arc::downgrade(tracker));
        trackers.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&new));
        trackers.push(new);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        self.change_locked(&mut self.state.lock(), change)
    }

    /// Adds to the queue unless it is closed, and wakes the connection.
    fn add<T>(&self, add: impl FnOnce(&mut State) -> T) -> Option<T> {
        let state = &mut *self.state.lock();
        if state.is_closed {
            return None;
        }
        let result = self.change_locked(state, add);
        // Only now: the task checks `is_pending` without the lock.
        if !state.is_woken
            && self.is_pending.load(Ordering::Relaxed)
            && let Some(task) = &state.task
        {
            state.is_woken = true;
            task.wake();
        }
        Some(result)
    }

    fn change_locked<T>(&self, state: &mut State, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(state);
        let bytes = state.messages.len() + state.writing_bytes;
        self.bytes.store(bytes, Ordering::Relaxed);
        self.is_pending.store(bytes > 0 || !state.invalidations.is_empty(), Ordering::Release);
        result
    }
}

/// The side that adds to the queue.
impl Client {
    /// Queues one message, encoded in RESP2. A RESP3 client receives an array as a push.
    ///
    /// # Errors
    /// More than `bytes_max` would wait for the client. This is reported once per client.
    pub(super) fn push(&self, message: &[u8], bytes_max: usize) -> Result<(), Overflow> {
        let bytes = self.pushes.add(|state| {
            if self.is_killed() {
                return 0;
            }
            let start = state.messages.len();
            let bytes = self.reply_bytes() + state.writing_bytes + start + message.len();
            if bytes > bytes_max {
                state.messages = Vec::new();
                self.kill();
                return bytes;
            }
            state.messages.extend_from_slice(message);
            if message[0] == b'*' && self.version() == Version::Resp3 {
                state.messages[start] = b'>';
            }
            bytes
        });
        let Some(bytes) = bytes.filter(|bytes| *bytes > bytes_max) else { return Ok(()) };
        tracing::warn!(client = %self.addr, bytes, "disconnected a client that does not read its messages");
        Err(Overflow)
    }

    /// Queues the invalidation of one key, or of all keys.
    pub(super) fn push_invalidation(&self, key: Option<&[u8]>, grouping: Grouping) {
        if self.accepts_invalidations() {
            self.pushes.add(|state| state.invalidations.add(key, grouping));
        }
    }

    /// Queues invalidations that another node has redirected to this client.
    pub fn push_invalidations(&self, invalidations: &Invalidations) {
        if self.accepts_invalidations() {
            self.pushes.add(|state| state.invalidations.add_all(invalidations));
        }
    }

    /// Holds back invalidations of `key` until the replies of the current batch have been written.
    pub(super) fn defer_invalidation(&self, key: &[u8]) {
        self.pushes.change(|state| state.invalidations.defer(key));
    }

    /// A RESP2 client can tell a message from a reply only in subscriber mode.
    fn accepts_invalidations(&self) -> bool {
        self.version() == Version::Resp3 || self.is_subscriber()
    }

    fn encode_invalidations(&self, invalidations: &Invalidations, out: &mut Vec<u8>) {
        if self.accepts_invalidations() {
            invalidations.encode(self.version(), out);
        }
    }
}

/// The side that takes from the queue.
impl Client {
    /// Names the task to wake when something is queued. Must be called on the task's thread, after `start_wakeups`.
    pub fn attach_task(&self, waker: &Waker) {
        self.pushes.change(|state| state.task = Some(Task::on_this_thread(waker)));
    }

    /// Wakes that task, although nothing is queued.
    pub(super) fn wake_task(&self) {
        if let Some(task) = &self.pushes.state.lock().task {
            task.wake();
        }
    }

    /// Whether the connection should call [`Self::take_pushes`].
    #[inline]
    pub fn has_pushes(&self) -> bool {
        self.pushes.is_pending.load(Ordering::Acquire)
    }

    /// Bytes of messages that are queued or being written.
    pub fn push_bytes(&self) -> usize {
        self.pushes.bytes.load(Ordering::Relaxed)
    }

    /// The client starts or stops waiting in a blocking command.
    pub fn set_blocked(&self, claim: Option<Claim>) {
        self.pushes.change(|state| state.blocked = claim);
    }

    /// Replaces the contents of `out` with what may be written now. The result of the previous call has been written.
    pub fn take_pushes(&self, activity: Activity, out: &mut Vec<u8>) {
        out.clear();
        self.pushes.change(|state| {
            state.is_woken = false;
            // A shard claims a blocked client before it executes its command. Until then the command has read and
            // changed nothing, so nothing needs to wait for its reply.
            let is_blocked = state.blocked.as_ref().is_some_and(|claim| !claim.is_taken());
            let invalidations = if activity == Activity::Reading || is_blocked {
                std::mem::swap(&mut state.messages, out);
                state.invalidations.take_all()
            } else {
                // Messages stay: the reply may be that of an EXEC with the SUBSCRIBE that they belong to.
                state.invalidations.take_undeferred()
            };
            self.encode_invalidations(&invalidations, out);
            state.writing_bytes = out.len();
        });
    }

    /// Takes the invalidations of a stand-in, for the caller to forward.
    pub fn take_invalidations(&self) -> Invalidations {
        self.pushes.change(|state| {
            state.is_woken = false;
            state.invalidations.take_all()
        })
    }

    /// Takes the queued messages, for the caller to send with its replies.
    pub(super) fn take_messages(&self) -> Vec<u8> {
        self.pushes.change(|state| {
            state.is_woken = false;
            std::mem::take(&mut state.messages)
        })
    }

    /// Takes everything that is queued: what precedes the latest replies, and what follows them. All requests that have been executed
    /// must have their replies.
    #[cold]
    pub fn drain_pushes(&self) -> [Vec<u8>; 2] {
        let mut before = Vec::new();
        let mut after = Vec::new();
        self.pushes.change(|state| {
            state.is_woken = false;
            // With RESP2, one of the replies may be the confirmation that starts subscriber mode.
            if self.version() == Version::Resp3 {
                self.encode_invalidations(&state.invalidations.take_undeferred(), &mut before);
            }
            self.encode_invalidations(&std::mem::take(&mut state.invalidations), &mut after);
            after.extend(std::mem::take(&mut state.messages));
            state.writing_bytes = 0;
        });
        [before, after]
    }
}

impl Client {
    /// For tests: what the connection would write now, with `|` for CRLF.
    #[doc(hidden)]
    pub fn pushed(&self, activity: Activity) -> Option<String> {
        let mut out = Vec::new();
        self.take_pushes(activity, &mut out);
        (!out.is_empty()).then(|| String::from_utf8_lossy(&out).replace("\r\n", "|"))
    }
}

#[cfg(test)]
mod tests;
