//! Clients for unit tests.

use std::net::SocketAddr;
use std::sync::Arc;

use carousel_commands::Now;
use carousel_protocol::ShardId;
use carousel_protocol::resp::Version;

use super::{ClientHandle, ClientRegistry};

/// Clients with the ids 1 to `N`.
pub(super) fn clients<const N: usize>(version: Version) -> [ClientHandle; N] {
    let registry = Arc::<ClientRegistry>::default();
    let addr = SocketAddr::from(([10, 0, 0, 1], 5000));
    std::array::from_fn(|_| {
        let client =
            registry.register(addr, addr, ShardId(0), Now { mono_ns: 0, unix_ms: 1000, unix_us_part: 0 });
        client.set_resp3(version == Version::Resp3);
        client
    })
}

pub(super) fn client(version: Version) -> ClientHandle {
    let [client] = clients(version);
    client
}
