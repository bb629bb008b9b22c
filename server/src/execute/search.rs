//! Queries inside transactions and scripts. An unsharded database is one slot, so its shard answers them alone, and they see the
//! transaction's earlier writes.

use carousel_shard::command::OwnedCommand;

use super::context::{Context, Keyspace};
use super::error_reply;
use crate::search::query_in_transaction;
use crate::worker::HeldSlot;

/// The error for a query that was queued before its database became sharded.
pub(crate) const NOT_UNSHARDED: &str = "ERR A transaction can search only an unsharded database";
const ON_COPIES: &str =
    "ERR A transaction or script over several databases cannot search. Nothing was changed";

impl Context {
    /// The reply to a [query](crate::search::is_query). A transaction on stored keys must have the slot of the command's database.
    pub(super) async fn query(&mut self, command: OwnedCommand, is_in_script: bool) -> Vec<u8> {
        let Some(slot) = command.database.home() else { return error_reply(NOT_UNSHARDED) };
        if let Keyspace::Copied(copies) = &mut self.keyspace {
            copies.workspace.refuse(ON_COPIES);
            return error_reply(ON_COPIES);
        }
        let (handle, caller) = (self.handle.clone(), self.caller);
        let transaction = self.transaction();
        let held = HeldSlot { slot, now_ms: transaction.now.unix_ms, is_in_script };
        // The indexes belong to the shard's own thread.
        let shard = handle.owner(slot);
        if shard != handle.id {
            transaction.let_go_of_shard();
        }
        let query = handle.run_on(shard, move |handle| query_in_transaction(handle, caller, command, held));
        transaction.wait_for(query).await.unwrap_or_else(|_| error_reply("ERR the node is shutting down"))
    }
}
