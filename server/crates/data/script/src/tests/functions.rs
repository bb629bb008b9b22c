use super::Tester;
use crate::{Declaration, Flags, Library};

fn load(body: &str) -> Result<Library, String> {
    let mut polls = 0;
    let mut is_late = || {
        polls += 1;
        polls > 100
    };
    Library::load(format!("#!lua name=lib\n{body}").as_bytes(), &mut is_late)
        .map_err(|error| error.to_string())
}

impl Tester {
    fn fcall(&mut self, library: &Library, name: &str) -> String {
        let function = library.functions().find(|function| function.name() == name).unwrap();
        let mut out = Vec::new();
        self.outcome =
            self.engine.fcall(&function, [&b"k"[..]], [&b"a"[..]], self.version, &mut self.host, &mut out);
        String::from_utf8(out).unwrap()
    }
}

#[test]
fn a_library_declares_its_functions_and_keeps_its_variables() {
    let source = "local calls = 0
        redis.register_function('Count', function(keys, args) calls = calls + 1 return keys[1] .. args[1] .. calls end)
        server.register_function{
            function_name = 'peek', callback = function() return KEYS end, flags = {'no-writes'}, description = 'd'}";
    let library = load(source).unwrap();
    assert_eq!(library.name(), "lib");
    let peek = Declaration { name: "peek".into(), description: Some(b"d".to_vec()), flags: Flags::NO_WRITES };
    assert_eq!(library.declarations()[1], peek);

    let mut tester = Tester::new();
    assert_eq!(tester.fcall(&library, "Count"), "$3\r\nka1\r\n");
    assert_eq!(tester.eval("return #KEYS"), ":0\r\n");
    assert_eq!(tester.fcall(&library, "Count"), "$3\r\nka2\r\n");
    let error = "-ERR user_function:5: Script attempted to access nonexistent global variable 'KEYS' \
                 script: peek, on @user_function:5.\r\n";
    assert_eq!(tester.fcall(&library, "peek"), error);
    assert_eq!(tester.fcall(&load(source).unwrap(), "Count"), "$3\r\nka1\r\n", "a new version starts afresh");
}

#[test]
fn a_wrong_library_is_refused() {
    for (body, expected) in [
        ("", "ERR No functions registered"),
        ("+", "ERR Error compiling function: user_function:2: unexpected symbol near '+'"),
        (
            "redis.call('ping')",
            "ERR Error registering functions: ERR user_function:2: Script attempted to access",
        ),
        ("local x = math.random()", "nonexistent global variable 'math'"),
        ("x = 1", "readonly table"),
        ("while true do end", "FUNCTION LOAD timeout"),
        ("('a'):rep(100):find(('a*'):rep(30) .. 'b')", "FUNCTION LOAD timeout"),
        ("('a'):rep(1e9)", "not enough memory"),
        ("redis.register_function('a-b', function() end)", "can only contain letters"),
        ("redis.register_function('a', 1)", "must be a function"),
        ("redis.register_function{function_name = 'a'}", "must get a callback"),
        ("redis.register_function{flags = {'x'}}", "unknown flag given"),
        ("redis.register_function{x = 1}", "unknown argument"),
        (
            "local function f() end redis.register_function('a', f) redis.register_function('A', f)",
            "already exists",
        ),
    ] {
        let error = load(body).unwrap_err();
        assert!(error.contains(expected), "{body}: {error}");
    }
    for (source, expected) in [
        ("return 1", "ERR Missing library metadata"),
        ("#!lua", "ERR Invalid library metadata"),
        ("#!lua\n", "ERR Library name was not given"),
        ("#!js name=a\n", "ERR Engine 'js' not found"),
        ("#!lua name=a x=1\n", "ERR Invalid metadata value given: x=1"),
    ] {
        assert_eq!(Library::load(source.as_bytes(), &mut || false).unwrap_err().to_string(), expected);
    }
}

#[test]
fn a_function_cannot_register_another() {
    let library = load("local add = redis.register_function add('f', function() add('g', add) end)").unwrap();
    assert!(Tester::new().fcall(&library, "f").contains("can only be called on FUNCTION LOAD"));
}

#[test]
fn a_kill_while_a_library_loads_leaves_the_globals_intact() {
    let library =
        load("for i = 1, 1e4 do end redis.register_function('f', function() return type(1) end)").unwrap();
    let mut tester = Tester::new();
    tester.host.kill_at_poll = Some(3);
    assert!(tester.fcall(&library, "f").contains("killed"));
    assert_eq!(tester.eval("return redis.call('ping')"), "+PONG\r\n");
    assert_eq!(tester.fcall(&library, "f"), "$6\r\nnumber\r\n");
}

#[test]
fn a_library_that_fills_the_heap_loses_its_variables() {
    let body = "local list redis.register_function('f', function() while true do list = {list} end end)";
    let library = load(body).unwrap();
    let mut tester = Tester::new();
    assert!(tester.fcall(&library, "f").contains("not enough memory"));
    assert_eq!(tester.eval("return #('x'):rep(4e6)"), ":4000000\r\n");
}

#[test]
fn a_library_loses_its_variables_after_a_refused_allocation() {
    let functions = "redis.register_function('damage', damage)
        redis.register_function('first', function() return t[-1] end)";
    let library = load(&format!("{} {functions}", super::sandbox::DAMAGE)).unwrap();
    let mut tester = Tester::new();
    assert!(tester.fcall(&library, "damage").contains("not enough memory"));
    assert_eq!(tester.fcall(&library, "first"), "$-1\r\n");
}

#[test]
fn a_shared_description_counts_for_each_function() {
    let register =
        "redis.register_function{function_name = 'f' .. i, callback = function() end, description = s}";
    let with = |count| {
        load(&format!("local s = 'x' for i = 1, 19 do s = s .. s end for i = 1, {count} do {register} end"))
    };
    assert_eq!(with(3).unwrap().declarations().len(), 3);
    assert_eq!(with(4).unwrap_err(), "ERR all function libraries together may take at most 2097152 bytes");
}
