//! Compares the pattern matcher with Lua's own.

use super::Tester;
use crate::limits::MEMORY_BYTES_DEFAULT;
use crate::lua::State;

/// Returns one line for each generated pattern and subject.
const PROGRAM: &str = r#"
    local state = 1
    local function pick(list)
        state = state * 16807 % 2147483647
        return list[state % #list + 1]
    end
    local function join(list)
        local text = ''
        for _ = 1, pick{0, 1, 2, 3, 4, 5, 6} do text = text .. pick(list) end
        return text
    end
    local items = {'a', 'b', '.', '*', '+', '-', '?', '(', ')', '(a)', '(.-)', '()', '[', ']', '^', '$', '%', '%a',
        '%D', '%s', '%z', '%1', '%2', '%0', '%b()', '%baa', '%f', '%f[a]', '[ab]', '[^a]', '[a-c]', '[%d-]', '[]]', '\0'}
    local bytes = {'a', 'a', 'b', 'c', '1', ' ', '(', ')', ']', '-', '\0', '\11'}
    local function show(...)
        local values = {...}
        for i = 1, select('#', ...) do values[i] = string.format('%q', tostring(values[i])) end
        return table.concat(values, ' ')
    end
    local function all(subject, pattern)
        local found = {}
        for first, second in string.gmatch(subject, pattern) do found[#found + 1] = show(first, second) end
        return show(unpack(found))
    end
    local lines = {}
    for i = 1, 4000 do
        local pattern, subject, from = join(items), join(bytes), pick{1, 1, 1, 0, 3, -2, -9, 9}
        lines[i] = show(pattern, subject, from) .. show(pcall(string.find, subject, pattern, from))
            .. show(pcall(string.match, subject, pattern, from)) .. show(pcall(all, subject, pattern))
            .. show(pcall(string.gsub, subject, pattern, pick{'<%0>', '%1', '%2%%', 'x%'}))
    end
    return table.concat(lines, '\n')"#;

#[test]
fn patterns_match_as_in_lua() {
    let expected = State::new(MEMORY_BYTES_DEFAULT).enter(None, |lua| {
        lua.open_standard_libraries().unwrap();
        lua.compile(PROGRAM.as_bytes(), c"@user_script").unwrap();
        let result = lua.call(0, None).unwrap();
        String::from_utf8(lua.to_bytes(result).unwrap().to_vec()).unwrap()
    });
    let reply = Tester::new().eval(PROGRAM);
    let lines: Vec<&str> = reply.lines().skip(1).collect();
    assert_eq!(lines.len(), 4000, "{reply:.200}");
    for (line, expected) in lines.into_iter().zip(expected.lines()) {
        assert_eq!(line, expected);
    }
}
