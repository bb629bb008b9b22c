use carousel_protocol::resp::Version;

use super::Tester;
use crate::{Flags, LogLevel, Script};

#[test]
fn keys_and_arguments_reach_the_script() {
    let mut tester = Tester::new();
    let script = Script::new(b"return {KEYS[2], #KEYS, ARGV[1]}").unwrap();
    let mut out = Vec::new();
    tester.engine.eval(&script, [&b"a"[..], b"b"], [&b"c\0"[..]], Version::Resp2, &mut tester.host, &mut out);
    assert_eq!(out, b"*3\r\n$1\r\nb\r\n:2\r\n$2\r\nc\0\r\n");
}

#[test]
fn numbers_become_arguments_without_losing_digits() {
    let mut tester = Tester::new();
    tester.eval("redis.call('set', 0.1, 1e15, 1700000000001 * 0x1000, 2^63, 1e21, 1e-7, -3, -1/0)");
    let expected = "set 0.1 1000000000000000 6963200000004096 9223372036854776000 1e+21 1e-7 -3 -inf";
    assert_eq!(tester.host.commands, [expected]);
}

#[test]
fn every_type_of_resp3_passes_through_a_script() {
    let mut tester = Tester::new();
    tester.version = Version::Resp3;
    for reply in [
        "%1\r\n$1\r\na\r\n*2\r\n:-1\r\n+OK\r\n",
        "~1\r\n$0\r\n\r\n",
        ",-inf\r\n",
        "#f\r\n",
        "_\r\n",
        "(123456789012345678901234567890\r\n",
        "=6\r\ntxt:\r\n\r\n",
        "*1\r\n-WRONGTYPE inside\r\n",
    ] {
        assert_eq!(
            tester.bytes("redis.setresp(3) return redis.call('raw', ARGV[1])", &[reply]),
            reply.as_bytes()
        );
    }
    assert_eq!(tester.eval("return {true, false}"), "*2\r\n:1\r\n_\r\n", "the next script starts in RESP2");
}

#[test]
fn a_reply_that_was_cut_short_is_an_error() {
    let mut tester = Tester::new();
    let reply = "*2\r\n$3\r\nabc\r\n:12\r\n";
    for length in 0..reply.len() {
        let result = tester.bytes("return redis.call('raw', ARGV[1])", &[&reply[..length]]);
        assert!(String::from_utf8_lossy(&result).contains("incomplete"), "{length}");
    }
}

#[test]
fn text_from_a_script_cannot_add_a_line_to_the_reply() {
    let mut tester = Tester::new();
    tester.version = Version::Resp3;
    for source in [
        "return {err = ARGV[1]}",
        "return {ok = ARGV[1]}",
        "return {big_number = ARGV[1]}",
        "return redis.error_reply(ARGV[1])",
        "return redis.status_reply(ARGV[1])",
        "error(ARGV[1])",
        "error({err = ARGV[1]})",
        "return _G[ARGV[1]]",
        "loadstring('error()', ARGV[1])()",
    ] {
        let reply = tester.bytes(source, &["a\r\n+OK\n:1\rb"]);
        let line = reply.strip_suffix(b"\r\n").unwrap();
        assert!(line.windows(3).any(|part| part == b"+OK"), "{source}");
        assert!(!line.contains(&b'\r') && !line.contains(&b'\n'), "{source}");
    }
    tester.bytes("redis.log(redis.LOG_WARNING, ARGV[1], 2)", &["a\nb"]);
    assert_eq!(tester.host.logged, [(LogLevel::Warning, "a b 2".to_owned())]);
}

#[test]
fn a_shebang_gives_the_flags() {
    let script = Script::new(b"#!lua flags=no-cluster,no-writes\nreturn 1").unwrap();
    assert!(script.has_shebang());
    assert_eq!(script.flags(), Flags::NO_WRITES | Flags::NO_CLUSTER);
    assert_eq!(script.flags().names().collect::<Vec<_>>(), ["no-writes", "no-cluster"]);
    assert!(Script::new(b"#!lua\n").unwrap().has_shebang());
    assert!(!Script::new(b"return 1").unwrap().has_shebang());
}
