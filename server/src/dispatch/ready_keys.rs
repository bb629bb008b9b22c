//! Clients that wait for what a transaction over several shards brings.
//!
//! One that waits for several keys gets the first of them that it has named, as in Redis, and not that of the shard which is
//! quickest; and what one waits to move to another key is there before anybody else can take it. So the transaction itself executes
//! the commands of those who wait, while the slots are still its own: in the order in which its commands have filled the keys and,
//! for each key, in that in which the clients came. What they take is a part of it, and they hear of it when it is written.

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

/// What a transaction has changed that clients wait for.
#[derive(Default)]
pub(crate) struct ReadyKeys {
    /// Shards where clients may wait for it that wait on other shards too.
    pub(crate) shards: BTreeSet<ShardId>,
    /// The keys that its commands fill, by which does so first.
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

/// A client that is to hear of what it got.
pub(crate) struct Served {
    /// A shard that it waits on.
    shard: ShardId,
    connection: u64,
    reply: Vec<u8>,
}

impl Served {
    /// Gives it its reply, or the error of the transaction that it rests on.
    pub(crate) fn answer(self, handle: &Rc<ShardHandle>, outcome: &Released) {
        let Self { shard, connection, reply } = self;
        let reply = outcome.clone().err().unwrap_or(reply);
        handle.post(shard, move |handle| handle.answer_waiting(connection, reply));
    }
}

impl Coordinator {
    /// Serves those who wait for what the transaction has changed, if some of them need several shards. Others are served by the
    /// shards when they have their slots back.
    pub(crate) async fn serve_waiting(&mut self) -> Result<Vec<Served>, Stopped> {
        let mut served = Vec::new();
        if self.ready.shards.is_empty() {
            return Ok(served);
        }
        let (caller_version, unix_ms) = (self.caller.version, self.unix_ms);
        // What they take is not taken by the one whose transaction it is.
        self.caller.client = 0;
        // Those of the keys that clients may get something of by now.
        let mut open = BTreeSet::new();
        loop {
            let mut places: Vec<KeyPlace> = Vec::new();
            for shard in self.ready.shards.clone() {
                places.extend(self.act(shard, |_, core| core.take_filled()).await?);
            }
            if places.is_empty() {
                break;
            }
            places.sort_by_key(|place| self.ready.named.get(place).copied().unwrap_or(usize::MAX));
            open.extend(places.iter().cloned());
            for place in places {
                let shard = self.handle.owner(place.0);
                loop {
                    let of = place.clone();
                    let claim = move |handle: &Rc<ShardHandle>, core: &mut Shard| {
                        core.claim_filled(handle.now_at(unix_ms), &of)
                    };
                    let Some(waiter) = self.act(shard, claim).await? else { break };
                    let command = waiter.whole.as_deref().unwrap_or(&waiter.request);
                    // It has found nothing in the others, and they are not the transaction's.
                    let database = command.database;
                    let is_open = |key: &[u8]| open.contains(&(key_slot(key), database, key.into()));
                    let command = command.waiting_on(is_open);
                    self.caller.version = waiter.version;
                    let reply = self.execute(&command).await?;
                    self.ready.note_keys_of(&command);
                    // What was moved is there for those who come next.
                    open.extend(places_of(&command, |spec, argv| spec.key_indices(argv).collect()));
                    served.push(Served { shard, connection: waiter.connection, reply });
                }
            }
        }
        self.caller.version = caller_version;
        Ok(served)
    }
}
