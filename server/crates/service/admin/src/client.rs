//! CLIENT.

use std::collections::BTreeSet;
use std::sync::Arc;

use carousel_commands::Now;
use carousel_commands::error::subcommand_syntax_error;
use carousel_commands::subcommand::{help, subcommand, syntax_error};
use carousel_node::NodeView;
use carousel_node::clients::Routing;
use carousel_node::clients::session::{Replies, Session};
use carousel_node::clients::{Client, PauseKind, Unblock};
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, ReplyWriter};

use super::connection::{BAD_NAME, printable};
use super::tracking;

pub(super) fn client(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    session: &mut Session,
    node: &NodeView,
    reply: &mut ReplyWriter<'_>,
    now: Now,
) {
    let Some(sub) = subcommand(spec, argv, reply) else { return };
    match sub.name {
        "ID" => reply.integer(session.id as i64),
        "INFO" => reply.verbatim("txt", format!("{}\n", session.client.line(now)).as_bytes()),
        "LIST" => list(argv, node, reply, now),
        "KILL" => kill(argv, session, node, reply, now),
        "GETNAME" => match session.client.names().name.as_str() {
            "" => reply.null(),
            name => reply.bulk(name.as_bytes()),
        },
        "SETNAME" => match printable(argv.get(2)) {
            Some(name) => {
                session.client.names().name = name.into();
                reply.ok();
            }
            None => reply.error(BAD_NAME),
        },
        "SETINFO" => set_info(argv, session, reply),
        "NO-EVICT" => switch(argv, reply, |on| session.client.set_no_evict(on)),
        "FORWARD" if argv.get(2).eq_ignore_ascii_case(b"SLOT") => {
            match node.map().state.databases.route(session.database).lasting_home() {
                Some(home) => reply.integer(home.get().into()),
                None => reply.null(),
            }
        }
        "FORWARD" if argv.get(2).eq_ignore_ascii_case(b"LAYOUT") => {
            let database = node.map().state.databases.route(session.database);
            reply.bulk(&serde_json::to_vec(&database).expect("numbers and texts always encode"));
        }
        "FORWARD" => match_word(argv.get(2), reply, &["ON", "OFF", "CLUSTER", "ALL"], |reply, word| {
            session.set_forwards(word != "OFF");
            match word {
                "OFF" => session.choose_routing(Routing::ByCluster),
                "CLUSTER" => session.choose_routing(Routing::Redirect),
                "ALL" => session.choose_routing(Routing::Relay),
                // `ON` ends `ALL`, and leaves `CLUSTER`.
                _ if session.kind().relays() => session.choose_routing(Routing::ByCluster),
                _ => {}
            }
            reply.ok();
        }),
        "NO-TOUCH" => switch(argv, reply, |on| session.set_no_touch(on)),
        "QUORUM" => super::quorum::quorum(argv, session, node, reply),
        "REPLY" => match_word(argv.get(2), reply, &["ON", "OFF", "SKIP"], |reply, word| match word {
            "ON" => {
                session.replies = Replies::On;
                reply.ok();
            }
            "OFF" => session.replies = Replies::Off,
            // After OFF there is nothing left to skip.
            _ if session.replies == Replies::Off => {}
            _ => session.replies = Replies::SkipNext,
        }),
        "TRACKING" => tracking::tracking(argv, session, node, reply),
        "TRACKINGINFO" => tracking::tracking_info(session, reply),
        "GETREDIR" => tracking::get_redirection(session, reply),
        "CACHING" => tracking::caching(argv, session, reply),
        "PAUSE" => pause(argv, node, reply, now),
        "UNPAUSE" => {
            node.pause.end();
            reply.ok();
        }
        "UNBLOCK" => unblock(argv, node, reply),
        "HELP" => help(reply, HELP),
        other => unreachable!("CLIENT {other} is in the table and has no handler"),
    }
}

fn match_word(
    given: &[u8],
    reply: &mut ReplyWriter<'_>,
    words: &[&str],
    answer: impl FnOnce(&mut ReplyWriter<'_>, &str),
) {
    match words.iter().find(|word| word.as_bytes().eq_ignore_ascii_case(given)) {
        Some(word) => answer(reply, word),
        None => syntax_error(reply),
    }
}

fn switch(argv: Argv<'_>, reply: &mut ReplyWriter<'_>, set: impl FnOnce(bool)) {
    match_word(argv.get(2), reply, &["ON", "OFF"], |reply, word| {
        set(word == "ON");
        reply.ok();
    });
}

fn set_info(argv: Argv<'_>, session: &Session, reply: &mut ReplyWriter<'_>) {
    let option = argv.get(2);
    let is_name = option.eq_ignore_ascii_case(b"lib-name");
    if !is_name && !option.eq_ignore_ascii_case(b"lib-ver") {
        return reply.error_bytes(&[b"ERR Unrecognized option '", option, b"'"].concat());
    }
    let Some(value) = printable(argv.get(3)) else {
        return reply.error_bytes(
            &[b"ERR ", option, b" cannot contain spaces, newlines or special characters."].concat(),
        );
    };
    let mut names = session.client.names();
    *if is_name { &mut names.lib_name } else { &mut names.lib_version } = value.into();
    reply.ok();
}

/// The types by which `CLIENT LIST` and `CLIENT KILL` filter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientType {
    Normal,
    PubSub,
    /// Matches no client, because nodes replicate over the peer port.
    Replication,
}

impl ClientType {
    fn parse(word: &[u8]) -> Option<Self> {
        match word.to_ascii_lowercase().as_slice() {
            b"normal" => Some(Self::Normal),
            b"pubsub" => Some(Self::PubSub),
            b"master" | b"replica" | b"slave" => Some(Self::Replication),
            _ => None,
        }
    }

    fn of(client: &Client) -> Self {
        if client.is_subscriber() { Self::PubSub } else { Self::Normal }
    }
}

fn unknown_type(word: &[u8], reply: &mut ReplyWriter<'_>) {
    reply.error_bytes(&[b"ERR Unknown client type '", word, b"'"].concat());
}

fn list(argv: Argv<'_>, node: &NodeView, reply: &mut ReplyWriter<'_>, now: Now) {
    let mut clients = node.clients.all();
    if argv.len() == 4 && argv.get(2).eq_ignore_ascii_case(b"TYPE") {
        match ClientType::parse(argv.get(3)) {
            Some(wanted) => clients.retain(|client| ClientType::of(client) == wanted),
            None => return unknown_type(argv.get(3), reply),
        }
    } else if argv.len() >= 4 && argv.get(2).eq_ignore_ascii_case(b"ID") {
        // In the order in which they are asked for; each once, that no short request has a reply without end.
        let mut seen = BTreeSet::new();
        let mut named = Vec::new();
        for id in argv.skip(3) {
            let Some(id) = parse_i64(id) else { return reply.error("ERR Invalid client ID") };
            // Nobody has a negative one, but it may be asked for.
            let found = u64::try_from(id).ok().filter(|id| seen.insert(*id));
            let at = found.and_then(|id| clients.binary_search_by_key(&id, |client| client.id).ok());
            named.extend(at.map(|at| clients[at].clone()));
        }
        clients = named;
    } else if argv.len() > 2 {
        return syntax_error(reply);
    }
    let lines: String = clients.iter().map(|client| client.line(now) + "\n").collect();
    reply.verbatim("txt", lines.as_bytes());
}

fn pause(argv: Argv<'_>, node: &NodeView, reply: &mut ReplyWriter<'_>, now: Now) {
    let kind = match argv.len() {
        3 => PauseKind::All,
        4 if argv.get(3).eq_ignore_ascii_case(b"ALL") => PauseKind::All,
        4 if argv.get(3).eq_ignore_ascii_case(b"WRITE") => PauseKind::Writes,
        4 => return reply.error("ERR CLIENT PAUSE mode must be WRITE or ALL"),
        _ => return subcommand_syntax_error(argv, reply),
    };
    let Some(ms) = parse_i64(argv.get(2)) else {
        return reply.error("ERR timeout is not an integer or out of range");
    };
    let Ok(ms) = u64::try_from(ms) else { return reply.error("ERR timeout is negative") };
    match now.unix_ms.checked_add(ms).filter(|until| *until <= i64::MAX as u64) {
        Some(until) => {
            node.pause.begin(now.unix_ms, until, kind);
            reply.ok();
        }
        None => reply.error("ERR timeout is out of range"),
    }
}

fn unblock(argv: Argv<'_>, node: &NodeView, reply: &mut ReplyWriter<'_>) {
    let how = match argv.len() {
        3 => Unblock::Timeout,
        4 if argv.get(3).eq_ignore_ascii_case(b"TIMEOUT") => Unblock::Timeout,
        4 if argv.get(3).eq_ignore_ascii_case(b"ERROR") => Unblock::Error,
        4 => return reply.error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
        _ => return subcommand_syntax_error(argv, reply),
    };
    match parse_i64(argv.get(2)) {
        Some(id) => {
            let client = u64::try_from(id).ok().and_then(|id| node.clients.get(id));
            reply.integer(client.is_some_and(|client| client.unblock(how)).into());
        }
        None => reply.error("ERR value is not an integer or out of range"),
    }
}

/// What `CLIENT KILL` looks for; a client must match all that is given.
#[derive(Default)]
struct Filter<'a> {
    id: Option<u64>,
    addr: Option<&'a [u8]>,
    laddr: Option<&'a [u8]>,
    client_type: Option<ClientType>,
    /// The user's serial number.
    user: Option<u32>,
    age_s_min: u64,
    /// Leave the client that asks alone.
    skip_me: bool,
}

impl Filter<'_> {
    fn matches(&self, client: &Client, me: u64, now: Now) -> bool {
        client.age_s(now) >= self.age_s_min
            && self.id.is_none_or(|id| client.id == id)
            && self.addr.is_none_or(|addr| client.addr.to_string().as_bytes() == addr)
            && self.laddr.is_none_or(|laddr| client.laddr.to_string().as_bytes() == laddr)
            && self.client_type.is_none_or(|wanted| ClientType::of(client) == wanted)
            && self.user.is_none_or(|user| client.user_serial() == user)
            && !(self.skip_me && client.id == me)
    }
}

fn kill(argv: Argv<'_>, session: &mut Session, node: &NodeView, reply: &mut ReplyWriter<'_>, now: Now) {
    let old_form = argv.len() == 3;
    let filter = if old_form {
        Filter { addr: Some(argv.get(2)), ..Filter::default() }
    } else {
        match kill_filter(argv, node) {
            Ok(filter) => filter,
            Err(text) => return reply.error_bytes(&text),
        }
    };
    let found: Vec<Arc<Client>> =
        node.clients.all().into_iter().filter(|client| filter.matches(client, session.id, now)).collect();
    for client in &found {
        if client.id == session.id {
            // Its reply leaves first.
            session.closing = true;
        } else {
            client.kill();
        }
    }
    match (old_form, found.len()) {
        (true, 0) => reply.error("ERR No such client"),
        (true, _) => reply.ok(),
        (false, count) => reply.integer(count as i64),
    }
}

fn kill_filter<'a>(argv: Argv<'a>, node: &NodeView) -> Result<Filter<'a>, Vec<u8>> {
    let mut filter = Filter { skip_me: true, ..Filter::default() };
    let quoted = |before: &str, word: &[u8]| [before.as_bytes(), b" '", word, b"'"].concat();
    for i in (2..argv.len()).step_by(2) {
        if i + 1 == argv.len() {
            return Err(b"ERR syntax error".to_vec());
        }
        let option = argv.get(i).to_ascii_uppercase();
        let value = argv.get(i + 1);
        match option.as_slice() {
            b"ID" => match parse_i64(value) {
                Some(id) if id > 0 => filter.id = Some(id as u64),
                _ => return Err(b"ERR client-id should be greater than 0".to_vec()),
            },
            b"TYPE" => match ClientType::parse(value) {
                Some(wanted) => filter.client_type = Some(wanted),
                None => return Err(quoted("ERR Unknown client type", value)),
            },
            b"MAXAGE" => match parse_i64(value) {
                Some(seconds @ 1..) => filter.age_s_min = seconds as u64,
                Some(_) => return Err(b"ERR maxage should be greater than 0".to_vec()),
                None => return Err(b"ERR maxage is not an integer or out of range".to_vec()),
            },
            b"ADDR" => filter.addr = Some(value),
            b"LADDR" => filter.laddr = Some(value),
            b"USER" => match node.acl.table.load().named(value) {
                Some(account) => filter.user = Some(account.serial),
                None => return Err(quoted("ERR No such user", value)),
            },
            b"SKIPME" if value.eq_ignore_ascii_case(b"yes") => filter.skip_me = true,
            b"SKIPME" if value.eq_ignore_ascii_case(b"no") => filter.skip_me = false,
            _ => return Err(b"ERR syntax error".to_vec()),
        }
    }
    Ok(filter)
}

const HELP: &str = "\
CLIENT <subcommand> [<argument> ...], where <subcommand> is one of:
CACHING (YES|NO)
    Track the next command's keys (YES, under OPTIN) or do not (NO, under OPTOUT).
FORWARD (ON|OFF|CLUSTER)
    Forward commands on unsharded databases. CLUSTER also shows a standalone cluster as a cluster.
GETREDIR
    Reply with the id given to REDIRECT, 0 without one, or -1 if tracking is off.
GETNAME
    Read the label set by SETNAME.
ID
    Report the number that identifies this connection on this node.
INFO
    Show this connection's line of CLIENT LIST.
KILL <ip:port>
    Disconnect the client at that address.
KILL <filter> <value> [<filter> <value> ...]
    Disconnect and count the clients that match every filter:
    * ADDR <address>
      The client's address, as `addr` in CLIENT LIST.
    * LADDR <address>
      The address that it connected to, as `laddr` in CLIENT LIST.
    * TYPE <type>
      PUBSUB matches subscribers, NORMAL all others. MASTER and REPLICA match none.
    * USER <username>
      The user that the client has authenticated as.
    * SKIPME (YES|NO)
      This connection is spared unless the value is NO.
    * MAXAGE <seconds>
      The client has been connected for at least this long.
    * ID <client-id>
      The client's number, as in CLIENT ID.
LIST [TYPE <type> | ID <client-id> ...]
    Describe this node's clients, one per line. TYPE and ID filter as in KILL.
UNPAUSE
    End a PAUSE early.
PAUSE <timeout> [WRITE|ALL]
    Hold back writes, or by default all commands, for <timeout> milliseconds.
REPLY (ON|OFF|SKIP)
    Turn this connection's replies on or off, or skip the next one.
SETNAME <name>
    Label this connection in CLIENT LIST and the slow log.
SETINFO (LIB-NAME|LIB-VER) <value>
    Record the client library's name or version for CLIENT LIST.
TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN] [OPTOUT] [NOLOOP]
    Push a message when a key that this connection has read changes, or with
    BCAST any key under a prefix. RESP2 needs REDIRECT to a subscriber.
TRACKINGINFO
    Show this connection's tracking mode and prefixes.
UNBLOCK <client-id> [TIMEOUT|ERROR]
    End another client's wait with a timeout reply (the default) or an error.
NO-EVICT (ON|OFF)
    While ON, this connection is exempt from maxmemory-clients.
NO-TOUCH (ON|OFF)
    While ON, this connection's commands do not mark keys as used, except TOUCH.
QUORUM [W <copies>|DEFAULT] [R <copies>|DEFAULT]
    Set how many copies this connection's writes wait for, and how many its
    reads at replicas consult. Without arguments, return both.
HELP
    Show this list.";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::testing::{Tester, check};

    #[test]
    fn a_client_learns_and_says_who_it_is() {
        let mut tester = Tester::new();
        check(
            &mut tester,
            &[
                ("CLIENT ID", ":1|"),
                ("CLIENT GETNAME", "$-1|"),
                ("CLIENT SETNAME me", "+OK|"),
                ("CLIENT GETNAME", "$2|me|"),
                ("CLIENT SETINFO lib-name lib", "+OK|"),
                ("CLIENT SETINFO LIB-VER 1.2", "+OK|"),
                ("CLIENT SETINFO color red", "-ERR Unrecognized option 'color'|"),
                ("CLIENT NO-EVICT on", "+OK|"),
                ("CLIENT NO-TOUCH maybe", "-ERR syntax error|"),
                ("CLIENT REPLY ON", "+OK|"),
                ("CLIENT REPLY off2", "-ERR syntax error|"),
                ("CLIENT TRACKINGINFO", "*6|$5|flags|*1|$3|off|$8|redirect|:-1|$8|prefixes|*0|"),
                ("CLIENT GETREDIR", ":-1|"),
                ("CLIENT UNPAUSE", "+OK|"),
            ],
        );
        for (args, error) in [
            (&[&b"CLIENT"[..], b"SETNAME", b"a b"][..], "-ERR Client names cannot contain spaces"),
            (&[b"CLIENT", b"SETINFO", b"lib-ver", b"a\n"], "-ERR lib-ver cannot contain spaces"),
        ] {
            assert!(tester.args(args).starts_with(error));
        }
        let line = tester.run("CLIENT INFO");
        let expected = "id=1 addr=10.9.8.7:5000 laddr=10.1.1.1:6379 fd=-1 name=me age=2 idle=0 flags=e ";
        assert!(line.split_once("\r\n").unwrap().1.starts_with(expected), "{line}");
        assert!(
            line.ends_with("cmd=client|info user=default redir=-1 resp=2 lib-name=lib lib-ver=1.2\n\r\n")
        );
    }

    #[test]
    fn replies_are_switched_off_for_all_or_for_one_request() {
        let mut tester = Tester::new();
        check(&mut tester, &[("CLIENT REPLY SKIP", "")]);
        assert_eq!(tester.session.replies, Replies::SkipNext);
        check(&mut tester, &[("CLIENT REPLY OFF", "")]);
        check(&mut tester, &[("CLIENT REPLY skip", "")]);
        assert_eq!(tester.session.replies, Replies::Off);
        check(&mut tester, &[("CLIENT REPLY ON", "+OK|")]);
        assert_eq!(tester.session.replies, Replies::On);
    }

    #[test]
    fn a_pause_is_for_all_or_for_writes_and_ends_early_or_by_itself() {
        let mut tester = Tester::new();
        let now_ms = tester.now.unix_ms;
        check(
            &mut tester,
            &[
                ("CLIENT PAUSE abc", "-ERR timeout is not an integer or out of range|"),
                ("CLIENT PAUSE -1", "-ERR timeout is negative|"),
                ("CLIENT PAUSE 9223372036854775807", "-ERR timeout is out of range|"),
                ("CLIENT PAUSE 10 some", "-ERR CLIENT PAUSE mode must be WRITE or ALL|"),
                ("CLIENT PAUSE 100 write", "+OK|"),
            ],
        );
        assert_eq!(tester.node.pause.kind(now_ms + 99), Some(PauseKind::Writes));
        assert_eq!(tester.node.pause.kind(now_ms + 100), None);
        check(&mut tester, &[("CLIENT PAUSE 5", "+OK|")]);
        assert_eq!(tester.node.pause.kind(now_ms + 99), Some(PauseKind::All));
        check(&mut tester, &[("CLIENT UNPAUSE", "+OK|")]);
        assert_eq!(tester.node.pause.kind(now_ms), None);
    }

    #[test]
    fn unblock_ends_the_wait_of_a_client_that_waits() {
        let mut tester = Tester::new();
        let other = Tester::of(tester.node.clone());
        check(
            &mut tester,
            &[
                ("CLIENT UNBLOCK 2", ":0|"),
                ("CLIENT UNBLOCK 77 ERROR", ":0|"),
                ("CLIENT UNBLOCK x", "-ERR value is not an integer or out of range|"),
                ("CLIENT UNBLOCK 2 soon", "-ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR|"),
            ],
        );
        other.session.client.set_waiting(Some(Box::new(|| true)));
        check(&mut tester, &[("CLIENT UNBLOCK 2 ERROR", ":1|")]);
        assert_eq!(other.session.client.unblocked(), Some(Unblock::Error));
    }

    #[test]
    fn list_shows_whom_it_is_asked_for() {
        let mut tester = Tester::new();
        let other = Tester::of(tester.node.clone());
        let ids = |reply: String| {
            reply
                .lines()
                .filter_map(|line| line.strip_prefix("id=")?.split(' ').next()?.parse().ok())
                .collect::<Vec<u64>>()
        };
        assert_eq!(ids(tester.run("CLIENT LIST")), [1, 2]);
        assert_eq!(ids(tester.run("CLIENT LIST TYPE normal")), [1, 2]);
        assert_eq!(ids(tester.run("CLIENT LIST ID 2 77 1 2")), [2, 1]);
        check(
            &mut tester,
            &[
                ("CLIENT LIST TYPE pubsub", "$0||"),
                ("CLIENT LIST TYPE foo", "-ERR Unknown client type 'foo'|"),
                ("CLIENT LIST ID -1", "$0||"),
                ("CLIENT LIST ID 1 x", "-ERR Invalid client ID|"),
                ("CLIENT LIST ID", "-ERR syntax error|"),
                ("CLIENT LIST foo", "-ERR syntax error|"),
            ],
        );
        drop(other);
        assert_eq!(ids(tester.run("CLIENT LIST")), [1]);
    }

    /// As many comparisons as ids times clients would take most of a minute.
    #[test]
    fn many_clients_can_be_asked_for_among_many() {
        const CLIENTS: usize = 50_000;
        const IDS: usize = 1_000_000;
        let mut tester = Tester::new();
        let _others: Vec<_> = (1..CLIENTS).map(|_| Tester::of(tester.node.clone())).collect();
        let ids = (0..IDS).map(|n| (CLIENTS + n).to_string()).collect::<Vec<_>>().join(" ");
        let line = format!("CLIENT LIST ID {ids}");
        let processor = carousel_runtime::clock::ThreadClock::of_this_thread();
        let before = processor.used().unwrap();
        assert!(tester.run(&line).contains(&format!("id={CLIENTS} ")));
        let used = processor.used().unwrap() - before;
        assert!(used.as_secs() < 10, "{used:?}");
    }

    #[test]
    fn kill_ends_the_clients_that_match() {
        let mut tester = Tester::new();
        let other = Tester::of(tester.node.clone());
        check(
            &mut tester,
            &[
                ("CLIENT KILL 1.2.3.4:5", "-ERR No such client|"),
                ("CLIENT KILL ID 99", ":0|"),
                ("CLIENT KILL ID abc", "-ERR client-id should be greater than 0|"),
                ("CLIENT KILL foo bar", "-ERR syntax error|"),
                ("CLIENT KILL ID 1 ADDR", "-ERR syntax error|"),
                ("CLIENT KILL TYPE foo", "-ERR Unknown client type 'foo'|"),
                ("CLIENT KILL TYPE pubsub", ":0|"),
                ("CLIENT KILL SKIPME foo", "-ERR syntax error|"),
                ("CLIENT KILL USER nobody", "-ERR No such user 'nobody'|"),
                ("CLIENT KILL ID 1", ":0|"),
            ],
        );
        assert!(!other.session.client.is_killed());
        check(&mut tester, &[("CLIENT KILL USER default LADDR 10.1.1.1:6379", ":1|")]);
        assert!(other.session.client.is_killed() && !tester.session.closing);
        check(&mut tester, &[("CLIENT KILL ID 2", ":0|")]);
        check(&mut tester, &[("CLIENT KILL ID 1 SKIPME no", ":1|")]);
        assert!(tester.session.closing, "its own reply leaves before it is closed");
    }

    #[test]
    fn the_old_form_of_kill_takes_an_address() {
        let mut tester = Tester::new();
        check(&mut tester, &[("CLIENT KILL 10.9.8.7:5000", "+OK|")]);
        assert!(tester.session.closing);
    }
}
