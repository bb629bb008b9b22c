//! Keeps a copy of a member's machine or data directory from taking the place of that member while it runs.
//!
//! A member may restart at a new address, and a copy looks the same. Only the old address tells them apart.

use std::time::Duration;

use carousel_cluster::config::ClusterState;
use carousel_node::NodeView;
use carousel_protocol::NodeId;
use carousel_settings::SettingsError;

use crate::membership::access::Access;
use crate::membership::address::is_reached_at;
use crate::membership::probe::probe;

/// The start of a member that has moved takes this much longer if its old address drops packets.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Fails if another process with this node's id answers at the address in the stored state.
pub(crate) async fn check_unique(
    view: &NodeView,
    state: &ClusterState,
    me: NodeId,
    process: u64,
) -> Result<(), SettingsError> {
    // The copy of a cluster's only member is a cluster of its own.
    let Some(member) = state.members.get(&me).filter(|_| state.members.len() > 1) else { return Ok(()) };
    let settings = view.settings();
    if member.spec.port == settings.client_port()
        && member.spec.host.parse().is_ok_and(|ip| is_reached_at(&settings, ip))
    {
        return Ok(());
    }
    let address = state.address_of(me);
    let access = Access { settings: settings.clone(), tls: view.tls.load() };
    match tokio::time::timeout(TIMEOUT, probe(&address, &access)).await {
        Ok(Ok(other)) if other.id == me.to_string() && other.process != process => Err(SettingsError {
            place: settings.dir.display().to_string(),
            reason: format!(
                "this is a copy of the data directory of the member {me}, which is running at {address}. For a new node, use an \
                 empty directory. To move the member, stop it before you copy its directory"
            ),
        }),
        _ => Ok(()),
    }
}
