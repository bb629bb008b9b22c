//! A blocking pop from keys of several slots, as the workers of job queues send it.
//!
//! It looks for the first key that has elements, and pops from that key alone. A transaction over all keys would make the
//! workers wait for each other.

use carousel_commands::awaited_keys;
use carousel_protocol::SlotId;
use carousel_relay::{Description, Fate, Reach, Traits};
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::check_divisible;

use super::attempts::Outcome;
use super::client::{Blocking, Stepped};
use crate::connection::pipeline::Outbox;
use crate::execute::Failure;
use crate::relay::RelayedReply;

impl Blocking<'_, '_> {
    /// Pops from the first key that has elements. After an offer, it looks no further than the keys of that slot.
    pub(super) async fn probe(&mut self, offered: Option<SlotId>) -> Result<Stepped, Failure> {
        let command = self.command;
        let argv = self.command.argv();
        check_divisible(command).map_err(Failure::error)?;
        self.client.until(Outbox::flush_and_is_executed).await;
        // The client is first in its other queues too, and their jobs should not wait for this pop.
        self.places.keep_only(offered);
        let is_offered = |key: &[u8]| Some(command.database.slot_of(key)) == offered;
        let keys: Vec<_> = awaited_keys(command.spec, argv).map(|index| argv.get(index)).collect();
        // The offer of an earlier key may still be on its way.
        let mut keys = &keys[..keys.iter().rposition(|key| is_offered(key)).unwrap_or(keys.len())];
        while let Some(index) = match self.first_filled(keys).await {
            Ok(index) => index,
            Err(_) if !self.client.requester.router.is_open(command.database) => None,
            Err(error) => return Ok(self.judge(error)),
        } {
            match self.pop(&command.waiting_on(|key| key == keys[index]), false).await? {
                Stepped::Unanswered(_) => keys = &keys[index + 1..],
                answered => return Ok(answered),
            }
        }
        match offered {
            Some(_) => self.pop(&command.waiting_on(is_offered), true).await,
            None => Ok(Stepped::Unanswered(Outcome::Nothing)),
        }
    }

    /// The index of the first key that exists, or an error reply. The probes run at the same time, so the keys before a find are
    /// probed again: one of them may have been filled just before it.
    async fn first_filled(&self, keys: &[&[u8]]) -> Result<Option<usize>, Vec<u8>> {
        let mut first = None;
        while let earlier @ [_, ..] = &keys[..first.unwrap_or(keys.len())] {
            let probes =
                earlier.iter().map(|key| OwnedCommand::command(self.command.database, &[b"EXISTS", key]));
            let replies = self.client.requester.router.execute_all(probes).await;
            match replies.into_iter().enumerate().find(|(_, reply)| reply != b":0\r\n") {
                Some((_, reply)) if reply.starts_with(b"-") => return Err(reply),
                Some((index, _)) => first = Some(index),
                None => break,
            }
        }
        Ok(first)
    }

    /// Relays a pop on one slot. After an offer, an outage does not end the wait.
    async fn pop(&mut self, pop: &OwnedCommand, has_offer: bool) -> Result<Stepped, Failure> {
        if !self.client.requester.router.is_open(pop.database) {
            return Ok(Stepped::Unanswered(Outcome::Nothing));
        }
        let traits = Traits { is_sent_once: has_offer, ..Traits::of(pop.spec) };
        let id = self.send(pop, Description { reach: Reach::Slot(pop.slots()[0]), traits }, false)?;
        match self.client.relayed_reply(id).await {
            RelayedReply { fate: Fate::NotExecuted, .. } if has_offer => {
                Ok(Stepped::Unanswered(Outcome::Refused))
            }
            RelayedReply { reply, .. } => {
                self.places.note_reply(pop, &reply, self.client.requester.session.version);
                Ok(self.judge(reply))
            }
        }
    }
}
