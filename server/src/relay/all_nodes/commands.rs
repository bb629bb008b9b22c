//! Commands without keys that every node executes for a client that relays. A node that is down is left out.

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::pin;
use std::rc::Rc;

use carousel_node::clients::pubsub::Kind;
use carousel_node::clients::registry::IDS_PER_RANGE;
use carousel_node::clients::session::Session;
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Reply, Version, parse_reply};
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::Answer;
use futures::future::{Either, select};
use futures::stream::{FuturesUnordered, StreamExt as _};

use crate::execute::reply_of;
use crate::execute::session::{detached_session, execute_in_session};
use crate::relay::message::{Call, Command, Response};
use crate::relay::{ANSWER_TIMEOUT, Router};
use crate::worker::ShardHandle;

fn execute_here(handle: &Rc<ShardHandle>, command: &OwnedCommand, session: &mut Session) -> Vec<u8> {
    let mut reply = Vec::new();
    execute_in_session(command, session, handle, &mut reply, handle.now());
    handle.spread_settings();
    reply
}

/// The patterns that have a subscriber on this node.
pub(crate) fn patterns(handle: &ShardHandle) -> impl Iterator<Item = Vec<u8>> {
    handle.node.pubsub.names(Kind::Pattern, None, None).into_iter().map(Vec::from)
}

/// Executes another node's command.
pub(crate) fn serve(handle: &Rc<ShardHandle>, command: &OwnedCommand, version: Version) -> Vec<u8> {
    use CommandId::{Client, Config, Function, PubSub, Script};
    match command.spec.id {
        Client | Config | Function | PubSub | Script => {
            execute_here(handle, command, &mut detached_session(handle))
        }
        _ => reply_of(version, |out| out.error("ERR this command cannot be sent to another node")),
    }
}

impl Router {
    /// Executes a command of [`crate::plan::Apart::EveryNode`], and merges the replies.
    pub(crate) async fn execute_on_nodes(&self, command: &OwnedCommand, session: &mut Session) -> Vec<u8> {
        let argv = command.argv();
        let version = session.version;
        let subcommand = command.spec.subcommand(argv.get(1)).map_or("", |sub| sub.name);
        let has_no_script = self.handle.node.scripts.running.is_idle();
        let own = execute_here(&self.handle, command, session);
        if command.spec.id == CommandId::Client && matches!(subcommand, "KILL" | "LIST" | "UNBLOCK") {
            return self.add_clients_of_others(command, subcommand, own, session).await;
        }
        if own.starts_with(b"-") && subcommand != "KILL" {
            return own;
        }
        if subcommand == "NUMPAT" {
            // A pattern counts once, however many nodes have subscribers to it.
            let others = self.call_others(&|| Call::Patterns).await;
            let all: BTreeSet<_> = patterns(&self.handle).chain(others).collect();
            return reply_of(version, |out| out.integer(all.len() as i64));
        }
        let others = self.call_others(&|| Call::Node(Command(command.clone(), Version::Resp2))).await;
        let parse = |bytes: &[u8]| Some(parse_reply(bytes).ok()??.0);
        let replies: Vec<Reply> =
            parse(&own).into_iter().chain(others.iter().filter_map(|reply| parse(reply))).collect();
        let items = || replies.iter().filter_map(Reply::as_array);
        match subcommand {
            "CHANNELS" | "SHARDCHANNELS" => reply_of(version, |out| {
                let names: BTreeSet<_> = items().flatten().filter_map(Reply::as_bytes).collect();
                out.array(names.len());
                names.into_iter().for_each(|name| out.bulk(name));
            }),
            "NUMSUB" | "SHARDNUMSUB" => reply_of(version, |out| {
                out.array(2 * (argv.len() - 2));
                for (index, channel) in argv.skip(2).iter().enumerate() {
                    out.bulk(channel);
                    out.integer(items().filter_map(|counts| counts.get(2 * index + 1)?.as_integer()).sum());
                }
            }),
            "KILL" if has_no_script => others.into_iter().find(|reply| *reply != own).unwrap_or(own),
            _ => own,
        }
    }

    /// Extends this node's reply to a `CLIENT KILL`, `LIST` or `UNBLOCK`. A client that is named is looked for on all nodes. Other
    /// filters cover all nodes only in a standalone cluster.
    async fn add_clients_of_others(
        &self,
        command: &OwnedCommand,
        subcommand: &str,
        own: Vec<u8>,
        session: &Session,
    ) -> Vec<u8> {
        let argv = command.argv();
        let is_name =
            |filter: &[u8]| filter.eq_ignore_ascii_case(b"ID") || filter.eq_ignore_ascii_case(b"ADDR");
        let is_old_kill = subcommand == "KILL" && argv.len() == 3;
        let names_client =
            is_old_kill || subcommand == "UNBLOCK" || argv.skip(2).iter().step_by(2).any(is_name);
        let is_complete = match &own[..] {
            [b'-', ..] => !is_old_kill,
            b"+OK\r\n" | b":1\r\n" if names_client => true,
            _ => !names_client && !session.sees_standalone(),
        };
        let id = match subcommand {
            "UNBLOCK" => argv.iter().nth(2),
            _ => argv.iter().skip_while(|arg| !arg.eq_ignore_ascii_case(b"ID")).nth(1),
        };
        let is_ambiguous = id.and_then(parse_i64).is_some_and(|id| id.unsigned_abs() < IDS_PER_RANGE);
        if is_complete || is_ambiguous {
            return own;
        }
        let others = self.call_others(&|| Call::Node(Command(command.clone(), Version::Resp2))).await;
        if is_old_kill {
            return others.into_iter().find(|reply| reply.starts_with(b"+")).unwrap_or(own);
        }
        let all = [own].into_iter().chain(others).filter(|reply| !reply.starts_with(b"-"));
        let replies: Vec<Reply> = all.filter_map(|reply| Some(parse_reply(&reply).ok()??.0)).collect();
        reply_of(session.version, |out| match subcommand {
            "LIST" => {
                out.verbatim("txt", &replies.iter().filter_map(Reply::as_bytes).collect::<Vec<_>>().concat())
            }
            _ => out.integer(replies.iter().filter_map(Reply::as_integer).sum()),
        })
    }

    /// The replies of the other nodes that answer in time.
    pub(crate) fn call_others(&self, call: &dyn Fn() -> Call) -> impl Future<Output = Vec<Vec<u8>>> + use<> {
        let mut calls: FuturesUnordered<_> =
            self.routes().others.iter().map(|node| self.call(*node, call())).collect();
        let handle = self.handle.clone();
        async move {
            let mut timer = pin!(handle.time_out_after(ANSWER_TIMEOUT.as_nanos() as u64));
            let mut all = Vec::new();
            while let Either::Left((Some(response), _)) = select(calls.next(), &mut timer).await {
                if let Ok(Response::One(Ok(Answer::Replies(replies)))) = response {
                    all.extend(replies.into_iter().map(|reply| reply.0));
                }
            }
            all
        }
    }
}
