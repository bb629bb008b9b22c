//! Which node leads each slot of the target.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use carousel_client::{Address, Reply, parse_cluster_slots};
use carousel_protocol::SlotId;

use crate::connect::ask::Target;
use crate::connect::code::Code;
use crate::connect::wire::{Wire, info_field};

const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// What kind of server the target is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Product {
    Carousel,
    /// Redis or Valkey.
    Redis,
}

impl Product {
    /// A connection on which the node answers for itself.
    pub(super) async fn connect(self, node: &Target) -> Result<Wire> {
        match self {
            Self::Carousel => Wire::connect_to_node(node).await,
            Self::Redis => Wire::connect(node).await,
        }
    }

    async fn is_lone(self, wire: &mut Wire, node: &Target) -> Result<bool> {
        // A hosted server may lack `CLUSTER`.
        if self == Self::Redis
            && info_field(&wire.call(&[b"INFO", b"cluster"]).await?, "cluster_enabled") != Some("1")
        {
            return Ok(true);
        }
        match &wire.call(&[b"CLUSTER", b"INFO"]).await? {
            Reply::Error(text) if Code::of(text) == Code::ClusterDisabled => Ok(true),
            Reply::Error(text) => bail!("{} refuses CLUSTER INFO: {text}", node.node),
            info => Ok(info_field(info, "cluster_known_nodes") == Some("1")),
        }
    }
}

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
    pub(super) async fn ask(node: &Target, product: Product) -> Result<Self> {
        let asked = tokio::time::timeout(ASK_TIMEOUT, Self::read(node, product)).await;
        asked.with_context(|| format!("{} does not answer", node.node))?
    }

    async fn read(node: &Target, product: Product) -> Result<Self> {
        let mut wire = product.connect(node).await?;
        let mut owners = vec![0; SlotId::COUNT.into()];
        let is_lone = product.is_lone(&mut wire, node).await?;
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
