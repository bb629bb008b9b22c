//! MONITOR, and the lines that it shows.

use carousel_commands::Now;
use carousel_node::NodeView;
use carousel_node::clients::session::Session;
use carousel_node::metrics::revealed;
use carousel_protocol::Database;
use carousel_protocol::command_table::{CommandSpec, Flags};
use carousel_protocol::resp::{Argv, ReplyWriter};

/// The client watches from now on.
pub(super) fn monitor(session: &mut Session, node: &NodeView, reply: &mut ReplyWriter<'_>) {
    if session.monitor.is_none() {
        session.monitor = Some(node.monitors.join(session.client.clone()));
        session.client.set_monitors(true);
    }
    reply.ok();
}

/// The line that tells of a command, with its ending; `None` for what watchers are not shown.
///
/// Operators' commands may hold secrets, as Redis has it.
pub fn monitor_line(
    spec: &CommandSpec,
    argv: Argv<'_>,
    (database, source): (Database, &str),
    now: Now,
) -> Option<Vec<u8>> {
    if spec.flags_for(argv).contains(Flags::ADMIN) {
        return None;
    }
    let seconds = now.unix_us() / 1_000_000;
    let micros = now.unix_us() % 1_000_000;
    let mut line = format!("+{seconds}.{micros:06} [{} {source}]", database.get()).into_bytes();
    for arg in revealed(spec, argv) {
        line.extend_from_slice(b" \"");
        match arg {
            Some(arg) => escape(arg, &mut line),
            None => line.extend_from_slice(b"(redacted)"),
        }
        line.push(b'"');
    }
    line.extend_from_slice(b"\r\n");
    Some(line)
}

/// As Redis' `sdscatrepr`.
fn escape(bytes: &[u8], out: &mut Vec<u8>) {
    for &byte in bytes {
        match byte {
            b'\\' | b'"' => out.extend([b'\\', byte]),
            b'\n' => out.extend(b"\\n"),
            b'\r' => out.extend(b"\\r"),
            b'\t' => out.extend(b"\\t"),
            0x07 => out.extend(b"\\a"),
            0x08 => out.extend(b"\\b"),
            0x20..=0x7E => out.push(byte),
            byte => out.extend(format!("\\x{byte:02x}").as_bytes()),
        }
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::command_table::lookup;
    use carousel_protocol::resp::{Limits, Parsed, RequestParser, encode_request};

    use super::*;
    use crate::commands::testing::{Tester, check};

    fn line(args: &[&[u8]]) -> Option<String> {
        let mut request = Vec::new();
        let mut ranges = Vec::new();
        encode_request(&mut request, args);
        let mut parser = RequestParser::new(Limits::default());
        assert!(matches!(parser.parse(&request, &mut ranges), Ok(Parsed::Complete { .. })));
        let tester = Tester::new();
        let argv = parser.argv(&request, &ranges);
        monitor_line(
            lookup(args[0]).unwrap(),
            argv,
            (Database::MAIN, &tester.session.client.addr.to_string()),
            tester.now,
        )
        .map(|line| String::from_utf8(line).unwrap())
    }

    #[test]
    fn lines_are_those_of_redis() {
        assert_eq!(
            line(&[b"set", b"k\"\\", b"a\r\n\t\x07\x08\x00\xFF ~"]).unwrap(),
            "+1005.500007 [0 10.9.8.7:5000] \"set\" \"k\\\"\\\\\" \"a\\r\\n\\t\\a\\b\\x00\\xff ~\"\r\n"
        );
        assert_eq!(
            line(&[b"AUTH", b"pw"]).unwrap(),
            "+1005.500007 [0 10.9.8.7:5000] \"AUTH\" \"(redacted)\"\r\n"
        );
        assert!(line(&[b"CONFIG", b"SET", b"requirepass", b"x"]).is_none());
        assert!(line(&[b"SHUTDOWN"]).is_none() && line(&[b"CLIENT", b"LIST"]).is_none());
        assert!(line(&[b"CLIENT", b"ID"]).is_some());
    }

    #[test]
    fn a_client_watches_until_it_resets_or_goes() {
        let mut tester = Tester::new();
        check(&mut tester, &[("MONITOR", "+OK|"), ("MONITOR", "+OK|")]);
        assert!(!tester.node.monitors.is_empty() && tester.run("CLIENT INFO").contains(" flags=O "));
        check(&mut tester, &[("RESET", "+RESET|")]);
        assert!(tester.node.monitors.is_empty());
        check(&mut tester, &[("MONITOR", "+OK|")]);
        let node = tester.node.clone();
        drop(tester);
        assert!(node.monitors.is_empty());
    }
}
