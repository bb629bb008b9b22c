//! The commands: each a function from tables and arguments to a reply and effects.
//!
//! A handler never sees a connection, a clock or the log. [`execute`] runs the commands whose place is a shard;
//! facts about a command (arity, keys, flags, place) are rows of `carousel_protocol::command_table`.

mod access;
mod alone;
mod bitfield;
mod bitmap;
mod blocking;
mod caching;
mod client;
mod cluster;
mod cluster_scan;
mod connection;
mod databases;
mod debug;
mod digest;
mod double;
mod dump;
mod effect;
mod effects_of;
mod error;
mod evict;
mod exec;
mod expire;
mod expiry;
mod glob;
mod hash;
mod info;
mod info_commands;
mod introspect;
mod key;
mod keyspace;
mod latency;
mod lcs;
mod list;
mod long_double;
mod memory;
mod migrate;
mod monitor;
mod pick;
mod quorum;
mod scan;
mod server;
pub mod session;
mod set;
mod slot_set;
mod slowlog;
mod sort;
mod sorted_set;
mod string;
mod tables;

pub use access::{SaidUse, Tracking};
pub use alone::{WaitAof, replicas_acknowledging, replicas_wanted, wait_aof_reply};
pub use blocking::{
    awaited_keys, block_timeout_ms, filled_keys, filled_slots, has_awaited, is_move, reply_nothing,
};
pub(crate) use cluster_scan::{cluster_scan_has_slot, cluster_scan_without_slot};
pub use databases::{DatabaseKeys, SlotKeys, WalkPosition};
pub use debug::debug_refusal;
pub use digest::DataDigest;
pub use dump::{DumpPosition, PAYLOAD_BYTES_MAX, dump_piece};
pub use effect::{
    Audience, Effect, EffectError, EffectIter, EffectSink, EffectsBuf, Interest, Items, ItemsBuf, ItemsIter,
    KeyPlace, Trip, WeakTrip, join_payloads,
};
pub use effects_of::{
    ITEM_COST, ItemPosition, ItemsGiven, effects_as, expiry_effect, next_items, whole_effect,
};
pub use error::{CommandError, OUT_OF_MEMORY};
pub use evict::{Evicted, EvictionRules, Evictor, Order, Removal, Scope, StepBounds};
pub use exec::{Exec, LogRoom, execute};
pub use expire::{ExpireCycle, Expired};
pub use glob::{Case, glob_match};
pub(crate) use keyspace::is_flush;
pub use migrate::Migration;
pub use monitor::monitor_line;
pub(crate) use scan::has_foreign_cursor;
pub use scan::{parse_scan_cursor, scan_cursor_shard};
pub use server::{NOT_BOUND, SettingsChange};
pub use sort::{looked_up_keys, looks_up_keys};
pub use tables::{KeyAt, KeyCounters, LocalSlots, Tables, draw};

#[cfg(test)]
mod tests;
