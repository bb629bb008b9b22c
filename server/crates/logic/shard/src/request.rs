//! A request to a shard, and what its reply waits for.

use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::{Argv, Version};
use carousel_protocol::{Database, Seq, SlotId};

/// One request, parsed, checked for arity and routed to this shard.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// Its row of the command table.
    pub spec: &'static CommandSpec,
    /// Slot of its first key, or the slot that it names.
    pub slot: SlotId,
    /// Its arguments, the name first.
    pub argv: Argv<'a>,
    /// The database that its connection has selected.
    pub database: Database,
    /// RESP version of its connection.
    pub version: Version,
    /// Whether it updates its keys' LRU and LFU data. False after `CLIENT NO-TOUCH`.
    pub counts_as_use: bool,
}

/// What a reply waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommitWait {
    /// Nothing.
    None,
    /// The log write of this event-loop iteration, on a lone node.
    Turn(u64),
    /// On a lone node, this shard's log and the logs of a transaction on several shards.
    AllLogs {
        /// The number of this shard's event-loop iterations that must be durable.
        iterations: u64,
        /// The transaction's number on the [`CommitBoard`](crate::CommitBoard).
        number: u64,
    },
    /// W copies of everything that the slot had when the request executed. Reads wait too, because the data that they
    /// saw could still be lost.
    Commit {
        /// The slot.
        slot: SlotId,
        /// Its last seq at execution.
        seq: Seq,
        /// The leadership term in which it executed.
        reign: u32,
    },
    /// As `Commit`, plus a confirmation round, because the primary had no lease.
    Confirm {
        /// The slot.
        slot: SlotId,
        /// Its last seq at execution.
        seq: Seq,
        /// The leadership term in which it executed.
        reign: u32,
        /// A round that began after the request arrived.
        round: u64,
    },
    /// As many copies as the connection has asked for, instead of W.
    Copies {
        /// The slot.
        slot: SlotId,
        /// Its last seq at execution.
        seq: Seq,
        /// The leadership term in which it executed.
        reign: u32,
        /// The round to wait for as well; 0 for none.
        round: u64,
        /// The number of copies, including the primary.
        copies: u8,
        /// The number is below W, so the reply need not wait for the commit.
        is_early: bool,
    },
}

/// The state of a [`CommitWait`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommitWaitState {
    /// The reply must still wait.
    Held,
    /// The reply may be sent.
    Released,
    /// This node stopped being the slot's primary before the commit. The outcome is unknown.
    Lost,
    /// The shard's log failed before it had the write, and too few other copies have it. The outcome is unknown.
    Unlogged,
}

/// Reserves log space for an iteration that writes up to this many bytes. Fails with the text of the error reply.
pub trait LogReservation: Fn(usize) -> Result<(), &'static str> {}

impl<F: Fn(usize) -> Result<(), &'static str>> LogReservation for F {}
