//! `WATCH` and `EXEC` on the proxy port.
//!
//! The commands on keys are one transaction. The others run in their order after it has committed, so a subscriber that
//! gets a message finds the writes. A command on all keys cannot be part of it, and may only stand at either end.

use carousel_commands::{DirtyFlag, KeyPlace, data::exec::database_of, is_flush};
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::ReplyWriter;
use carousel_shard::Refusal;
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::Outcome;

use crate::connection::serve::Connection;
use crate::dispatch::exec::{aborted_because, denial_at_exec, execute_in_session};
use crate::dispatch::plan::{first_slot, route, route_unsharded};
use crate::dispatch::{each_shard, hooks, reply_of, script};
use crate::proxy::{Kind, RemoteWatch, kind_of, reply_of_outcome};

const BETWEEN_KEYS: &str = "on the proxy port, KEYS, SCAN, DBSIZE and RANDOMKEY must come before or after the commands on \
                            keys, and a flush after them";
const BATCH_IN_EXEC: &str = "ERR CO.EXEC over several slots is not allowed inside a transaction";

/// Where a queued command gets its reply.
enum Source {
    /// In the transaction.
    OnKeys,
    /// Afterwards.
    Later(Kind),
    Known(Vec<u8>),
}

impl Connection {
    pub(in crate::connection) async fn watch_proxied(
        &mut self,
        new: Vec<KeyPlace>,
        dirty: &DirtyFlag,
    ) -> Vec<u8> {
        let watch = self.multi.remote.get_or_insert_with(|| RemoteWatch::new(&self.proxy));
        let watched = watch.add(new).await.inspect_err(|_| dirty.set());
        reply_of(self.session.version, |out| match watched {
            Ok(()) => out.ok(),
            Err(text) => out.error(&text),
        })
    }

    /// Executes queued commands, and returns the reply of their `EXEC`.
    pub(in crate::connection) async fn exec_proxied(&mut self, mut commands: Vec<OwnedCommand>) -> Vec<u8> {
        let (handle, caller) = (self.handle.clone(), self.caller());
        let aborted = |text: &str| reply_of(caller.version, |out| out.error(&aborted_because(text)));
        let mut sources = self.sort_out(&mut commands);
        let is_on_keys = |source: &Source| matches!(source, Source::OnKeys);
        let (first, last) = (sources.iter().position(is_on_keys), sources.iter().rposition(is_on_keys));
        for index in 0..last.unwrap_or(0) {
            if matches!(sources[index], Source::Later(Kind::AllKeys)) {
                if Some(index) > first || is_flush(commands[index].spec) {
                    return aborted(BETWEEN_KEYS);
                }
                sources[index] =
                    Source::Known(self.proxy.execute_on_all(&commands[index], caller.version).await);
            }
        }
        let on_keys = commands.iter().zip(&sources).filter(|(_, source)| is_on_keys(source));
        let on_keys: Vec<_> = on_keys.map(|(command, _)| command.clone()).collect();
        on_keys
            .iter()
            .for_each(|one| hooks::note_keys(&handle, &self.session, one.database, one.spec, one.argv()));
        let watched =
            self.multi.remote.as_ref().map(|watch| watch.checks(self.multi.watches())).unwrap_or_default();
        let outcome = match self.multi.dirty_flag().is_set() {
            true => Outcome::Failed,
            false => self.proxy.execute_all(caller, on_keys, Some(watched)).await,
        };
        let mut replies = match outcome {
            Outcome::Executed(replies) => replies.into_iter(),
            Outcome::Refused(text) if Refusal::decode(&text).aborts_exec() => {
                return aborted(&text);
            }
            other => return reply_of_outcome(other, caller.version),
        };
        let mut out = Vec::new();
        ReplyWriter::new(&mut out, caller.version).array(commands.len());
        for (command, source) in commands.iter().zip(sources) {
            let reply = match source {
                Source::OnKeys => replies.next().expect("each command has a reply"),
                Source::Known(reply) => reply,
                Source::Later(kind) => {
                    if command.spec.id == CommandId::Info {
                        each_shard::publish_metrics(&handle).await;
                    }
                    self.proxied_reply(command, kind).await
                }
            };
            handle.metrics.command(command.entry());
            handle.metrics.command_answered(command.entry(), &reply);
            hooks::tell_monitors(&handle, &self.session, command.spec, command.argv(), handle.now());
            out.extend(reply);
        }
        handle.spread_settings();
        out
    }

    /// Decides where each command runs, and gives it the database that an earlier `SELECT` has chosen.
    fn sort_out(&mut self, commands: &mut [OwnedCommand]) -> Vec<Source> {
        let (handle, version, mut database) = (&self.handle, self.session.version, self.database);
        let error = |text: &str| Source::Known(reply_of(version, |out| out.error(text)));
        let source_of = |command: &mut OwnedCommand| {
            (command.database, command.counts_as_use) = (database, self.session.counts_as_use);
            let (spec, argv) = (command.spec, command.argv());
            if let Some(text) = denial_at_exec(handle, &self.session, command, handle.now()) {
                return error(&text);
            }
            let plan = route_unsharded(spec, argv, database, &self.view)
                .unwrap_or_else(|| route(spec, argv, first_slot(spec, argv), None, &self.view));
            match kind_of(plan, spec, argv, database) {
                Kind::Batch => error(BATCH_IN_EXEC),
                _ if spec.id == CommandId::Debug && spec.place_for(argv) != spec.place => {
                    error("ERR this DEBUG subcommand is not allowed inside a transaction on the proxy port")
                }
                Kind::Slot(_) | Kind::Atomic | Kind::Blocking => {
                    script::source_of(handle, command).map_or_else(|text| error(&text), |_| Source::OnKeys)
                }
                // It must not see the scripts that later commands add to the cache here.
                _ if spec.id == CommandId::Script && argv.get(1).eq_ignore_ascii_case(b"EXISTS") => {
                    let mut reply = Vec::new();
                    execute_in_session(command, &mut self.session, handle, &mut reply, handle.now());
                    Source::Known(reply)
                }
                kind => {
                    if spec.id == CommandId::Select {
                        let selected = database_of(argv.get(1), handle.node.settings().databases);
                        database = selected
                            .map_or(database, |selected| handle.node.map().state.databases.route(selected));
                    } else if spec.id == CommandId::Script && argv.get(1).eq_ignore_ascii_case(b"LOAD") {
                        // A later command of this transaction may run it.
                        execute_in_session(command, &mut self.session, handle, &mut Vec::new(), handle.now());
                    }
                    Source::Later(kind)
                }
            }
        };
        commands.iter_mut().map(source_of).collect()
    }
}
