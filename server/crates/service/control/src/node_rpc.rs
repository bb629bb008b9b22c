//! What nodes ask each other besides the config group's own messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use carousel_cluster::config::{PEER_VERSION, SlotRange};
use carousel_cluster::controller::{Grant, Renewal, SealReply};
use carousel_cluster::successor::Gap;
use carousel_node::health::Problem;
use carousel_node::liveness::ShardLiveness;
use carousel_node::metrics::MoveFigures;
use carousel_node::{NodeView, ShardSender, ToShard, limits};
use carousel_protocol::{Epoch, NodeId, Retired, ShardId, SlotId};
use carousel_raft::{ConfigGroup, NodeHandler, PeerTarget};
use carousel_shard::feed::cut::CutAttempt;
use carousel_shard::replication::progress::Lag;
use futures::channel::oneshot;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::controller::Input;
use crate::healing::witnesses::{LogEnds, Witness};
use crate::last_release::{BareCondition, BareRenewal, SentListing};
use crate::persistence::stored_moments::StoredMoments;
use crate::report::activity::full_bytes;
use crate::report::activity::{Activity, activity_here};
use crate::report::durability::DiskReport;
use crate::report::locks::{Listing, listing_here};
use crate::report::prefixes::sharing;
use crate::report::presence::Presence;
use crate::report::usage::{Answer, Question, Usage};
use crate::tasks::join_all;

/// A question to another node's control thread.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum NodeRequest {
    #[doc(hidden)]
    Retired0(Retired),
    /// How much do you hold?
    Stats,
    /// As [`Self::RenewWithAcks`], from a healthy node of the last release.
    Renew(BareRenewal),
    #[doc(hidden)]
    Retired3(Retired),
    /// Which version of the cluster's state are your function libraries from?
    FunctionsVersion,
    /// Which is the newest peer protocol that you speak?
    PeerVersion,
    /// Which revision of the cluster's users do you enforce?
    UsersRevision,
    /// Report your load, latency and slow log.
    Activity,
    /// One of my shards is busy, so my acknowledgements and replies may be late.
    Busy,
    /// Has one of your logs failed?
    LogFailure,
    /// Count the keys of each database, once you have this version of the state.
    DatabaseUsage(u64),
    /// Take your shards through this round of a cut.
    Cut(CutAttempt, u8),
    /// Report what is hot or big.
    Usage(Question),
    /// As [`Self::RenewWithAcks`], from a node of the last release whose acknowledgements are on time.
    RenewWith(BareRenewal, BareCondition),
    /// Promise to refuse everything below this epoch for these inclusive ranges of slots. Report them, and what your copies may lack.
    SealWithGap(Epoch, Vec<(SlotId, SlotId)>),
    /// What is wrong with you?
    Problems,
    /// Which of your primary slots can do without my copy?
    SafeWithoutMe,
    /// How large are your copies, with their indexes?
    Footprints,
    /// To the config leader: extend my lease.
    RenewWithAcks(Renewal),
    /// Remember how far my logs may have been acknowledged.
    NoteLogEnds(LogEnds),
    /// What did I last tell you of my logs?
    LastLogEnds,
    /// How fast is your part of the running move?
    MoveFigures,
    #[doc(hidden)]
    Retired22(Retired),
    /// Do your part of a change of mode.
    ModeChange(crate::mode_change::member::Question),
    /// Note these counts of my subscribers.
    Subscriptions(carousel_node::clients::pubsub::Update),
    /// Do your part of a `CONFIG` command for all nodes.
    Settings(crate::catalog::settings::questions::Question),
    /// Are writes refused because your memory is full?
    OutOfMemory,
    /// Report the prefixes of your keys, and whether any has one of these.
    Prefixes(Vec<String>),
    /// As [`Self::ListLocks`], in a cluster that uses the protocol of the last release.
    Locks {
        /// Where to start.
        cursor: u64,
        /// How many locks are enough.
        count: usize,
    },
    /// Has your planned stop begun?
    IsStopping,
    /// What have the requests on spread keys cost?
    ShardingCosts,
    /// What do you know of the uses of prefixes?
    PrefixUses,
    /// Add this to what you know of the uses of prefixes.
    LearnPrefixUses(sharing::AllWatched),
    /// When do you sync your logs, and how long does that take?
    Disk,
    /// You, or a node that I cannot reach, have missed published messages.
    LostMessages(crate::clients::lost_messages::Notice),
    /// May a cluster client be in the middle of a scan that has reached you? Answer once you have the map of this version.
    IsScanned(u64),
    /// These moments are in a backup and an archive. Do you know of later ones?
    StoredMoments(StoredMoments),
    /// Where is your console, have you just started, and are you a standby?
    Presence,
    /// List the locks of your primary slots.
    ListLocks {
        /// Where to start.
        cursor: u64,
        /// How many locks are enough.
        count: usize,
    },
}

/// The answer.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum NodeReply {
    #[doc(hidden)]
    Retired0(Retired),
    /// To [`NodeRequest::Stats`].
    Stats(NodeStats),
    /// The question came from another version.
    NotUnderstood(String),
    /// To [`NodeRequest::RenewWithAcks`]; `None` if the lease is refused.
    Granted(Option<Grant>),
    /// To [`NodeRequest::Subscriptions`]; false if it is refused.
    Published(bool),
    /// To [`NodeRequest::FunctionsVersion`].
    FunctionsVersion(u64),
    /// To [`NodeRequest::PeerVersion`].
    PeerVersion(u16),
    /// To [`NodeRequest::UsersRevision`].
    UsersRevision(u64),
    /// To [`NodeRequest::Activity`].
    Activity(Box<Activity>),
    /// To [`NodeRequest::Busy`] and [`NodeRequest::NoteLogEnds`].
    Noted,
    /// To [`NodeRequest::LogFailure`].
    LogFailure(bool),
    /// To [`NodeRequest::DatabaseUsage`]. `None` if the version has not arrived in time.
    DatabaseUsage(Option<crate::catalog::databases::Usage>),
    /// To [`NodeRequest::Cut`]: encoded positions, or why the attempt has failed.
    Cut(Result<Vec<u8>, String>),
    /// To [`NodeRequest::Usage`].
    Usage(Answer),
    /// To [`NodeRequest::SealWithGap`]; `None` if no shard could answer.
    SealedWithGap(Option<SealReply>, Gap),
    /// To [`NodeRequest::Problems`], with the number of primary slots that lack a copy.
    Problems(Vec<Problem>, u32),
    /// To [`NodeRequest::SafeWithoutMe`]; `None` from a node that is not healthy itself.
    SafeWithoutYou(Option<SafeSlots>),
    /// To [`NodeRequest::Footprints`]: the slots that are not empty, with their bytes.
    Footprints(Vec<(SlotId, u64)>),
    /// To [`NodeRequest::LastLogEnds`].
    LastLogEnds(Option<LogEnds>),
    /// To [`NodeRequest::MoveFigures`].
    MoveFigures(MoveFigures),
    #[doc(hidden)]
    Retired20(Retired),
    /// To [`NodeRequest::ModeChange`]; `None` if the node could not do it.
    ModeChange(Option<crate::mode_change::member::Answer>),
    /// To [`NodeRequest::Settings`]: yes, or an error reply.
    Settings(Result<(), String>),
    /// To [`NodeRequest::OutOfMemory`].
    OutOfMemory(bool),
    /// To [`NodeRequest::Prefixes`].
    Prefixes(crate::report::prefixes::AllFindings),
    /// To [`NodeRequest::Locks`]; `None` if a shard did not answer.
    Locks(Option<SentListing>),
    /// To [`NodeRequest::IsStopping`].
    IsStopping(bool),
    /// To [`NodeRequest::ShardingCosts`].
    ShardingCosts(Vec<carousel_protocol::prefixes::PrefixCost>),
    /// To [`NodeRequest::PrefixUses`].
    PrefixUses(sharing::AllWatched),
    /// To [`NodeRequest::LearnPrefixUses`]; false if it must be repeated.
    LearntPrefixUses(bool),
    /// To [`NodeRequest::Disk`].
    Disk(DiskReport),
    /// To [`NodeRequest::IsScanned`].
    IsScanned(bool),
    /// To [`NodeRequest::StoredMoments`].
    StoredMoments(StoredMoments),
    /// To [`NodeRequest::Presence`].
    Presence(Presence),
    /// To [`NodeRequest::ListLocks`]; `None` if a shard did not answer.
    ListedLocks(Option<Listing>),
}

/// The sum of [`carousel_shard::view::Stats::slots_safe_without`] over a node's shards.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SafeSlots {
    /// The version of the node's state.
    pub(crate) version: u64,
    pub(crate) slots: usize,
    pub(crate) bytes: usize,
}

/// Sums over a node's shards.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct NodeStats {
    /// Keys in all slots held.
    pub keys: u64,
    /// Keys in the slots led.
    pub keys_led: u64,
    /// Bytes of keys and values held.
    pub bytes: u64,
    /// Bytes that its `maxmemory` leaves for them; 0 for no limit.
    pub(crate) bytes_max: u64,
    /// Keys sent in transfers since the current plan began.
    pub keys_sent: u64,
    /// Bytes sent in transfers since the current plan began.
    pub bytes_sent: u64,
    /// Its process takes part: it is registered.
    pub has_begun: bool,
    /// Its peer port is open beyond loopback, and it has no secret.
    pub(crate) peer_port_is_open: bool,
    /// Its copies may lack acknowledged writes.
    pub catching_up: bool,
    /// How far the replicas of its primary slots are behind, by their node.
    pub replica_lag: BTreeMap<NodeId, Lag>,
    /// What `bytes` would be without compression, if any value is compressed.
    pub(crate) full_bytes: Option<u64>,
    /// See [`carousel_commands::Tables::keys_to_compress`].
    pub(crate) keys_to_compress: Option<u64>,
    /// `None` unless `local-reads` is on.
    pub(crate) local_reads: Option<carousel_protocol::admin::LocalReads>,
}

/// Answers the calls of other nodes, and this node's own.
pub(super) fn node_handler(
    view: &Arc<NodeView>,
    shards: &[ShardSender],
    usage: &Arc<Usage>,
    controller: &mpsc::UnboundedSender<Input>,
) -> NodeHandler {
    let shared =
        Arc::new((view.clone(), shards.to_vec(), usage.clone(), controller.clone(), Witness::default()));
    Arc::new(move |from, bytes| {
        let shared = shared.clone();
        Box::pin(async move {
            let (view, shards, usage, controller, witness) = &*shared;
            encode(&match postcard::from_bytes(&bytes) {
                Ok(NodeRequest::Stats) => NodeReply::Stats(stats_here(view, shards).await),
                Ok(NodeRequest::RenewWithAcks(renewal)) => renew(controller, renewal).await,
                Ok(NodeRequest::Renew(renewal)) => {
                    renew(controller, renewal.with(BareCondition::default())).await
                }
                Ok(NodeRequest::RenewWith(renewal, condition)) => {
                    renew(controller, renewal.with(condition)).await
                }
                Ok(NodeRequest::NoteLogEnds(ends)) => {
                    witness.note(&view.map().state, from, ends);
                    NodeReply::Noted
                }
                Ok(NodeRequest::StoredMoments(theirs)) => NodeReply::StoredMoments(theirs.merge_into(view)),
                Ok(NodeRequest::Presence) => NodeReply::Presence(Presence::of(view, shards).await),
                Ok(NodeRequest::Disk) => NodeReply::Disk(DiskReport::of(view)),
                Ok(NodeRequest::LostMessages(notice)) => {
                    crate::clients::lost_messages::take_notice(view, notice);
                    NodeReply::Noted
                }
                Ok(NodeRequest::IsScanned(version)) => {
                    NodeReply::IsScanned(crate::clients::scans::is_scanned_here(view, version).await)
                }
                Ok(NodeRequest::MoveFigures) => NodeReply::MoveFigures(view.move_figures()),
                Ok(NodeRequest::ModeChange(question)) => {
                    NodeReply::ModeChange(crate::mode_change::member::answer(view, shards, question).await)
                }
                Ok(NodeRequest::Settings(question)) => {
                    NodeReply::Settings(crate::catalog::settings::questions::answer(view, question).await)
                }
                Ok(NodeRequest::ShardingCosts) => {
                    NodeReply::ShardingCosts(view.sharding_costs.read(carousel_node::clock::now()))
                }
                Ok(NodeRequest::IsStopping) => {
                    NodeReply::IsStopping(view.is_stopping.load(Ordering::Relaxed))
                }
                Ok(NodeRequest::OutOfMemory) => {
                    NodeReply::OutOfMemory(crate::report::memory::is_exhausted_here(view, shards).await)
                }
                Ok(NodeRequest::Prefixes(wanted)) => {
                    NodeReply::Prefixes(crate::report::prefixes::findings_here(view, shards, &wanted).await)
                }
                Ok(NodeRequest::PrefixUses) => {
                    NodeReply::PrefixUses(sharing::watched_here(view, shards).await)
                }
                Ok(NodeRequest::LearnPrefixUses(all)) => {
                    NodeReply::LearntPrefixUses(sharing::learn(view, shards, all).await)
                }
                Ok(NodeRequest::ListLocks { cursor, count }) => {
                    NodeReply::ListedLocks(listing_here(shards, cursor, count).await)
                }
                Ok(NodeRequest::Locks { cursor, count }) => {
                    NodeReply::Locks(listing_here(shards, cursor, count).await.map(SentListing::from))
                }
                Ok(NodeRequest::LastLogEnds) => NodeReply::LastLogEnds(witness.last_of(from)),
                Ok(NodeRequest::SealWithGap(epoch, slots)) => {
                    let reply = seal_here(view, shards, epoch, &slots).await;
                    NodeReply::SealedWithGap(reply, view.health.gap.get().copied().unwrap_or_default())
                }
                Ok(NodeRequest::Problems) => {
                    let lacking = view.shards.iter().map(|shard| shard.slots_lacking_copy.get() as u32).sum();
                    let mut problems = view.health.problems.lock().clone();
                    let stalled = view.health.stalled_replicas().into_iter();
                    problems.extend(
                        stalled.filter(|node| !view.liveness.is_peer_busy(*node)).map(Problem::LinkStalled),
                    );
                    NodeReply::Problems(problems, lacking)
                }
                Ok(NodeRequest::SafeWithoutMe) => {
                    NodeReply::SafeWithoutYou(safe_without(view, shards, from).await)
                }
                Ok(NodeRequest::Subscriptions(update)) => {
                    NodeReply::Published(view.pubsub.apply_update(from, update))
                }
                Ok(NodeRequest::FunctionsVersion) => {
                    NodeReply::FunctionsVersion(view.scripts.state_version())
                }
                Ok(NodeRequest::Footprints) => {
                    NodeReply::Footprints(crate::membership::sizes::footprints_here(shards).await)
                }
                Ok(NodeRequest::PeerVersion) => NodeReply::PeerVersion(PEER_VERSION),
                Ok(NodeRequest::UsersRevision) => {
                    NodeReply::UsersRevision(view.acl.revision.load(Ordering::Acquire))
                }
                Ok(NodeRequest::Activity) => activity_here(view).await,
                Ok(NodeRequest::Busy) => {
                    view.liveness.note_busy_peer(from);
                    NodeReply::Noted
                }
                Ok(NodeRequest::LogFailure) => NodeReply::LogFailure(view.has_failed_log()),
                Ok(NodeRequest::DatabaseUsage(version)) => NodeReply::DatabaseUsage(
                    crate::catalog::databases::usage_here(view, shards, version).await,
                ),
                Ok(NodeRequest::Cut(attempt, round)) => NodeReply::Cut(
                    crate::persistence::cut::round_here(shards, attempt, round.into())
                        .await
                        .map_err(|error| error.to_string()),
                ),
                Ok(NodeRequest::Usage(question)) => NodeReply::Usage(usage.answer(question).await),
                Err(error) => NodeReply::NotUnderstood(error.to_string()),
            })
        })
    })
}

async fn renew(controller: &mpsc::UnboundedSender<Input>, renewal: Renewal) -> NodeReply {
    let (answer, granted) = tokio::sync::oneshot::channel();
    let _ = controller.send(Input::Renewal(renewal, answer));
    NodeReply::Granted(granted.await.ok().flatten())
}

async fn safe_without(view: &NodeView, shards: &[ShardSender], node: NodeId) -> Option<SafeSlots> {
    let mut safe = SafeSlots { version: view.map().state.version, slots: 0, bytes: 0 };
    for shard in shards {
        let (slots, bytes) = shard
            .ask(move |core| core.stats().slots_safe_without(node, carousel_node::clock::now()))
            .await
            .ok()?;
        (safe.slots, safe.bytes) = (safe.slots + slots, safe.bytes + bytes);
    }
    let is_healthy = view.health.problems.lock().is_empty()
        && !view.has_failed_log()
        && !view.catches_up.load(Ordering::Relaxed);
    (is_healthy && view.settings().appendonly && view.map().state.version == safe.version).then_some(safe)
}

/// Has all shards of this node count what they hold. Of one that does not come to it in time, its last count is taken.
///
/// Unasked they count once a second, each node at another moment: in a sum of those, the keys of a slot that has just moved would be
/// twice, or missing.
pub(super) async fn stats_here(view: &NodeView, shards: &[ShardSender]) -> NodeStats {
    let counted = join_all(shards.iter().map(|shard| {
        let (reply, counted) = oneshot::channel();
        shard.send(ToShard::PublishFigures(reply));
        counted
    }));
    let _ = tokio::time::timeout(limits::PUBLISH_PATIENCE, counted).await;
    let totals = view.totals();
    let map = view.map();
    let settings = view.settings();
    let is_exposed = settings.listen_on().iter().any(|address| !address.ip.to_canonical().is_loopback());
    let has_secret =
        view.has_cluster_secret.load(Ordering::Relaxed) || !settings.cluster_secret_file.is_empty();
    NodeStats {
        keys: totals.keys,
        keys_led: totals.keys_led,
        bytes: totals.used_bytes,
        bytes_max: view.bytes_for_data(),
        keys_sent: totals.plan_keys,
        bytes_sent: totals.plan_bytes,
        has_begun: map.joined() && map.registered,
        peer_port_is_open: is_exposed && settings.peer_port() != 0 && !has_secret,
        catching_up: view.catches_up.load(Ordering::Relaxed),
        full_bytes: full_bytes(&totals),
        keys_to_compress: Some(totals.keys_to_compress),
        local_reads: settings.local_reads.then(|| crate::report::local_reads::figures(&totals)),
        replica_lag: totals.replica_lag,
    }
}

/// Has the shards of this node seal their slots. A shard that stands still or has lost its log reports nothing.
async fn seal_here(
    view: &NodeView,
    shards: &[ShardSender],
    epoch: Epoch,
    slots: &[(SlotId, SlotId)],
) -> Option<SealReply> {
    let mut by_shard: BTreeMap<ShardId, Vec<SlotId>> = BTreeMap::new();
    for slot in slots.iter().flat_map(|&(first, last)| SlotRange { first, last }.slots()) {
        by_shard.entry(ShardId::of_slot(slot, shards.len() as u16)).or_default().push(slot);
    }
    let map = view.map();
    let is_unknown = |slot: &SlotId| map.state.slots.run_of(*slot).is_some_and(|run| run.epoch < epoch);
    view.scans.seal(by_shard.values().flatten().copied().filter(is_unknown).collect(), epoch);
    let sealing = by_shard.into_iter().map(|(shard, slots)| async move {
        let (reply, sealed) = oneshot::channel();
        shards[shard.index()].send(ToShard::Seal { epoch, slots: Arc::new(slots), reply });
        tokio::select! {
            sealed = sealed => sealed.ok(),
            () = stands_still(view.liveness.shard(shard)) => None,
        }
    });
    join_all(sealing).await.into_iter().flatten().reduce(|mut all, one| {
        all.reports.extend(one.reports);
        all
    })
}

/// Completes when the shard is busy or hung. It first gets some time to answer.
async fn stands_still(shard: &ShardLiveness) {
    loop {
        tokio::time::sleep(limits::SHARD_HUNG_AFTER).await;
        if shard.stalled_for() >= limits::SHARD_HUNG_AFTER / 2 {
            return;
        }
    }
}

/// How a question or an answer travels.
fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    postcard::to_stdvec(message).expect("messages of plain data always encode")
}

/// Asks `node`.
pub(super) async fn ask(
    group: &ConfigGroup,
    node: NodeId,
    request: &NodeRequest,
    timeout: Duration,
) -> Result<NodeReply, AskError> {
    let answer = group.peer_rpc(&PeerTarget::Node(node), encode(request), timeout).await;
    let bytes = answer.map_err(|error| AskError::NoAnswer { node, error })?;
    postcard::from_bytes(&bytes).map_err(|_| AskError::NotUnderstood { node })
}

/// Repeats a question to each other reachable member while its reply shows that it `is_behind`, for `patience` at most.
pub(super) async fn wait_for_members(
    group: &ConfigGroup,
    me: NodeId,
    request: &NodeRequest,
    patience: Duration,
    is_behind: impl Fn(NodeReply) -> bool,
) {
    const POLL: Duration = Duration::from_millis(2);
    let state = group.state().borrow().clone();
    let unreachable = group.unreachable().borrow().clone();
    let others = state.members.keys().filter(|node| **node != me && !unreachable.contains(node));
    let waits = others.map(|node| async {
        while ask(group, *node, request, patience).await.is_ok_and(&is_behind) {
            tokio::time::sleep(POLL).await;
        }
    });
    let _ = tokio::time::timeout(patience, join_all(waits)).await;
}

/// Why a question to another node has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    #[error("node {node}: {error}")]
    NoAnswer { node: NodeId, error: carousel_raft::PeerCallError },
    #[error("node {node} answered what this version does not understand")]
    NotUnderstood { node: NodeId },
}
