//! Operators' commands that cover all nodes: those that change settings, and under `server-scope cluster` those that monitor. See decision 75.
//!
//! | module | job |
//! |---|---|
//! | `counters` | collects the figures of `INFO` |
//! | `info` | reads them from a node's text, and writes the cluster's into it |
//! | `logs` | merges `SLOWLOG` and `ACL LOG` |
//! | `monitor` | fetches the other nodes' lines for `MONITOR` |
//!
//! The control thread changes the settings.

mod counters;
mod info;
mod logs;
mod monitor;

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use carousel_admin::control_request::{ControlRequest, SaveRequest};
use carousel_node::clients::session::Session;
use carousel_node::metrics::{Figures, Ledger};
use carousel_protocol::NodeId;
use carousel_protocol::command_table::{CommandId, Coverage, Scoped};
use carousel_protocol::resp::{Reply, Version, parse_reply};
use carousel_relay::Target;
use carousel_settings::SettingsChange;
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::Blob;
use futures::future::{Either, join_all, select};
use serde::{Deserialize, Serialize};

use crate::execute::session::{detached_session, execute_in_session};
use crate::execute::{each_shard, error_reply, reply_of};
use crate::relay::message::{Call, Response};
use crate::relay::{ANSWER_TIMEOUT, Router};
use crate::worker::ShardHandle;

/// What a node asks of another. Part of the peer protocol: add variants only at the end.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Execute this command for yourself. The answer is `Reply`.
    Execute(OwnedCommand),
    /// Merge this ledger, and add your counts. The answer is `Figures`.
    Figures(Ledger),
    /// Keep the lines of `MONITOR` for the tap with this id. The answer is `Lines`.
    Lines(u64),
}

/// See [`Question`].
#[derive(Serialize, Deserialize)]
pub(crate) enum Answer {
    /// In RESP3.
    Reply(Blob),
    Figures {
        ledger: Ledger,
        gauges: Figures,
    },
    /// `None` if too many have waited.
    Lines(Option<Blob>),
}

pub(crate) async fn serve(handle: &Rc<ShardHandle>, question: Question) -> Answer {
    match question {
        Question::Execute(command) => Answer::Reply(Blob(execute_for_node(handle, &command).await)),
        Question::Figures(ledger) => counters::serve(handle, ledger).await,
        Question::Lines(tap) => Answer::Lines(handle.node.monitors.read_tap(tap).map(Blob)),
    }
}

async fn execute_for_node(handle: &Rc<ShardHandle>, command: &OwnedCommand) -> Vec<u8> {
    match command.spec.coverage_for(command.argv()) {
        Coverage::Scoped(Scoped::Save) if command.spec.id == CommandId::BgSave => {
            status_of(handle, Ok(ControlRequest::Save(SaveRequest::BgSaveLater))).await
        }
        Coverage::Scoped(Scoped::Save) => {
            status_of(handle, Ok(ControlRequest::Save(SaveRequest::BgRewriteAof))).await
        }
        Coverage::Scoped(Scoped::ResetStats) => {
            each_shard::publish_metrics(handle).await;
            execute_detached(handle, command)
        }
        Coverage::Scoped(Scoped::Log | Scoped::LastSave) => execute_detached(handle, command),
        _ => error_reply("ERR this command cannot be sent to another node"),
    }
}

/// This node's own reply, in RESP3.
fn execute_detached(handle: &ShardHandle, command: &OwnedCommand) -> Vec<u8> {
    let mut session = detached_session(handle);
    session.version = Version::Resp3;
    execute_here(handle, command, &mut session)
}

fn execute_here(handle: &ShardHandle, command: &OwnedCommand, session: &mut Session) -> Vec<u8> {
    let mut reply = Vec::new();
    execute_in_session(command, session, handle, &mut reply, handle.now());
    reply
}

/// The control thread's reply to a request, or the error of its parser.
async fn status_of(handle: &Rc<ShardHandle>, request: Result<ControlRequest, String>) -> Vec<u8> {
    let answer = match request {
        Ok(request) => handle.ask_control(request).await,
        Err(text) => Some(Err(text)),
    };
    handle.spread_settings();
    match answer {
        Some(Ok(status)) => reply_of(Version::Resp2, |out| out.simple(&status)),
        Some(Err(text)) => error_reply(&text),
        None => error_reply("ERR this node is stopping"),
    }
}

fn parsed(reply: &[u8]) -> Reply {
    parse_reply(reply).ok().flatten().map_or(Reply::Null, |(reply, _)| reply)
}

impl Router {
    /// Executes a command for the whole cluster. `is_queued` says that it is part of an `EXEC`.
    pub(crate) async fn execute_scoped(
        self: &Rc<Self>,
        scoped: Scoped,
        command: &OwnedCommand,
        session: &mut Session,
        is_queued: bool,
    ) -> Vec<u8> {
        let handle = &self.handle;
        let argv = command.argv();
        match scoped {
            Scoped::Configure => {
                status_of(handle, SettingsChange::read(argv).map(ControlRequest::ConfigureCluster)).await
            }
            Scoped::Rewrite => status_of(handle, Ok(ControlRequest::RewriteEverywhere)).await,
            Scoped::ResetStats => self.reset_counters(command).await,
            Scoped::Info => self.cluster_info(command, session).await,
            Scoped::Log => self.merged_log(command, session.version).await,
            Scoped::Monitor if is_queued => execute_here(handle, command, session),
            Scoped::Monitor => self.monitor_cluster(command, session).await,
            Scoped::Save => {
                let own = match is_queued {
                    true => execute_here(handle, command, session),
                    false => status_of(handle, ControlRequest::parse(command.spec, argv)).await,
                };
                if !own.starts_with(b"-") {
                    self.replies_of_others(command).await;
                }
                own
            }
            Scoped::LastSave => {
                let others = self.replies_of_others(command).await;
                let times = others.iter().filter_map(|(_, reply)| reply.as_integer());
                let oldest = times.fold(handle.node.persistence.last_unix_s() as i64, i64::min);
                reply_of(session.version, |out| out.integer(oldest))
            }
        }
    }

    async fn replies_of_others(&self, command: &OwnedCommand) -> Vec<(NodeId, Reply)> {
        let answers = self.put_to_others(Question::Execute(command.clone()), ANSWER_TIMEOUT).await;
        let reply = |(node, answer)| match answer {
            Answer::Reply(reply) => Some((node, parsed(&reply))),
            _ => None,
        };
        answers.into_iter().filter_map(reply).collect()
    }

    /// The answers of the other nodes that answer in time.
    async fn put_to_others(&self, question: Question, timeout: Duration) -> Vec<(NodeId, Answer)> {
        let routes = self.routes();
        let answers = routes
            .others
            .iter()
            .map(|target| async { target.node.zip(self.put_to(*target, question.clone(), timeout).await) });
        join_all(answers).await.into_iter().flatten().collect()
    }

    async fn put_to(&self, target: Target, question: Question, timeout: Duration) -> Option<Answer> {
        let call = pin!(self.call(target, Call::Scope(Box::new(question))));
        match select(call, pin!(self.handle.time_out_after(timeout.as_nanos() as u64))).await {
            Either::Left((Ok(Response::Scope(answer)), _)) => Some(*answer),
            _ => None,
        }
    }
}
