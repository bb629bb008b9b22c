//! Scripts run in an engine against a small host.

mod conversions;
mod functions;
mod patterns;
mod sandbox;

use std::ops::ControlFlow;

use carousel_protocol::resp::{Argv, ReplyWriter, Version};

use crate::{Engine, Host, LogLevel, Options, Outcome, Script, Sha};

/// Answers a few commands. `RAW` replies with the bytes of its argument.
#[derive(Default)]
struct TestHost {
    commands: Vec<String>,
    logged: Vec<(LogLevel, String)>,
    polls: usize,
    kill_at_poll: Option<usize>,
}

impl Host for TestHost {
    fn call(&mut self, argv: Argv<'_>, version: Version, out: &mut Vec<u8>) {
        self.commands.push(argv.iter().map(String::from_utf8_lossy).collect::<Vec<_>>().join(" "));
        let mut reply = ReplyWriter::new(out, version);
        match argv.get(0) {
            b"ping" => reply.simple("PONG"),
            b"get" => reply.null(),
            b"incr" => reply.error("ERR value is not an integer or out of range"),
            b"raw" => reply.out.extend_from_slice(argv.get(1)),
            _ => reply.ok(),
        }
    }

    fn poll(&mut self) -> ControlFlow<()> {
        self.polls += 1;
        if self.kill_at_poll == Some(self.polls) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn log(&mut self, level: LogLevel, text: &str) {
        self.logged.push((level, text.to_owned()));
    }
}

struct Tester {
    engine: Engine,
    host: TestHost,
    version: Version,
    outcome: Outcome,
}

impl Tester {
    fn new() -> Self {
        let options = Options { memory_bytes_max: 16 << 20, reply_bytes_max: 1 << 20, seed: 1, clock: None };
        let host = TestHost::default();
        let version = Version::Resp2;
        Self { engine: Engine::new(options), host, version, outcome: Outcome::Returned }
    }

    fn bytes(&mut self, source: &str, args: &[&str]) -> Vec<u8> {
        let script = match Script::new(source.as_bytes()) {
            Ok(script) => script,
            Err(error) => return format!("-{error}\r\n").into_bytes(),
        };
        let mut out = b"earlier".to_vec();
        let args = args.iter().map(|arg| arg.as_bytes());
        self.outcome = self.engine.eval(&script, [], args, self.version, &mut self.host, &mut out);
        out.strip_prefix(b"earlier").expect("earlier replies stay").to_vec()
    }

    fn eval(&mut self, source: &str) -> String {
        String::from_utf8_lossy(&self.bytes(source, &[])).into_owned()
    }

    #[track_caller]
    fn fails(&mut self, source: &str, expected: &str) {
        let reply = self.eval(source);
        assert!(reply.starts_with('-') && reply.contains(expected), "{source}: {reply:.200}");
        assert_eq!(self.eval("return {1}"), "*1\r\n:1\r\n", "the engine works after {source}");
    }
}

/// `replies.txt` holds scripts, each followed by the reply that Redis 8.8 gave.
#[test]
fn scripts_get_the_replies_that_redis_gives() {
    let mut tester = Tester::new();
    let mut differences = Vec::new();
    for case in include_str!("replies.txt").split("\n\n") {
        let (source, expected) = case.trim_end().split_once('\n').unwrap();
        let source = if source.starts_with("#!") { source.replace("\\n", "\n") } else { source.to_owned() };
        let reply = tester.bytes(&source, &[]).escape_ascii().to_string();
        let reply = reply.replace(&Sha::of(source.as_bytes()).to_string(), "SHA");
        if reply != expected {
            differences.push(format!("{source}\n  Redis: {expected}\n  here:  {reply}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn digests_are_read_in_any_case_and_shown_in_lower_case() {
    let text = "da39a3ee5e6b4b0d3255bfef95601890afd80709";
    assert_eq!(Sha::of(b"").to_string(), text);
    assert_eq!(Sha::parse(text.to_uppercase().as_bytes()), Some(Sha::of(b"")));
    assert_eq!(Sha::parse(&text.as_bytes()[1..]), None);
    assert_eq!(Sha::parse(text.replace('7', "g").as_bytes()), None);
}

#[test]
fn fuzz_checks_hold_on_damaged_inputs() {
    type Target = (fn(&[u8]), &'static [u8]);
    let targets: [Target; 4] = [
        (crate::fuzz::cjson, br#"{"a":[1.5e3,-0,true,null],"\ud83d\ude00\n":{"":[]}}"#),
        (
            crate::fuzz::cmsgpack,
            b"\x93\x82\xa1a\xcb\x40\x09\x21\0\0\0\0\0\x01\xd1\xff\x00\xdc\0\x01\xc0\xd9\x02hi",
        ),
        (crate::fuzz::structs, b"!4>bi3xHc2<fd\0abcdefghijklmnopqrstuvwxyz0123456789"),
        (crate::fuzz::pattern, b"(%a+)[^%d-]-%b()%1?$\0key (x)key"),
    ];
    for (target, input) in targets {
        for at in 0..input.len() {
            target(&input[..at]);
            for flip in [1, 0x10, 0x80] {
                let mut damaged = input.to_vec();
                damaged[at] ^= flip;
                target(&damaged);
            }
        }
        target(input);
    }
}
