//! The cluster's agreed state: members, slot map, quorums and the plan, as a pure state machine.
//!
//! The config group (Raft) orders [`ConfigCommand`]s; every node applies the same commands in the same order to
//! its [`ClusterState`] and so holds the whole slot map. Nothing here knows Raft.

mod apply;
mod databases;
mod events;
mod failover;
mod goals;
mod indexes;
mod libraries;
mod map_edit;
mod membership;
pub mod migrate;
mod mode_change;
mod quorums;
mod secret;
mod sentinel;
mod settings;
mod shard_ports;
mod slot_table;
mod state;
#[cfg(test)]
pub(crate) mod testing;
mod timelines;
mod tls_ports;
mod users;
mod version;

pub use apply::apply;
pub use databases::{DatabaseChange, DatabaseModes, WantedModes};
pub use events::{ClusterEvent, events_between};
pub use failover::{Health, LEASE_MS_DEFAULT, MemberStatus, host_port};
pub use goals::{Course, Goal};
pub use indexes::{IndexChange, Indexes};
pub use libraries::{IfExists, Libraries, LibraryChange, StoredFunction, StoredLibrary};
pub use membership::{MemberChange, StoppedPlan};
pub use mode_change::{
    CHANGE_DISTURBED, ChangeEntry, ChangeOptions, ChangeProgress, ChangeStage, ModeChange, NO_CHANGE,
    Transition,
};
pub use quorums::{QuorumChange, Quorums};
pub use secret::{ClusterSecret, SecretKey};
pub use sentinel::ServicePorts;
pub use settings::{LineEdit, SettingEdits, StoredSetting, TakenLine};
pub use shard_ports::ShardPorts;
pub use slot_table::{SlotRange, SlotTable};
pub use state::{
    ChangeOutcome, ClusterState, ConfigCommand, ConfigReply, Member, MemberSpec, PlanState, SlotChange,
};
pub use timelines::Timelines;
pub use users::{StoredUser, UserChange, UserEdits, Users};
pub use version::{PEER_VERSION, PEER_VERSION_MIN};
