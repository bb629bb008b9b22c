//! A blocking pop from keys of several slots, as the workers of job queues send it.
//!
//! It looks for the first key that has elements, and pops from that key alone. A transaction over all keys would make the
//! workers wait for each other.

use carousel_commands::{awaited_keys, must_wait};
use carousel_relay::{Fate, Options, Reach, Traits};
use carousel_runtime::current;
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::check_divisible;

use super::blocking::RETRY_PAUSE;
use super::input::Input;
use super::outbox::Outbox;
use super::serve::Connection;
use crate::execute::{Failure, error_reply};
use crate::remote::RemoteWait;

impl Connection {
    /// `None` after the timeout, or once the database changes its mode. `remote` gets the places that the client still has.
    pub(super) async fn pop_from_several(
        &self,
        command: &OwnedCommand,
        until_ns: Option<u64>,
        remote: &mut Option<RemoteWait>,
        input: &mut Input,
    ) -> Result<Option<Vec<u8>>, Failure> {
        check_divisible(command).map_err(Failure::error)?;
        self.until(input, Outbox::is_executed).await;
        if let Some(reply) = self.pop_first_filled(command, input).await? {
            return Ok(Some(reply));
        }
        while self.proxy.is_open(command.database) {
            let wait = remote.get_or_insert_with(|| RemoteWait::new(&self.proxy, command));
            let slot = match self.block_until(command, wait.offer(), until_ns, input).await? {
                None => return Ok(None),
                Some(Err(text)) => return Ok(Some(error_reply(&text))),
                Some(Ok(slot)) => slot,
            };
            // The client is first in its other queues too, and their jobs should not wait for this pop.
            let pop = wait.keep_only(slot);
            if let Some(reply) = self.try_pop(&pop, wait.waiter(), input).await? {
                // The primary has removed the waiter, unless it has refused the command.
                remote.take_if(|_| !reply.starts_with(b"-"));
                return Ok(Some(reply));
            }
            if until_ns.is_some_and(|until_ns| self.handle.now().mono_ns >= until_ns) {
                break;
            }
        }
        Ok(None)
    }

    /// Tries the keys that exist, in the command's order.
    async fn pop_first_filled(
        &self,
        command: &OwnedCommand,
        input: &mut Input,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let argv = command.argv();
        let keys: Vec<_> = awaited_keys(command.spec, argv).map(|index| argv.get(index)).collect();
        let probes = keys.iter().map(|key| OwnedCommand::command(command.database, &[b"EXISTS", key]));
        for (key, found) in keys.iter().zip(self.proxy.execute_all(probes).await) {
            match &found[..] {
                b":0\r\n" => {}
                [b'-', ..] => return Ok(self.proxy.is_open(command.database).then_some(found)),
                _ => {
                    let pop = command.waiting_on(|other| other == *key);
                    if let Some(reply) = self.try_pop(&pop, None, input).await? {
                        return Ok(Some(reply));
                    }
                }
            }
        }
        Ok(None)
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
        if !self.proxy.is_open(pop.database) {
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
