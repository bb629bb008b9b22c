//! A connection's state between `WATCH`, `MULTI` and `EXEC`.

use std::collections::HashSet;
use std::rc::Rc;

use carousel_cluster::config::DatabaseModes;
use carousel_commands::data::exec::database_of;
use carousel_commands::{DirtyFlag, KeyPlace};
use carousel_node::clients::session::Session;
use carousel_node::limits;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_protocol::{Database, SlotId};
use carousel_shard::Refusal;
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::Check;

use crate::connection::requester::Requester;
use crate::execute::transaction::exec::{Watches, aborted_because};
use crate::plan::Limits;
use crate::relay::transaction::across::RelayedWatch;
use crate::worker::ShardHandle;

/// Approximate overhead of a watched key. The connection and the shard each pay it.
const WATCHED_KEY_BYTES: usize = 96;

/// A connection's transaction, from the first WATCH to EXEC.
#[derive(Default)]
pub(in crate::connection) struct Multi {
    queue: Option<Queue>,
    watches: HashSet<KeyPlace>,
    /// Their memory, here and on their shards.
    watched_bytes: usize,
    dirty: DirtyFlag,
    /// For a client that relays, the watch at the keys' primaries.
    pub(super) relayed: Option<RelayedWatch>,
}

#[derive(Default)]
struct Queue {
    commands: Vec<OwnedCommand>,
    /// Their memory.
    bytes: usize,
    /// A command was refused, so EXEC will be too.
    is_broken: bool,
    /// The database of the last queued `SELECT`.
    selected: Option<Database>,
}

/// What EXEC finds.
pub(super) enum Queued {
    /// No MULTI came before.
    Nothing,
    /// A command was refused.
    Broken,
    /// These are to be executed.
    Commands(Vec<OwnedCommand>),
}

impl Multi {
    /// Whether commands are queued instead of executed.
    #[inline]
    pub(in crate::connection) fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    /// How many commands are queued, and how many bytes they take; `None` without MULTI.
    pub(super) fn queued(&self) -> Option<(usize, usize)> {
        self.queue.as_ref().map(|queue| (queue.commands.len(), queue.bytes))
    }

    /// The queued commands.
    pub(in crate::connection) fn commands(&self) -> &[OwnedCommand] {
        self.queue.as_ref().map_or(&[], |queue| &queue.commands)
    }

    /// What the session's next command is checked against. `EXEC` checks it again, because a queued `SELECT` may fail.
    #[inline]
    pub(in crate::connection) fn limits<'a>(&self, session: &'a Session) -> Option<Limits<'a>> {
        let account = session.login.limits.as_deref()?;
        Some(Limits { account, database: self.database(session) })
    }

    /// Whether EXEC would write.
    pub(in crate::connection) fn writes(&self) -> bool {
        self.commands().iter().any(|command| command.spec.may_write())
    }

    /// `MULTI`. Returns false if a transaction is already open.
    pub(super) fn open(&mut self) -> bool {
        if self.queue.is_some() {
            return false;
        }
        self.queue = Some(Queue::default());
        true
    }

    /// A command was refused: EXEC will not execute the others either.
    #[inline]
    pub(in crate::connection) fn refuse(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.is_broken = true;
        }
    }

    /// The database of the next queued command, if no queued `SELECT` fails.
    pub(in crate::connection) fn database(&self, session: &Session) -> Database {
        self.queue.as_ref().and_then(|queue| queue.selected).unwrap_or(session.database)
    }

    /// Queues a command.
    ///
    /// # Errors
    /// The text of an error. `EXEC` will then fail.
    pub(super) fn push(
        &mut self,
        spec: &'static CommandSpec,
        database: Database,
        argv: Argv<'_>,
    ) -> Result<(), &'static str> {
        let queue = self.queue.as_mut().expect("only an open transaction queues");
        let command = OwnedCommand::of(spec, database, argv);
        queue.bytes += command.memory_bytes();
        if queue.bytes > limits::TRANSACTION_BYTES_MAX {
            queue.is_broken = true;
            queue.commands.clear();
            return Err(
                "ERR the commands of this transaction are too long together: nothing of it will be executed",
            );
        }
        if spec.id == CommandId::Select
            && let Ok(selected) = database_of(argv.get(1), Database::COUNT_MAX)
        {
            queue.selected = Some(selected);
        }
        if !queue.is_broken {
            queue.commands.push(command);
        }
        Ok(())
    }

    /// EXEC: takes what is queued.
    pub(super) fn take(&mut self) -> Queued {
        match self.queue.take() {
            None => Queued::Nothing,
            Some(queue) if queue.is_broken => Queued::Broken,
            Some(queue) => Queued::Commands(queue.commands),
        }
    }

    /// Drops the queued commands, and stops watching keys.
    pub(in crate::connection) fn discard(&mut self, requester: &Requester) {
        self.queue = None;
        self.unwatch(&requester.handle);
        requester.session.client.set_queued(None);
    }

    /// What a client hears of the final refusal of a command that has not begun. A refused `EXEC` discards its transaction.
    #[cold]
    pub(in crate::connection) fn abort_if_exec(
        &mut self,
        requester: &Requester,
        spec: &CommandSpec,
        refusal: Refusal,
    ) -> Refusal {
        if spec.id != CommandId::Exec {
            return refusal;
        }
        self.discard(requester);
        Refusal::Answer(aborted_because(&refusal.into_text()))
    }

    /// Whether nothing ties the connection to its thread.
    pub(in crate::connection) fn is_idle(&self) -> bool {
        !self.is_open() && self.watches.is_empty() && self.relayed.is_none() && !self.dirty.is_set()
    }

    /// Adds the keys of a `WATCH`. Returns those that are new, and the dirty flag that a change will set.
    ///
    /// # Errors
    /// The text of an error, if the watched keys would take too much memory.
    pub(super) fn watch(
        &mut self,
        database: Database,
        argv: Argv<'_>,
    ) -> Result<(Vec<KeyPlace>, DirtyFlag), &'static str> {
        let bytes = |key: &[u8]| 2 * (key.len() + WATCHED_KEY_BYTES);
        let all_bytes: usize = argv.skip(1).iter().map(bytes).sum();
        if self.watched_bytes + all_bytes > limits::TRANSACTION_BYTES_MAX {
            return Err("ERR the keys that this client watches are too long together: UNWATCH first");
        }
        let mut new: Vec<KeyPlace> = Vec::new();
        for key in argv.iter().skip(1) {
            let watched: KeyPlace = (database.slot_of(key), database, key.into());
            if self.watches.insert(watched.clone()) {
                self.watched_bytes += bytes(key);
                new.push(watched);
            }
        }
        Ok((new, self.dirty.clone()))
    }

    /// Gives the watches the present layouts of their databases. Returns false if a watched key is in another slot now.
    pub(super) fn reroute_watches(&mut self, modes: &DatabaseModes) -> bool {
        if self.watches.iter().all(|(_, database, _)| modes.route(*database) == *database) {
            return true;
        }
        let has_moved = |(slot, database, key): &KeyPlace| modes.route(*database).slot_of(key) != *slot;
        if self.relayed.is_none() || self.watches.iter().any(has_moved) {
            return false;
        }
        let reroute = |(slot, database, key)| (slot, modes.route(database), key);
        self.watches = self.watches.drain().map(reroute).collect();
        true
    }

    /// The keys that are watched.
    pub(in crate::connection) fn watches(&self) -> &HashSet<KeyPlace> {
        &self.watches
    }

    /// The memory of the watched keys, here and on their shards.
    pub(super) fn watched_bytes(&self) -> usize {
        self.watched_bytes
    }

    /// The watched keys and their flag.
    pub(in crate::connection) fn watched(&self) -> Watches<'_> {
        (&self.watches, &self.dirty)
    }

    /// Set once a watched key has changed.
    pub(in crate::connection) fn dirty_flag(&self) -> &DirtyFlag {
        &self.dirty
    }

    /// The slots of the keys that are watched at their primaries.
    pub(super) fn relayed_slots(&self) -> Vec<SlotId> {
        self.watches.iter().filter(|_| self.relayed.is_some()).map(|(slot, ..)| *slot).collect()
    }

    /// As [`Self::unwatch`], for an `EXEC` that is relayed. Returns its conditions, and the watch to end after it.
    pub(super) fn hand_over_watch(&mut self) -> (Vec<Check>, Option<RelayedWatch>) {
        let Some(watch) = self.relayed.take() else { return Default::default() };
        (watch.checks(&std::mem::take(self).watches), Some(watch))
    }

    /// UNWATCH, and the end of a transaction or of the connection.
    pub(in crate::connection) fn unwatch(&mut self, handle: &Rc<ShardHandle>) {
        if self.watches.is_empty() {
            return;
        }
        self.watched_bytes = 0;
        let dirty = std::mem::take(&mut self.dirty);
        if let Some(relayed) = self.relayed.take() {
            self.watches.clear();
            return relayed.end();
        }
        for place in std::mem::take(&mut self.watches) {
            let dirty = dirty.clone();
            handle.visit(handle.owner(place.0), move |core| {
                core.effects.change_interest(|interest| interest.unwatch(&place, &dirty))
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::command_table::lookup;
    use carousel_protocol::resp::ArgRange;

    use super::*;

    #[test]
    fn short_commands_count_with_all_the_memory_that_they_take() {
        const COUNT: usize = 1000;
        let mut multi = Multi::default();
        assert!(multi.open());
        let args = [ArgRange { start: 0, end: 4 }];
        for _ in 0..COUNT {
            multi.push(lookup(b"PING").unwrap(), Database::MAIN, Argv::new(b"PING", &args)).unwrap();
        }
        let queue = multi.queue.as_ref().unwrap();
        let taken = queue.commands.capacity() * size_of::<OwnedCommand>() + COUNT * "*1|$4|PING|".len();
        assert!(queue.bytes >= taken, "{} of {taken} bytes are counted", queue.bytes);
    }
}
