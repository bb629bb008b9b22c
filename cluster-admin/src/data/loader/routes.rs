//! Which node leads each slot of the target.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use carousel_client::{Address, Reply, parse_cluster_slots};
use carousel_protocol::SlotId;

use crate::connect::ask::Target;
use crate::connect::code::Code;
use crate::connect::wire::{Wire, info_field};

const ASK_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Routes {
    /// The nodes that lead a slot. Never empty.
    pub(super) primaries: Vec<Address>,
    /// For each slot, an index into `primaries`. A slot that is down has 0, and that node answers `CLUSTERDOWN`.
    owners: Vec<u16>,
    /// Whether the target has only one node.
    pub(super) is_lone: bool,
}

impl Routes {
    /// Asks one node.
    pub(super) async fn ask(node: &Target) -> Result<Self> {
        let asked = tokio::time::timeout(ASK_TIMEOUT, Self::read(node)).await;
        asked.with_context(|| format!("{} does not answer", node.node))?
    }

    async fn read(node: &Target) -> Result<Self> {
        let mut wire = Wire::connect_to_node(node).await?;
        let mut owners = vec![0; SlotId::COUNT.into()];
        let info = wire.call(&[b"CLUSTER", b"INFO"]).await?;
        let is_lone = match &info {
            Reply::Error(text) if Code::of(text) == Code::ClusterDisabled => true,
            Reply::Error(text) => bail!("{} refuses CLUSTER INFO: {text}", node.node),
            info => info_field(info, "cluster_known_nodes") == Some("1"),
        };
        if is_lone {
            // The address that the node announces may not be reachable from here.
            return Ok(Self { primaries: vec![node.node.clone()], owners, is_lone });
        }
        let mut primaries = Vec::new();
        for range in parse_cluster_slots(&wire.call(&[b"CLUSTER", b"SLOTS"]).await?, &node.node)? {
            let index = primaries.iter().position(|known| *known == range.primary).unwrap_or_else(|| {
                primaries.push(range.primary.clone());
                primaries.len() - 1
            });
            owners[range.first.index()..=range.last.index()].fill(index as u16);
        }
        if primaries.is_empty() {
            bail!("the cluster of {} serves no slot", node.node);
        }
        Ok(Self { primaries, owners, is_lone })
    }

    /// An index into [`Self::primaries`].
    pub(super) fn owner(&self, slot: SlotId) -> usize {
        self.owners[slot.index()].into()
    }
}
