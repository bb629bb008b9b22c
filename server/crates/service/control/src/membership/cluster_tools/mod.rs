//! The `CLUSTER` subcommands that `redis-cli --cluster` and similar tools send, mapped onto the config group.
//!
//! These tools choose the primary of each slot. Carousel places the other copies, and moves whole slots between nodes.
//! See `docs/decisions/0044-cluster-tools-choose-primaries.md`.

pub(crate) mod error;
mod forming;
mod hand_over;
mod members;
mod stats;

use std::sync::Arc;
use std::time::Duration;

use carousel_admin::cluster::request::{ClusterRequest, Command};
use carousel_cluster::config::ClusterState;
use carousel_protocol::NodeId;
use carousel_protocol::resp::ReplyWriter;
use tokio::time::Instant;

use crate::error::Result;
use crate::membership::cluster_tools::error::ToolError;
use crate::run::Control;

/// How long a request waits for a cluster that is not ready to move slots. A new member counts as down at first.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
const READY_POLL: Duration = Duration::from_millis(20);

impl Control {
    /// Returns the encoded reply, or the text of an error.
    pub(crate) async fn answer_cluster(self: &Arc<Self>, request: ClusterRequest) -> Result<String> {
        if !self.view.is_cluster() {
            return Err(ToolError::Disabled.into());
        }
        let mut out = Vec::new();
        let mut reply = ReplyWriter::new(&mut out, request.version);
        match request.command {
            Command::AddSlots(slots) => self.add_slots(slots)?,
            Command::DelSlots(slots) => self.del_slots(&slots)?,
            Command::SetConfigEpoch if self.is_lone() => {}
            Command::SetConfigEpoch => {
                return Err(ToolError::Epoch.into());
            }
            Command::BumpEpoch => reply.simple(&format!("STILL {}", self.view.map().epoch_of(self.me))),
            Command::SaveConfig => {}
            Command::Forget(node) => self.forget(&node).await?,
            Command::Replicate(node) => self.replicate(&node).await?,
            Command::Reset => self.reset().await?,
            Command::SetSlot(slot, action) => self.set_slot(slot, action).await?,
            Command::MigrateSlots(groups) => self.migrate_slots(groups).await?,
            Command::GetSlotMigrations => self.list_migrations(&mut reply),
            Command::CancelSlotMigrations => self.cancel_migrations()?,
            Command::SlotStats(filter) => stats::write(
                &mut reply,
                self.keys_by_slot().await?,
                self.view.slot_meter().as_deref(),
                filter,
            )?,
        }
        Ok(if out.is_empty() {
            "+OK\r\n".into()
        } else {
            String::from_utf8(out).expect("these replies are text")
        })
    }

    fn is_lone(&self) -> bool {
        self.cluster().is_err() && !self.was_member
    }

    /// The state of the cluster that this node is a member of.
    fn own_cluster(&self) -> Result<Arc<ClusterState>> {
        match self.cluster() {
            Ok(state) if state.members.contains_key(&self.me) && !self.is_removed() => Ok(state),
            _ => Err(ToolError::NoCluster.into()),
        }
    }

    /// The state, once no plan is in progress and all nodes are up.
    async fn state_ready_to_move(&self) -> Result<Arc<ClusterState>> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let state = self.own_cluster()?;
            match self.check_ready_to_move(&state) {
                Ok(()) => return Ok(state),
                Err(why) if Instant::now() >= deadline => return Err(ToolError::NotReady { why }.into()),
                Err(_) => tokio::time::sleep(READY_POLL).await,
            }
        }
    }
}

/// The member with this id.
fn member(state: &ClusterState, id: &str) -> Result<NodeId> {
    id.parse()
        .ok()
        .filter(|node| state.members.contains_key(node))
        .ok_or_else(|| ToolError::UnknownNode { id: id.into() }.into())
}
