//! Takes a [relocation](carousel_cluster::config::Relocation) through its stages, and ends one whose coordinator has failed.
//!
//! This is the change of mode of a cluster that has nodes of version 0.3.0. [`crate::mode_change`] has the present one.

mod checks;
pub(crate) mod member;

use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::{
    ClusterState, DatabaseChange, RELOCATION_DISTURBED, RelocationChange, WantedModes,
};
use carousel_node::ModeWork;
use carousel_protocol::NodeId;
use carousel_shard::relocation::Coordination;
use tokio::time::{Instant, sleep};

pub(crate) use self::checks::{check_cluster, check_founder};
use self::member::{Question, Task};
use crate::catalog::error::DatabaseError;
use crate::error::{RequestError, Result};
use crate::mode_change::member::{ANSWER_TIMEOUT, SYNC_TIMEOUT, ask_members};
use crate::mode_change::sickness::{TROUBLE_PATIENCE, until_sick};
use crate::mode_change::{RETRY_PAUSE, until_state, work_at_shard};
use crate::node_rpc::{NodeReply, NodeRequest};
use crate::run::Control;

/// How long a node waits for the requests that began before writes were held back, and before reads were. One that takes
/// longer gets `TRYAGAIN`.
const WRITES_PATIENCE: Duration = Duration::from_secs(5);
const READS_PATIENCE: Duration = Duration::from_secs(1);
/// How long an operator waits for a sweep that keeps failing. The attempts go on after that.
const SWEEP_PATIENCE: Duration = Duration::from_secs(20);

/// Changes the modes of databases. The caller has [`Control::relocating`].
pub(crate) async fn relocate(control: &Control, wanted: WantedModes) -> Result<()> {
    let id = control.change_databases(DatabaseChange::Begin(control.me, wanted)).await?;
    Coordinator { control, id }.run().await
}

/// Drives the relocation with this id.
struct Coordinator<'a> {
    control: &'a Control,
    id: u64,
}

impl Coordinator<'_> {
    /// Runs a relocation that has just begun to its end.
    async fn run(&self) -> Result<()> {
        let began = Instant::now();
        let before = self.control.cluster()?.databases.clone();
        tracing::info!(databases = ?before.closed, "changing the mode of databases; their writes wait");
        let switched = tokio::select! {
            switched = self.copy_and_switch() => switched,
            () = until_state(self.control, ClusterState::is_relocation_disturbed) => {
                Err(RequestError::Refused(RELOCATION_DISTURBED.into()))
            }
        };
        let until = Instant::now() + SWEEP_PATIENCE;
        while let Err(why) = self.sweep_and_open().await {
            if Instant::now() >= until {
                return Err(DatabaseError::Unfinished { why: why.without_code() }.into());
            }
            sleep(RETRY_PAUSE).await;
        }
        // A switch whose outcome was unknown is decided by now.
        let state = self.control.cluster()?;
        let is_unchanged =
            state.databases.homes == before.homes && state.databases.is_standalone == before.is_standalone;
        match switched {
            Err(why) if is_unchanged => {
                let error = DatabaseError::Aborted { why: why.without_code() };
                tracing::warn!("{error}");
                Err(error.into())
            }
            _ => {
                tracing::info!(ms = began.elapsed().as_millis(), "the databases have their new mode");
                Ok(())
            }
        }
    }

    async fn copy_and_switch(&self) -> Result<()> {
        let control = self.control;
        ask_all(control, Task::Drain(WRITES_PATIENCE)).await?;
        let state = self.advance(RelocationChange::Freeze).await?;
        let closed = &state.databases.closed;
        let mut usage = control.usage_of_all(&state).await?;
        usage.retain(|number, usage| usage.is_used && closed.contains(number));
        checks::check_sessions(&ask_all(control, Task::Report).await?, closed)?;
        self.move_keys(self.advance(RelocationChange::Copy(usage.into_keys().collect())).await?).await?;
        // The switch is synced, so the copies must outlast a power loss too.
        let Coordination { revision, .. } = ask_all(control, Task::Sync).await?;
        self.advance(RelocationChange::HoldReads).await?;
        ask_all(control, Task::Drain(READS_PATIENCE)).await?;
        self.advance(RelocationChange::Switch { revision }).await.map(drop)
    }

    /// Aborts the relocation unless it has switched, and ends it. Several nodes may do this at once.
    async fn sweep_and_open(&self) -> Result<()> {
        let state = self.advance(RelocationChange::Abort).await?;
        if state.databases.closed_at == self.id && state.databases.is_changing() {
            self.move_keys(state).await?;
            // A node that is sick gets the deletions when it catches up.
            let _ = ask_all(self.control, Task::Sync).await;
            self.advance(RelocationChange::End).await?;
        }
        Ok(())
    }

    async fn advance(&self, change: RelocationChange) -> Result<Arc<ClusterState>> {
        self.control.change_databases(DatabaseChange::Advance(self.id, change)).await?;
        self.control.cluster()
    }

    /// Copies or sweeps, as the state's stage says.
    async fn move_keys(&self, state: Arc<ClusterState>) -> Result<()> {
        work_at_shard(self.control, ModeWork::Relocate(state)).await.map(drop)
    }
}

/// Has every member do a task once it has this node's state. It fails, after the others are done, if one is sick.
async fn ask_all(control: &Control, task: Task) -> Result<Coordination> {
    let state = control.cluster()?;
    let request = NodeRequest::Relocation(Question { version: state.version, task });
    let timeout = match task {
        Task::Drain(patience) => patience + ANSWER_TIMEOUT,
        Task::Report => ANSWER_TIMEOUT,
        Task::Sync => SYNC_TIMEOUT,
    };
    let mut all = Coordination::default();
    for (node, answer) in ask_members(control, &state, &request, timeout).await {
        match answer {
            Some(NodeReply::Relocation(Some(found))) => all.merge(found),
            _ => return Err(DatabaseError::Silent { node: state.address_of(node) }.into()),
        }
    }
    Ok(all)
}

/// Ends the relocations that nobody drives: this node's own after a restart, and those of a sick node. Runs as long as the config group.
pub(crate) async fn end_abandoned(control: Arc<Control>) {
    let mut states = control.group.state();
    while states.wait_for(|state| state.databases.relocation.is_some()).await.is_ok() {
        let state = states.borrow().clone();
        let Some(relocation) = &state.databases.relocation else { continue };
        let id = state.databases.closed_at;
        let has_ended =
            |state: &ClusterState| state.databases.closed_at != id || state.databases.relocation.is_none();
        tokio::select! {
            () = until_state(&control, has_ended) => continue,
            () = until_responsible(&control, relocation.coordinator) => {}
        }
        let _driving = control.relocating.lock().await;
        while !has_ended(&states.borrow()) {
            match (Coordinator { control: &control, id }).sweep_and_open().await {
                Ok(()) => {
                    tracing::warn!("an interrupted change of mode has ended. 'database list' shows the modes")
                }
                Err(why) => {
                    tracing::debug!("cannot end an interrupted change of mode yet: {why}");
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

/// Completes when this node should end a relocation. The config leader does that for a sick coordinator. The other voters join in
/// later, because the leader may be that node.
async fn until_responsible(control: &Control, coordinator: NodeId) {
    if coordinator == control.me {
        return sleep(RETRY_PAUSE).await;
    }
    while !control.group.voters().contains(&control.me) {
        sleep(RETRY_PAUSE).await;
    }
    until_sick(control, coordinator).await;
    let noticed = Instant::now();
    while control.group.leader() != Some(control.me) && noticed.elapsed() < TROUBLE_PATIENCE {
        until_sick(control, coordinator).await;
    }
}
