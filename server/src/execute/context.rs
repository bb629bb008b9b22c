//! What the commands of one `EXEC` or script share.

use std::rc::Rc;

use carousel_protocol::SlotId;
use carousel_shard::Refusal;
use carousel_shard::command::Caller;

use super::messages::Collected;
use super::observe::Observer;
use super::transaction::Transaction;
use super::transaction::copies::Copies;
use crate::worker::{ShardHandle, Waits};

/// The keys that they run on.
#[expect(clippy::large_enum_variant, reason = "its context is boxed")]
pub(crate) enum Keyspace {
    Stored(Transaction),
    /// In a transaction across nodes.
    Copied(Box<Copies>),
}

/// What a script does when it names a slot that it may not use, if it has had no effects or those can be undone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Restart {
    /// The command gets an error.
    Never,
    /// If it has declared no key, it stops and starts again on that slot.
    OnSlot,
    /// It stops, so that its client's node can run it over several slots.
    ByRelay,
}

/// It is always boxed, because at most 1 KiB can be moved to a script's stack.
pub(crate) struct Context {
    pub(crate) handle: Rc<ShardHandle>,
    pub(crate) caller: Caller,
    pub(crate) observer: Observer,
    pub(crate) keyspace: Keyspace,
    pub(super) restart: Restart,
    /// A command has written or published.
    pub(crate) has_effects: bool,
    /// A script has stopped, and is to [start again](Restart).
    pub(super) restarts_on: Option<SlotId>,
    /// Why it has stopped, if that is not for another slot. The whole request is refused.
    pub(crate) refusal: Option<Refusal>,
    pub(crate) messages: Collected,
}

impl Context {
    pub(crate) fn new(
        handle: &Rc<ShardHandle>,
        (caller, observer): (Caller, &Observer),
        keyspace: Keyspace,
        restart: Restart,
    ) -> Box<Self> {
        let (handle, observer) = (handle.clone(), observer.clone());
        Box::new(Self {
            handle,
            caller,
            observer,
            keyspace,
            restart,
            has_effects: false,
            restarts_on: None,
            refusal: None,
            messages: Collected::default(),
        })
    }

    /// The transaction on stored keys, for the next command.
    #[inline]
    pub(crate) fn transaction(&mut self) -> &mut Transaction {
        let Keyspace::Stored(transaction) = &mut self.keyspace else {
            unreachable!("copies need no transaction")
        };
        transaction.caller = self.caller;
        transaction
    }

    /// Makes a relayed request on this slot undoable, unless it has had effects.
    pub(crate) fn begin_undo(&mut self, slot: SlotId) {
        // On a node without other members, a script in a sharded database takes further slots as it goes.
        let has_one_slot = self.handle.has_other_members() || !self.caller.database.is_sharded();
        if self.restart == Restart::ByRelay && has_one_slot && !self.has_effects {
            self.transaction().begin_undo(slot);
        }
    }

    /// See [`Transaction::is_undoable`].
    #[inline]
    pub(crate) fn is_undoable(&self) -> bool {
        matches!(&self.keyspace, Keyspace::Stored(transaction) if transaction.is_undoable())
    }

    /// Whether the result will be discarded.
    #[inline]
    pub(crate) fn is_stopped(&self) -> bool {
        self.restarts_on.is_some()
            || matches!(&self.keyspace, Keyspace::Copied(copies) if copies.workspace.is_stopped())
    }

    /// Ends the transaction, and returns what its reply waits for.
    pub(crate) fn finish(self) -> Waits {
        if let Keyspace::Stored(transaction) = self.keyspace { transaction.finish() } else { Waits::new() }
    }
}
