//! Where a client is sent whose slot is not served here.

use carousel_protocol::{NodeId, SlotId};

use crate::endpoint::Redirection;
pub use crate::refusal::{Refusal, TRY_AGAIN};
use crate::{Membership, ShardConfig, Slots};

/// What a write gets while it could not be confirmed.
pub(crate) const NO_REPLICAS: &str = "NOREPLICAS Not enough good replicas to write.";
const JOINING: &str = "CLUSTERDOWN The node is joining a cluster";
const FORGOTTEN: &str = "CLUSTERDOWN The slot belongs to a cluster that this node waits to hear from";

impl ShardConfig {
    /// The error that sends a client to the node that leads the slot, if the map names another one. Any shard knows.
    pub fn redirect(&self, slot: SlotId) -> Option<Refusal> {
        let leads = |run: &carousel_protocol::SlotRun| run.primary() == self.options.me;
        if self.cluster()?.slots.run_of(slot).is_some_and(leads) {
            return None;
        }
        Some(self.moved(slot))
    }

    /// A hand-over usually takes some milliseconds and ends with MOVED, which every client understands; so a request
    /// is parked first. Only if it takes long the client gets ASK, and the newcomer parks it. (Not every client
    /// follows an ASK to a node that it has never heard of: redis-py does not. So a newcomer that leads nothing yet,
    /// and can be in no client's map, is not named.)
    pub(crate) fn ask(&self, slots: &Slots, slot: SlotId) -> Refusal {
        let to = slots.slot(slot).lead().and_then(|lead| lead.change.target()).map(|target| target[0]);
        let state = self.cluster().expect("only a member freezes a slot");
        let known = |node: &NodeId| state.slots.runs().iter().any(|run| run.primary() == *node);
        match to.filter(known).filter(|node| state.members.contains_key(node)) {
            Some(node) => Refusal::Ask(Redirection::new(slot, node, state, self.refusals.endpoint_type)),
            None => Refusal::Park(TRY_AGAIN.into()),
        }
    }

    /// Where a removed node sends clients. Its last map may still name itself; any member can redirect them further.
    fn redirect_after_removal(&self, slot: SlotId) -> Option<Refusal> {
        let state = self.cluster()?;
        let planned = state.plan.as_ref().and_then(|plan| plan.targets.run_of(slot));
        let primaries = state.slots.run_of(slot).into_iter().chain(planned).map(|run| run.primary());
        let node = primaries.chain(state.members.keys().copied()).find(|node| *node != self.options.me)?;
        Some(Refusal::Redirect(Redirection::new(slot, node, state, self.refusals.endpoint_type)))
    }

    pub(crate) fn moved(&self, slot: SlotId) -> Refusal {
        if let Some(error) = &self.refusals.of_data {
            return self
                .redirect_after_removal(slot)
                .unwrap_or_else(|| Refusal::Unavailable(error.to_string()));
        }
        let Membership::Member { state, incarnation } = &self.standing else {
            let lone = matches!(self.standing, Membership::Lone);
            return Refusal::Unavailable(if lone { FORGOTTEN } else { JOINING }.into());
        };
        let Some(run) = state.slots.run_of(slot) else {
            return Refusal::Unavailable("CLUSTERDOWN Hash slot not served".into());
        };
        let primary = run.primary();
        if run.recovering {
            return Refusal::Unavailable(format!(
                "CLUSTERDOWN Hash slot {slot} is being recovered after the loss of its primary"
            ));
        }
        if primary == self.options.me {
            // The map is ahead of this shard, or the process is not registered yet: never send a client to
            // the address it is on.
            let reason =
                if incarnation.is_some() { "is being taken over" } else { "waits for this node to register" };
            return Refusal::Unavailable(format!("CLUSTERDOWN Hash slot {slot} {reason}"));
        }
        if self.unreachable.contains(&primary) {
            let address = state.address_of(primary);
            return Refusal::Unavailable(format!(
                "CLUSTERDOWN Hash slot {slot} is led by {address}, which is down"
            ));
        }
        Refusal::Redirect(Redirection::new(slot, primary, state, self.refusals.endpoint_type))
    }
}
