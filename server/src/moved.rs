//! Public paths of released versions whose items now live elsewhere or under another name.
//!
//! Nothing in this repository imports through these paths. A module that still exists re-exports its part of this file.

#![allow(missing_docs, reason = "each item is documented where it is defined")]

pub(crate) mod root {
    pub use carousel_control::{load, refusal};
    pub use carousel_node::limits;
    pub use carousel_protocol::varint;
    pub use carousel_raft as raft;
    pub use carousel_settings as settings;
    pub use carousel_store::{self as store, rdb};
    pub use carousel_wal as persist;

    pub mod command {
        pub use carousel_admin::{
            debug_refusal, monitor_line, replicas_acknowledging, replicas_wanted, wait_aof_reply,
        };
        pub use carousel_commands::{DirtyFlag as Trip, WeakDirtyFlag as WeakTrip, *};
        pub use carousel_node::clients::session::WaitAof;
        pub use carousel_settings::{NOT_BOUND, SettingsChange};

        pub mod session {
            pub use carousel_admin::run_connection_command;
            pub use carousel_commands::subcommand::wrong_subcommand;
            pub use carousel_node::clients::session::{Replies, Session};
        }
    }

    pub mod conn {
        pub use crate::connection::serve;
    }

    pub mod control {
        pub use carousel_admin::control_request::{ControlRequest, JoinRequest, SaveRequest, ToControl};
        pub use carousel_control::*;
    }

    pub mod metrics {
        pub use carousel_node::clients::{
            ClientTracking as Caches, Tracker as Cache, TrackingHandle as CacheHandle,
            TrackingMode as Choice, TrackingTable as CachedKeys, TrackingTotals as CacheTotals,
            registry as clients, *,
        };
        pub use carousel_node::metrics::*;
        pub use carousel_node::{
            CAROUSEL_VERSION, MapView, NodeView, PrimaryRange, ProcessIdentity, Published, REDIS_VERSION,
        };
    }

    pub mod peer {
        pub use carousel_peer::*;

        pub mod link {
            pub use carousel_control::give_dialer;
        }
    }

    pub mod replication {
        pub use carousel_shard::replication::*;
        pub use carousel_shard::{history, message};
    }

    pub mod runtime {
        pub use carousel_runtime::*;
        pub use carousel_wal::background;
    }

    pub mod shard {
        pub use carousel_runtime::mailbox;
        pub use carousel_shard::{
            CommitWait as Hold, CommitWaitState as HoldState, LockRequest as Wanted, LogReservation as Room,
            Membership as Standing, *,
        };

        pub use crate::worker::journal;

        pub mod drive {
            pub use carousel_node::ToShard;
            pub use carousel_node::checkpoint_request::*;

            pub use crate::shard_thread::run_shard;
            pub use crate::worker::{ShardContext as ShardSeat, *};
        }

        pub mod encoded {
            pub use carousel_shard::command::{Caller, OwnedCommand as Encoded, ReserveLog as RoomOf};
        }

        pub mod execute {
            pub use carousel_shard::{
                CommitWait as Hold, CommitWaitState as HoldState, LogReservation as Room, Request,
            };
        }

        pub mod transaction {
            pub use carousel_shard::transaction::{LockRequest as Wanted, *};
        }
    }

    pub mod transfer {
        pub use carousel_shard::transfer::*;
        pub use carousel_shard::walk;
    }
}

pub(crate) mod boot {
    pub use carousel_runtime::random::random_bytes;
    pub use carousel_settings::sync_policy;
}
