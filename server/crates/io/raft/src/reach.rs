//! Which members this node reaches: it pings each every [`PING_PERIOD`], or less often in a large cluster.
//!
//! A node pings a member at once if there is news of that member: its connection is lost, the config group suspects it, or it calls although
//! it counts as unreachable. News of one member never causes pings to the others, which would be quadratic for the cluster.
//!
//! A member that does not answer is looked for at the other addresses that this node has heard of.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use carousel_cluster::config::{ClusterState, MemberStatus};
use carousel_peer::dial::Dialer;
use carousel_peer::rpc::RpcError;
use carousel_protocol::NodeId;
use carousel_runtime::cadence::next_early_tick;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use super::identity::Identity;
use super::message::{Answer, Request, decode, encode};
use super::seat::Seat;

/// Time between pings.
const PING_PERIOD: Duration = Duration::from_millis(200);
/// Members that a node pings per period. With more members it pings each less often, so that its load does not grow.
const PINGS_PER_PERIOD: usize = 8;
/// The most periods between two pings. It keeps the connection from closing as idle.
const TURNS_MAX: usize = 50;
/// A member not heard for so many periods is unreachable. One that is pinged less often gets more: see [`silence`].
const SILENT_PERIODS_MIN: u32 = 3;
/// A member that dies is reached by others for less than this after this node has lost it.
const REACHED_BY_OTHERS: Duration = Duration::from_millis(1500);
/// Least pause between two pings, where news of the member asks for haste.
const HASTE_PAUSE: Duration = Duration::from_millis(10);

/// Members that one ping may ask about.
pub(super) const MISSING_MAX: usize = 256;

/// What is known of the other members.
#[derive(Clone)]
pub(super) struct Reach {
    /// Members that are not reached, for whatever reason.
    pub(super) unreachable: watch::Sender<BTreeSet<NodeId>>,
    /// Those of them whose port refuses connections: their process is gone.
    pub(super) refused: watch::Sender<BTreeSet<NodeId>>,
    /// For unreachable members: the first and the last time in a row that another member said it reaches them.
    sightings: watch::Sender<BTreeMap<NodeId, (Instant, Instant)>>,
    /// For each other member, ends the pause before its next ping.
    haste: watch::Sender<BTreeMap<NodeId, Arc<Notify>>>,
}

impl Reach {
    /// All are taken to be reachable until the opposite shows.
    pub(super) fn new() -> Self {
        Self {
            unreachable: watch::Sender::default(),
            refused: watch::Sender::default(),
            sightings: watch::Sender::default(),
            haste: watch::Sender::default(),
        }
    }

    /// The member has pinged this node. If it counts as unreachable, it has probably returned.
    pub(super) fn note_ping_from(&self, id: NodeId) {
        if self.unreachable.borrow().contains(&id) {
            self.ping_soon(id);
        }
    }

    fn ping_soon(&self, id: NodeId) {
        if let Some(haste) = self.haste.borrow().get(&id) {
            haste.notify_one();
        }
    }

    fn note_sighting(&self, id: NodeId) {
        let now = Instant::now();
        self.sightings.send_modify(|all| {
            all.retain(|_, (_, last)| now < *last + REACHED_BY_OTHERS);
            all.entry(id).or_insert((now, now)).1 = now;
        });
    }

    pub(super) fn broken_links(&self) -> Vec<NodeId> {
        let is_alive = |&(first, last): &(Instant, Instant)| {
            last >= first + REACHED_BY_OTHERS && last.elapsed() < REACHED_BY_OTHERS
        };
        self.unreachable
            .borrow()
            .iter()
            .copied()
            .filter(|id| self.sightings.borrow().get(id).is_some_and(is_alive))
            .collect()
    }

    fn set(&self, id: NodeId, unreachable: bool, refused: bool) {
        set_member(&self.unreachable, id, unreachable);
        set_member(&self.refused, id, refused);
    }
}

fn set_member(set: &watch::Sender<BTreeSet<NodeId>>, id: NodeId, is_in: bool) {
    set.send_if_modified(|set| if is_in { set.insert(id) } else { set.remove(&id) });
}

/// Watches all other members, as they come and go, until aborted.
pub(super) async fn run(seat: Arc<Seat>, reach: Reach, identity: Arc<Identity>) {
    let mut losses = seat.network.pool.losses();
    let follow_losses = async {
        loop {
            // A loss that was missed shows at the member's next regular ping.
            if let Ok(id) = losses.recv().await {
                reach.ping_soon(id);
            }
        }
    };
    tokio::select! {
        () = follow_members(&seat, &reach, &identity) => {}
        () = follow_losses => {}
    }
}

async fn follow_members(seat: &Arc<Seat>, reach: &Reach, identity: &Arc<Identity>) {
    let me = seat.me;
    let mut states = seat.network.state.clone();
    let mut previous = states.borrow().clone();
    let mut watches = JoinSet::new();
    let mut watched: BTreeMap<NodeId, AbortHandle> = BTreeMap::new();
    loop {
        let state = states.borrow_and_update().clone();
        if state.removed.contains(&me) {
            identity.note_removed();
        }
        watched.retain(|id, watch| {
            let stays = state.members.contains_key(id);
            if !stays {
                watch.abort();
                seat.history.asked(*id, None);
                reach.set(*id, false, false);
                reach.haste.send_modify(|all| drop(all.remove(id)));
            }
            stays
        });
        for id in state.members.keys().copied().filter(|id| *id != me) {
            watched.entry(id).or_insert_with(|| {
                let (seat, reach, identity) = (seat.clone(), reach.clone(), identity.clone());
                let is_new = !previous.members.contains_key(&id);
                watches.spawn(async move {
                    // The nodes of a large new cluster must not all connect to each other at once.
                    let turns = turns(&seat, &reach, id, false);
                    if is_new && turns > 1 {
                        next_turn(id, turns).await;
                    }
                    let failed = Notify::new();
                    tokio::select! {
                        () = ping_member(&seat, id, &reach, &identity, &failed) => {}
                        () = find_member(seat.network.pool.dialer(), id, &failed) => {}
                    }
                })
            });
        }
        for id in newly_suspected(&previous, &state) {
            reach.ping_soon(id);
        }
        previous = state;
        while watches.try_join_next().is_some() {}
        if states.changed().await.is_err() {
            return;
        }
    }
}

/// The members that are no longer active, except those that have restarted: a new process pings all members by itself.
fn newly_suspected<'a>(old: &'a ClusterState, new: &'a ClusterState) -> impl Iterator<Item = NodeId> + 'a {
    let incarnation = |state: &ClusterState, id| state.members.get(id).map(|member| member.incarnation);
    inactive(new)
        .filter(move |id| old.is_active(**id) && incarnation(old, *id) == incarnation(new, *id))
        .copied()
}

fn inactive(state: &ClusterState) -> impl Iterator<Item = &NodeId> {
    state.health.iter().filter(|(_, health)| health.status != MemberStatus::Active).map(|(id, _)| id)
}

/// Notifies `failed` of each ping without an answer.
async fn ping_member(seat: &Seat, id: NodeId, reach: &Reach, identity: &Identity, failed: &Notify) {
    let pool = &seat.network.pool;
    let history = &seat.history;
    let addresses = pool.dialer().addresses();
    // Since when the member counts as silent. `None` if it has answered the last ping.
    let mut silent_since = Some(Instant::now());
    let haste = Arc::new(Notify::new());
    reach.haste.send_modify(|all| drop(all.insert(id, haste.clone())));
    loop {
        let Some(address) = addresses.current(id) else { return };
        let missing = reach.unreachable.borrow().iter().copied().take(MISSING_MAX).collect();
        let report = encode(&Request::Report { mark: history.mark(), missing });
        // The time between pings counts as one period, however long it was.
        let since = *silent_since.get_or_insert_with(|| Instant::now() - PING_PERIOD);
        let is_unreachable = reach.unreachable.borrow().contains(&id);
        let silence = silence(turns(seat, reach, id, is_unreachable));
        let timeout = silence - since.elapsed().min(PING_PERIOD);
        let was_active = seat.network.state.borrow().is_active(id);
        let answer = tokio::select! {
            answer = pool.call(&address, Some(id), report, timeout) => answer,
            // A suspected member may get less time.
            () = until_suspected(seat, id), if was_active && silence > PING_PERIOD * SILENT_PERIODS_MIN => continue,
        };
        let answer = answer.map(|answer| decode(&answer));
        match &answer {
            Ok(Ok(Answer::Reported { before, generation, found })) => {
                // Before this node's answers start to count, so that old voters that return together form no group.
                seat.learn_generation(*generation);
                history.asked(id, Some(*before));
                for (node, address) in found.iter().take(MISSING_MAX) {
                    addresses.suggest(*node, address.clone());
                    reach.note_sighting(*node);
                }
            }
            Ok(_) => history.asked(id, None),
            Err(_) => {
                history.asked(id, None);
                failed.notify_one();
            }
        }
        match answer {
            Ok(Ok(Answer::Removed)) => {
                seat.has_resigned.store(true, Ordering::Relaxed);
                return identity.note_removed();
            }
            // It serves clients on its own: nobody is to be sent there.
            Ok(Ok(Answer::Alone)) => reach.set(id, true, false),
            Ok(_) => {
                silent_since = None;
                reach.set(id, false, false);
            }
            Err(RpcError::Refused { .. }) => reach.set(id, true, true),
            Err(_) if since.elapsed() >= silence => reach.set(id, true, false),
            Err(_) => {}
        }
        tokio::select! {
            () = next_turn(id, turns(seat, reach, id, silent_since.is_some())) => {}
            () = haste.notified() => tokio::time::sleep(HASTE_PAUSE).await,
        }
    }
}

/// The number of periods between two pings to a member. The silent, the inactive and the other members each share [`PINGS_PER_PERIOD`].
fn turns(seat: &Seat, reach: &Reach, other: NodeId, is_silent: bool) -> u32 {
    let membership = seat.raft.metrics().borrow().membership_config.clone();
    let state = seat.network.state.borrow();
    // Elections and the check of voters' files need a current view.
    let are_voters = membership.voter_ids().filter(|id| *id == seat.me || *id == other).count() == 2;
    let sharers = if are_voters {
        1
    } else if is_silent {
        reach.unreachable.borrow().len()
    } else if state.is_active(other) {
        state.members.len()
    } else {
        inactive(&state).count()
    };
    sharers.div_ceil(PINGS_PER_PERIOD).clamp(1, TURNS_MAX) as u32
}

/// Completes when the member's next ping is due. Pings that are spread over the periods keep the sightings of missing members current.
async fn next_turn(id: NodeId, turns: u32) {
    let turn = u32::from(u16::from_le_bytes([id.0[0], id.0[1]])) % turns;
    next_early_tick(PING_PERIOD * turns, PING_PERIOD * turn).await;
}

/// The silence after which a member is unreachable: at least the time between two of its pings, and one period.
///
/// Each false verdict costs a new map and more pings. With a fixed time, a large cluster that is short of processor time would make so
/// many that it never recovers. Leases and lost connections show the death of a member sooner.
fn silence(turns: u32) -> Duration {
    PING_PERIOD * SILENT_PERIODS_MIN.max(turns + 1)
}

/// Completes when the agreed state no longer has the member as active.
async fn until_suspected(seat: &Seat, other: NodeId) {
    let _ = seat.network.state.clone().wait_for(|state| !state.is_active(other)).await;
}

/// Tries the member's other addresses after each failed ping.
async fn find_member(dialer: &Dialer, id: NodeId, failed: &Notify) {
    let addresses = dialer.addresses();
    let answers = |address: String| async move {
        dialer.for_calls(&address, Some(id)).await.is_ok().then_some(address)
    };
    loop {
        failed.notified().await;
        let mut attempts: FuturesUnordered<_> =
            addresses.take_candidates(id).into_iter().map(answers).collect();
        let mut found = None;
        while found.is_none()
            && let Some(attempt) = attempts.next().await
        {
            found = attempt;
        }
        let Some(mut found) = found else { continue };
        // The member may only just have started, and answer at both. The operator chose the registered address.
        if let Some(registered) = addresses.registered(id).filter(|registered| *registered != found) {
            found = answers(registered).await.unwrap_or(found);
        }
        if addresses.current(id).as_ref() != Some(&found) {
            tracing::info!("node {id} answers at {found} now");
            addresses.note_found(id, found);
        }
    }
}
