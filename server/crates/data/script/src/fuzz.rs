//! Entry points for fuzz targets. Each passes its input to a script, and panics if the script's checks fail.

use std::ops::ControlFlow;

use carousel_protocol::resp::{Argv, Version, parse_reply};

use crate::{Engine, Host, LogLevel, Options, Outcome, Script};

/// `same(a, b)`: whether two values are equal in depth.
const SAME: &str = "
    local function same(a, b)
        if type(a) ~= 'table' or type(b) ~= 'table' then return a == b or (a ~= a and b ~= b) end
        for key, value in pairs(a) do
            if type(key) == 'table' then return true end
            if not same(value, b[key]) then return false end
        end
        for key in pairs(b) do if a[key] == nil then return false end end
        return true
    end";

/// Decodes `input` as JSON. After one pass, which rounds numbers, encoding and decoding must change nothing.
pub fn cjson(input: &[u8]) {
    let script = "
        cjson.encode_invalid_numbers(true)
        local ok, value = pcall(cjson.decode, ARGV[1])
        if not ok then return value end
        local rounded = cjson.decode(cjson.encode(value))
        assert(same(rounded, cjson.decode(cjson.encode(rounded))))";
    run(script, &[input]);
}

/// Unpacks `input` as MessagePack. After one pass, which cuts deep nesting, packing and unpacking must change nothing.
pub fn cmsgpack(input: &[u8]) {
    let script = "
        pcall(cmsgpack.unpack, ARGV[1])
        pcall(cmsgpack.unpack_limit, ARGV[1], 2, 1)
        local ok, offset, value = pcall(cmsgpack.unpack_one, ARGV[1])
        if not ok then return offset end
        local ok, cut = pcall(cmsgpack.unpack, cmsgpack.pack(value))
        if not ok then return assert(cut == 'table index is nil') end
        assert(same(cut, cmsgpack.unpack(cmsgpack.pack(cut))))";
    run(script, &[input]);
}

/// Splits `input` at its first zero byte into a `struct` format and data. Unpacking must end where the size says.
pub fn structs(input: &[u8]) {
    let script = "
        local fields = {pcall(struct.unpack, ARGV[1], ARGV[2])}
        local fixed, size = pcall(struct.size, ARGV[1])
        pcall(struct.pack, ARGV[1], ARGV[2], 1, -1e300, ARGV[2])
        if not fields[1] then return fields[2] end
        assert(fields[#fields] <= #ARGV[2] + 1)
        if not fixed or #fields > 1000 then return end
        assert(fields[#fields] == size + 1)
        assert(#struct.pack(ARGV[1], unpack(fields, 2)) == size)";
    run(script, &split(input));
}

/// Splits `input` at its first zero byte into a pattern and a subject. `find` and `gsub` must agree on a match.
pub fn pattern(input: &[u8]) {
    let script = "
        local found, first = pcall(string.find, ARGV[2], ARGV[1])
        local replaced, text, count = pcall(string.gsub, ARGV[2], ARGV[1], '%0')
        pcall(function() for _ in string.gmatch(ARGV[2], ARGV[1]) do end end)
        if found and replaced then assert(text == ARGV[2] and (count > 0) == (first ~= nil)) end";
    run(script, &split(input));
}

fn split(input: &[u8]) -> [&[u8]; 2] {
    memchr::memchr(0, input).map_or([input, b""], |at| [&input[..at], &input[at + 1..]])
}

fn run(script: &str, args: &[&[u8]]) {
    let script = Script::new(format!("{SAME}\n{script}").as_bytes()).expect("the script compiles");
    let mut out = Vec::new();
    let mut host = Budget { polls_left: 200 };
    let args = args.iter().copied();
    let outcome =
        Engine::new(Options::default()).eval(&script, [], args, Version::Resp2, &mut host, &mut out);
    assert_ne!(outcome, Outcome::Failed, "{}", out.escape_ascii());
    assert!(matches!(parse_reply(&out), Ok(Some((_, length))) if length == out.len()), "exactly one reply");
}

struct Budget {
    polls_left: u32,
}

impl Host for Budget {
    fn call(&mut self, _: Argv<'_>, _: Version, _: &mut Vec<u8>) {
        unreachable!("the scripts call no command");
    }

    fn poll(&mut self) -> ControlFlow<()> {
        self.polls_left = self.polls_left.saturating_sub(1);
        if self.polls_left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn log(&mut self, _: LogLevel, _: &str) {}
}
