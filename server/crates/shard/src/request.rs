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
    /// Whether it is a use of its keys, as opposed to a look of a client that has said `CLIENT NO-TOUCH`.
    pub counts_as_use: bool,
}

/// What a reply waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommitWait {
    /// Nothing.
    None,
    /// The log of this turn (a lone node).
    Turn(u64),
    /// W copies of everything that the slot had when the request executed: reads wait too, for what they saw
    /// may still be lost.
    Commit {
        /// The slot.
        slot: SlotId,
        /// Its last seq at execution.
        seq: Seq,
        /// The reign in which it executed.
        reign: u32,
    },
    /// As `Commit`, and a confirmation round: the primary had no lease.
    Confirm {
        /// The slot.
        slot: SlotId,
        /// Its last seq at execution.
        seq: Seq,
        /// The reign in which it executed.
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
        /// The reign in which it executed.
        reign: u32,
        /// The round to wait for as well; 0 for none.
        round: u64,
        /// How many, the primary's included.
        copies: u8,
        /// They are fewer than W, so the reply need not wait for the commit.
        is_early: bool,
    },
}

/// What has become of a [`CommitWait`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommitWaitState {
    /// Not yet.
    Held,
    /// The reply may leave.
    Released,
    /// This node stopped leading the slot before the write was committed: nobody knows the outcome.
    Lost,
    /// The shard's log failed before it had the write, and no other copies suffice: nobody knows what a restart will find.
    Unlogged,
}

/// Takes room in the log for a turn that writes up to so many bytes; the text of the error reply where there is none.
pub trait LogReservation: Fn(usize) -> Result<(), &'static str> {}

impl<F: Fn(usize) -> Result<(), &'static str>> LogReservation for F {}
