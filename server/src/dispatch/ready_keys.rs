//! Serves blocked clients from inside a multi-shard transaction.
//!
//! As in Redis, a client that blocks on several keys gets the first ready key that it named, whichever shard is
//! fastest. A blocked move also completes before another client can take its element. So the transaction executes the
//! blocked commands itself, while it still holds its locks. It goes through the keys in the order in which they became
//! ready, and through each key's clients in the order in which they blocked. Their changes are part of the transaction,
//! and they get their replies when it commits.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use carousel_commands::{KeyPlace, filled_keys};
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::Argv;
use carousel_protocol::{ShardId, key_slot};
use carousel_shard::Shard;
use carousel_shard::command::OwnedCommand;

use super::coordinator::Coordinator;
use crate::worker::{Released, ShardHandle, Stopped};

/// The keys that a transaction may have made ready for blocked clients.
#[derive(Default)]
pub(crate) struct ReadyKeys {
    /// Shards that may have a blocked client whose command also needs other shards.
    pub(crate) shards: BTreeSet<ShardId>,
    /// The keys that its commands can make ready, each with its position in that order.
    named: BTreeMap<KeyPlace, usize>,
}

impl ReadyKeys {
    /// Notes the keys of the next command.
    pub(crate) fn note_keys_of(&mut self, command: &OwnedCommand) {
        for place in places_of(command, |spec, argv| filled_keys(spec, argv).collect()) {
            let next = self.named.len();
            self.named.entry(place).or_insert(next);
        }
    }
}

fn places_of(
    command: &OwnedCommand,
    keys: impl Fn(&'static CommandSpec, Argv<'_>) -> Vec<usize>,
) -> Vec<KeyPlace> {
    command.with_argv(|argv| {
        let keys = keys(command.spec, argv).into_iter().map(|index| argv.get(index));
        keys.map(|key| (key_slot(key), command.database, key.into())).collect()
    })
}

/// A blocked client that has been served and awaits its reply.
pub(crate) struct Served {
    /// One of the shards that it is blocked on.
    shard: ShardId,
    connection: u64,
    reply: Vec<u8>,
}

impl Served {
    /// Sends the reply, or the transaction's error if the commit failed.
    pub(crate) fn answer(self, handle: &Rc<ShardHandle>, outcome: &Released) {
        let Self { shard, connection, reply } = self;
        let reply = outcome.clone().err().unwrap_or(reply);
        handle.post(shard, move |handle| handle.answer_waiting(connection, reply));
    }
}

impl Coordinator {
    /// Serves the clients that are blocked on ready keys, if any of them needs several shards. Otherwise each shard
    /// serves its own clients after the unlock.
    pub(crate) async fn serve_waiting(&mut self) -> Result<Vec<Served>, Stopped> {
        let mut served = Vec::new();
        if self.ready.shards.is_empty() {
            return Ok(served);
        }
        let (caller_version, unix_ms) = (self.caller.version, self.unix_ms);
        // The blocked clients' changes must not count as the caller's.
        self.caller.client = 0;
        // The keys that have become ready so far.
        let mut ready = BTreeSet::new();
        loop {
            let mut places: Vec<KeyPlace> = Vec::new();
            for shard in self.ready.shards.clone() {
                places.extend(self.act(shard, |_, core| core.take_filled()).await?);
            }
            if places.is_empty() {
                break;
            }
            places.sort_by_key(|place| self.ready.named.get(place).copied().unwrap_or(usize::MAX));
            ready.extend(places.iter().cloned());
            for place in places {
                let shard = self.handle.owner(place.0);
                loop {
                    let of = place.clone();
                    let claim = move |handle: &Rc<ShardHandle>, core: &mut Shard| {
                        core.claim_filled(handle.now_at(unix_ms), &of)
                    };
                    let Some(waiter) = self.act(shard, claim).await? else { break };
                    let command = waiter.whole.as_deref().unwrap_or(&waiter.request);
                    // Drop its other keys: they were empty, and the transaction has not locked them.
                    let database = command.database;
                    let is_ready = |key: &[u8]| ready.contains(&(key_slot(key), database, key.into()));
                    let command = match command.spec.id.is_coordination() {
                        true => command.clone(),
                        false => command.waiting_on(is_ready),
                    };
                    self.caller.version = waiter.version;
                    let reply = self.execute(&command).await?;
                    self.ready.note_keys_of(&command);
                    // A moved element makes its destination ready for later clients.
                    ready.extend(places_of(&command, |spec, argv| spec.key_indices(argv).collect()));
                    served.push(Served { shard, connection: waiter.connection, reply });
                }
            }
        }
        self.caller.version = caller_version;
        Ok(served)
    }
}
