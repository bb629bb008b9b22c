//! Executes a proxy's script or `EXEC` whose keys are in one slot, on that slot's thread.

use std::rc::Rc;

use carousel_protocol::SlotId;
use carousel_shard::Refusal;
use carousel_shard::command::{Caller, OwnedCommand, Scope};
use carousel_shard::distributed::{Check, REPLY_TOO_LONG};
use carousel_shard::receipts::Ticket;

use crate::dispatch::exec::{EXEC_REPLIES_TOO_LONG, exceeds_exec_replies};
use crate::dispatch::plan::{Target, is_script, may_write};
use crate::dispatch::script::{Program, Restart, execute_within};
use crate::dispatch::{Footprint, Transaction, reply_of};
use crate::worker::{ShardHandle, Waits};

/// Tells a proxy that a script needs more than the slot of its declared keys. Nothing has been changed.
pub(super) const NEEDS_OTHER_SLOTS: &str = "ERR the script needs other slots";

/// Executes data commands and scripts as one transaction. Returns their replies, or `None` if a watched key has changed, and what
/// the result waits for.
///
/// # Errors
/// Nothing was changed. The refusal may be [`NEEDS_OTHER_SLOTS`].
pub(super) async fn execute(
    handle: &Rc<ShardHandle>,
    (caller, slot): (Caller, SlotId),
    commands: Vec<OwnedCommand>,
    (is_exec, watched): (bool, &[Check]),
    ticket: Option<Ticket>,
) -> Result<(Option<Vec<Vec<u8>>>, Waits), Refusal> {
    let mut footprint = Footprint::in_slot(handle, &commands, slot);
    let is_read_only = |command| Program::find(handle, command).is_ok_and(|program| program.is_read_only);
    if !is_exec && commands.iter().all(is_read_only) {
        footprint = footprint.read_only();
    }
    let mut transaction = Transaction::begin(handle, caller, footprint).await?;
    let admitted = transaction.act(handle.id, |core| {
        ticket.map_or(Ok(()), |ticket| core.admit_ticket(slot, ticket))?;
        commands
            .iter()
            .try_for_each(|command| core.admit_database(command.database, may_write(command.spec)))?;
        Ok(core.effects.pushed())
    });
    let effects_before = match admitted {
        Ok(effects) => effects,
        Err(refusal) => {
            drop(transaction.finish());
            return Err(refusal);
        }
    };
    if is_exec {
        transaction.begin_exec();
    }
    let now = transaction.now;
    let is_unchanged =
        transaction.act(handle.id, |core| watched.iter().all(|check| core.is_unchanged(now, check)));
    let error = |text: &str| reply_of(caller.version, |out| out.error(text));
    let (mut replies, mut reply_bytes, mut may_have_written) = (Vec::new(), 0, false);
    for command in commands.into_iter().filter(|_| is_unchanged) {
        let restart = Restart::ByProxy { may: !may_have_written };
        may_have_written |= may_write(command.spec);
        transaction.caller =
            Caller { database: command.database, counts_as_use: command.counts_as_use, ..caller };
        let mut reply = Vec::new();
        if is_script(command.spec) {
            let run = execute_within(transaction, command, Some(slot), restart).await;
            (transaction, reply) = (run.transaction, run.reply);
            if run.restarts_on.is_some() {
                drop(transaction.finish());
                return Err(Refusal::Answer(NEEDS_OTHER_SLOTS.into()));
            }
        } else if let Err(refusal) = transaction.execute(
            (command.spec, command.argv()),
            Target::One(handle.id, Scope::Slot, slot),
            &mut reply,
        ) {
            reply = error(&refusal.into_text());
        }
        if is_exec && reply_bytes + reply.len() > handle.output_bytes_max() {
            reply = error(REPLY_TOO_LONG);
        } else if exceeds_exec_replies(handle, reply_bytes) {
            reply = error(EXEC_REPLIES_TOO_LONG);
        }
        reply_bytes += reply.len();
        replies.push(reply);
    }
    if let Some(ticket) = ticket.filter(|_| is_unchanged) {
        transaction.act(handle.id, |core| {
            if core.effects.pushed() != effects_before {
                core.add_receipt_for(slot, ticket, &replies);
            }
        });
    }
    Ok((is_unchanged.then_some(replies), transaction.finish()))
}
