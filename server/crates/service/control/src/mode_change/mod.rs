//! Carries out a [change of mode](ModeChange). The config leader drives it, so a new leader goes on with it. See decision 70.

mod driver;
pub(crate) mod member;
mod piece;
mod requests;
mod sender;
pub(crate) mod sickness;
pub(crate) mod survey;

use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::{ChangeEntry, ClusterState, DatabaseChange, ModeChange, Transition};
use carousel_node::ModeWork;
use carousel_node::ToShard;
use carousel_protocol::SlotId;
use carousel_shard::mode_change::Progress;
use futures::channel::oneshot;
use tokio::time::{sleep, timeout};

use self::driver::Driver;
use crate::error::{RequestError, Result};
use crate::run::Control;

pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The other members leave a pause that has lasted too long to the config leader for this much longer.
const LEADER_FIRST: Duration = Duration::from_millis(300);

/// Drives each change while this node is the config leader. Runs as long as the config group.
pub(crate) async fn drive(control: Arc<Control>) {
    let mut states = control.group.state();
    let mut leaders = control.group.leader_watch();
    let is_me = |leader: &Option<_>| *leader == Some(control.me);
    while states.wait_for(|state| state.databases.change.is_some()).await.is_ok()
        && leaders.wait_for(is_me).await.is_ok()
    {
        let state = states.borrow().clone();
        let Some(change) = &state.databases.change else { continue };
        let is_over = |later: &ClusterState| {
            later.databases.closed_at != state.databases.closed_at
                || later
                    .databases
                    .change
                    .as_ref()
                    .is_none_or(|later| later.is_cancelled != change.is_cancelled)
        };
        let driver = Driver::new(&control, change);
        tokio::select! {
            biased;
            () = until_state(&control, is_over) => {}
            () = async { drop(leaders.wait_for(|leader| !is_me(leader)).await) } => {}
            never = driver.run() => match never {},
        }
    }
}

/// Opens the databases when a pause has outlasted its limit, whatever has become of its driver. Runs as long as the config group.
pub(crate) async fn end_long_pauses(control: Arc<Control>) {
    let mut states = control.group.state();
    let pause_of = |state: &ClusterState| {
        let change = state.databases.change.as_ref().filter(|change| change.is_paused())?;
        Some((change.attempt, change.pause_ms))
    };
    while let Ok(Some(pause)) =
        states.wait_for(|state| pause_of(state).is_some()).await.map(|state| pause_of(&state))
    {
        let delay = if control.group.leader() == Some(control.me) { Duration::ZERO } else { LEADER_FIRST };
        let limit = Duration::from_millis(pause.1.into()) + delay;
        if timeout(limit, until_state(&control, |state| pause_of(state) != Some(pause))).await.is_ok() {
            continue;
        }
        loop {
            let state = states.borrow().clone();
            let Some(ModeChange { stage_at, .. }) =
                state.databases.change.as_ref().filter(|_| pause_of(&state) == Some(pause))
            else {
                break;
            };
            if advance(&control, *stage_at, Transition::Reopen).await.is_err() {
                sleep(RETRY_PAUSE / 10).await;
            }
        }
    }
}

/// Commits an entry. Returns its version, which this node's state then has.
async fn enter(control: &Control, entry: ChangeEntry) -> Result<u64> {
    control.change_databases(DatabaseChange::Online(entry)).await
}

/// Ends the stage that began at this version. Returns the version of the next.
async fn advance(control: &Control, stage_at: u64, transition: Transition) -> Result<u64> {
    enter(control, ChangeEntry::Advance(stage_at, transition)).await
}

pub(crate) async fn work_at_shard(control: &Control, work: ModeWork) -> Result<Vec<(SlotId, Progress)>> {
    let (reply, outcome) = oneshot::channel();
    control.shards[0].send(ToShard::ChangeMode(work, reply));
    outcome.await.map_err(|_| RequestError::Stopping)?.map_err(RequestError::Reply)
}

pub(crate) async fn until_state(control: &Control, holds: impl Fn(&ClusterState) -> bool) {
    drop(control.group.state().wait_for(|state| holds(state)).await);
}
