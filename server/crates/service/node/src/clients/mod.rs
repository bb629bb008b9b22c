//! The clients of a node: the registry, sessions, push queues, tracking, pub/sub, monitors and pauses.

mod in_flight;
mod kind;
mod mode;
mod monitors;
mod pause;
pub mod places;
pub mod pubsub;
mod push;
pub mod registry;
pub mod session;
mod taps;
#[cfg(test)]
mod testing;
mod tracking;
pub mod watch_memory;

pub use in_flight::InFlight;
pub use kind::ClientKind;
pub use mode::{Mode, Routing};
pub use monitors::{MonitorFeed, MonitorHandle, Monitors};
pub use pause::{HeldWrites, Pause, PauseKind};
pub use push::{Activity, Invalidations, start_wakeups};
pub use registry::{Client, ClientAddr, ClientHandle, ClientNames, ClientRegistry, Unblock};
pub use tracking::{
    Changes, ClientTracking, FeedCursor, Following, HeldChanges, RequestTracker, Tracker, TrackingHandle,
    TrackingMode, TrackingTable, TrackingTotals,
};
