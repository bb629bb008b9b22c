//! Hand-overs that an operator asks of the primary itself, with `CLUSTER SETSLOT` or `CLUSTER MIGRATESLOTS`.
//!
//! They take the same steps as the moves of a plan. But only the primary knows of the request, so it costs no entry of the
//! config group, and it ends when the slot gets another primary for any reason.

use carousel_cluster::config::ClusterState;
use carousel_cluster::moves::make_primary;
use carousel_protocol::NodeId;

use crate::ShardConfig;
use crate::context::Context;
use crate::slot::Lead;

/// A request ends after this many transfers to its successor. A node without memory for the copy breaks each of them off.
const TRANSFERS_MAX: u8 = 5;

/// The set that a slot's request calls for, if its successor can take the slot now.
pub(super) fn requested_set(config: &ShardConfig, state: &ClusterState, lead: &Lead) -> Option<Vec<NodeId>> {
    let to = lead.request.as_ref()?.to;
    let stays = state.members.contains_key(&to) && !state.leaving.contains(&to);
    (stays && state.is_active(to) && !config.unreachable.contains(&to)).then(|| {
        let mut set = lead.set.clone();
        make_primary(state, &mut set, to);
        set
    })
}

/// A transfer to a node outside the slot's set begins.
pub(super) fn count_requested_transfer(cx: &mut Context<'_>, index: usize) {
    let Some(lead) = cx.slots[index].lead_mut() else { return };
    let Some(request) = &mut lead.request else { return };
    request.transfers += 1;
    if request.transfers > TRANSFERS_MAX {
        lead.request = None;
        cx.turn.retargets = true;
    }
}
