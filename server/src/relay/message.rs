//! Calls and their responses. They are part of the peer protocol: add enum variants only at the end.

use std::collections::BTreeMap;

use bytes::Bytes;
use carousel_cluster::SlotMask;
use carousel_commands::keyspace::databases::DatabaseKeys;
use carousel_node::clients::pubsub::{Chunk, MapVersion};
use carousel_node::clients::{FeedCursor, Invalidations};
use carousel_protocol::resp::Version;
use carousel_protocol::{NodeId, Retired, ShardId, SlotId};
use carousel_relay::report::{Report, Wanted};
use carousel_relay::{Batch, append};
use carousel_search::{Part, Task};
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::{Blob, Delivery, Step, resp_version};
use carousel_shard::feed::flush_cut::{FlushAnswer, FlushStep};
use carousel_shard::receipts::{Inquiry, Settled, Ticket};
use carousel_shard::slot_list::Found;
use serde::{Deserialize, Serialize};

/// What a router asks of a shard.
#[derive(Serialize, Deserialize)]
pub(crate) enum Call {
    Retired0(Retired),
    Retired1(Retired),
    Retired2(Retired),
    /// Executes a `CO.LOCK` or `CO.WATCH`, which blocks for at most `timeout_ms`. The response is `One`, with its reply.
    Await {
        command: Command,
        timeout_ms: Option<u64>,
    },
    /// A command on all keys, for these slots. The response is `Listed`.
    List {
        command: Command,
        slots: Vec<SlotId>,
    },
    /// A command that needs no key. The response is `One`, with its reply.
    Node(Command),
    /// This node has subscribers that relay. The response is `One`.
    Listen(NodeId),
    /// Ends the waiting call with the same number. It has no response.
    Cancel,
    /// The response is `One`, with each pattern that has a subscriber on this node.
    Patterns,
    /// A flush, with its ticket.
    Ticketed(Ticket, Box<Call>),
    /// Asks what has become of requests with tickets. The response is `Settled`.
    Settle(Vec<Inquiry>),
    Retired11(Retired),
    Retired12(Retired),
    /// A task on a search index. The response is `Searched`.
    Search(Box<Search>),
    /// Requests on one slot each. The response is `Results`.
    Batch(RelayedBatch),
    /// Steps of a transaction, each of which may wait for so long. The response is `Steps`.
    Steps {
        steps: Vec<Step>,
        wait_ns: u64,
    },
    Retired16(Retired),
    /// That waiter leaves its queues. The response is `One`, unless the call has no number.
    Withdraw(u64),
    /// Waits until so many copies have what these slots have now. The response is `Copies`.
    AwaitCopies {
        slots: SlotMask,
        copies: Copies,
        wanted: usize,
    },
    /// Asks for the keys of each database in the slots that the node leads. The response is `KeyCounts`.
    KeyCounts(super::all_nodes::key_counts::Freshness),
    /// As `Settle`, but a slot's receipts count only once so many copies have them.
    SettleOnCopies(Vec<Inquiry>, u8),
    /// Waits a while for keys to change after this cursor. The response is `AuthoredChanges`.
    AuthoredChanges(Option<FeedCursor>),
    /// Invalidations for the client with this id. The response is `IsConnected`.
    Invalidate(u64, Invalidations),
    Retired23(Retired),
    /// A part of a command under `server-scope cluster`. The response is `Scope`.
    Scope(Box<super::all_nodes::scope::Question>),
    /// As `Steps`, for a client with `NOLOOP`: see [`carousel_relay::ClientMarks::author`].
    AuthoredSteps {
        steps: Vec<Step>,
        wait_ns: u64,
        author: u64,
    },
    /// Puts a waiter into the queues of a blocking command's keys. It has no response: an [`Offer`] follows when a key is ready.
    Queue(u64, OwnedCommand),
    /// A part of the messages of the sender's thread with this number, or of its whole node. The response is `Delivered`.
    Messages(Option<ShardId>, Chunk),
    /// As `Messages`, which may have been sent before, from this version of the map on.
    RepeatedMessages(Option<ShardId>, Chunk, MapVersion),
    /// A step of the flush with this id. The response is `FlushStep`.
    FlushStep(u64, FlushStep),
    /// As `List`, for the flush that has closed the shard with the id `cut`.
    Flush {
        command: Command,
        slots: Vec<SlotId>,
        cut: u64,
    },
}

/// Tells a waiter that a key is ready, or why it has lost its place.
#[derive(Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) waiter: u64,
    pub(crate) delivery: Delivery,
}

/// Which copies of a slot are counted.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Copies {
    Replicas,
    SyncedReplicas,
    SyncedPrimary,
}

impl Call {
    /// Whether any thread may [execute](super::serve::execute) it. All others need their shard's own.
    pub(super) fn is_brief(&self) -> bool {
        matches!(self, Self::Steps { steps, .. } | Self::AuthoredSteps { steps, .. } if steps.iter().all(|step| step.action.is_brief()))
    }

    /// Whether it may wait for a key or a replica, until it is cancelled.
    pub(super) fn awaits(&self) -> bool {
        match self {
            Self::Ticketed(_, call) => call.awaits(),
            call => matches!(call, Self::Await { .. } | Self::AwaitCopies { .. }),
        }
    }
}

/// A command, and the protocol version of its reply.
#[derive(Serialize, Deserialize)]
pub(crate) struct Command(pub(crate) OwnedCommand, #[serde(with = "resp_version")] pub(crate) Version);

/// A batch for another node.
#[derive(Serialize, Deserialize)]
pub(crate) struct RelayedBatch {
    pub(super) batch: Batch,
    /// The scripts that it names, by their digests. Each node has its own cache.
    pub(super) sources: BTreeMap<Blob, Blob>,
    pub(super) wanted: Wanted,
}

/// The fields of a [`Call::Batch`] before its requests.
#[derive(Serialize, Deserialize)]
struct BatchHead {
    variant: u8,
    first: Ticket,
    has_receipts: bool,
    open_from: u64,
    request_bytes: usize,
}

impl RelayedBatch {
    /// The number of [`Call::Batch`].
    const VARIANT: u8 = 14;

    /// The bytes of its call, without a copy of the requests.
    pub(super) fn encode_shared(&self) -> [Bytes; 3] {
        let Batch { first, has_receipts, open_from, ref requests } = self.batch;
        let mut head = Vec::new();
        let mut tail = Vec::new();
        let request_bytes = requests.len();
        append(
            &mut head,
            &BatchHead { variant: Self::VARIANT, first, has_receipts, open_from, request_bytes },
        );
        append(&mut tail, &(&self.sources, &self.wanted));
        [head.into(), requests.clone(), tail.into()]
    }
}

impl Call {
    /// Decodes a long call. A batch shares its bytes.
    pub(super) fn decode_shared(body: &Bytes) -> postcard::Result<Self> {
        if body.first() != Some(&RelayedBatch::VARIANT) {
            return postcard::from_bytes(body);
        }
        let (BatchHead { first, has_receipts, open_from, request_bytes, .. }, rest) =
            postcard::take_from_bytes(body)?;
        let (requests, tail) =
            rest.split_at_checked(request_bytes).ok_or(postcard::Error::DeserializeUnexpectedEnd)?;
        let (sources, wanted) = postcard::from_bytes(tail)?;
        let batch = Batch { first, has_receipts, open_from, requests: body.slice_ref(requests) };
        Ok(Self::Batch(RelayedBatch { batch, sources, wanted }))
    }
}

/// What has become of a step.
#[derive(Serialize, Deserialize)]
pub(crate) struct Stepped {
    pub(crate) delivery: Delivery,
    /// See [`carousel_shard::Refusal::aborts_exec`].
    pub(crate) aborts_exec: bool,
    pub(crate) spent_ns: u64,
}

/// A task on an index, for some slots.
#[derive(Serialize, Deserialize)]
pub(crate) struct Search {
    /// The client's command.
    pub(crate) command: OwnedCommand,
    /// Names the index and its definition.
    pub(crate) fingerprint: u64,
    pub(crate) slots: SlotMask,
    pub(crate) task: Task,
    pub(crate) timeout_ns: u64,
}

/// See [`Call`].
#[derive(Serialize, Deserialize)]
pub(crate) enum Response {
    Retired0(Retired),
    Retired1(Retired),
    One(Delivery),
    /// The result for the slots that are served, the other slots, and why. Without a reason, they may have executed it.
    Listed {
        found: Option<Found>,
        missed: Vec<SlotId>,
        reason: String,
    },
    /// In the order of the inquiries. `None` for a slot that is not served there.
    Settled(Vec<Option<Settled>>),
    Retired5(Retired),
    /// The part for the slots that are served, which those are, and why others are not.
    Searched {
        result: Result<(Box<Part>, SlotMask), carousel_search::Error>,
        reason: String,
    },
    Results(Blob, Report),
    /// In the order of the steps.
    Steps(Vec<Stepped>),
    /// The least count of any slot. `None` if one is not served there.
    Copies(Option<usize>),
    /// `None` from a node that has not loaded its keys, or does not know its slots yet.
    KeyCounts(Option<Vec<DatabaseKeys>>),
    /// See [`carousel_node::clients::Changes`].
    AuthoredChanges {
        keys: Option<Vec<(SlotId, Blob, u64)>>,
        cursor: FeedCursor,
    },
    /// Whether the node has that client.
    IsConnected(bool),
    Scope(Box<super::all_nodes::scope::Answer>),
    /// For each request that the chunk completes: the subscriptions that its messages have matched. `None` if the chunk is refused.
    Delivered(Option<Vec<usize>>),
    /// With the version of the node's map.
    FlushStep {
        answer: FlushAnswer,
        map_version: u64,
    },
}

/// A [`Response::Results`] that does not own its bytes.
pub(super) struct BorrowedResults<'a>(&'a [u8]);

impl<'a> BorrowedResults<'a> {
    /// The number of that variant.
    const VARIANT: u8 = 7;

    pub(super) fn encode(results: &'a [u8], report: &'a Report) -> impl Serialize {
        (Self::VARIANT, Self(results), report)
    }

    /// `None` for any other response.
    pub(crate) fn decode(body: &'a [u8]) -> Option<(&'a [u8], Report)> {
        postcard::from_bytes(body.strip_prefix(&[Self::VARIANT])?).ok()
    }
}

impl Serialize for BorrowedResults<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::command_table::CommandId;

    use super::*;

    #[test]
    fn a_shared_batch_has_the_bytes_of_its_call() {
        let first = Ticket { origin: 1 << 40, number: 300, epoch: carousel_protocol::Epoch(3) };
        let batch = Batch { first, has_receipts: true, open_from: 299, requests: vec![7; 300].into() };
        let sources = [(Blob(vec![1]), Blob(vec![2]))].into();
        let relayed = RelayedBatch { batch, sources, wanted: Wanted::default() };
        let body = Bytes::from(relayed.encode_shared().concat());
        let encoded = |call| postcard::to_extend(&call, Vec::new()).unwrap();
        assert_eq!(encoded(Call::Batch(relayed)), body);
        let decoded = Call::decode_shared(&body).unwrap();
        assert!(!body.is_unique());
        assert_eq!(encoded(decoded), body);
    }

    #[test]
    fn borrowed_results_have_the_bytes_of_their_response() {
        let results = vec![7; 300];
        let mut report = Report::default();
        report.count(CommandId::Get.into(), 1000);
        let body = postcard::to_extend(&BorrowedResults::encode(&results, &report), Vec::new()).unwrap();
        let (decoded, report) = BorrowedResults::decode(&body).unwrap();
        assert_eq!((decoded, report.totals.len()), (&results[..], 1));
        assert_eq!(postcard::to_extend(&Response::Results(Blob(results), report), Vec::new()).unwrap(), body);
    }
}
