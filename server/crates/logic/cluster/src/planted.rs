//! Bugs that tests plant to see whether they are found.
//!
//! Only the feature `planted`, which the server's tests turn on, makes them possible; without it
//! `is_planted` is `false` at compile time and nothing of them is in the program.

/// A bug in a shard or in the control logic. Each leaves out something that the design asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    /// A write to the part of a slot that was sent already does not follow it in a transfer.
    DroppedTail,
    /// What is done to a list while a transfer stands inside it follows as it is, not cut down to what was sent.
    UncutSplice,
    /// A slot that is handed over is served until its new map arrives.
    SkippedFreeze,
    /// A freeze ends without an entry although the hand-over was proposed.
    UnfreezeAfterProposal,
    /// A replica accepts records of an epoch below the one that it promised.
    NoEpochCheck,
    /// A new primary takes everything in its log for committed, and serves at once.
    NoBarrier,
    /// A primary drops its copy when it proposes to hand the slot over.
    DropBeforeCommit,
    /// A replica acknowledges what it has not taken.
    AckCoversRefused,
    /// While a change of the set is proposed, the quorum of the old set alone commits.
    NoJointQuorum,
    /// A write to the part of a slot that a checkpoint has gone over already does not follow it into the checkpoint.
    CheckpointMissesTail,
    /// A checkpoint does not keep the log from where a copy that is being built began.
    CheckpointForgetsBuilding,
    /// A follower's checkpoint has no records that are logged and not applied.
    CheckpointForgetsPending,
    /// The name of a checkpoint is not synced before the log is cut.
    CheckpointNameUnsynced,
    /// A config leader grants leases although no majority has confirmed it.
    GrantWithoutMajority,
    /// A shard uses a lease before it has the map that the lease was granted with.
    LeaseWithStaleMap,
    /// A recovery commits before the old primary's lease has expired.
    NoLeaseWait,
    /// A node with a bad disk or broken links keeps its primary slots.
    UnfitPrimaryStays,
    /// A node becomes the primary by a late map, although it follows a later primary.
    LateMapIsBelieved,
    /// A recovery counts seal reports from earlier recoveries.
    ReusedSealReports,
    /// A recovery takes the first copy that answers.
    RecoveryWithoutQuorum,
    /// A recovery assumes a higher W before the slot's primary has confirmed it.
    RecoveryUsesNewQuorum,
    /// A connection's lower W moves the slot's commit position.
    CommitByConnectionQuorum,
    /// A replica answers a strong read without asking the primary.
    ReplicaReadWithoutProbe,
    /// The reply of `CO.LOCK` does not wait for its commit.
    GrantBeforeCommit,
    /// A new primary goes on from an older revision than its predecessor's last.
    TokenReusedAfterFailover,
    /// A new primary does not know the request numbers that its predecessor has answered.
    ForgottenRequestNumber,
    /// The end of a session leaves its waiting entries in their queues.
    GrantAfterSessionEnd,
    /// A participant that has heard nothing drops its intent without asking the home.
    ParticipantDecidesAlone,
    /// The answer to a decision does not wait for its commit, so a failover can lose it.
    DecisionBeforeCommit,
    /// A primary denies the receipts that it has, so a proxy sends a write again that has taken effect.
    ResendExecuted,
    /// A shard executes what an old proxy link delivers after it has accepted a newer one.
    UnfencedLink,
    /// A shard executes a client's later requests on a slot after it has refused one.
    OvertakenRefusal,
    /// Reads do not wait for held keys.
    ReadPastIntent,
    /// A reply that depends on a transaction over several shards does not wait for the logs of the other shards.
    ReplyBeforeOtherLog,
    /// A cut does not wait for the transactions that hold keys.
    CutPastHeldKeys,
    /// Writes go on during a cut, and it counts all the same.
    CutWithoutPause,
    /// A rewind does not undo what a surplus record has done to the new name of a key.
    RewindMissesNewName,
    /// A copy is rewound although a surplus record has flushed a database.
    RewindPastFlush,
    /// A starting node opens before all its shards have read their map.
    OpenBeforeMaps,
    /// A checkpoint is sealed without waiting for the transactions that have not written on its shard yet.
    SealPastRunning,
    /// A blocking pop counts the offers before it, but not the waiters that they hold up.
    PopPastWaiters,
    /// A watch stays clean when its database changes its mode.
    WatchPastModeChange,
    /// A request on all slots gets the `ASK` of one.
    RedirectedFlush,
    /// A checkpoint's content is not synced.
    CheckpointUnsynced,
    /// A shard uses its lease for seconds after its end.
    LongLease,
    /// A change of mode does not copy a key again that is renamed into the piece.
    RenameMissesPiece,
    /// The strays of a change of mode are listed, counted, expired and evicted like other keys.
    StraysAreKeys,
    /// A piece is switched although a transaction holds some of its keys.
    SwitchPastHeldKeys,
    /// A piece is switched although a slot has changed its primary since the copy began.
    SwitchPastFailover,
    /// A shard takes writes to a frozen database.
    WritePastFreeze,
    /// A shard applies a write of a change of mode again when it is repeated, or belongs to an earlier attempt.
    LateWriteIsApplied,
    /// A primary answers its own client's read from uncommitted data.
    UncommittedRead,
    /// A read does not wait for the uncommitted deletion or flush of its key.
    ReadPastRemoval,
    /// A blocked client at the primary gets its reply although the commit is lost.
    PopWithoutCommit,
    /// A write that its client's node has executed directly is sent again without a look at the receipts.
    DirectWriteRepeated,
    /// The receipt of a direct write lacks the connection's earlier open replies.
    ReceiptLacksOpenReplies,
    /// A walk gives the frame of a compressed string, not the string.
    WalkGivesFrame,
    /// A replica patches a compressed string without expanding it, and so takes it for a value of another type.
    PatchWithoutExpanding,
    /// A record commits although the holder of a read lease lacks it.
    CommitSkipsHolder,
    /// A change of a slot's set is proposed while a replica has a read lease.
    HandOverKeepsReadLease,
    /// A read lease lasts longer than its primary's own lease.
    ReadLeaseOutlastsPrimary,
    /// The holder of a read lease answers although a record that it has not applied changes the key.
    ReadPastPending,
    /// The holder of a read lease answers a read although an earlier write of its connection is open.
    ReadOvertakesOwnWrite,
    /// A reply at a connection's lower W leaves before the holders of read leases have the write.
    EarlyReplyPastHolder,
    /// A message leaves before the holders of read leases have the writes that precede it.
    MessageOvertakesWrite,
    /// An invalidation of a prefix leaves before the holders of read leases have its write.
    InvalidationOvertakesWrite,
    /// A batch of the journal counts before it is on the disk.
    AckBeforeBatch,
    /// A batch of the journal counts, with all earlier ones, although one of those is still being written.
    BatchOvertakesEarlier,
    /// The journal's space is used again before the logs are synced.
    RingFreedBeforeSync,
    /// A write in the journal counts before an earlier one that has skipped the journal.
    SmallWriteOvertakesLarge,
    /// A start leaves the last run's journal, so a later start applies it again.
    JournalOutlivesReplay,
    /// A start does not copy the journal into the logs.
    JournalNotReplayed,
    /// A lazy record counts for its replica while it still waits in the primary's buffer.
    LazyRecordCounts,
}

#[cfg(feature = "planted")]
thread_local! {
    static PRESENT: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Plants a bug in the shards of this thread, or takes it out.
#[cfg(feature = "planted")]
pub fn plant(bug: Option<Bug>) {
    PRESENT.set(bug);
}

/// The name of a bug that is planted in all threads.
#[cfg(feature = "planted")]
#[allow(clippy::disallowed_methods, reason = "only test builds read the environment")]
static OF_PROCESS: std::sync::LazyLock<Option<String>> =
    std::sync::LazyLock::new(|| std::env::var("CAROUSEL_PLANTED_BUG").ok());

#[cfg(feature = "planted")]
#[cold]
fn has_name(bug: Bug, name: &str) -> bool {
    format!("{bug:?}") == name
}

/// A limit that tests of whole nodes may lower through an environment variable, so that little data reaches it.
#[inline(always)]
#[allow(clippy::disallowed_methods, reason = "only test builds read the environment")]
pub fn planted_limit<T: std::str::FromStr>(variable: &str, usual: T) -> T {
    let text = cfg!(feature = "planted").then(|| std::env::var(variable).ok()).flatten();
    text.and_then(|text| text.parse().ok()).unwrap_or(usual)
}

/// Is the bug planted in this thread, or in the process?
#[inline(always)]
pub fn is_planted(bug: Bug) -> bool {
    #[cfg(feature = "planted")]
    return PRESENT.get() == Some(bug) || OF_PROCESS.as_ref().is_some_and(|name| has_name(bug, name));
    #[cfg(not(feature = "planted"))]
    {
        let _ = bug;
        false
    }
}
