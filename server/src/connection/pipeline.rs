//! Pipelined runs: consecutive multi-shard commands of one kind, such as a pipeline of `MSET`.
//!
//! They are queued for a [multi-shard batch](crate::dispatch::multi_shard) together. One by one, each would need a
//! batch.

use std::ops::ControlFlow;

use carousel_protocol::command_table::Merge;
use carousel_protocol::resp::RequestParser;
use carousel_shard::command::OwnedCommand;

use super::serve::Connection;
use super::window::Window;
use crate::dispatch::execute_locked;
use crate::dispatch::multi_shard::{self, Entered};
use crate::dispatch::plan::is_permitted;

impl Connection {
    /// Appends the requests after number `n` of the window to the run, while they are the same command.
    pub(super) fn extend_run(
        &mut self,
        mut run: Vec<OwnedCommand>,
        window: &Window,
        n: usize,
        parser: &RequestParser,
        input: &[u8],
    ) -> Vec<OwnedCommand> {
        let (spec, mut bytes) = (run[0].spec, run[0].len_bytes());
        // Replies with values may be long, so a run could produce more than the client reads.
        if !self.is_plain || !multi_shard::is_batchable(spec) || spec.merge == Merge::PerKey {
            return run;
        }
        for n in n + 1..window.len() {
            let (request, argv) = window.get(parser, input, n);
            bytes += request.bytes();
            let is_alike = request.spec.is_some_and(|next| next.id == spec.id) && spec.arity_ok(argv.len());
            if !is_alike
                || !is_permitted(self.session.login.limits.as_deref(), spec, argv)
                || bytes > multi_shard::BYTES_MAX
            {
                break;
            }
            self.handle.metrics.command(spec.id.into());
            run.push(self.owned(spec, argv));
            self.done = request.end;
        }
        run
    }

    /// Executes commands in their order, and appends their replies. Breaks where the connection is to end.
    pub(super) async fn execute_run(&mut self, run: &[OwnedCommand]) -> ControlFlow<()> {
        let (handle, caller) = (self.handle.clone(), self.caller());
        let mut entered = Entered::new(&handle, &self.batches, caller, run);
        for (n, command) in run.iter().enumerate() {
            let done = match entered.next(command).await {
                Some(done) => done,
                None => {
                    let done = execute_locked(&handle, caller, command).await;
                    entered = Entered::new(&handle, &self.batches, caller, &run[n + 1..]);
                    done
                }
            };
            let reply = done.map(|(reply, spent_ns)| {
                self.took(command, spent_ns);
                reply
            });
            self.end_work(command.entry(), reply)?;
        }
        ControlFlow::Continue(())
    }
}
