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

/// The mode of one connection. Its own task sets it, and any thread may read it.
#[derive(Default)]
pub struct Mode {
    routing: AtomicU8,
    is_readonly: AtomicBool,
}

impl Mode {
    pub fn set_routing(&self, routing: Routing) {
        self.routing.store(routing as u8, Relaxed);
    }

    /// Whether the connection's requests are relayed in a cluster of this kind.
    #[inline]
    pub fn relays(&self, is_standalone: bool) -> bool {
        let routing = self.routing.load(Relaxed);
        if is_standalone { routing != Routing::Redirect as u8 } else { routing == Routing::Relay as u8 }
    }

    pub fn set_readonly(&self, is_readonly: bool) {
        self.is_readonly.store(is_readonly, Relaxed);
    }

    /// Whether the client has sent `READONLY`.
    #[inline]
    pub(crate) fn is_readonly(&self) -> bool {
        self.is_readonly.load(Relaxed)
    }
}
