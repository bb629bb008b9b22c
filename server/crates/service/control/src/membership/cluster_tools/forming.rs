//! Forming a cluster as Redis does: `CLUSTER ADDSLOTS` on lone nodes, then `CLUSTER MEET`.
//!
//! A lone node serves all slots, so `ADDSLOTS` only notes a *claim*. The first `MEET` creates a cluster of two, in which
//! one node also leads the slots that nobody has claimed yet. Each further node takes its slots as it joins.

use std::collections::BTreeSet;
use std::sync::Arc;

use carousel_cluster::config::{Quorums, SlotRange};
use carousel_cluster::pinned;
use carousel_protocol::{Epoch, NodeId, SlotId, SlotMap, SlotRun};
use carousel_settings::HostPort;

use crate::error::{RequestError, Result};
use crate::membership::cluster_tools::error::ToolError;
use crate::membership::error::JoinError;
use crate::membership::join::{DEFAULT_REPLICAS, Newcomer};
use crate::membership::probe::Probe;
use crate::run::Control;

impl Control {
    pub(super) fn add_slots(&self, slots: BTreeSet<SlotId>) -> Result<()> {
        if !self.is_lone() {
            let state = self.own_cluster()?;
            let is_foreign = |slot: &&SlotId| state.primary_of(**slot) != Some(self.me);
            return match slots.iter().find(is_foreign) {
                Some(slot) => Err(ToolError::SlotBusy { slot: *slot }.into()),
                None => Ok(()),
            };
        }
        let claim = &mut self.view.slot_moves.lock().claim;
        // A repeated attempt to create a cluster starts over.
        if !claim.is_disjoint(&slots) {
            claim.clear();
        }
        claim.extend(slots);
        Ok(())
    }

    pub(super) fn del_slots(&self, slots: &BTreeSet<SlotId>) -> Result<()> {
        if !self.is_lone() {
            return Err(ToolError::SlotsStayAssigned.into());
        }
        self.view.slot_moves.lock().claim.retain(|slot| !slots.contains(slot));
        Ok(())
    }

    pub(crate) fn claimed_slots(&self) -> Vec<SlotRange> {
        SlotRange::covering(self.view.slot_moves.lock().claim.iter().copied())
    }

    /// Creates a cluster of this lone node and the one that it meets. At least one of them has a claim.
    pub(crate) async fn create_from_claims(self: &Arc<Self>, addresses: [String; 2]) -> Result<()> {
        let _one_at_a_time = self.joining.lock().await;
        let nodes = self.probe_newcomers(&addresses).await?;
        if let Some(Newcomer { address, .. }) = nodes.iter().find(|node| node.probe.keys > 0) {
            return Err(ToolError::HoldsKeys { address: address.into() }.into());
        }
        let mut second = &nodes[0];
        let mut first = &nodes[1];
        if first.probe.claimed_slots.is_empty() {
            (first, second) = (second, first);
        }
        let taken = pinned::allot(&claim_of(&second.probe), &claim_of(&first.probe), SlotId::all());
        let taken = taken.ok_or_else(|| ToolError::NoSlotsLeft { node: second.address.clone() })?;
        let run = |slot| {
            let order = if taken.binary_search(&slot).is_ok() { [second, first] } else { [first, second] };
            let replicas = order.map(|node| node.spec.id).into();
            SlotRun { first: slot, last: slot, replicas, epoch: Epoch(0), recovering: false }
        };
        let slots = SlotMap::new(SlotId::all().map(run).collect()).runs().to_vec();
        let quorums = Quorums { replicas: DEFAULT_REPLICAS, write: DEFAULT_REPLICAS / 2 + 1, read: None };
        self.create_here(&nodes, quorums, None, Some(slots), crate::membership::create::Mode::Sharded)
            .await
            .map(drop)
    }

    /// Joins this node and the one at `address`, of which one is a member and the other a lone node with a claim.
    pub(crate) async fn join_with_claim(self: &Arc<Self>, address: &HostPort, other: &Probe) -> Result<()> {
        let own = self.probe_here().await;
        let is_member = own.cluster_id.is_some();
        let (member, newcomer) = if is_member { (&own, other) } else { (other, &own) };
        let name = if is_member { address.to_string() } else { "This node".into() };
        let id = |probe: &Probe| {
            probe.id.parse::<NodeId>().map_err(|_| JoinError::NoId { address: address.to_string() })
        };
        // Only a cluster that is being formed has slots to give away.
        let spare = member.unclaimed_slots.iter().flat_map(|range| range.slots());
        let slots = pinned::allot(&claim_of(newcomer), &claim_of(member), spare);
        let slots = slots
            .filter(|_| !member.claimed_slots.is_empty())
            .ok_or_else(|| ToolError::NoSlotsLeft { node: name.clone() })?;
        match is_member {
            true => drop(self.add_node(address.to_string()).await?),
            false => self.ask_to_be_added(address).await?,
        }
        let node = id(newcomer)?;
        self.run_plan(|state| Ok(pinned::assign(state, &slots, node)))
            .await
            .map_err(|why| RequestError::JoinedWithoutSlots { why: why.into(), name })
    }

    /// The slots that this member leads beyond its claim. Empty if it has no claim.
    pub(crate) fn unclaimed_slots(&self) -> Vec<SlotRange> {
        let state = self.group.state().borrow().clone();
        let claim = &self.view.slot_moves.lock().claim;
        SlotRange::covering(
            state.slots_led_by(self.me).filter(|slot| !claim.is_empty() && !claim.contains(slot)),
        )
    }
}

fn claim_of(probe: &Probe) -> BTreeSet<SlotId> {
    probe.claimed_slots.iter().flat_map(|range| range.slots()).collect()
}
