//! Runs the commands that need only the session and the node's shared state.

use carousel_commands::Now;
use carousel_commands::subcommand::{OBJECT_HELP, XGROUP_HELP, XINFO_HELP, help, subcommand};
use carousel_node::NodeView;
use carousel_node::clients::session::Session;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter};

use super::{
    acl, client, cluster, connection, debug, info, introspect, latency, memory, monitor, pubsub, scripting,
    server, slowlog, standalone,
};

/// Executes a command whose place is `Place::Connection` and
/// appends its reply. Its arity, but not that of its subcommand, has been checked, and that the client may execute it.
///
/// `CONFIG SET` publishes new settings in `node`; `reply` is switched along when `HELLO` switches the protocol.
pub fn run_connection_command(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    session: &mut Session,
    node: &NodeView,
    reply: &mut ReplyWriter<'_>,
    now: Now,
) {
    note(spec, argv, session, now);
    match spec.id {
        CommandId::Ping => connection::ping(argv, session, reply),
        CommandId::Echo => reply.bulk(argv.get(1)),
        CommandId::Quit => {
            session.closing = true;
            reply.ok();
        }
        CommandId::Reset => connection::reset(session, node, reply),
        CommandId::Monitor => monitor::monitor(session, node, reply),
        CommandId::SlowLog => slowlog::slowlog(spec, argv, node, reply),
        CommandId::Latency => bounded(argv, reply, |reply| latency::latency(spec, argv, node, reply, now)),
        CommandId::Debug => debug::debug(argv, session, node, reply),
        CommandId::LolWut => standalone::lolwut(argv, reply),
        CommandId::Role => standalone::role(node.role_for(session), reply),
        CommandId::ReplicaOf | CommandId::SlaveOf => standalone::replica_of(argv, reply),
        CommandId::Failover => standalone::failover(reply),
        CommandId::Wait => standalone::wait(argv, node, reply),
        CommandId::WaitAof => match standalone::wait_aof(argv, node) {
            Ok(wait) => session.wait_aof = Some(wait),
            Err(text) => reply.error(text),
        },
        CommandId::Acl => acl::acl(spec, argv, session, node, reply, now),
        CommandId::Hello => connection::hello(argv, session, node, reply, now),
        CommandId::Auth => connection::auth(argv, session, node, reply, now),
        CommandId::Select => connection::select(argv, session, node, reply),
        CommandId::Client => client::client(spec, argv, session, node, reply, now),
        CommandId::Command => {
            bounded(argv, reply, |reply| introspect::command(spec, argv, &node.renames, reply))
        }
        CommandId::Config => server::config(spec, argv, session, node, reply),
        CommandId::Info => info::info(argv, session, node, reply, now),
        CommandId::Time => server::time(reply, now),
        CommandId::LastSave => reply.integer(node.persistence.last_unix_s() as i64),
        CommandId::ReadOnly | CommandId::ReadWrite => {
            session.set_readonly(spec.id == CommandId::ReadOnly);
            reply.ok();
        }
        // A slot that is being handed over to this node parks its requests, whether they came by ASK or not.
        CommandId::Asking => reply.ok(),
        CommandId::Cluster => cluster::cluster(spec, argv, session, node, reply),
        CommandId::Memory => memory::memory(spec, argv, node, reply),
        CommandId::Module | CommandId::JsonDebug => crate::modules::execute(spec, argv, reply),
        CommandId::Object => {
            let _ = subcommand(spec, argv, reply).map(|_| help(reply, OBJECT_HELP));
        }
        CommandId::XGroup => {
            let _ = subcommand(spec, argv, reply).map(|_| help(reply, XGROUP_HELP));
        }
        CommandId::XInfo => {
            let _ = subcommand(spec, argv, reply).map(|_| help(reply, XINFO_HELP));
        }
        CommandId::Script | CommandId::Function => scripting::execute(spec, argv, session, node, reply),
        CommandId::Subscribe
        | CommandId::Unsubscribe
        | CommandId::PSubscribe
        | CommandId::PUnsubscribe
        | CommandId::SSubscribe
        | CommandId::SUnsubscribe
        | CommandId::Publish
        | CommandId::SPublish
        | CommandId::PubSub => pubsub::execute(spec, argv, session, node, reply),
        _ => unreachable!("{} does not execute on the connection", spec.name),
    }
}

/// Limits a reply that describes a command as often as the request names it.
fn bounded(argv: Argv<'_>, reply: &mut ReplyWriter<'_>, write: impl FnOnce(&mut ReplyWriter<'_>)) {
    const DESCRIPTIONS_BYTES_MAX: usize = 16 << 20;
    /// `COMMAND GETKEYSANDFLAGS` returns arguments, each with at most this much around it.
    const FLAGS_BYTES_MAX: usize = 64;
    let start = reply.out.len();
    let echoed = argv.iter().map(|arg| arg.len() + FLAGS_BYTES_MAX).sum::<usize>();
    let mut limited =
        ReplyWriter::new(reply.out, reply.version).up_to(start + echoed + DESCRIPTIONS_BYTES_MAX);
    write(&mut limited);
    if limited.is_over() {
        reply.out.truncate(start);
        reply.error("LIMIT The reply would be too long. Name each command once");
    }
}

fn note(spec: &'static CommandSpec, argv: Argv<'_>, session: &Session, now: Now) {
    session.client.note(now, spec.entry_for(argv));
}

#[cfg(test)]
pub(super) mod testing {
    //! A client to try commands with.

    use std::sync::Arc;

    use carousel_node::testing::node;
    use carousel_protocol::ShardId;
    use carousel_protocol::command_table::lookup;
    use carousel_protocol::resp::{Limits, Parsed, RequestParser, encode_request};

    use super::*;

    /// Time of all commands unless a test moves it.
    pub(crate) const NOW: Now = Now { mono_ns: 0, unix_ms: 1_005_500, unix_us_part: 7 };

    /// A client of a node of its own.
    pub(crate) struct Tester {
        pub node: Arc<NodeView>,
        pub session: Session,
        pub now: Now,
    }

    impl Tester {
        pub fn new() -> Self {
            Self::of(Arc::new(node()))
        }

        /// Another client of the same node.
        pub fn of(node: Arc<NodeView>) -> Self {
            let [addr, laddr] =
                ["10.9.8.7:5000", "10.1.1.1:6379"].map(|text| text.parse::<std::net::SocketAddr>().unwrap());
            let now = Now { mono_ns: 0, unix_ms: 1_003_000, unix_us_part: 0 };
            let client = node.clients.register(addr, laddr, ShardId(0), now);
            let session = Session::new(client, &node.settings());
            Self { node, session, now: NOW }
        }

        /// The reply to a request of these words, as it goes over the wire.
        pub fn args(&mut self, args: &[&[u8]]) -> String {
            let mut request = Vec::new();
            let mut ranges = Vec::new();
            let mut out = Vec::new();
            encode_request(&mut request, args);
            let mut parser = RequestParser::new(Limits::default());
            assert!(matches!(parser.parse(&request, &mut ranges), Ok(Parsed::Complete { .. })));
            let argv = parser.argv(&request, &ranges);
            let spec = lookup(args[0]).unwrap();
            assert!(spec.arity_ok(argv.len()), "the connection refuses it before");
            let mut reply = ReplyWriter::new(&mut out, self.session.version);
            run_connection_command(spec, argv, &mut self.session, &self.node, &mut reply, self.now);
            String::from_utf8(out).unwrap()
        }

        /// The same for words split at spaces.
        pub fn run(&mut self, line: &str) -> String {
            self.args(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
        }
    }

    /// Checks replies, written with `|` for CRLF.
    pub fn check(tester: &mut Tester, cases: &[(&str, &str)]) {
        for (line, reply) in cases {
            assert_eq!(tester.run(line).replace("\r\n", "|"), *reply, "{line}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::testing::{Tester, check};

    #[test]
    fn unknown_subcommands_and_their_arity_are_refused_as_redis_does() {
        check(
            &mut Tester::new(),
            &[
                ("CLIENT foo", "-ERR unknown subcommand 'foo'. Try CLIENT HELP.|"),
                ("client id x", "-ERR wrong number of arguments for 'client|id' command|"),
                ("CLUSTER nope", "-ERR unknown subcommand 'nope'. Try CLUSTER HELP.|"),
                ("COMMAND foo", "-ERR unknown subcommand 'foo'. Try COMMAND HELP.|"),
                ("config resetstat x", "-ERR wrong number of arguments for 'config|resetstat' command|"),
                ("OBJECT HELP x", "-ERR wrong number of arguments for 'object|help' command|"),
            ],
        );
    }

    #[test]
    fn readonly_is_remembered() {
        let mut tester = Tester::new();
        check(&mut tester, &[("READONLY", "+OK|"), ("ASKING", "+OK|")]);
        assert!(tester.run("CLIENT INFO").contains(" flags=r "));
        check(&mut tester, &[("READWRITE", "+OK|")]);
        assert!(tester.run("CLIENT INFO").contains(" flags=N "));
    }

    #[test]
    fn help_is_an_array_of_lines() {
        let mut tester = Tester::new();
        for name in ["CLIENT", "CLUSTER", "COMMAND", "CONFIG", "OBJECT"] {
            let reply = tester.run(&format!("{name} HELP"));
            let lines = reply.lines().count() - 1;
            assert!(reply.starts_with(&format!("*{lines}\r\n+{name} <subcommand> [<argument>")), "{reply}");
            assert!(reply.ends_with("+HELP\r\n+    Show this list.\r\n"), "{reply}");
        }
    }
}
