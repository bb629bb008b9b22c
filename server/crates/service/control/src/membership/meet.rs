//! Requests that bring two nodes together: `CLUSTER MEET`, and `CAROUSEL SETASIDE` before a replacement.

use std::sync::Arc;

use carousel_admin::cluster::meet::{JoinRequest, Kind};
use carousel_admin::control_request::QuorumOptions;
use carousel_settings::HostPort;

use crate::error::Result;
use crate::membership::error::JoinError;
use crate::membership::probe::probe;
use crate::run::Control;

impl Control {
    pub(crate) async fn answer_join(self: &Arc<Self>, request: JoinRequest) -> Result<String> {
        match request.0 {
            Kind::Meet { address, peer_port } => self.meet(&address, peer_port).await?,
            Kind::SetAside => self.set_keys_aside().await?,
        }
        Ok("OK".into())
    }

    /// Afterwards this node and the one at `address` are members of one cluster, and know where to find each other.
    async fn meet(self: &Arc<Self>, address: &HostPort, peer_port: Option<u16>) -> Result<()> {
        let text = address.to_string();
        let other = probe(&text, &self.access()).await?;
        if other.id == self.me.to_string() {
            return Ok(());
        }
        if self.is_removed() || other.is_removed {
            let node = if other.is_removed { text.as_str() } else { "this node" };
            return Err(JoinError::Removed { node: node.into() }.into());
        }
        let has_claim = !self.claimed_slots().is_empty();
        let other_has_claim = !other.claimed_slots.is_empty();
        let own_cluster = self.group.state().borrow().cluster_id.map(|id| id.to_string());
        match (own_cluster, &other.cluster_id) {
            (Some(own), Some(theirs)) if own != *theirs => {
                Err(JoinError::DifferentClusters { address: address.clone(), theirs: theirs.into(), own }
                    .into())
            }
            (Some(_), None) if !other.was_member && other_has_claim => {
                self.join_with_claim(address, &other).await
            }
            (None, Some(_)) if !self.was_member && has_claim => self.join_with_claim(address, &other).await,
            (Some(_), None) if !other.was_member => self.add_node(text).await.map(drop),
            (None, Some(_)) if !self.was_member => Ok(self.ask_to_be_added(address).await?),
            (None, None) if !self.was_member && !other.was_member => {
                let own = self.address_towards(address).await?;
                match has_claim || other_has_claim {
                    true => self.create_from_claims([own.to_string(), text]).await,
                    false => self
                        .create(
                            vec![own.to_string(), text],
                            QuorumOptions::default(),
                            super::create::Mode::Sharded,
                        )
                        .await
                        .map(drop),
                }
            }
            _ => {
                let port = peer_port.unwrap_or(other.peer_port);
                Ok(self.find_member_at(&HostPort { port, ..address.clone() }).await?)
            }
        }
    }
}
