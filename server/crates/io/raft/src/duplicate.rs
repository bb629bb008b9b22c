//! Keeps a copy of a member's machine or data directory from taking the place of that member while it runs.
//!
//! A member may restart at a new address, and a copy looks the same. Only the old address tells them apart.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::{ClusterState, host_port};
use carousel_peer::addresses::AddressBook;
use carousel_peer::dial::Dialer;
use carousel_peer::secret::Guard;
use tokio::sync::watch;

use crate::{GroupOptions, OpenError};

/// A start takes this much longer if the old address drops packets, or leads back to this node through NAT.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Fails if a process with this node's id answers at the address in the stored state. This node's own peer port does not answer yet.
///
/// The address may be a stranger's by now, so this only does the peer handshake, which sends no secret.
pub(super) async fn check_unique(
    options: &GroupOptions,
    state: &ClusterState,
    guard: Arc<Guard>,
) -> Result<(), OpenError> {
    let me = options.me;
    // The copy of a cluster's only member is a cluster of its own.
    let is_checked = state.members.len() > 1 && !options.client_sockets.is_empty();
    let Some(member) = state.members.get(&me).filter(|_| is_checked) else { return Ok(()) };
    let address = state.address_of(me);
    let is_taken = async {
        let Ok(mut resolved) = tokio::net::lookup_host(&address).await else { return false };
        if resolved.any(|socket| options.client_sockets.iter().any(|own| accepts(*own, socket))) {
            return false;
        }
        let addresses = AddressBook::new(watch::channel(Arc::new(state.clone())).1);
        let peer_address = host_port(&member.spec.host, member.spec.peer_port);
        Dialer::new(me, None, guard, addresses).for_calls(&peer_address, Some(me)).await.is_ok()
    };
    match tokio::time::timeout(TIMEOUT, is_taken).await {
        Ok(true) => Err(OpenError::Duplicate { node: me, address }),
        Ok(false) | Err(_) => Ok(()),
    }
}

/// Whether a socket that listens at `own` gets the connections to `address`.
fn accepts(own: SocketAddr, address: SocketAddr) -> bool {
    let is_local = || UdpSocket::bind((address.ip(), 0)).is_ok();
    own == address || own.port() == address.port() && own.ip().is_unspecified() && is_local()
}
