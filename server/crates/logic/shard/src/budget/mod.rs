//! The terms in which nodes and primaries agree on memory. The `memory` module applies them.

pub(crate) mod account;
pub(crate) mod coldness;

/// The part of a memory limit that moves leave free, because what a node needs besides its keys grows with them and varies.
pub fn headroom(limit_bytes: usize) -> usize {
    (limit_bytes / 10).max((limit_bytes / 4).min(4 << 20))
}

/// How far a plan that repairs or grows a full cluster may take a node above its limit. Full nodes are a little above theirs too.
pub fn tolerance(limit_bytes: usize) -> usize {
    (limit_bytes / 16).max((limit_bytes / 8).min(4 << 20))
}
