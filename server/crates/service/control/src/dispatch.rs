//! Operators' requests: their dispatch, and what they share. Each answers JSON (`carousel_protocol::admin`) or one
//! line that says what to do; everything is checked before anything is changed.

use std::sync::Arc;
use std::time::Duration;

use carousel_admin::control_request::ControlRequest;
use carousel_cluster::config::{ClusterState, ConfigCommand, ConfigReply, ModeChange};
use carousel_settings::StopOptions;
use serde::Serialize;

use crate::error::{RequestError, Result};
use crate::membership::create::Mode;
use crate::run::Control;

pub(super) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

impl Control {
    /// Answers a request.
    pub(super) async fn answer(self: Arc<Self>, request: ControlRequest) -> Result<String> {
        match request {
            ControlRequest::Create(addresses, options) => {
                json(self.create(addresses, options, Mode::Sharded).await?)
            }
            ControlRequest::CreateStandalone(addresses, options) => {
                json(self.create(addresses, options, Mode::Standalone).await?)
            }
            ControlRequest::Quorum(options) => json(self.quorum(options).await?),
            ControlRequest::Failover { node, accept_data_loss } => {
                json(self.failover(&node, accept_data_loss).await?)
            }
            ControlRequest::Slots => json(self.replica_map()),
            ControlRequest::Digest(range) => json(self.digests(range).await?),
            ControlRequest::AddNode(address) => json(self.add_node(address).await?),
            ControlRequest::Rebalance { dry_run } => json(self.rebalance(dry_run).await?),
            ControlRequest::Regroup { dry_run } => json(Box::pin(self.regroup(dry_run)).await?),
            ControlRequest::PlanWith(addresses) => {
                json(Box::pin(self.plan_with_newcomers(&addresses)).await?)
            }
            ControlRequest::RebalanceBy { by, dry_run } => {
                json(Box::pin(self.rebalance_by(by, dry_run)).await?)
            }
            ControlRequest::Top(count) => json(Box::pin(self.top(count)).await?),
            ControlRequest::Compression => json(Box::pin(self.estimate_compression()).await?),
            ControlRequest::ShardingCosts => json(Box::pin(self.sharding_costs()).await?),
            ControlRequest::History => json(Box::pin(self.history()).await),
            ControlRequest::AddNodeAndMove { address, replace, dry_run } => {
                json(self.add_node_and_move(address, replace, dry_run).await?)
            }
            ControlRequest::RemoveNode(node, options) => json(self.remove_node(&node, options).await?),
            ControlRequest::SetWeight { node, weight, dry_run } => {
                json(self.set_weight(&node, weight, dry_run).await?)
            }
            ControlRequest::Migrate { slots, to, dry_run } => json(self.migrate(&slots, &to, dry_run).await?),
            ControlRequest::CancelRebalance => json(self.cancel_rebalance().await?),
            ControlRequest::Bandwidth(limit) => json(self.bandwidth(limit).await?),
            ControlRequest::ReplaceBandwidth { expected, limit } => {
                json(self.replace_bandwidth(expected, limit).await?)
            }
            ControlRequest::RecoverConfig { dry_run } => json(self.recover_config(dry_run).await?),
            ControlRequest::Settings(request) => json(Box::pin(self.answer_settings(request)).await?),
            ControlRequest::RotateSecret => json(Box::pin(self.rotate_secret()).await?),
            ControlRequest::NodeCall(None) => json(self.challenges.lock().issue(self.process)),
            ControlRequest::NodeCall(Some(call)) => json(self.answer_node_call(&call).await?),
            ControlRequest::Databases { wanted, rule, may_evict, dry_run } => {
                json(Box::pin(self.databases(wanted, &rule, may_evict, dry_run)).await?)
            }
            ControlRequest::Prefixes(wanted) => json(Box::pin(self.prefixes(wanted)).await?),
            ControlRequest::Locks(request) => json(Box::pin(self.locks(request)).await?),
            ControlRequest::ModeChange => {
                json(self.cluster()?.databases.change.as_ref().map(ModeChange::status))
            }
            ControlRequest::CancelModeChange => json(Box::pin(self.cancel_mode_change()).await?),
            ControlRequest::FollowModes(layout) => json(Box::pin(self.follow_source_modes(*layout)).await?),
            ControlRequest::PauseStandby => json(Box::pin(self.pause_standby()).await?),
            ControlRequest::Indexes(change) => Box::pin(self.change_indexes(change)).await,
            ControlRequest::FeedSources => json(self.feed_sources()?),
            ControlRequest::BackedUp(unix_ms) => json(Box::pin(self.note_backup(unix_ms)).await),
            ControlRequest::Cut(reached) => json(Box::pin(self.cut(reached, false, false)).await?),
            ControlRequest::CutWithLayout(reached) => json(Box::pin(self.cut(reached, true, false)).await?),
            ControlRequest::CutWithRules(reached, with_layout) => {
                json(Box::pin(self.cut(reached, with_layout, true)).await?)
            }
            ControlRequest::Status => json(self.status().await),
            ControlRequest::Activity => json(self.activity().await),
            ControlRequest::Probe => json(self.probe_here().await),
            ControlRequest::Reserve { ms: 0, token } => json(self.release_here(token).await),
            ControlRequest::Reserve { ms, token } => {
                json(self.reserve_here(Duration::from_millis(ms), token).await?)
            }
            ControlRequest::Join(request) => self.answer_join(request).await,
            ControlRequest::Cluster(request) => self.answer_cluster(request).await,
            ControlRequest::Save(request) => Ok(self.checkpoints.answer(request).await?),
            ControlRequest::Configure(change) => Box::pin(self.configure_node(change)).await,
            ControlRequest::ConfigureCluster(change) => Box::pin(self.configure_cluster(change)).await,
            ControlRequest::RewriteEverywhere => Box::pin(self.rewrite_everywhere()).await,
            ControlRequest::Acl(request) => Box::pin(self.change_users(request)).await,
            ControlRequest::Function(request) => self.functions.answer(request).await,
            ControlRequest::Shutdown { save, force, now } => {
                self.stop_node(StopOptions { save, force, now }).await?;
                // The connection ends with the process, as with Redis.
                std::future::pending().await
            }
        }
    }

    pub(super) fn cluster(&self) -> Result<Arc<ClusterState>> {
        let state = self.group.state().borrow().clone();
        match state.cluster_id {
            Some(_) => Ok(state),
            None => Err(RequestError::NoCluster),
        }
    }

    /// Proposes a command; a refusal is an error.
    pub(super) async fn commit(&self, command: ConfigCommand) -> Result<ConfigReply> {
        match self.propose(command).await? {
            ConfigReply::Refused(why) => Err(RequestError::Refused(why)),
            reply => Ok(reply),
        }
    }

    pub(super) async fn propose(&self, command: ConfigCommand) -> Result<ConfigReply> {
        self.group.propose(command, PROPOSE_TIMEOUT).await.map_err(|error| RequestError::Undecided { error })
    }

    /// Waits until this node's own state satisfies `done`.
    pub(super) async fn state_with(&self, done: impl Fn(&ClusterState) -> bool) -> Result<Arc<ClusterState>> {
        let mut states = self.group.state();
        let waited = tokio::time::timeout(PROPOSE_TIMEOUT, states.wait_for(|state| done(state))).await;
        match waited {
            Ok(Ok(state)) => Ok(state.clone()),
            Ok(Err(_)) | Err(_) => Err(RequestError::NotHeard),
        }
    }
}

fn json<T: Serialize>(value: T) -> Result<String> {
    serde_json::to_string(&value).map_err(RequestError::Json)
}
