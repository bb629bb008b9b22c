//! Which members this node reaches: it asks each for a sign of life every [`PING_PAUSE`].
//!
//! A member that does not answer is looked for at the other addresses that this node has heard of.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use carousel_protocol::NodeId;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use super::identity::Identity;
use super::message::{Answer, Request, decode, encode};
use super::seat::Seat;
use crate::peer::dial::Dialer;
use crate::peer::rpc::RpcError;

/// Pause between an answer and the next question.
const PING_PAUSE: Duration = Duration::from_millis(200);
/// A member not heard for this long is unreachable.
const SILENCE: Duration = Duration::from_millis(600);
/// Least pause, where a lost connection asks for haste.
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
}

impl Reach {
    /// All are taken to be reachable until the opposite shows.
    pub(super) fn new() -> Self {
        Self { unreachable: watch::Sender::default(), refused: watch::Sender::default() }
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
    let (me, history, mut state) = (seat.me, &seat.history, seat.network.state.clone());
    let mut watches = JoinSet::new();
    let mut watched: BTreeMap<NodeId, AbortHandle> = BTreeMap::new();
    loop {
        let members: BTreeSet<NodeId> = state.borrow_and_update().members.keys().copied().collect();
        if state.borrow().removed.contains(&me) {
            identity.note_removed();
        }
        watched.retain(|id, watch| {
            let stays = members.contains(id);
            if !stays {
                watch.abort();
                history.asked(*id, None);
                reach.set(*id, false, false);
            }
            stays
        });
        for id in members.into_iter().filter(|id| *id != me) {
            watched.entry(id).or_insert_with(|| {
                let (seat, reach, identity) = (seat.clone(), reach.clone(), identity.clone());
                watches.spawn(async move {
                    let failed = Notify::new();
                    tokio::select! {
                        () = ping_member(&seat, id, &reach, &identity, &failed) => {}
                        () = find_member(seat.network.pool.dialer(), id, &failed) => {}
                    }
                })
            });
        }
        while watches.try_join_next().is_some() {}
        if state.changed().await.is_err() {
            return;
        }
    }
}

/// Notifies `failed` of each ping without an answer.
async fn ping_member(seat: &Seat, id: NodeId, reach: &Reach, identity: &Identity, failed: &Notify) {
    let (pool, history) = (&seat.network.pool, &seat.history);
    let addresses = pool.dialer().addresses();
    let mut heard = Instant::now();
    loop {
        let Some(address) = addresses.current(id) else { return };
        let lost = pool.lost();
        tokio::pin!(lost);
        lost.as_mut().enable();
        // Asked one pause after the last sign, so that with no answer the silence is complete.
        let missing = reach.unreachable.borrow().iter().copied().take(MISSING_MAX).collect();
        let report = encode(&Request::Report { mark: history.mark(), missing });
        let answer = pool.call(&address, Some(id), report, SILENCE - PING_PAUSE).await;
        let answer = answer.map(|answer| decode(&answer));
        match &answer {
            Ok(Ok(Answer::Reported { before, generation, found })) => {
                // Before this node's answers start to count, so that old voters that return together form no group.
                seat.learn_generation(*generation);
                history.asked(id, Some(*before));
                for (node, address) in found.iter().take(MISSING_MAX) {
                    addresses.suggest(*node, address.clone());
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
                heard = Instant::now();
                reach.set(id, false, false);
            }
            Err(RpcError::Refused { .. }) => reach.set(id, true, true),
            Err(_) if heard.elapsed() >= SILENCE => reach.set(id, true, false),
            Err(_) => {}
        }
        tokio::time::sleep(HASTE_PAUSE).await;
        tokio::select! {
            () = tokio::time::sleep(PING_PAUSE - HASTE_PAUSE) => {}
            () = &mut lost => {}
        }
    }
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
