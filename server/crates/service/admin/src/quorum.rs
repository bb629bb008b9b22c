//! `CLIENT QUORUM [W n] [R n]`: one connection's write and read quorums.

use carousel_commands::subcommand::syntax_error;
use carousel_node::NodeView;
use carousel_node::clients::session::Session;
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, ReplyWriter};

pub(super) fn quorum(argv: Argv<'_>, session: &mut Session, node: &NodeView, reply: &mut ReplyWriter<'_>) {
    let map = node.map();
    let copies = map.state.copies_wanted().max(1);
    let mut write = session.write_quorum;
    let mut read = session.read_quorum;
    if argv.len() == 2 {
        let read = read.or(session.consistency().read_quorum.map(|default| default.min(copies as u8)));
        reply.map(2);
        reply.bulk(b"w");
        reply.integer(write.map_or(map.write_quorum(), usize::from) as i64);
        reply.bulk(b"r");
        return reply.integer(read.map_or(map.state.read_quorum_of(copies), usize::from) as i64);
    }
    for at in (2..argv.len()).step_by(2) {
        let (name, chosen) = match argv.get(at) {
            b"W" | b"w" if at + 1 < argv.len() => ("W", &mut write),
            b"R" | b"r" if at + 1 < argv.len() => ("R", &mut read),
            _ => return syntax_error(reply),
        };
        let value = argv.get(at + 1);
        *chosen =
            parse_i64(value).filter(|number| (1..=copies as i64).contains(number)).map(|number| number as u8);
        if chosen.is_none() && !value.eq_ignore_ascii_case(b"DEFAULT") {
            return reply
                .error(&format!("ERR {name} must be DEFAULT or from 1 to the number of copies ({copies})"));
        }
    }
    session.write_quorum = write;
    session.read_quorum = read;
    reply.ok();
}

#[cfg(test)]
mod tests {
    use crate::commands::testing::{Tester, check};

    #[test]
    fn a_lone_node_has_one_copy_and_bad_input_changes_nothing() {
        let too_many = "-ERR R must be DEFAULT or from 1 to the number of copies (1)|";
        let mut tester = Tester::new();
        check(
            &mut tester,
            &[
                ("CLIENT QUORUM", "*4|$1|w|:1|$1|r|:1|"),
                ("CLIENT QUORUM W 1 R 2", too_many),
                ("CLIENT QUORUM R 0", too_many),
                ("CLIENT QUORUM R two", too_many),
                ("CLIENT QUORUM W", "-ERR syntax error|"),
                ("CLIENT QUORUM N 1", "-ERR syntax error|"),
            ],
        );
        assert_eq!(tester.session.write_quorum, None);
        check(&mut tester, &[("CLIENT QUORUM w 1 r default", "+OK|")]);
        assert_eq!((tester.session.write_quorum, tester.session.read_quorum), (Some(1), None));
        check(&mut tester, &[("RESET", "+RESET|")]);
        assert_eq!(tester.session.write_quorum, None);
    }
}
