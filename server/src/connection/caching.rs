//! Clients that keep copies of keys: what they ask for is noted before it is executed, and what has changed goes out with
//! their replies, or between them.

use std::ops::ControlFlow;

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;

use super::serve::{Connection, Pause};
use super::window::Ahead;
use super::work::Work;
use crate::Now;
use crate::dispatch::hooks::note_keys;

impl Connection {
    /// Executes one request of a client that keeps copies.
    pub(super) fn run_cached(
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
    pub(super) fn forget_said(&mut self) {
        if !self.multi.is_open()
            && let Some(tracking) = &mut self.session.tracking
        {
            tracking.caching_override = false;
        }
    }

    /// Notes the keys of a command that is about to be executed between two batches: the replies before it have left.
    pub(super) fn note_work(&self, work: &Work) {
        let commands = match work {
            Work::Commands(commands) => commands,
            Work::EachShard(command, _) | Work::Migrate(command) | Work::Script(command, _, None) => {
                std::slice::from_ref(command)
            }
            Work::Block(block) => std::slice::from_ref(&block.command),
            _ => return,
        };
        commands
            .iter()
            .for_each(|command| note_keys(&self.handle, &self.session, command.spec, command.argv()));
    }
}
