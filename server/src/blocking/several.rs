//! A blocking pop from keys of several slots, as the workers of job queues send it.
//!
//! It looks for the first key that has elements, and pops from that key alone. A transaction over all keys would make the
//! workers wait for each other.

use carousel_commands::{awaited_keys, must_wait};
use carousel_protocol::Database;
use carousel_relay::{Fate, Options, Reach, Traits};
use carousel_runtime::current;
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::check_divisible;

use super::client::{Answer, Unserved};
use super::offers::RemoteWait;
use super::relayed::{Attempts, RETRY_PAUSE};
use crate::connection::input::Input;
use crate::connection::outbox::Outbox;
use crate::connection::serve::Connection;
use crate::execute::{Failure, error_reply};

impl Connection {
    /// Pops, and waits in between. `remote` gets the places that the client still has.
    pub(super) async fn pop_from_several(
        &self,
        command: &OwnedCommand,
        until_ns: Option<u64>,
        remote: &mut Option<RemoteWait>,
        input: &mut Input,
    ) -> Result<Attempts, Unserved> {
        let answered = |reply| Ok(Attempts::Answered(Answer::committed(reply)));
        check_divisible(command).map_err(Failure::error)?;
        self.until(input, Outbox::is_executed).await;
        let argv = command.argv();
        let keys: Vec<_> = awaited_keys(command.spec, argv).map(|index| argv.get(index)).collect();
        if let Some(reply) = self.pop_first_filled(command, &keys, input).await? {
            return answered(reply);
        }
        while self.router.is_open(command.database) {
            let wait = remote.get_or_insert_with(|| RemoteWait::new(&self.router, command));
            let slot = match self.block_until(command, wait.offer(), until_ns, input).await? {
                Err(text) => return answered(error_reply(&text)),
                Ok(slot) => slot,
            };
            // The client is first in its other queues too, and their jobs should not wait for this pop.
            let pop = wait.keep_only(slot);
            // The offer of an earlier key may still be on its way.
            let offered = keys.iter().rposition(|key| command.database.slot_of(key) == slot).unwrap_or(0);
            if let Some(reply) = self.pop_first_filled(command, &keys[..offered], input).await? {
                return answered(reply);
            }
            if let Some(reply) = self.try_pop(&pop, wait.waiter(), input).await? {
                // The primary has removed the waiter, unless it has refused the command.
                remote.take_if(|_| !reply.starts_with(b"-"));
                return answered(reply);
            }
            self.check_deadline(until_ns)?;
        }
        Ok(Attempts::ModeChanged)
    }

    /// Tries those of the keys that exist, in their order.
    async fn pop_first_filled(
        &self,
        command: &OwnedCommand,
        mut keys: &[&[u8]],
        input: &mut Input,
    ) -> Result<Option<Vec<u8>>, Failure> {
        loop {
            let index = match self.first_filled(command.database, keys).await {
                Ok(Some(index)) => index,
                Ok(None) => return Ok(None),
                Err(error) => return Ok(self.router.is_open(command.database).then_some(error)),
            };
            let pop = command.waiting_on(|key| key == keys[index]);
            if let Some(reply) = self.try_pop(&pop, None, input).await? {
                return Ok(Some(reply));
            }
            keys = &keys[index + 1..];
        }
    }

    /// The index of the first key that exists, or an error reply. The probes run at the same time, so the keys before a find are
    /// probed again: one of them may have been filled just before it.
    async fn first_filled(&self, database: Database, keys: &[&[u8]]) -> Result<Option<usize>, Vec<u8>> {
        let mut first = None;
        while let earlier @ [_, ..] = &keys[..first.unwrap_or(keys.len())] {
            let probes = earlier.iter().map(|key| OwnedCommand::command(database, &[b"EXISTS", key]));
            let replies = self.router.execute_all(probes).await;
            match replies.into_iter().enumerate().find(|(_, reply)| reply != b":0\r\n") {
                Some((_, reply)) if reply.starts_with(b"-") => return Err(reply),
                Some((index, _)) => first = Some(index),
                None => break,
            }
        }
        Ok(first)
    }

    /// Relays a pop on one slot. `None` if another client was faster. After an offer, an outage does not end the wait either.
    async fn try_pop(
        &self,
        pop: &OwnedCommand,
        waiter: Option<u64>,
        input: &mut Input,
    ) -> Result<Option<Vec<u8>>, Failure> {
        if self.has_gone() {
            return Err(Failure::Stopped);
        }
        if !self.router.is_open(pop.database) {
            return Ok(None);
        }
        let traits = Traits { needs_client: true, is_sent_once: waiter.is_some(), ..Traits::of(pop.spec) };
        let options = Options { is_part: true, waiter, ..Options::default() };
        let id = self.relay((Reach::Slot(pop.slots()[0]), traits), (pop.spec, pop.argv()), Some(options));
        let (reply, fate) = self.relayed_reply(id, input).await;
        if fate == Fate::NotExecuted && traits.is_sent_once {
            current::sleep(RETRY_PAUSE).await;
            return Ok(None);
        }
        Ok((!must_wait(pop.spec, &reply, self.session.version)).then_some(reply))
    }
}
