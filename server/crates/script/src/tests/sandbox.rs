use super::Tester;
use crate::{Outcome, Script};

#[test]
fn nothing_leads_to_files_the_system_or_bytecode() {
    let mut tester = Tester::new();
    for name in "io os debug package require module dofile loadfile print getfenv setfenv newproxy".split(' ')
    {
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
    assert_eq!(Tester::new().eval(source), ":11\r\n");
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
        local function crumbs() while true do local last = list list = function() return last end end end
        pcall(fill) pcall(crumbs)
        pcall(threads[1]) pcall(nest) xpcall(deep, deep) xpcall(error, 1) pcall(cjson.decode, '[[[')
        fill()";
    Tester::new().fails(source, "not enough memory");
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
    assert!(tester.host.polls > 10 * filling);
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
