//! Blocking commands. A client never waits *inside* a pop: it waits until a primary says that a key is ready, and then
//! tries its command again. So it takes exactly one element from keys of any nodes, and a failover loses no request.

use std::collections::BTreeMap;
use std::rc::Rc;

use carousel_commands::{awaited_keys, is_move, is_stream_read, must_wait, with_keys_at};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, Flags};
use carousel_protocol::resp::Version;
use carousel_runtime::current;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::distributed::{Action, Answer, check_divisible};
use futures::stream::{FuturesUnordered, StreamExt as _};

use super::message::{Call, Command};
use super::transaction::{IsGone, reply_of_outcome};
use super::{PAUSE_MAX, Proxy, given_up, outcome_unknown};
use crate::dispatch::reply_of;

fn like(command: &OwnedCommand, args: &[&[u8]]) -> OwnedCommand {
    OwnedCommand::command(command.database, args).counting_as_use(command.counts_as_use)
}

/// The indices of the keys that a command waits on, and the same by slot.
fn awaited_by_slot(command: &OwnedCommand) -> (Vec<usize>, BTreeMap<SlotId, Vec<usize>>) {
    let (argv, mut by_slot) = (command.argv(), BTreeMap::<_, Vec<_>>::new());
    let awaited: Vec<_> = awaited_keys(command.spec, argv).collect();
    awaited.iter().for_each(|index| {
        by_slot.entry(command.database.slot_of(argv.get(*index))).or_default().push(*index)
    });
    (awaited, by_slot)
}

/// For each slot that a command waits on, a command that waits only there.
fn parts(command: &OwnedCommand) -> Vec<(SlotId, OwnedCommand)> {
    let (argv, (awaited, by_slot)) = (command.argv(), awaited_by_slot(command));
    let part = |own: &[usize]| match is_move(command.spec) {
        true => like(command, &[b"BLPOP", argv.get(1), b"0"]),
        false => {
            let args = with_keys_at(command.spec, argv, &awaited, own);
            like(command, &args.iter().map(Vec::as_slice).collect::<Vec<_>>())
        }
    };
    by_slot.iter().map(|(slot, own)| (*slot, part(own))).collect()
}

impl Proxy {
    /// The command for the attempts after the first. In an `XREAD`, `$` then stands for the last id as of now.
    ///
    /// # Errors
    /// The text of the error reply.
    pub(crate) async fn for_later_attempts(&self, command: &OwnedCommand) -> Result<OwnedCommand, String> {
        let argv = command.argv();
        if command.spec.id != CommandId::XRead || !argv.iter().any(|arg| matches!(arg, b"$" | b"+")) {
            return Ok(command.clone());
        }
        check_divisible(command)?;
        let answers = self
            .ask_slots(parts(command).into_iter().map(|(slot, part)| (slot, Action::FixIds(part))))
            .await?;
        let ((keys, by_slot), mut args) = (awaited_by_slot(command), argv.iter().collect::<Vec<_>>());
        for (slot, answer) in &answers {
            let Answer::Replies(fixed) = answer else { continue };
            // The ids are the last arguments, in the order of the keys.
            let own = by_slot[slot].iter().rev();
            own.zip(fixed.iter().rev()).for_each(|(index, id)| args[index + keys.len()] = id);
        }
        Ok(like(command, &args))
    }

    /// Executes a blocking command without waiting. `None` if it has found nothing.
    pub(crate) async fn try_blocking(
        self: &Rc<Self>,
        caller: Caller,
        command: &OwnedCommand,
        is_gone: IsGone,
    ) -> Option<Vec<u8>> {
        let (spec, argv) = (command.spec, command.argv());
        if !is_stream_read(spec) && command.slots().windows(2).any(|pair| pair[0] != pair[1]) {
            // Idle workers poll empty queues. A read tells that without holding any key.
            let keys = awaited_keys(spec, argv).map(|index| argv.get(index));
            let exists = like(command, &std::iter::once(&b"EXISTS"[..]).chain(keys).collect::<Vec<_>>());
            match self.execute_one(caller, exists).await {
                reply if reply == b":0\r\n" => return None,
                reply if reply.starts_with(b"-") => return Some(reply),
                _ => {}
            }
        }
        let outcome = self.execute_while_wanted(caller, vec![command.clone()], None, Some(is_gone)).await;
        Some(reply_of_outcome(outcome, caller.version))
            .filter(|reply| !must_wait(spec, reply, caller.version))
    }

    /// Completes when a key of the command may be ready. It outlasts moves and failovers.
    pub(crate) async fn until_ready(self: Rc<Self>, command: OwnedCommand) {
        let wait = async |(slot, part): (SlotId, OwnedCommand)| {
            let call = || Call::Await { command: Command(part.clone(), Version::Resp2), timeout_ms: None };
            while !matches!(
                self.call_primary(slot, call()).await,
                Ok(Answer::Replies(_) | Answer::Refused(_))
            ) {
                current::sleep(PAUSE_MAX).await;
            }
        };
        parts(&command).into_iter().map(&wait).collect::<FuturesUnordered<_>>().next().await;
    }

    /// The reply to a `CO.LOCK` or `CO.WATCH` with `BLOCK`. These wait at their primary, and may always be repeated.
    pub(crate) async fn coordination_reply(
        self: Rc<Self>,
        command: OwnedCommand,
        version: Version,
        timeout_ms: Option<u64>,
    ) -> Vec<u8> {
        let (slot, since_ns) = (command.database.slot_of(command.argv().get(1)), self.handle.now().mono_ns);
        let (mut retries, mut may_have_run) = (self.retries(), false);
        let text = loop {
            let sent_ns = self.handle.now().mono_ns;
            let timeout_ms = timeout_ms.map(|ms| ms.saturating_sub((sent_ns - since_ns) / 1_000_000));
            match self
                .call_primary(slot, Call::Await { command: Command(command.clone(), version), timeout_ms })
                .await
            {
                Ok(Answer::Replies(mut replies)) if replies.len() == 1 => return replies.remove(0).0,
                Ok(Answer::Refused(text)) => break text,
                Ok(_) => break outcome_unknown(slot),
                Err(lost) => {
                    may_have_run |= lost.is_uncertain && command.spec.flags.contains(Flags::WRITE);
                    // The time that it has blocked for does not count.
                    retries.timeout_ns += self.handle.now().mono_ns - sent_ns;
                    if !retries.pause().await {
                        break if may_have_run {
                            outcome_unknown(slot)
                        } else {
                            given_up(slot, &lost.reason)
                        };
                    }
                }
            }
        };
        reply_of(version, |out| out.error(&text))
    }
}
