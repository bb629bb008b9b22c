//! A connection's mode: whether its node redirects it or relays its requests, and whether replicas may answer its reads.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8};

/// What a node does with a connection's requests for keys of other nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Routing {
    /// A standalone cluster relays them, and a sharded one redirects. It is the default on the client port.
    ByCluster,
    Redirect,
    Relay,
}

impl Routing {
    /// Whether requests are relayed in a cluster of this mode.
    pub(super) fn relays(self, is_standalone: bool) -> bool {
        self == Self::Relay || self == Self::ByCluster && is_standalone
    }
}

/// The mode of one connection, as its session publishes it for other threads.
#[derive(Default)]
pub struct Mode {
    routing: AtomicU8,
    is_readonly: AtomicBool,
}

impl Mode {
    pub(super) fn set_routing(&self, routing: Routing) {
        self.routing.store(routing as u8, Relaxed);
    }

    /// Whether the connection's requests are relayed in a cluster of this mode.
    pub(super) fn relays(&self, is_standalone: bool) -> bool {
        let all = [Routing::ByCluster, Routing::Redirect, Routing::Relay];
        all[usize::from(self.routing.load(Relaxed))].relays(is_standalone)
    }

    pub(super) fn set_readonly(&self, is_readonly: bool) {
        self.is_readonly.store(is_readonly, Relaxed);
    }

    /// Whether the client has sent `READONLY`.
    #[inline]
    pub(crate) fn is_readonly(&self) -> bool {
        self.is_readonly.load(Relaxed)
    }
}
