//! Clients that keep copies of keys: what they ask for is noted before it is executed, and what has changed goes out with
//! their replies, or between them.

use std::ops::ControlFlow;

use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::key_slot;
use carousel_protocol::resp::Argv;
use carousel_shard::command::OwnedCommand;

use super::serve::{Connection, Pause};
use super::window::Ahead;
use super::work::Work;
use crate::Now;
use crate::clients::session::Session;
use crate::worker::ShardHandle;

/// Notes the keys of a command that is about to be executed, where the client keeps copies.
pub(crate) fn note_keys(handle: &ShardHandle, session: &Session, spec: &CommandSpec, argv: Argv<'_>) {
    // The cursor of CLUSTERSCAN is no key.
    let Some(tracking) = session.tracking.as_ref().filter(|_| spec.id != CommandId::ClusterScan) else {
        return;
    };
    let is_read = spec.flags_for(argv).contains(Flags::READONLY);
    for index in spec.key_indices(argv) {
        let key = argv.get(index);
        let slot = key_slot(key);
        tracking.note_request(handle.owner(slot), slot, key, is_read);
    }
}

/// As [`note_keys`], for a command that was put aside.
pub(crate) fn note_keys_of(handle: &ShardHandle, session: &Session, command: &OwnedCommand) {
    if session.tracking.is_some() {
        command.with_argv(|argv| note_keys(handle, session, command.spec, argv));
    }
}

/// A command has been executed on all shards that it is about: if it flushed databases, all copies are void.
pub(crate) fn tell_flushed(handle: &ShardHandle, spec: &CommandSpec) {
    if matches!(spec.id, CommandId::FlushAll | CommandId::FlushDb | CommandId::SwapDb) {
        handle.node.tracking.invalidate_all();
    }
}

impl Connection {
    /// Executes one request of a client that keeps copies.
    pub(crate) fn run_cached(
        &mut self,
        now: Now,
        request: Ahead,
        spec: &CommandSpec,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        note_keys(&self.handle, &self.session, spec, argv);
        self.handle.core.borrow_mut().effects.set_author(self.session.id);
        let flow = self.run(now, request, argv);
        self.handle.core.borrow_mut().effects.set_author(0);
        let is_to_come = matches!(flow, ControlFlow::Break(Pause::Parked | Pause::Work(_)));
        if spec.id != CommandId::Client && !is_to_come {
            self.forget_said();
        }
        flow
    }

    /// What `CLIENT CACHING` said is about the next command, or the next transaction.
    pub(crate) fn forget_said(&mut self) {
        if !self.multi.is_open()
            && let Some(tracking) = &mut self.session.tracking
        {
            tracking.caching_override = false;
        }
    }

    /// Notes the keys of a command that is about to be executed between two batches: the replies before it have left.
    pub(crate) fn note_work(&self, work: &Work) {
        let commands = match work {
            Work::Commands(commands) => commands,
            Work::Look(command) | Work::Migrate(command) => std::slice::from_ref(command),
            Work::Block(block) => std::slice::from_ref(&block.command),
            _ => return,
        };
        commands.iter().for_each(|command| note_keys_of(&self.handle, &self.session, command));
    }
}
