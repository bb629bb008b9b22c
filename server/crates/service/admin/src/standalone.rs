//! What clients of a Redis with replicas ask: ROLE, REPLICAOF, FAILOVER and WAIT; and LOLWUT.

use carousel_cluster::quorum::effective;
use carousel_node::clients::session::WaitAof;
use carousel_node::{CAROUSEL_VERSION, NodeView, REDIS_VERSION, Role};
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, ReplyWriter};

pub(super) fn role(role: Role, reply: &mut ReplyWriter<'_>) {
    let (host, port, link, offset) = match role {
        Role::Master => {
            reply.array(3);
            reply.bulk(b"master");
            reply.integer(0);
            return reply.array(0);
        }
        Role::Replica(Some((host, port))) => (host, port, "connected", 0),
        Role::Replica(None) | Role::Unavailable => ("?".into(), 0, "connect", -1),
    };
    reply.array(5);
    reply.bulk(b"slave");
    reply.bulk(host.as_bytes());
    reply.integer(port.into());
    reply.bulk(link.as_bytes());
    reply.integer(offset);
}

/// `REPLICAOF NO ONE` is what the node is anyway.
pub(super) fn replica_of(argv: Argv<'_>, reply: &mut ReplyWriter<'_>) {
    if argv.get(1).eq_ignore_ascii_case(b"NO") && argv.get(2).eq_ignore_ascii_case(b"ONE") {
        return reply.ok();
    }
    reply.error(
        "ERR REPLICAOF not allowed in cluster mode. The cluster places replicas itself. To copy a running Redis and follow its \
         writes, use 'cluster-admin import --follow'.",
    );
}

pub(super) fn failover(reply: &mut ReplyWriter<'_>) {
    reply.error("ERR FAILOVER not allowed in cluster mode.");
}

/// The number of replicas that hold a committed write at least.
pub fn replicas_acknowledging(node: &NodeView) -> i64 {
    let map = node.map();
    let copies = map.state.slots.runs().iter().map(|run| run.replicas.len()).min().filter(|_| map.joined());
    effective(map.state.write_quorum, copies.unwrap_or(1)) as i64 - 1
}

/// What a valid `WAIT` or `WAITAOF` asks for: a local sync, a number of replicas, and a timeout in ms (0 for none).
pub fn replicas_wanted(spec: &CommandSpec, argv: Argv<'_>, node: &NodeView) -> Option<(bool, usize, u64)> {
    let local = spec.id == CommandId::WaitAof && wait_aof(argv, node).ok()?.local;
    let replicas = parse_i64(argv.get(argv.len() - 2))?.max(0) as usize;
    Some((local, replicas, u64::try_from(parse_i64(argv.get(argv.len() - 1))?).ok()?))
}

/// `WAIT numreplicas timeout` where it does not wait: in a transaction, or with arguments that are wrong.
pub(super) fn wait(argv: Argv<'_>, node: &NodeView, reply: &mut ReplyWriter<'_>) {
    if parse_i64(argv.get(1)).is_none() {
        return reply.error("ERR value is not an integer or out of range");
    }
    match parse_i64(argv.get(2)) {
        None => reply.error("ERR timeout is not an integer or out of range"),
        Some(..0) => reply.error("ERR timeout is negative"),
        Some(_) => reply.integer(replicas_acknowledging(node)),
    }
}

/// `WAITAOF numlocal numreplicas timeout`: the request as checked, or the text of an error.
pub(super) fn wait_aof(argv: Argv<'_>, node: &NodeView) -> Result<WaitAof, &'static str> {
    let local = parse_i64(argv.get(1)).ok_or("ERR value is not an integer or out of range")?;
    if !(0..=1).contains(&local) {
        return Err("ERR value is out of range, value must between 0 and 1");
    }
    let replicas = parse_i64(argv.get(2)).ok_or("ERR value is not an integer or out of range")?;
    if replicas < 0 {
        return Err("ERR value is out of range, must be positive");
    }
    let timeout_ms = match parse_i64(argv.get(3)) {
        None => return Err("ERR timeout is not an integer or out of range"),
        Some(..0) => return Err("ERR timeout is negative"),
        Some(ms) => ms as u64,
    };
    if local == 1 && !node.settings().appendonly {
        return Err("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.");
    }
    Ok(WaitAof { local: local == 1, timeout_ms })
}

/// The reply to `WAITAOF` on a lone node or in a transaction: whether this node's logs are synced, and no replicas.
pub fn wait_aof_reply(synced: bool, reply: &mut ReplyWriter<'_>) {
    reply.array(2);
    reply.integer(synced.into());
    reply.integer(0);
}

/// A carousel, and the versions.
pub(super) fn lolwut(argv: Argv<'_>, reply: &mut ReplyWriter<'_>) {
    let names_version = argv.len() > 2 && argv.get(1).eq_ignore_ascii_case(b"VERSION");
    if names_version && parse_i64(argv.get(2)).is_none() {
        return reply.error("ERR value is not an integer or out of range");
    }
    let text = format!("{LOLWUT}\nCarousel {CAROUSEL_VERSION}\nRedis ver. {REDIS_VERSION}\n");
    reply.verbatim("txt", text.as_bytes());
}

const LOLWUT: &str = r"
             .
          .-'|'-.
      .-'    |    '-.
    /_/\_/\__|__/\_/\_\
      |  ~n  |  n~  |
      | /|/\ | /\|\ |
      |  |   |   |  |
    __|______|______|__
   '-------------------'";

#[cfg(test)]
mod tests {
    use carousel_protocol::resp::{ArgRange, Argv};

    use super::{CommandId, WaitAof, replicas_wanted};
    use crate::commands::testing::{Tester, check};

    #[test]
    fn a_lone_node_says_what_it_is() {
        let mut tester = Tester::new();
        check(
            &mut tester,
            &[
                ("ROLE", "*3|$6|master|:0|*0|"),
                ("REPLICAOF no one", "+OK|"),
                ("SLAVEOF NO ONE", "+OK|"),
                ("FAILOVER", "-ERR FAILOVER not allowed in cluster mode.|"),
                ("WAIT 0 0", ":0|"),
                ("WAIT 1 10", ":0|"),
                ("WAIT x 10", "-ERR value is not an integer or out of range|"),
                ("WAIT 1 -1", "-ERR timeout is negative|"),
                ("WAIT 1 x", "-ERR timeout is not an integer or out of range|"),
            ],
        );
        assert!(
            tester.run("REPLICAOF 10.0.0.1 6379").starts_with("-ERR REPLICAOF not allowed in cluster mode.")
        );
        check(&mut tester, &[("LOLWUT VERSION x", "-ERR value is not an integer or out of range|")]);
        assert!(tester.run("LOLWUT VERSION 5 1 2").contains("Redis ver. 7.4.0\n"));
    }

    #[test]
    fn a_valid_wait_asks_for_replicas_and_a_timeout() {
        let tester = Tester::new();
        for (words, wanted) in [
            (["1", "500"], Some((false, 1, 500))),
            (["1", "0"], Some((false, 1, 0))),
            (["0", "500"], Some((false, 0, 500))),
            (["-1", "500"], Some((false, 0, 500))),
            (["x", "500"], None),
            (["1", "-1"], None),
            (["1", "x"], None),
        ] {
            let text = ["WAIT", words[0], words[1]].concat();
            let ends = [4, 4 + words[0].len(), text.len()];
            let ranges = [(0, ends[0]), (ends[0], ends[1]), (ends[1], ends[2])]
                .map(|(start, end)| ArgRange { start: start as u32, end: end as u32 });
            let argv = Argv::new(text.as_bytes(), &ranges);
            assert_eq!(replicas_wanted(CommandId::Wait.spec(), argv, &tester.node), wanted, "{words:?}");
        }
    }

    #[test]
    fn waitaof_checks_what_it_is_asked() {
        let mut tester = Tester::new();
        check(
            &mut tester,
            &[
                ("WAITAOF x 0 0", "-ERR value is not an integer or out of range|"),
                ("WAITAOF 2 0 0", "-ERR value is out of range, value must between 0 and 1|"),
                ("WAITAOF 0 -1 0", "-ERR value is out of range, must be positive|"),
                ("WAITAOF 0 0 -1", "-ERR timeout is negative|"),
            ],
        );
        assert_eq!(tester.run("WAITAOF 1 0 5"), "", "the connection answers when it is done");
        assert_eq!(tester.session.wait_aof, Some(WaitAof { local: true, timeout_ms: 5 }));
    }

    #[test]
    fn there_is_one_user() {
        let mut tester = Tester::new();
        check(
            &mut tester,
            &[
                ("ACL WHOAMI", "$7|default|"),
                ("ACL USERS", "*1|$7|default|"),
                ("ACL LIST", "*1|$34|user default on nopass ~* &* +@all|"),
                ("ACL GETUSER nobody", "$-1|"),
                ("ACL LOG", "*0|"),
                ("ACL CAT nope", "-ERR Unknown category 'nope'|"),
            ],
        );
        let user = tester.run("ACL GETUSER default");
        assert!(user.starts_with("*12\r\n$5\r\nflags\r\n*2\r\n$2\r\non\r\n$6\r\nnopass\r\n"), "{user}");
        assert!(tester.run("ACL CAT").contains("\r\nsortedset\r\n"));
        let hash = tester.run("ACL CAT HASH");
        assert!(hash.contains("\r\nhget\r\n") && !hash.contains("\r\nget\r\n"), "{hash}");
        tester.node.settings.update(|settings| settings.set_live("requirepass", "secret").map(drop)).unwrap();
        assert!(!tester.run("ACL LIST").contains("nopass"));
    }
}
