//! Queries inside transactions and scripts. An unsharded database is one slot, so its shard answers them alone, and they see the
//! transaction's earlier writes.

use std::rc::Rc;

use carousel_protocol::Database;
use carousel_search::Reservation;
use carousel_shard::Refusal;
use carousel_shard::command::CommandRef;
use carousel_shard::command::{Caller, OwnedCommand};

use super::query_in_transaction;
use crate::execute::context::{Context, Keyspace};
use crate::execute::error_reply;
use crate::execute::script::Program;
use crate::execute::transaction::Transaction;
use crate::execute::transaction::footprint::Footprint;
use crate::plan::NOT_UNSHARDED;
use crate::worker::ShardHandle;
use crate::worker::indexing::HeldSlot;

/// The error for a query that was queued before its database became sharded.
const ON_COPIES: &str =
    "ERR A transaction or script over several databases cannot search. Nothing was changed";

/// Whether a command of a transaction will probably use indexes. They belong to the thread of their shard.
#[inline]
pub(crate) fn may_search(handle: &ShardHandle, CommandRef { spec, argv, database }: CommandRef<'_>) -> bool {
    spec.is_query()
        || spec.is_script()
            && database.lasting_home().is_some()
            && !handle.node.search.catalog.load().definitions().is_empty()
            && Program::find(handle, spec, argv).is_ok_and(|program| program.may_search(argv))
}

/// As [`Transaction::begin`], on this thread's shard of a node with other members, and with the indexes of a database.
pub(crate) async fn begin_with_indexes(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    mut footprint: Footprint,
    database: Database,
) -> Result<(Transaction, Reservation), Refusal> {
    loop {
        let reservation = handle.reserve_indexes(database).await;
        let now = handle.now();
        match Transaction::try_begin(handle, caller, now, &mut footprint) {
            Err(refusal)
                if refusal.waits() && footprint.until_ns.is_none_or(|until_ns| now.mono_ns < until_ns) => {}
            begun => return Ok((begun?, reservation)),
        }
        // The transaction may be waiting for the indexes to catch up.
        drop(reservation);
        handle.woken().await;
    }
}

impl Context {
    /// The reply to a [query](super::is_query). A transaction on stored keys must have the slot of the command's database.
    pub(crate) async fn query(&mut self, command: OwnedCommand, is_in_script: bool) -> Vec<u8> {
        let Some(slot) = command.database.lasting_home() else { return error_reply(NOT_UNSHARDED) };
        if let Keyspace::Copied(copies) = &mut self.keyspace {
            copies.workspace.refuse(ON_COPIES);
            return error_reply(ON_COPIES);
        }
        let handle = self.handle.clone();
        let caller = self.caller;
        let transaction = self.transaction();
        let held = HeldSlot { slot, now_ms: transaction.now.unix_ms, is_in_script };
        // The indexes belong to the shard's own thread.
        let shard = handle.owner(slot);
        transaction.act(shard, |core| core.transactions().see_whole_slot());
        if shard != handle.id {
            transaction.let_go_of_shard();
        }
        let query = handle.run_on(shard, move |handle| query_in_transaction(handle, caller, command, held));
        transaction.wait_for(query).await.unwrap_or_else(|_| error_reply("ERR the node is shutting down"))
    }
}
