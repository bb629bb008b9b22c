//! Transactions over slots of any nodes, by two-phase commit.
//!
//! A [`Coordinator`] runs on the node of the client and keeps nothing that must survive. It sends [`Step`]s to the
//! primaries of its slots, the *participants*. One of them is the *decider*, which stores the decision. All stored state is
//! in the slots' reserved database, so replication, failover and moves carry it.
//!
//! 1. **Begin.** The decider holds its keys and makes a *pending* record. Only then are the others asked, so a missing
//!    record always means that the transaction cannot commit.
//! 2. **Prepare.** Each other slot holds its keys and commits an *intent* with its commands.
//! 3. **Stage**, only for commands over several slots. Prepare has returned the values that they need. The coordinator
//!    executes them once, and each slot adds its share of the result to its intent.
//! 4. **Decide.** One record at the decider turns pending into *committed*, and executes the decider's share.
//! 5. **Apply.** The others execute their intents and release their keys. The client gets its reply.
//! 6. **Finish.** The decider deletes the record.
//!
//! A vote names its intent by a [`Token`]. An intent that a failover has lost, or that a delayed message has made again,
//! therefore never counts. A slot whose intent or record stays for too long starts a [`Recovery`].
//!
//! There is no deadlock. A transaction waits for a held key only while it holds nothing, or if it is older than the holder
//! (wait-die; Rosenkrantz, Stearns and Lewis, 1978).
//!
//! A transaction that only reads first tries without holding anything: it reads all slots, and then checks that none of
//! them has changed. The first attempt of an `MGET` or `EXISTS` does so with one step per shard.
//!
//! | module | job |
//! |---|---|
//! | `message` | steps and their answers |
//! | `plan`, `composed`, `workspace` | what each slot does for a list of commands |
//! | `coordinator`, `recovery`, `round` | the state machines that send steps |
//! | `carry`, `partial` | how a big collection gets to another slot in pieces, before the stage |
//! | `lanes` | which transactions of one coordinator are merged into one |
//! | `participant`, `reads`, `watches` | a participant's rules; `routing::distributed` executes its steps |
//! | `stored`, `holds` | the stored state, and how it keeps other requests waiting |

mod carry;
#[cfg(test)]
mod carry_tests;
mod composed;
mod coordinator;
pub(crate) mod holds;
mod lanes;
pub(crate) mod message;
pub(crate) mod partial;
pub(crate) mod participant;
#[cfg(test)]
mod participant_tests;
mod plan;
pub(crate) mod reads;
pub(crate) mod recovery;
mod round;
pub(crate) mod stored;
#[cfg(test)]
mod tests;
mod watches;
pub(crate) mod workspace;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use carousel_protocol::SlotId;

pub use self::coordinator::{Coordinator, Location, Outcome};
pub use self::lanes::{Entered, LaneId, Lanes, Traits};
pub use self::message::{
    Action, Answer, Blob, Check, Delivery, Step, Token, TxnId, Undelivered, resp_version,
};
pub use self::participant::StepContext;
pub use self::plan::{Transaction, check_divisible};
pub use self::reads::REPLY_TOO_LONG;
pub use self::recovery::Recovery;
pub use self::round::{Next, Protocol, Round};
pub use self::workspace::{Computation, Computed, Workspace};

/// Keys that one transaction may name, counting repeats.
pub const KEYS_MAX: usize = 100_000;
/// Bytes of a transaction's commands. The same limit applies to the values that it copies, and to their changes.
pub const BYTES_MAX: usize = 64 << 20;
/// Slots of one `CO.EXEC ... ANYSLOT`.
pub(crate) const BATCH_SLOTS_MAX: usize = 64;

const MS: u64 = 1_000_000;
/// How long a coordinator waits for the votes. A participant that has heard nothing for this long asks the decider.
const PATIENCE_NS: u64 = 1_000 * MS;
/// A recovery leaves a committed record and its replies for this long, so that a slow coordinator can still get them.
const KEPT_NS: u64 = 10_000 * MS;

/// What a shard keeps in memory for these transactions. None of it needs to survive the process.
#[derive(Default)]
pub(crate) struct Participation {
    tokens_given: u64,
    /// By slot: for so many more ticks, a request waits for all holds of the slot to end.
    awaited: RefCell<BTreeMap<SlotId, u8>>,
    /// The same for a request on all slots.
    all_awaited: Cell<u8>,
    watches: watches::Watches,
    ages: recovery::Ages,
}
