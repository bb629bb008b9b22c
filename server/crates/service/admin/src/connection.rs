//! PING, HELLO, AUTH, SELECT and RESET.

use carousel_acl::DEFAULT_USER;
use carousel_commands::Now;
use carousel_commands::data::exec::database_of;
use carousel_commands::subcommand::syntax_error;
use carousel_node::clients::ClientKind;
use carousel_node::clients::Routing;
use carousel_node::clients::session::{Replies, Session};
use carousel_node::{NodeView, REDIS_VERSION, Role};
use carousel_protocol::Database;
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, ReplyWriter, Version};

const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";

pub(super) fn ping(argv: Argv<'_>, session: &Session, reply: &mut ReplyWriter<'_>) {
    match argv.len() {
        1 | 2 if session.is_resp2_subscriber() => {
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(argv.iter().nth(1).unwrap_or_default());
        }
        1 => reply.simple("PONG"),
        2 => reply.bulk(argv.get(1)),
        _ => reply.error("ERR wrong number of arguments for 'ping' command"),
    }
}

pub(super) fn select(argv: Argv<'_>, session: &mut Session, node: &NodeView, reply: &mut ReplyWriter<'_>) {
    let is_refused = |database: Database| {
        !session.kind().reaches_unsharded() && !node.map().state.databases.route(database).is_sharded()
    };
    match database_of(argv.get(1), node.settings().databases) {
        Ok(database) if is_refused(database) => {
            reply.error(&carousel_shard::databases::needs_proxy_port(database))
        }
        Ok(database) => {
            session.set_database(database);
            reply.ok();
        }
        Err(error) => reply.error(&error.to_string()),
    }
}

/// As if the client had just connected.
pub(super) fn reset(session: &mut Session, node: &NodeView, reply: &mut ReplyWriter<'_>) {
    session.subscriber = None;
    session.set_forwards(false);
    session.set_tracking(None);
    session.set_version(Version::Resp2);
    session.set_database(Database::MAIN);
    session.set_readonly(false);
    session.write_quorum = None;
    session.read_quorum = None;
    session.choose_routing(Routing::ByCluster);
    node.log_out(session);
    session.set_no_touch(false);
    session.client.set_no_evict(false);
    session.client.set_monitors(false);
    session.monitor = None;
    if session.replies != Replies::SkipThis {
        session.replies = Replies::On;
    }
    session.client.names().name.clear();
    reply.version = Version::Resp2;
    reply.simple("RESET");
}

pub(super) fn auth(
    argv: Argv<'_>,
    session: &mut Session,
    node: &NodeView,
    reply: &mut ReplyWriter<'_>,
    now: Now,
) {
    let (user, password) = match argv.len() {
        2 if node.is_open() => {
            return reply.error(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            );
        }
        2 => (DEFAULT_USER.as_bytes(), argv.get(1)),
        3 => (argv.get(1), argv.get(2)),
        _ => return syntax_error(reply),
    };
    if node.log_in(session, argv.get(0), user, password, now) {
        reply.ok();
    } else {
        reply.error(WRONG_PASSWORD);
    }
}

/// The arguments of `HELLO [version [AUTH user password] [SETNAME name]]`.
#[derive(Default)]
struct Hello<'a> {
    version: Option<Version>,
    login: Option<(&'a [u8], &'a [u8])>,
    name: Option<&'a str>,
}

impl<'a> Hello<'a> {
    /// An error is the text of the reply.
    fn parse(argv: Argv<'a>) -> Result<Self, Vec<u8>> {
        let mut hello = Self::default();
        if argv.len() > 1 {
            hello.version = Some(match parse_i64(argv.get(1)) {
                Some(2) => Version::Resp2,
                Some(3) => Version::Resp3,
                Some(_) => return Err("NOPROTO unsupported protocol version".into()),
                None => return Err("ERR Protocol version is not an integer or out of range".into()),
            });
        }
        let mut i = 2;
        while i < argv.len() {
            let left = argv.len() - i - 1;
            if argv.get(i).eq_ignore_ascii_case(b"AUTH") && left >= 2 {
                hello.login = Some((argv.get(i + 1), argv.get(i + 2)));
                i += 3;
            } else if argv.get(i).eq_ignore_ascii_case(b"SETNAME") && left >= 1 {
                hello.name = Some(printable(argv.get(i + 1)).ok_or(BAD_NAME)?);
                i += 2;
            } else {
                return Err([b"ERR Syntax error in HELLO option '", argv.get(i), b"'"].concat());
            }
        }
        Ok(hello)
    }
}

/// The user and password of a well-formed `HELLO`, if it has any.
pub fn credentials_of_hello(argv: Argv<'_>) -> Option<(&[u8], &[u8])> {
    Hello::parse(argv).ok()?.login
}

/// `HELLO`: nothing of it is done unless all can be.
pub(super) fn hello(
    argv: Argv<'_>,
    session: &mut Session,
    node: &NodeView,
    reply: &mut ReplyWriter<'_>,
    now: Now,
) {
    let Hello { version, login, name } = match Hello::parse(argv) {
        Ok(hello) => hello,
        Err(text) => return reply.error_bytes(&text),
    };
    let version = version.unwrap_or(session.version);
    if login.is_some_and(|(user, password)| !node.log_in(session, argv.get(0), user, password, now)) {
        return reply.error(WRONG_PASSWORD);
    }
    if !session.authenticated && !node.is_open() {
        return reply.error(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> \
             <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        );
    }
    if let Some(name) = name {
        session.client.names().name = name.into();
    }
    session.set_version(version);
    reply.version = version;
    describe(session, node, reply);
}

fn describe(session: &Session, node: &NodeView, reply: &mut ReplyWriter<'_>) {
    let mode = if node.is_cluster_for(session) { "cluster" } else { "standalone" };
    // The proxy port has never reported less, and redis-py's client-side cache there depends on that.
    let version = if matches!(session.kind(), ClientKind::OneServer { .. }) {
        REDIS_VERSION
    } else {
        node.settings().redis_version
    };
    let role = if matches!(node.role_for(session), Role::Replica(_)) { "replica" } else { "master" };
    let settings = node.settings();
    let zone = settings.announced_zone();
    reply.map(7 + usize::from(!zone.is_empty()));
    for (name, value) in [("server", "redis"), ("version", version)] {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.integer(session.version.number());
    reply.bulk(b"id");
    reply.integer(session.id as i64);
    for (name, value) in [("mode", mode), ("role", role)] {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"modules");
    crate::modules::list(reply);
    if !zone.is_empty() {
        reply.bulk(b"availability_zone");
        reply.bulk(zone.as_bytes());
    }
}

/// What is said of a name with other characters than [`printable`] takes.
pub(super) const BAD_NAME: &str = "ERR Client names cannot contain spaces, newlines or special characters.";

/// The text, if all of it is visible ASCII, as names of clients have to be.
pub(super) fn printable(text: &[u8]) -> Option<&str> {
    if text.iter().all(u8::is_ascii_graphic) { std::str::from_utf8(text).ok() } else { None }
}

#[cfg(test)]
mod tests {
    use carousel_extensions::MODULES;

    use crate::commands::testing::{Tester, check};

    const DESCRIPTION: &str = "$6|server|$5|redis|$7|version|$5|7.4.0|$5|proto|:P|$2|id|:1|$4|mode|$7|cluster|$4|role|$6|master|$7|modules|";

    fn set_password(tester: &Tester, password: &str) {
        tester.node.settings.update(|settings| settings.set_live("requirepass", password).map(drop)).unwrap();
    }

    #[test]
    fn small_commands_answer_as_redis_does() {
        let mut tester = Tester::new();
        check(
            &mut tester,
            &[
                ("PING", "+PONG|"),
                ("PING a", "$1|a|"),
                ("PING a b", "-ERR wrong number of arguments for 'ping' command|"),
                ("ECHO hey", "$3|hey|"),
                ("SELECT 0", "+OK|"),
                ("SELECT 16", "-ERR DB index is out of range|"),
                ("SELECT -1", "-ERR DB index is out of range|"),
                ("SELECT abc", "-ERR value is not an integer or out of range|"),
                (
                    "SELECT 99999999999",
                    "-ERR value is out of range, value must between -2147483648 and 2147483647|",
                ),
            ],
        );
        assert!(!tester.session.closing);
        check(&mut tester, &[("QUIT", "+OK|")]);
        assert!(tester.session.closing);
    }

    #[test]
    fn hello_switches_the_protocol_and_describes_the_server() {
        let mut tester = Tester::new();
        let [two, three] = [(2, "*8"), (3, "%4")].map(|(proto, head)| {
            let modules = MODULES.map(|(name, version)| {
                format!(
                    "{head}|$4|name|${}|{name}|$3|ver|:{version}|$4|path|$8|built-in|$4|args|*0|",
                    name.len()
                )
            });
            format!(
                "{}*{}|{}",
                DESCRIPTION.replace(":P", &format!(":{proto}")),
                modules.len(),
                modules.concat()
            )
        });
        check(
            &mut tester,
            &[
                ("HELLO", &format!("*14|{two}")),
                ("HELLO 3", &format!("%7|{three}")),
                ("HELLO", &format!("%7|{three}")),
                ("HELLO 4", "-NOPROTO unsupported protocol version|"),
                ("HELLO abc", "-ERR Protocol version is not an integer or out of range|"),
                ("HELLO 3 auth", "-ERR Syntax error in HELLO option 'auth'|"),
                ("HELLO 3 foo", "-ERR Syntax error in HELLO option 'foo'|"),
                ("HELLO 2 auth a b", "-WRONGPASS invalid username-password pair or user is disabled.|"),
                ("CLIENT GETNAME", "_|"),
                ("HELLO 2 auth default any SETNAME me", &format!("*14|{two}")),
                ("CLIENT GETNAME", "$2|me|"),
            ],
        );
        assert_eq!(
            tester.args(&[b"HELLO", b"3", b"SETNAME", b"a b"]),
            "-ERR Client names cannot contain spaces, newlines or special characters.\r\n"
        );
    }

    #[test]
    fn a_password_is_asked_for() {
        let mut tester = Tester::new();
        check(
            &mut tester,
            &[
                (
                    "AUTH x",
                    "-ERR AUTH <password> called without any password configured for the default user. Are you sure your \
                     configuration is correct?|",
                ),
                ("AUTH default x", "+OK|"),
                ("AUTH someone x", "-WRONGPASS invalid username-password pair or user is disabled.|"),
                ("AUTH a b c", "-ERR syntax error|"),
            ],
        );
        set_password(&tester, "secret");
        assert!(tester.session.authenticated, "who is in stays in");
        let mut late = Tester::of(tester.node.clone());
        assert!(!late.session.authenticated);
        assert!(
            late.run("HELLO 3")
                .starts_with("-NOAUTH HELLO must be called with the client already authenticated")
        );
        for wrong in ["AUTH secre", "AUTH secretsecret", "AUTH other secret", "HELLO 2 AUTH default no"] {
            assert!(late.run(wrong).starts_with("-WRONGPASS"), "{wrong}");
            assert!(!late.session.authenticated);
        }
        check(&mut late, &[("AUTH secret", "+OK|")]);
        assert!(late.session.authenticated);
        check(&mut late, &[("RESET", "+RESET|")]);
        assert!(!late.session.authenticated);
        assert!(late.run("HELLO 3 AUTH default secret").starts_with("%7"));
    }

    #[test]
    fn a_lone_node_says_that_it_is_none_of_a_cluster_where_it_is_told_to() {
        let mut tester = Tester::new();
        let enable = |on| {
            tester.node.settings.update(|settings| {
                settings.cluster_enabled = on;
                Ok::<_, ()>(())
            })
        };
        enable(false).unwrap();
        let disabled = "-ERR This instance has cluster support disabled|";
        check(&mut tester, &[("CLUSTER INFO", disabled), ("CLUSTER SLOTS", disabled)]);
        assert!(tester.run("HELLO").contains("standalone"));
        let info = tester.run("INFO");
        assert!(
            info.contains("redis_mode:standalone\r\n") && info.contains("cluster_enabled:0\r\n"),
            "{info}"
        );
    }

    #[test]
    fn reset_forgets_everything() {
        let mut tester = Tester::new();
        for line in ["HELLO 3 SETNAME x", "SELECT 3", "READONLY", "ASKING", "CLIENT NO-TOUCH on"] {
            tester.run(line);
        }
        check(&mut tester, &[("RESET", "+RESET|"), ("CLIENT GETNAME", "$-1|")]);
        assert!(tester.session.authenticated);
        assert!(tester.run("CLIENT INFO").contains(" flags=N db=0 "));
    }
}
