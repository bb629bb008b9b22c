//! The clients of a node: the registry, sessions, tracking, monitors and pauses.

mod monitors;
mod pause;
pub(crate) mod places;
pub mod registry;
pub mod session;
mod tracking;

pub use monitors::{Feed, MonitorHandle, Monitors};
pub use pause::{HeldWrites, Pause, PauseKind};
pub use registry::{Client, ClientAddr, ClientHandle, ClientNames, ClientRegistry, Unblock};
pub use tracking::{Cache, CacheHandle, CacheTotals, CachedKeys, Caches, Choice};
