//! What coordinators and participants send each other. These types are part of the peer protocol, and some of them of
//! the data format: add enum variants only at the end.

use std::fmt;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use carousel_commands::{ItemPosition, KeyEvent, OnceRequest};
use carousel_protocol::command_table::lookup;
use carousel_protocol::resp::Version;
use carousel_protocol::{Database, SlotId};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::carry::Source;
use crate::Refusal;
pub use crate::blob::Blob;
use crate::command::OwnedCommand;

/// Identifies one attempt of a transaction, or a client's watched keys. A lower id is an older transaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct TxnId {
    /// Unix time of the first attempt. Retries keep it, so a transaction becomes the oldest in the end.
    pub(crate) started_us: u64,
    pub(crate) process: u64,
    pub(crate) shard: u16,
    pub(crate) number: u64,
    pub(crate) attempt: u32,
}

impl TxnId {
    /// A random number that all attempts share.
    pub(super) fn seed(self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one((self.process, self.shard, self.number))
    }
}

/// Identifies one creation of an intent, or one state of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Token(pub(super) u64, pub(super) u64);

/// A request to the primary of a slot. Every step may be repeated, and may arrive late.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Step {
    /// The slot.
    pub slot: SlotId,
    /// What it is to do.
    pub action: Action,
}

/// See [`Step`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants' comments explain their fields")]
pub enum Action {
    /// Waits until none of the keys is held, and reads. The answer is a `Vote` whose token stands for the slot's state.
    Read(Gather),
    /// Answers `Done` if the slot is still as it was at that `Read`, and otherwise `Conflict`.
    Validate(Token),
    /// Holds the keys, reads, and stores an intent. The answer is a `Vote` or `Conflict`.
    Prepare(Box<Prepare>),
    /// Gives an intent its work. The answer is `Done` or `Gone`.
    Stage { id: TxnId, token: Token, work: Work },
    /// Commits at the decider, and executes `work` there. The answer is `Replies` or `Gone`.
    Decide { id: TxnId, token: Token, work: Work, decision: Decision },
    /// Executes an intent of a committed transaction. The answer is `Replies`, or `Gone` if that has happened before.
    Apply { id: TxnId, token: Token },
    /// Drops an intent or its replies, and a pending record. It leaves a committed transaction at its decider alone.
    Drop { id: TxnId },
    /// Deletes the record at the decider. A `ONCE` request's session gets its reply, which is also the answer.
    Finish { id: TxnId, token: Token, end: Option<End> },
    /// Asks the decider about a participant. The answer is `Pending`, `Committed` or `Gone`.
    Ask { id: TxnId, participant: SlotId },
    /// Starts to note changes of keys, for [`Check::unchanged`]. The answer is `Watching`.
    Watch { id: TxnId, keys: Vec<(Database, Blob)> },
    /// Ends that.
    Unwatch { id: TxnId },
    /// Answers the arguments of an `XREAD` as `Replies`, with the streams' last ids in the place of `$` and `+`.
    FixIds(OwnedCommand),
    /// As `Read`, for commands on these slots of one shard. The answer is `Conflict` if the shard does not serve them all.
    ReadAcross {
        slots: Vec<SlotId>,
        reads: Vec<OwnedCommand>,
        #[serde(with = "resp_version")]
        version: Version,
    },
    /// As `Validate`, after a `ReadAcross`.
    ValidateAcross { slots: Vec<SlotId>, token: Token },
    /// As `Prepare`, but the vote has placeholders for big collections.
    PrepareToCarry(Box<Prepare>),
    /// Reads the next piece of a held collection. The answer is `Piece` or `Gone`.
    Fetch { id: TxnId, token: Token, fetch: Box<Fetch> },
    /// Adds a piece to a partial copy. The answer is `Done` or `Gone`.
    Append { id: TxnId, token: Token, append: Box<Append> },
    /// Restarts the time after which the decider aborts, as `Fetch` and `Append` do too. The answer is `Done` or `Gone`.
    Renew { id: TxnId, token: Token },
    #[doc(hidden)]
    Retired18(carousel_protocol::Retired),
    /// A step of a change of mode, which belongs to no transaction. The answer is `ModeChanged`.
    ChangeMode(Box<crate::mode_change::Step>),
}

/// See [`Action::Fetch`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fetch {
    pub(super) source: Source,
    /// The name of the partial copy.
    pub(super) name: Blob,
    /// `None` for the first piece.
    pub(super) cursor: Option<Cursor>,
}

/// Where the next piece of a collection begins.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// The process and its leadership term. Another copy of the slot may order the items differently.
    pub(super) primary: Token,
    pub(super) position: ItemPosition,
}

/// See [`Answer::Piece`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Piece {
    /// The items, as effects on the partial copy.
    pub(super) effects: Blob,
    /// `None` after the last piece.
    pub(super) next: Option<Cursor>,
}

/// See [`Action::Append`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Append {
    /// The name of the partial copy.
    pub(super) name: Blob,
    /// The number of pieces before this one.
    pub(super) index: u32,
    pub(super) is_last: bool,
    /// Only the piece's effects, which are applied at once.
    pub(crate) work: Work,
}

/// The keys of a transaction in one slot, and what it must learn of them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Gather {
    /// All its keys. A name is held in every database.
    pub(crate) keys: Vec<Blob>,
    /// Conditions, with their indices in the transaction.
    pub(crate) checks: Vec<(u32, Check)>,
    pub(crate) reads: Vec<OwnedCommand>,
    #[serde(with = "resp_version")]
    pub(crate) version: Version,
    /// The keys whose whole values it needs.
    pub(crate) copied: Vec<Blob>,
}

/// See [`Action::Prepare`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Prepare {
    pub(crate) id: TxnId,
    pub(crate) decider: SlotId,
    pub(crate) gather: Gather,
    /// `None` if it follows with `Stage` or `Decide`. The vote then does not wait for its commit, because that step will.
    pub(crate) work: Option<Work>,
    /// Only for the decider.
    pub(crate) once: Option<OnceRequest>,
    /// How long the transaction may take before this slot starts a recovery.
    pub(crate) patience_ns: u64,
}

/// What a slot does when the transaction commits.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Work {
    pub(crate) commands: Vec<OwnedCommand>,
    #[serde(with = "resp_version")]
    pub(crate) version: Version,
    /// Changes of the copied keys, encoded. None of `commands` names those.
    pub(crate) effects: Blob,
    /// The keyspace events of those changes.
    pub(crate) events: Vec<KeyEvent>,
    /// The slot keeps the replies until it is told to drop them, if they are no longer than this.
    pub(crate) kept_bytes_max: usize,
    /// The client expects all parts of a command to succeed or fail together.
    pub(crate) refuses_locks: bool,
}

/// What the decider stores of a committed transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Decision {
    /// The intent of each participant, the decider included.
    pub(crate) votes: Vec<(SlotId, Token)>,
    /// For a `ONCE` request, the slot of each command. A recovery orders the replies by it.
    pub(crate) order: Vec<SlotId>,
}

/// How a `ONCE` request has ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum End {
    /// The condition with this index was false.
    Failed(u32),
    /// The replies of its commands.
    Executed(Vec<Blob>),
}

/// A condition on a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Check {
    pub(crate) database: Database,
    pub(crate) key: Blob,
    pub(crate) test: Test,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Test {
    Unchanged(TxnId, u64),
    Version(i64),
    Value(Blob),
    Held(i64),
}

impl Check {
    /// The key has not changed since an [`Action::Watch`] with this id and receipt. It fails if the slot has had another primary since.
    pub fn unchanged((id, receipt): (TxnId, u64), database: Database, key: &[u8]) -> Self {
        Self { database, key: key.into(), test: Test::Unchanged(id, receipt) }
    }

    /// The slot of its key.
    pub fn slot(&self) -> SlotId {
        self.database.slot_of(&self.key)
    }

    /// Whether its key is in an unsharded database.
    pub fn is_unsharded(&self) -> bool {
        self.database.home().is_some()
    }

    /// The name of its key.
    pub fn key(&self) -> &[u8] {
        &self.key
    }
}

/// A slot's answer to a [`Step`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The step was executed.
    Done,
    /// What a `Read` or `Prepare` has found.
    Vote(Vote),
    /// Another request is in the way. A new attempt may succeed.
    Conflict,
    /// The slot has no such intent or record.
    Gone,
    /// One reply per command.
    Replies(Vec<Blob>),
    /// The RESP2 reply of a `ONCE` request.
    Remembered(Blob),
    /// The transaction is not decided yet.
    Pending,
    /// It is committed, with this intent of the participant.
    Committed(Token),
    /// The step was not executed, and repeating it would not help. This is the text of the error.
    Refused(String),
    /// The keys are watched. The receipt tells this watch from one that a late duplicate of the step has started.
    Watching(u64),
    /// What a `Fetch` has read.
    Piece(Piece),
    #[doc(hidden)]
    Retired11(carousel_protocol::Retired),
    /// The answer to `ChangeMode`.
    ModeChanged(Box<crate::mode_change::Progress>),
}

/// See [`Answer::Vote`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Vote {
    pub(crate) token: Token,
    /// The index of the first false condition.
    pub(crate) failed: Option<u32>,
    pub(crate) replies: Vec<Blob>,
    /// The copied keys, as effects.
    pub(crate) copies: Blob,
}

/// A step has got no answer. It may be sent again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Undelivered {
    /// Why, as the text of an error.
    pub reason: String,
    /// The slot may have executed it, or may do so later.
    pub is_uncertain: bool,
}

/// What became of a step.
pub type Delivery = Result<Answer, Undelivered>;

impl Refusal {
    /// What the sender of a step learns from this refusal.
    ///
    /// # Errors
    /// The step should be sent again.
    pub fn into_delivery(self) -> Delivery {
        let is_transient = self.is_transient();
        let text = self.into_relayed_text().into_owned();
        if is_transient {
            Err(Undelivered { reason: text, is_uncertain: false })
        } else {
            Ok(Answer::Refused(text))
        }
    }
}

/// As [`Blob`], for encoding only.
struct Borrowed<'a>(&'a [u8]);

impl Serialize for Borrowed<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

/// A command is encoded by its name, because the numbers of commands differ between versions.
impl Serialize for OwnedCommand {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let args: Vec<_> = self.argv().iter().map(Borrowed).collect();
        (self.database, self.counts_as_use, args).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for OwnedCommand {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (database, counts_as_use, args) = <(Database, bool, Vec<Blob>)>::deserialize(deserializer)?;
        let spec = args.first().and_then(|name| lookup(name)).filter(|spec| spec.arity_ok(args.len()));
        let spec = spec.ok_or_else(|| D::Error::custom("unknown command"))?;
        let args: Vec<&[u8]> = args.iter().map(|arg| &arg[..]).collect();
        Ok(Self::new(spec, database, &args).counting_as_use(counts_as_use))
    }
}

impl fmt::Debug for OwnedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.argv().fmt(f)
    }
}

/// Encodes a RESP version, for `#[serde(with = "resp_version")]`.
#[allow(missing_docs, clippy::missing_errors_doc, reason = "serde defines these functions")]
pub mod resp_version {
    use super::{Deserialize, Deserializer, Serializer, Version};

    pub fn serialize<S: Serializer>(version: &Version, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bool(*version == Version::Resp3)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Version, D::Error> {
        Ok(if bool::deserialize(deserializer)? { Version::Resp3 } else { Version::Resp2 })
    }
}
