//! Messages that wait to be sent to one other node, in [batches](super::batch).
//!
//! Publishers wait while an outbox is *congested*, unless it has *stalled*. Messages are dropped only if they cannot wait.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use carousel_runtime::random::random_bytes;
use carousel_shard::distributed::Blob;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::batch::{Chunk, put_message, put_request};
use super::{MapVersion, Message, PublicationId};

/// A batch takes no further entry once it has so many bytes. A longer one is sent in several chunks.
const CHUNK_BYTES: usize = 64 * 1024;
/// An outbox that holds this much accepts no further message that nobody waits for.
pub(super) const FULL_BYTES: usize = 32 * 1024 * 1024;
/// Publishers wait while an outbox holds this much.
const CONGESTED_BYTES: usize = 512 * 1024;
/// The least share of a node, however low `maxmemory` is.
const SHARE_BYTES_MIN: usize = 2 * CONGESTED_BYTES;
/// How long a stall lasts, unless the node answers.
const STALL: Duration = Duration::from_secs(5);
/// An attempt that fails after this time has met silence, and not a refusal.
const SILENCE_NS: u64 = 200_000_000;
/// For how long a chunk is sent again to a silent node.
const REPEATED_NS: u64 = 4_000_000_000;

/// How long a node listens after it has asked for events.
const LISTENING: Duration = Duration::from_secs(5);
/// The least time between two warnings about one outbox.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// See the module.
#[derive(Default)]
pub struct Outbox {
    state: Mutex<State>,
    changed: Notify,
    /// The bytes that wait in all outboxes for the same node.
    node_bytes: Arc<AtomicUsize>,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Batch>,
    /// Their bytes, and those of their keyspace events.
    bytes: usize,
    event_bytes: usize,
    /// Their longest entry. It does not count, so that the messages behind it are not dropped.
    longest_bytes: usize,
    /// The batch that is being sent, and how much of it has been.
    sending: Option<(Batch, usize)>,
    /// A random number, and that of the last batch that was begun.
    name: Option<(u64, u64)>,
    stalled_until: Option<Instant>,
    is_closed: bool,
    warned_at: Option<Instant>,
    listens_until: Option<Instant>,
    /// The outboxes of single threads for the same node.
    others: Vec<Arc<Outbox>>,
}

#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    event_bytes: usize,
    messages: usize,
    requests: usize,
    /// See [`Sending::first_sent`]. It holds for all entries.
    first_sent: Option<MapVersion>,
}

/// How the messages of one request are sent.
#[derive(Clone, Copy, Default)]
pub struct Sending {
    /// No node takes an id twice.
    pub id: Option<PublicationId>,
    /// Set if another node may have sent these messages already, but not before this version of the map.
    pub first_sent: Option<MapVersion>,
}

/// A chunk that is being sent.
pub struct Part {
    pub chunk: Chunk,
    /// How many requests it completes.
    pub requests: usize,
    /// The same for messages.
    pub(super) messages: usize,
    /// When it was first sent, and when again.
    pub(super) first_ns: Option<u64>,
    again_ns: Option<u64>,
    /// Set once its node may have got its messages.
    first_sent: Option<MapVersion>,
}

impl Part {
    /// It is about to be sent. If that repeats its messages, returns the version at which they were first sent.
    pub fn note_attempt(&mut self, now_ns: u64, version: MapVersion) -> Option<MapVersion> {
        self.again_ns = self.first_ns.map(|_| now_ns);
        self.first_ns.get_or_insert(now_ns);
        let first_sent = self.first_sent;
        self.first_sent.get_or_insert(version);
        first_sent
    }

    /// Whether to send it again after a failure. That is done once, and for a while longer if the node is only silent.
    pub fn is_worth_repeating(&self, now_ns: u64) -> bool {
        let attempts = self.first_ns.zip(self.again_ns);
        attempts.is_none_or(|(first_ns, again_ns)| {
            now_ns >= again_ns + SILENCE_NS && now_ns < first_ns + REPEATED_NS
        })
    }
}

impl State {
    fn is_stalled(&self) -> bool {
        self.stalled_until.is_some_and(|until| Instant::now() < until)
    }
}

impl Outbox {
    /// Adds a message that nobody waits for. Returns false if the outbox is full. `share_bytes` also limits keyspace events.
    pub(super) fn add(&self, message: Message<'_>, is_event: bool, share_bytes: usize) -> bool {
        let (mut state, share_bytes) = (self.state.lock(), share_bytes.clamp(SHARE_BYTES_MIN, FULL_BYTES));
        let has_room = state.bytes < FULL_BYTES && !(is_event && state.event_bytes >= share_bytes);
        has_room
            && self.append(&mut state, share_bytes, None, |batch| {
                let before = batch.bytes.len();
                put_message(&mut batch.bytes, message, is_event);
                batch.messages += 1;
                batch.event_bytes += if is_event { batch.bytes.len() - before } else { 0 };
            })
    }

    /// Adds the messages of a request, whose connection bounds them. Returns false if they are dropped.
    pub(super) fn add_request<'a>(
        &self,
        Sending { id, first_sent }: Sending,
        messages: impl Iterator<Item = Message<'a>> + Clone,
        share_bytes: usize,
    ) -> bool {
        let share_bytes = share_bytes.clamp(SHARE_BYTES_MIN, FULL_BYTES);
        self.append(&mut self.state.lock(), share_bytes, first_sent, |batch| {
            batch.messages += messages.clone().count();
            batch.requests += 1;
            put_request(&mut batch.bytes, id, messages);
        })
    }

    /// Adds an entry, unless the outbox has stalled and its node has its share.
    fn append(
        &self,
        state: &mut State,
        share_bytes: usize,
        first_sent: Option<MapVersion>,
        put: impl FnOnce(&mut Batch),
    ) -> bool {
        if state.is_stalled() && self.node_bytes.load(Ordering::Relaxed) >= share_bytes + state.longest_bytes
        {
            return false;
        }
        let fits = |batch: &Batch| batch.bytes.len() < CHUNK_BYTES && batch.first_sent == first_sent;
        if !state.waiting.back().is_some_and(fits) {
            state.waiting.push_back(Batch { first_sent, ..Batch::default() });
            self.changed.notify_one();
        }
        let batch = state.waiting.back_mut().expect("just added");
        let before = (batch.bytes.len(), batch.event_bytes);
        put(batch);
        let bytes = batch.bytes.len() - before.0;
        state.event_bytes += batch.event_bytes - before.1;
        (state.bytes, state.longest_bytes) = (state.bytes + bytes, state.longest_bytes.max(bytes));
        self.node_bytes.fetch_add(bytes, Ordering::Relaxed);
        true
    }

    /// Takes the next chunk.
    pub fn next_part(&self) -> Option<Part> {
        let state = &mut *self.state.lock();
        let (process, number) = state.name.get_or_insert_with(|| (u64::from_le_bytes(random_bytes()), 0));
        let (mut batch, offset) = state.sending.take().or_else(|| {
            let batch = state.waiting.pop_front()?;
            (state.bytes, state.event_bytes) =
                (state.bytes - batch.bytes.len(), state.event_bytes - batch.event_bytes);
            state.longest_bytes = state.longest_bytes.min(state.bytes);
            self.node_bytes.fetch_sub(batch.bytes.len(), Ordering::Relaxed);
            *number += 1;
            Some((batch, 0))
        })?;
        // Most batches end a little beyond the size of a chunk.
        let is_last = batch.bytes.len() - offset <= 2 * CHUNK_BYTES;
        let bytes = match offset {
            0 if is_last => std::mem::take(&mut batch.bytes),
            _ => batch.bytes[offset..batch.bytes.len().min(offset + 2 * CHUNK_BYTES)].to_vec(),
        };
        let (requests, messages) = if is_last { (batch.requests, batch.messages) } else { (0, 0) };
        let first_sent = batch.first_sent;
        state.sending = (!is_last).then_some((batch, offset + bytes.len()));
        let chunk =
            Chunk { process: *process, batch: *number, offset: offset as u64, is_last, bytes: Blob(bytes) };
        Some(Part { chunk, requests, messages, first_ns: None, again_ns: None, first_sent })
    }

    /// Completes when it has a new batch, or is closed.
    pub fn changed(&self) -> impl Future<Output = ()> {
        self.changed.notified()
    }

    pub(super) fn is_congested(&self) -> bool {
        let state = self.state.lock();
        state.bytes - state.event_bytes >= CONGESTED_BYTES && !state.is_stalled()
    }

    /// The node has not answered in time.
    pub fn stall(&self) {
        self.state.lock().stalled_until = Some(Instant::now() + STALL);
    }

    pub fn is_stalled(&self) -> bool {
        self.state.lock().is_stalled()
    }

    pub(super) fn note_answer(&self) {
        self.state.lock().stalled_until = None;
    }

    /// A further outbox for the same node, which closes with this one.
    pub(super) fn another(&self) -> Arc<Self> {
        let other = Arc::new(Self { node_bytes: self.node_bytes.clone(), ..Self::default() });
        self.state.lock().others.push(other.clone());
        other
    }

    pub(super) fn listen(&self) {
        self.state.lock().listens_until = Some(Instant::now() + LISTENING);
    }

    pub(super) fn is_listening(&self) -> bool {
        self.state.lock().listens_until.is_some_and(|until| Instant::now() < until)
    }

    /// Whether the caller should log that the outbox is full.
    pub(super) fn is_warning_due(&self) -> bool {
        let warned_at = &mut self.state.lock().warned_at;
        let is_due = warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *warned_at = Some(Instant::now());
        }
        is_due
    }

    /// The node has left the cluster.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.others.iter().for_each(|other| other.close());
        self.changed.notify_one();
    }

    pub fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch::{Added, Assembly, Entry, decode_batch};
    use super::*;

    const SHORT: Message<'_> = Message { is_sharded: false, channel: b"c", payload: b"" };

    #[test]
    fn messages_of_any_length_arrive_in_order_and_the_last_chunk_completes_a_request() {
        let outbox = Outbox::default();
        let mut assembly = Assembly::default();
        let long = vec![7; 5 * CHUNK_BYTES];
        let long = Message { payload: &long, ..SHORT };
        assert!(outbox.add_request(Sending::default(), [SHORT].into_iter(), 0));
        assert!(outbox.add(long, false, 0) && outbox.add(SHORT, true, 0));
        let mut requests = Vec::new();
        let mut bytes = Vec::new();
        while let Some(part) = outbox.next_part() {
            requests.push(part.requests);
            if let Added::Complete(batch) = assembly.add(part.chunk) {
                bytes.extend(batch);
            }
        }
        assert_eq!(requests, [0, 0, 1, 0]);
        assert!(decode_batch(&bytes).skip(1).eq([Entry::Message(long), Entry::Event(SHORT)]));
    }

    #[test]
    fn a_full_outbox_refuses_what_nobody_waits_for_until_it_is_emptied() {
        let outbox = Outbox::default();
        let long = vec![0; FULL_BYTES];
        assert!(outbox.add(Message { payload: &long, ..SHORT }, false, usize::MAX));
        assert!(
            !outbox.add(SHORT, false, usize::MAX)
                && outbox.add_request(Sending::default(), [SHORT].into_iter(), 0)
        );
        assert!(outbox.next_part().is_some() && outbox.add(SHORT, false, usize::MAX));
    }

    #[test]
    fn publishers_wait_for_a_slow_node_but_one_that_has_stalled_keeps_only_its_share() {
        let outbox = Outbox::default();
        let payload = vec![0; CONGESTED_BYTES];
        let add = || outbox.add(Message { payload: &payload, ..SHORT }, false, 0);
        assert!(!outbox.is_congested());
        assert!(add() && add() && add() && outbox.is_congested());
        let other = outbox.another();
        outbox.stall();
        other.stall();
        assert!(
            !outbox.is_congested()
                && !add()
                && !other.add_request(Sending::default(), [SHORT].into_iter(), 0)
        );
        outbox.note_answer();
        assert!(outbox.is_congested());
        assert!((0..20).all(|_| add()), "a burst is kept for a node that answers");
    }

    #[test]
    fn a_chunk_is_repeated_once_after_a_refusal_and_for_longer_after_silence() {
        let outbox = Outbox::default();
        outbox.add(SHORT, false, 0);
        let mut part = outbox.next_part().unwrap();
        part.note_attempt(0, MapVersion(1));
        assert!(part.is_worth_repeating(1));
        part.note_attempt(1, MapVersion(1));
        assert_eq!(
            [2, 2 * SILENCE_NS, REPEATED_NS].map(|ns| part.is_worth_repeating(ns)),
            [false, true, false]
        );
    }

    #[test]
    fn only_repeated_messages_carry_the_version_at_which_they_were_first_sent() {
        let outbox = Outbox::default();
        for first_sent in [None, Some(MapVersion(3)), None] {
            assert!(outbox.add_request(Sending { id: None, first_sent }, [SHORT].into_iter(), 0));
        }
        let attempts = |mut part: Part| [5, 6, 7].map(|version| part.note_attempt(0, MapVersion(version)));
        let marks: Vec<_> = std::iter::from_fn(|| outbox.next_part()).map(attempts).collect();
        let of_new = [None, Some(MapVersion(5)), Some(MapVersion(5))];
        assert_eq!(marks, [of_new, [Some(MapVersion(3)); 3], of_new]);
    }
}
