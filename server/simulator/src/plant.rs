//! Bugs that are planted to see whether the checks find them.

use carousel_cluster::planted::Bug;
use carousel_shard::limits::ShardLimits;

use super::scenario::{Fault, Logging, MS, Scenario};

/// A bug, in the code under test or in what drives it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Plant {
    /// None.
    Nothing,
    /// In the shard.
    Core(Bug),
    /// Replies and acks leave before the log was written.
    AckBeforeWrite,
    /// A restarted process passes itself off as its predecessor.
    RestartReusesEpoch,
    /// Reads do not wait for what they saw to be committed.
    ReadsAreNotHeld,
}

impl Plant {
    /// Makes a scenario one in which the bug can matter: three copies of which two commit, busy clients on few keys,
    /// and those faults that the missing rule is there for.
    pub fn shape(self, scenario: &mut Scenario) {
        use Fault::*;
        if self == Self::Nothing {
            return;
        }
        scenario.replicas = 3;
        scenario.write_quorum = 2;
        scenario.nodes = 3;
        scenario.lease_ms = 300;
        scenario.logging = Logging::EverySecond;
        scenario.repair_delay_ms = 0;
        scenario.phantoms = false;
        scenario.resharding = false;
        scenario.think_ns = 8 * MS;
        scenario.hot_slots.truncate(3);
        scenario.down_ns = (5 * MS, 60 * MS);
        let faults: &[(Fault, u64)] = match self {
            Self::Nothing => unreachable!("returned above"),
            Self::Core(Bug::PatchWithoutExpanding) => &[(Plan, 10), (Kill, 4)],
            Self::Core(Bug::DroppedTail | Bug::UncutSplice | Bug::WalkGivesFrame) => {
                // Slots are sent item by item, so that writes come in between.
                scenario.limits = ShardLimits {
                    tail_bytes: 0,
                    chunk_keys: 1,
                    chunk_bytes: 1,
                    turn_bytes: 1,
                    window_bytes: 1,
                    write_credit_bytes: 1,
                    changes_active: 4,
                    ..scenario.limits
                };
                &[(Plan, 20), (Kill, 4), (ResetLink, 5), (AddNode, 2)]
            }
            Self::Core(Bug::SkippedFreeze | Bug::UnfreezeAfterProposal) => {
                &[(Plan, 20), (Kill, 3), (ResetLink, 5), (AddNode, 2), (Pause, 2)]
            }
            Self::Core(Bug::DropBeforeCommit) => {
                scenario.proposals_lost = 2;
                &[(Plan, 20), (Kill, 20), (ResetLink, 5), (AddNode, 2)]
            }
            // A quorum that is none shows only when the copies that have a record are gone.
            Self::Core(Bug::NoJointQuorum) => {
                scenario.logging = Logging::Off;
                scenario.proposals_lost = 3;
                scenario.nodes = 5;
                scenario.fault_ns = 150 * MS;
                &[(MoveUnderFire, 1)]
            }
            Self::ReadsAreNotHeld => {
                scenario.logging = Logging::Off;
                scenario.peeks = 80;
                scenario.fault_ns = 250 * MS;
                &[(Kill, 5), (Isolate, 20)]
            }
            // Only with a primary that is superseded and alive.
            Self::Core(Bug::NoEpochCheck | Bug::AckCoversRefused) => {
                scenario.phantoms = true;
                &[(Plan, 3), (PhantomRegistration, 10), (Partition, 6), (CutFromGroup, 8), (Pause, 3)]
            }
            Self::AckBeforeWrite => {
                scenario.write_quorum = 1;
                &[(KillInTurn, 10)]
            }
            Self::Core(Bug::CheckpointMissesTail | Bug::CheckpointForgetsBuilding) => {
                scenario.limits = ShardLimits { chunk_keys: 1, chunk_bytes: 1, ..scenario.limits };
                scenario.limits.turn_bytes = 1;
                scenario.limits.window_bytes = 1;
                scenario.limits.write_credit_bytes = 1;
                &[(Plan, 10), (Kill, 20), (AddNode, 2)]
            }
            Self::Core(Bug::CheckpointForgetsPending) => &[(Kill, 20), (Isolate, 5)],
            Self::Core(Bug::CheckpointNameUnsynced | Bug::ReplyBeforeOtherLog) => {
                unreachable!("storage is not simulated here")
            }
            Self::Core(
                Bug::GrantBeforeCommit
                | Bug::TokenReusedAfterFailover
                | Bug::ForgottenRequestNumber
                | Bug::GrantAfterSessionEnd
                | Bug::ParticipantDecidesAlone
                | Bug::DecisionBeforeCommit
                | Bug::ReadPastIntent
                | Bug::ResendExecuted
                | Bug::UnfencedLink
                | Bug::OvertakenRefusal
                | Bug::CutPastHeldKeys
                | Bug::CutWithoutPause
                | Bug::RewindMissesNewName
                | Bug::RewindPastFlush
                | Bug::UnfitPrimaryStays
                | Bug::LateMapIsBelieved
                | Bug::CommitSkipsHolder
                | Bug::HandOverKeepsReadLease
                | Bug::ReadLeaseOutlastsPrimary
                | Bug::ReadPastPending
                | Bug::ReadOvertakesOwnWrite
                | Bug::EarlyReplyPastHolder,
            ) => unreachable!("its workload has its own scenarios"),
            Self::Core(
                Bug::OpenBeforeMaps
                | Bug::SealPastRunning
                | Bug::PopPastWaiters
                | Bug::WatchPastModeChange
                | Bug::RedirectedFlush
                | Bug::CheckpointUnsynced
                | Bug::AckBeforeBatch
                | Bug::BatchOvertakesEarlier
                | Bug::RingFreedBeforeSync
                | Bug::SmallWriteOvertakesLarge
                | Bug::JournalOutlivesReplay
                | Bug::JournalNotReplayed
                | Bug::LazyRecordCounts
                | Bug::LongLease
                | Bug::UncommittedRead
                | Bug::ReadPastRemoval
                | Bug::PopWithoutCommit
                | Bug::DirectWriteRepeated
                | Bug::ReceiptLacksOpenReplies
                | Bug::MessageOvertakesWrite
                | Bug::InvalidationOvertakesWrite,
            ) => unreachable!("it is planted in real nodes"),
            Self::Core(
                Bug::RenameMissesPiece
                | Bug::StraysAreKeys
                | Bug::SwitchPastHeldKeys
                | Bug::SwitchPastFailover
                | Bug::WritePastFreeze
                | Bug::LateWriteIsApplied,
            ) => unreachable!("the shard's tests of a change of mode plant it"),
            Self::RestartReusesEpoch => &[(Kill, 10)],
            // The lease must outlast the 300 ms for which a recovery waits for a late report anyway.
            Self::Core(Bug::NoLeaseWait) => {
                scenario.nodes = 5;
                scenario.lease_ms = 600;
                scenario.fault_ns = 1_200 * MS;
                scenario.think_ns = 40 * MS;
                &[(RenewalsOnly, 1)]
            }
            Self::Core(Bug::LeaseWithStaleMap) => {
                scenario.nodes = 5;
                scenario.fault_ns = 1_200 * MS;
                &[(RenewalsOnly, 1)]
            }
            Self::Core(Bug::GrantWithoutMajority) => {
                scenario.fault_ns = 200 * MS;
                &[(CutFromGroup, 10), (Isolate, 5), (Pause, 3), (ChangeLeader, 3), (Partition, 5)]
            }
            Self::Core(Bug::RecoveryUsesNewQuorum) => {
                scenario.fault_ns = 80 * MS;
                &[(SetQuorums, 10), (Partition, 10), (Kill, 10)]
            }
            Self::Core(Bug::CommitByConnectionQuorum) => {
                scenario.own_quorums = 1;
                scenario.peeks = 50;
                scenario.fault_ns = 250 * MS;
                &[(Isolate, 20), (Kill, 3)]
            }
            Self::Core(Bug::ReplicaReadWithoutProbe) => {
                scenario.peeks = 60;
                &[(Partition, 10)]
            }
            Self::Core(Bug::NoBarrier | Bug::RecoveryWithoutQuorum | Bug::ReusedSealReports) => {
                &[(Kill, 10), (KillInTurn, 10), (Isolate, 20)]
            }
        };
        scenario.faults = faults.to_vec();
    }
}
