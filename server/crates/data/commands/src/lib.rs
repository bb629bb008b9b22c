//! The commands: each a function from tables and arguments to a reply and effects.
//!
//! A handler never sees a connection, a clock or the log. [`execute`] runs the commands whose place is a shard;
//! facts about a command (arity, keys, flags, place) are rows of `carousel_protocol::command_table`.

mod bit_operation;
pub mod data;
mod effect;
pub mod error;
mod event_classes;
mod events;
pub mod glob;
mod kernels;
pub mod keyspace;
pub mod limits;
mod now;
pub mod subcommand;

pub use data::blocking::{
    Awaited, awaited_keys, awaited_type, block_timeout_ms, filled_keys, filled_slots, is_move,
    is_stream_read, may_block, must_wait, repeat_interval_ms, reply_nothing, with_awaited_keys,
    with_fixed_ids, with_keys_at,
};
pub use data::cluster_scan::{cluster_scan_has_slot, cluster_scan_without_slot};
pub use data::coordination::any_slot::{
    BatchEnd, OnceRequest, batch_reply_in, check_batch_across_slots, check_uses_only_its_key, spans_slots,
};
pub use data::coordination::backup::{
    KeyRole, REVISION_FLOOR_MAX, backup_subject, key_role, raise_revision, revision_of,
};
pub use data::coordination::relocation::{
    copy_version, drop_version, is_stray_session, obstacle_of_session, obstacles_to_rules, owner_of_item,
    prepare_for_items, push_item_effect,
};
pub use data::coordination::{
    CoordinationWait, Forgotten, HistoryExtent, LockCounts, LockStep, WatchReply, batch_keys,
    condition_holds, drop_oldest_events, end_session, forget_planted, history_extent, list_locks,
    loss_epoch_of, parse_block_ms, reply_still_waiting, reset_after_loss, sessions_of, store_time_left,
    time_left_ms, version_tracked_writes, watch_arguments, writes_lock,
};
pub use data::database::is_flush;
pub use data::dump::{DumpPosition, PAYLOAD_BYTES_MAX, dump_piece};
pub use data::exec::{Exec, LogRoom, execute};
pub use data::hash_expiry::may_end_compression;
pub use data::home::{home_of, slots_of_keys, stays_at_home};
pub use data::hyperloglog::exercise_hyperloglog;
pub use data::migrate::Migration;
pub use data::scan::{
    RuledCursor, ScanPage, has_foreign_cursor, parse_cluster_cursor, parse_scan_cursor, scan_cursor_home,
    scan_cursor_shard, scan_cursor_slot, scan_slots, slot_cursor,
};
pub use data::sort::{looked_up_keys, looks_up_keys};
pub use data::sorted_set::members_in_range;
pub use data::stream::SplitRead;
pub use effect::{
    Audience, DirtyFlag, Effect, EffectError, EffectIter, EffectSink, EffectsBuf, HeldNews, Interest, Items,
    ItemsBuf, ItemsIter, KeyPlace, KeyTracker, WeakDirtyFlag, append_payload, join_payloads,
    without_deleted_keys,
};
pub use effect::{
    BitOperation, Derivation, NewEntry, Row, Rows, RowsBuf, Scored, StreamChange, describe_changes,
    has_shorthand, is_for_any_copy, partial_copy_name, relocation_mark, reserved_copy_name,
};
pub use error::{CommandError, OUT_OF_MEMORY};
pub use event_classes::EventClasses;
pub use events::{KeyEvent, execute_with_events, take_removal_events};
pub use glob::{Case, glob_match};
pub use keyspace::access::{SaidUse, Tracking};
pub use keyspace::coordination::role_subject;
pub use keyspace::coordination::{
    CoordinationWork, SessionId, TimerChange, standby_items, transaction_items,
};
pub use keyspace::databases::{DatabaseKeys, SlotKeys, WalkPosition};
pub use keyspace::dice::{Dice, draw};
pub use keyspace::digest::DataDigest;
pub use keyspace::effects_of::{
    ITEM_COST, ItemPosition, ItemsGiven, effects_as, expiry_effect, next_items, whole_effect,
};
pub use keyspace::evict::{Evicted, EvictionRules, Evictor, Order, Removal, Scope, StepBounds};
pub use keyspace::expire::{ExpireCycle, Expired};
pub use keyspace::local_slots::LocalSlots;
pub use keyspace::prefixes::start_of_pattern;
pub use keyspace::sampler::{Sampler, Samples, SlotMeter};
pub use keyspace::slot_set::SlotSet;
pub use keyspace::stream_pieces::StreamPosition;
pub use keyspace::tables::strays::{store_stray_count, stray_count_subject};
pub use keyspace::tables::{Changed, Drawn, KeyAt, KeyCounters, Lent, Prefix, Tables, UndoLog};
pub use now::Now;
