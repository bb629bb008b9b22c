use super::Tester;
use crate::{Outcome, Script};

#[test]
fn nothing_leads_to_files_the_system_or_bytecode() {
    let mut tester = Tester::new();
    for name in "io debug package require module dofile loadfile print getfenv setfenv newproxy".split(' ') {
        tester.fails(&format!("return {name}"), "nonexistent global variable");
    }
    tester.fails("assert(loadstring(string.dump(function() end)))", "bytecode");
    tester.fails(
        "local pieces = {string.dump(function() end)} assert(load(function() return table.remove(pieces) end))",
        "bytecode",
    );
    tester.fails("\x1bLuaQ", "bytecode");
}

/// Walks everything that a script can reach, and tries each way of writing on each table.
#[test]
fn no_table_that_outlives_a_script_can_be_changed() {
    let source = "
        local seen, count = {[KEYS] = true, [ARGV] = true}, 0
        local function visit(t)
            if type(t) ~= 'table' or seen[t] then return end
            seen[t], count = true, count + 1
            assert(not pcall(function() t.x = 1 end))
            assert(not pcall(rawset, t, 'x', 1))
            assert(not pcall(setmetatable, t, nil))
            assert(not pcall(table.insert, t, 1))
            visit(getmetatable(t))
            visit((select(2, pairs(t))))
            for key, value in pairs(t) do
                assert(not pcall(function() t[key] = nil end))
                visit(value)
            end
        end
        visit(_G)
        visit(getmetatable(''))
        return count";
    assert_eq!(Tester::new().eval(source), ":12\r\n");
    assert_eq!(Tester::new().eval("return {next(os), (next(os, [[clock]]))}"), "*1\r\n$5\r\nclock\r\n");
}

#[test]
fn settings_last_for_one_script() {
    let mut tester = Tester::new();
    let changed =
        "cjson.encode_number_precision(2) collectgarbage('setpause', 9999) return cjson.encode(1.234)";
    assert_eq!(tester.eval(changed), "$3\r\n1.2\r\n");
    let later = "return {cjson.encode(1.234), collectgarbage('setpause', 200)}";
    assert_eq!(tester.eval(later), "*2\r\n$5\r\n1.234\r\n:200\r\n");
}

#[test]
fn endless_allocation_fails_and_the_memory_is_freed() {
    let mut tester = Tester::new();
    let idle = tester.engine.memory_bytes();
    for source in [
        "local t = {} for i = 1, 1e9 do t[i] = {i} end",
        "local s = 'x' while true do s = s .. s end",
        "return string.rep('x', 1e15)",
        "local t = {} while true do t[#t + 1] = coroutine.create(function() end) end",
        "local t = {} for i = 1, 30 do t = {t, t, ('x'):rep(1000)} end return cjson.encode(t)",
        "local t = {} for i = 1, 15 do t = {t, t, t, t, ('x'):rep(1000)} end return cmsgpack.pack(t)",
        "return cjson.decode('[' .. ('[],'):rep(1e6) .. '1]')",
        "local s = ('x'):rep(1e5) return s:gsub('.', s)",
        "local s = ('x'):rep(1e6) local function f() ('.'):rep(9):gsub('()', function(p) \
         return p < 9 and s or f() end) end f()",
    ] {
        tester.fails(source, "not enough memory");
        assert!(tester.engine.memory_bytes() < idle + (5 << 20), "{source}");
    }
}

/// Lua ends the process if it cannot allocate the message of some errors.
#[test]
fn errors_in_a_full_heap_are_survived() {
    let source = "
        local function nest() return coroutine.wrap(nest)() end
        local function deep() return 1 + deep() end
        local threads = {}
        for i = 1, 250 do threads[i] = coroutine.wrap(function() coroutine.yield() threads[i + 1]() end) threads[i]() end
        local list
        local function fill() while true do list = {list} end end
        local filling = coroutine.create(fill)";
    let mut tester = Tester::new();
    // The script runs on for some instructions after its coroutine has failed.
    for last in
        ["threads[1]()", "nest()", "xpcall(deep, deep)", "xpcall(error, 1)", "coroutine.resume(filling)"]
    {
        tester.fails(&format!("{source} coroutine.resume(filling) {last}"), "not enough memory");
    }
}

/// Defines `damage`, which makes Lua grow the array part of `t` and then fail to grow its hash part.
pub(super) const DAMAGE: &str = "
    local t = {}
    local function damage()
        collectgarbage('stop')
        for i = 1, 65535 do t[-i] = 1 end
        t[1] = 1
        local keep = {}
        while collectgarbage('count') < 14000 do keep[#keep + 1] = ('x'):rep(5e5 + #keep) end
        t[-70000] = 1
    end";

#[test]
fn a_memory_error_cannot_be_caught() {
    let mut tester = Tester::new();
    for source in [
        "pcall(damage) table.maxn(t)",
        "xpcall(damage, error) table.maxn(t)",
        "coroutine.resume(coroutine.create(damage)) table.maxn(t)",
        "local f = coroutine.wrap(damage) xpcall(f, function() table.maxn(t) end)",
        "coroutine.resume(coroutine.create(damage)) table.foreach(t, math.randomseed)",
        "coroutine.resume(coroutine.create(damage)) for _ in next, t do end",
        "coroutine.resume(coroutine.create(damage)) return {map = t}",
        "pcall(string.rep, 'x', 1e9)",
    ] {
        tester.fails(&format!("{DAMAGE} do {source} end redis.call('set')"), "not enough memory");
        assert!(tester.host.commands.is_empty(), "{source}");
    }
}

#[test]
fn a_weak_table_that_shrinks_gives_a_whole_reply() {
    // Each collection removes one link of the chain.
    let chain = "
        local weak, key = setmetatable({}, {__mode = 'k'}), {}
        for i = 1, 40 do local link = {} weak[key] = link key = link end
        collectgarbage('setpause', 0) collectgarbage('setstepmul', 0) collectgarbage()";
    let mut tester = Tester::new();
    for kind in ["set", "map"] {
        let reply = tester.eval(&format!("{chain} return {{{kind} = weak}}"));
        let (head, items) = reply.split_once("\r\n").unwrap();
        assert_eq!(items, "*0\r\n".repeat(head[1..].parse().unwrap()), "{kind}");
    }
    let packed = format!("{chain} return select('#', cmsgpack.unpack(cmsgpack.pack(weak, 1)))");
    assert_eq!(tester.eval(&packed), ":2\r\n");
}

#[test]
fn compiling_can_be_stopped() {
    let source = format!("local a return {}a", "a or ".repeat(2000));
    let mut polls = 0;
    let late = Script::with_deadline(source.as_bytes(), &mut || {
        polls += 1;
        polls == 5
    });
    assert!(late.unwrap_err().to_string().contains("takes too long"));

    let mut tester = Tester::new();
    for source in [source, "loadstring('local a return ' .. ('a or '):rep(2000) .. 'a')".into()] {
        tester.host.kill_at_poll = Some(tester.host.polls + 5);
        tester.fails(&source, "killed");
        assert_eq!(tester.eval(&source), "$-1\r\n");
    }
}

#[test]
fn a_seed_lasts_for_one_script() {
    let mut seeded = Tester::new();
    let mut unseeded = Tester::new();
    seeded.fails("math.randomseed(1) math.random() math.randomseed(2) error('late')", "late");
    let draw = "return math.random(1e9)";
    assert_eq!(seeded.eval(draw), unseeded.eval(draw));
}

#[test]
fn an_error_handler_that_recurses_ends() {
    let mut tester = Tester::new();
    assert_eq!(tester.eval("local function f() return xpcall(f,f) end f()"), "$-1\r\n");
    assert_eq!(tester.eval("return 1"), ":1\r\n");
}

#[test]
fn endless_recursion_fails() {
    let mut tester = Tester::new();
    for (source, expected) in [
        ("local function f() return 1 + f() end f()", "stack overflow"),
        ("local function f() ('a'):gsub('a', f) end f()", "stack overflow"),
        ("local function f() table.sort({1, 2}, f) end f()", "stack overflow"),
        ("local function f() coroutine.wrap(f)() end f()", "stack overflow"),
        (
            "return tostring(setmetatable({}, {__tostring = function(t) return tostring(t) end}))",
            "stack overflow",
        ),
        ("error(setmetatable({}, {__tostring = error, __index = error}))", "unknown error"),
        ("assert(loadstring('return ' .. ('('):rep(1e5)))", "too many syntax levels"),
        ("return ('a'):rep(3e5):find(('a?'):rep(3e5))", "pattern too complex"),
        ("return cmsgpack.unpack(('\\145'):rep(1e5))", "Too many nested"),
        ("cjson.decode_max_depth(1e9) return cjson.decode(('['):rep(1e5))", "too many nested"),
        ("cjson.encode_max_depth(1e9) local t = {} t.t = t return cjson.encode(t)", "excessive nesting"),
        ("local t = {} t[1] = t return t", "cyclic"),
        ("local t = {map = {}} t.map[t] = t return t", "cyclic"),
    ] {
        tester.fails(source, expected);
    }
}

#[test]
fn huge_requests_and_replies_are_refused() {
    let mut tester = Tester::new();
    for (source, expected) in [
        ("local t = {} for i = 1, 60 do t = {t, t} end return t", "too long"),
        ("local s = ('x'):rep(6e5) redis.call('set', s, s)", "too long"),
        ("return unpack({}, -2^31, 2^31 - 1)", "too many results"),
        ("return unpack({}, 0, 2^31 - 2)", "too many results"),
        ("return cmsgpack.unpack(('\\1'):rep(1e4))", "stack overflow"),
        ("return struct.unpack(('b'):rep(1e4), ('x'):rep(1e4))", "stack overflow"),
        ("return struct.unpack('c2147483647', 'x', 2^62)", "too short"),
        ("return cmsgpack.unpack('\\221\\255\\255\\255\\255')", "Missing bytes"),
        ("table.insert({}, -2e9, 1)", "out of bounds"),
    ] {
        tester.fails(source, expected);
    }
    let many = "local t = {} for i = 1, 7990 do t[i] = i end return {pcall(redis.call, 'del', unpack(t))}";
    assert_eq!(tester.eval(many), "*2\r\n:1\r\n+OK\r\n");
}

#[test]
fn a_kill_ends_every_loop_and_cannot_be_caught() {
    let mut tester = Tester::new();
    for source in [
        "spin()",
        "while true do pcall(spin) end",
        "while true do xpcall(spin, spin) end",
        "xpcall(error, spin)",
        "while true do coroutine.resume(coroutine.create(spin)) end",
        "coroutine.wrap(function() while true do pcall(coroutine.wrap(spin)) end end)()",
        "load(spin)",
        "pcall(string.find, ('a'):rep(100), ('a*'):rep(30) .. 'b')",
        "pcall(cjson.encode, (function() local t = {} for i = 1, 60 do t = {t, t} end return t end)())",
    ] {
        tester.host.kill_at_poll = Some(tester.host.polls + 5);
        let reply =
            tester.eval(&format!("local function spin() while true do end end {source} redis.call('set')"));
        assert!(reply.starts_with("-ERR Script killed by user"), "{source}: {reply}");
        assert_eq!(tester.outcome, Outcome::Killed);
        assert!(tester.host.commands.is_empty(), "{source}");
        assert_eq!(tester.eval("for i = 1, 1e4 do end return 1"), ":1\r\n");
    }
}

#[test]
fn sorting_a_long_array_polls_the_host() {
    let mut tester = Tester::new();
    let fill = "local t = {} for i = 1, 2e4 do t[i] = -i end";
    tester.eval(fill);
    let filling = tester.host.polls;
    assert_eq!(tester.eval(&format!("{fill} table.sort(t) return t[1]")), ":-20000\r\n");
    let sorting = tester.host.polls - 2 * filling;
    assert!(sorting > 20, "{sorting} polls in about 300,000 comparisons");
}

#[test]
fn sorting_long_strings_can_be_killed() {
    let mut tester = Tester::new();
    let fill = "local s, t = ('\\0'):rep(2e4), {} for i = 1, 50 do t[i] = s end";
    for sort in ["table.sort(t)", "t[1] = 'a' for i = 2, 50 do t[i] = s .. i end table.sort(t, rawequal)"] {
        tester.host.kill_at_poll = Some(tester.host.polls + 20);
        tester.fails(&format!("{fill} {sort}"), "killed");
    }
    tester.fails("table.sort({1, 'a'})", "attempt to compare");
    tester.fails("table.sort({{}, {}}, math.max)", "number expected");
    tester.fails("table.sort(math)", "readonly");
}

#[test]
fn compiled_code_is_freed_with_its_script() {
    let mut tester = Tester::new();
    let idle = tester.engine.memory_bytes();
    let kept = Script::new(b"return 7").unwrap();
    for number in 0..2000 {
        tester.eval(&format!("return #'{number}{}'", "x".repeat(1000)));
        let mut out = Vec::new();
        tester.engine.eval(&kept, [], [], tester.version, &mut tester.host, &mut out);
        assert_eq!(out, b":7\r\n");
    }
    assert!(tester.engine.memory_bytes() < idle + 500_000);
}

/// Test builds of Lua assert that every push has room.
#[test]
fn any_number_of_values_passes_through_the_library() {
    let source = "
        local function many(n) return unpack({}, 1, n) end
        local function count(...) return select('#', ...) end
        for _, n in ipairs{0, 1, 17, 18, 19, 20, 21, 22, 40, 300, 7900} do
            assert(count(pcall(many, n)) == n + 1)
            assert(count(xpcall(function() return many(n) end, error)) == n + 1)
            assert(count(coroutine.resume(coroutine.create(many), n)) == n + 1)
            assert(count(coroutine.wrap(function(...) coroutine.yield(...) end)(many(n))) == n)
            for _, library in ipairs{_G, string, table, math, coroutine, cjson, cmsgpack, struct, bit, redis} do
                for _, value in pairs(library) do
                    pcall(value, many(n))
                    pcall(value, 'b', many(n))
                    pcall(value, {}, many(n))
                end
            end
        end
        return 1";
    assert_eq!(Tester::new().eval(source), ":1\r\n");
}
