//! Client tracking: records the keys of each request before it executes. Invalidations go through the push queue.

use std::ops::ControlFlow;

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;

use super::blocking::Block;
use super::serve::{Connection, Pause};
use super::window::Ahead;
use super::work::Work;
use crate::Now;
use crate::dispatch::hooks::note_keys;

impl Connection {
    /// Executes one request of a client that has tracking on.
    pub(super) fn run_tracked(
        &mut self,
        now: Now,
        request: Ahead,
        spec: &CommandSpec,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        note_keys(&self.handle, &self.session, self.database, spec, argv);
        let flow = self.run(now, request, argv);
        let is_to_come = matches!(flow, ControlFlow::Break(Pause::Parked | Pause::Work(_)));
        if spec.id != CommandId::Client && !is_to_come {
            self.clear_caching_override();
        }
        flow
    }

    /// `CLIENT CACHING` applies only to the next command or transaction.
    pub(super) fn clear_caching_override(&mut self) {
        if !self.multi.is_open()
            && let Some(tracking) = &mut self.session.tracking
        {
            tracking.caching_override = false;
        }
    }

    /// Records the keys of a command that is about to execute between two batches. The earlier replies have been sent.
    pub(super) fn note_work(&self, work: &Work) {
        if let Work::Locked(command)
        | Work::EachShard(command, _)
        | Work::Migrate(command)
        | Work::Proxied(command, _)
        | Work::Script(command, _, None)
        | Work::Block(Block { command, .. }) = work
        {
            note_keys(&self.handle, &self.session, command.database, command.spec, command.argv());
        }
    }
}
