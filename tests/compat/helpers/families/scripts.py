"""Scripts and functions: commands called from Lua, the conversion of values, and the Lua libraries."""

import hashlib
import json

import compare
import generator
import grammar
import rdb
from families.base import Family, each, parse, unordered

CALL = "return redis.call(unpack(ARGV))"
#: Each runs the command in ARGV.
CALLERS = [
    CALL,
    "return redis.pcall(unpack(ARGV))",
    f"redis.setresp(3) {CALL}",
    "local r = redis.pcall(unpack(ARGV)) return {type(r), cjson.encode(type(r) == 'table' and r.err or r), #KEYS}",
    "redis.setresp(3) local reply = redis.pcall(unpack(ARGV)) return {type(reply), {reply}}",
    f"redis.call('APPEND', 'trace', #ARGV) {CALL}",
    f"#!lua\n{CALL}",
    f"#!lua flags=no-writes\n{CALL}",
    f"#!lua flags=allow-oom,allow-stale,allow-cross-slot-keys\n{CALL}",
]
BROKEN = [b"return +", b"#!lua flags=none\nreturn 1", b"#!other\nreturn 1", b"#!lua what\nreturn 1", b"#!lua"]
#: Commands that scripts may not call, that would block elsewhere, or that have no key.
SPECIAL_CALLS = [
    *(b"", b"NOSUCH", b"GET", b"MULTI", b"SUBSCRIBE news", b"EVAL return 0", b"CLIENT ID", b"BLPOP nothing 0"),
    *(b"XREAD STREAMS nothing 0", b"PING", b"SELECT 1", b"SELECT 99", b"DBSIZE", b"PUBLISH news text"),
]


def data_forms():
    """The forms of commands on keys whose replies are the same each time."""
    forms = parse(grammar.FORMS[: grammar.FORMS.index("\nPING ")])
    excluded = ("SORT", "FLUSH", "OBJECT", "RESTORE", "SWAPDB", "DBSIZE")
    return [f for f in forms if compare.mark_of(f.name) in ("exact", "float") and not f.name.startswith(excluded)]


class WellFormed(generator.Generator):
    def disturb(self, args, first, junk):
        """Does nothing. Redis 8 refuses some malformed requests that Redis 7.2 accepts."""


class Scripts(Family):
    FORMS = """
        EVAL caller call
        EVALSHA sha call
        EVAL_RO caller call
        EVALSHA_RO sha call
        SCRIPT LOAD source
        SCRIPT EXISTS <sha>
        SCRIPT FLUSH [ASYNC | SYNC]
        SCRIPT KILL
        SCRIPT DEBUG NO_
        SCRIPT HELP
    """
    COMPANIONS = f"""
        EVAL caller call
        EVAL caller call
        EVAL caller call
        EVAL source 0
        GET trace
        {Family.COMPANIONS}
    """
    RESET = (("SCRIPT", "FLUSH"),)

    preface = generator.Generator.preface

    def __init__(self, seed):
        super().__init__(seed)
        self.inner = WellFormed(data_forms(), seed + 1)

    def trace(self):
        return b"trace"

    def caller(self):
        return self.dice.choice(CALLERS).encode()

    def source(self):
        return self.dice.choice(BROKEN) if self.dice.random() < 0.2 else self.caller()

    def sha(self):
        sha = hashlib.sha1(self.source()).hexdigest().encode()
        return sha.upper() if self.dice.random() < 0.1 else sha

    def call(self):
        """The number of keys, keys that the command need not use, and a command."""
        keys = [self.any() for _ in range(self.dice.randrange(3))]
        args, _ = self.inner.request(self.dice.choice(self.inner.forms))
        if self.dice.random() < 0.05:
            args = self.dice.choice(SPECIAL_CALLS).split()
        return [b"%d" % len(keys), *keys, *args]

    def disturb(self, args, first, junk):
        # Leaves out the inner command, which must stay well formed.
        del args[4:]
        super().disturb(args, first, junk)


INTEGERS = ["0", "1", "-1", "7", "255", "256", "-129", "65536", "2^31", "-2^31", "2^32+5"]
NUMBERS = [*INTEGERS, "2^53", "-2^53", "1e15", "1767225600123", "0.5", "-2.75", "1/3", "1e-7", "1e100"]
STRINGS = ["''", "'a'", "'12'", "' 0x10 '", r"'\0\255\r\n'", r"""'q"/\\'""", r"'\226\130\172'", "string.rep('x', 300)"]
STRUCT_FORMATS = ["b", "B", "h", "H", "i", "I", "l", "L", "i3", "I2", "i8", "f", "d", "s", "c2"]
EXPRESSIONS = [
    "{reply}",
    "{{{reply}, {reply}}}",
    "redis.call('ECHO', {number})",
    "redis.sha1hex({string})",
    "redis.status_reply('FINE ' .. {number})",
    "redis.error_reply('CUSTOM ' .. {number})",
    "{{tostring({number}), tonumber({string}), string.format('%5.2f %q', {number}, {string})}}",
    "cjson.encode({table})",
    "cjson.encode(cjson.decode({json}))",
    "cjson.decode({json})",
    "cmsgpack.pack({table}, {table})",
    "{{cmsgpack.unpack(cmsgpack.pack({table}, {table}))}}",
    "cjson.encode({{cmsgpack.unpack_one(cmsgpack.pack({table}, {table}))}})",
    "cjson.encode({{cmsgpack.unpack_limit(cmsgpack.pack({table}, {table}, 3), 2)}})",
    "{{cmsgpack.unpack(cmsgpack.pack({table}):sub(1, -2))}}",
    "struct.pack('{order}{format}{format}', {integer}, {integer})",
    "cjson.encode({{struct.unpack('{order}{format}x{format}', 'abcdefg\\0\\200\\201\\202\\203\\0\\1\\2\\3\\4\\0')}})",
    "struct.size('{order}{format}{format}')",
    "bit.{binary}({integer}, {integer})",
    "bit.{unary}({integer})",
    "bit.tohex({integer}, {digits})",
]


class Lua(Family):
    """Generated expressions. No table has two keys in its hash part, because their order is not defined."""

    COMPANIONS = "EVAL expression 0"
    RESET = Scripts.RESET

    def expression(self):
        return b"return " + self.dice.choice(EXPRESSIONS).format_map(self).encode()

    def __getitem__(self, placeholder):
        choice = self.dice.choice
        return {
            "number": lambda: choice(NUMBERS),
            "integer": lambda: choice(INTEGERS),
            "string": lambda: choice(STRINGS),
            "table": lambda: self.lua_value(2, ["{{name = {}}}", "{{[3] = {}}}"]),
            "reply": self.lua_reply,
            "json": self.json_text,
            "order": lambda: choice(("", "<", ">", "!4", ">!8")),
            "format": lambda: choice(STRUCT_FORMATS),
            "binary": lambda: choice(("band", "bor", "bxor", "lshift", "rshift", "arshift", "rol", "ror")),
            "unary": lambda: choice(("tobit", "bnot", "bswap", "tohex")),
            "digits": lambda: choice(("1", "4", "-4", "8", "20")),
        }[placeholder]()

    def lua_value(self, depth, wrappers, numbers=NUMBERS):
        dice = self.dice
        pick = dice.randrange(6 if depth else 3)
        if pick < 3:
            return dice.choice((numbers, STRINGS, ("true", "false", "nil"))[pick])
        items = [self.lua_value(depth - 1, wrappers, numbers) for _ in range(dice.choice((0, 1, 3, 17)) or pick == 3)]
        return dice.choice(wrappers).format(items[0]) if pick == 3 else "{" + ", ".join(items) + "}"

    def lua_reply(self):
        special = ["{{ok = 'FINE'}}", "{{err = 'CUSTOM fault'}}", "{{double = 2.5}}", "{{big_number = '123'}}"]
        special += ["{{map = {{name = {}}}}}", "{{set = {{name = true}}}}", "{{name = {}}}"]
        special += ["{{verbatim_string = {{format = 'txt', string = 'text'}}}}"]
        # C leaves it undefined which integer 1e100 becomes.
        return self.lua_value(2, special, NUMBERS[:-1])

    def json_value(self, depth):
        dice = self.dice
        pick = dice.randrange(3 if depth else 1)
        if pick == 0:
            return dice.choice((None, True, False, 0, -12, 1767225600123, 2.5, 1e-9, "", 'a/"\\\n', "é\U0001f600"))
        items = [self.json_value(depth - 1) for _ in range(dice.randrange(4))]
        return items if pick == 1 else dict(zip(["name"], items, strict=False))

    def json_text(self):
        """A Lua string with a JSON document, from which a character may be missing."""
        text = json.dumps(self.json_value(2), ensure_ascii=self.dice.random() < 0.5)
        if self.dice.random() < 0.2:
            at = self.dice.randrange(len(text))
            text = text[:at] + text[at + 1 :]
        return f"[==[{text}]==]"


def library(name, version):
    call = "function(keys, args) return redis.call(unpack(args)) end"
    return f"""#!lua name={name}
redis.register_function('{name}_write', {call})
redis.register_function{{
    function_name = '{name}_read', callback = {call}, flags = {{'no-writes'}}, description = 'version {version}'
}}""".encode()


LIBRARIES = ["one", "two", "three"]
BROKEN_LIBRARIES = [
    b"return 1",
    b"#!lua\nreturn 1",
    b"#!lua name=empty\nreturn 1",
    b"#!lua name=bad-name\nreturn 1",
    b"#!other name=engine\nreturn 1",
    b"#!lua name=syntax\nreturn +",
    b"#!lua name=calls\nredis.call('PING')",
    b"#!lua name=flags\nredis.register_function{function_name = 'f', callback = function() end, flags = {'none'}}",
]
RDB_FUNCTION = 245


class Functions(Scripts):
    FORMS = """
        FUNCTION LOAD [REPLACE] code
        FUNCTION DELETE library_name
        FUNCTION FLUSH [ASYNC | SYNC]
        FUNCTION LIST [LIBRARYNAME library_pattern] [WITHCODE]
        FUNCTION DUMP
        FUNCTION RESTORE dump [FLUSH | APPEND | REPLACE]
        FUNCTION STATS
        FUNCTION KILL
        FUNCTION HELP
        FCALL function call
        FCALL_RO function call
    """
    COMPANIONS = "FUNCTION LOAD REPLACE code"
    RESET = (("FUNCTION", "FLUSH"),)

    def library_name(self):
        return self.dice.choice(LIBRARIES).encode()

    def library_pattern(self):
        return self.dice.choice((b"*", b"t*", b"ONE", b"none"))

    def function(self):
        return self.library_name() + self.dice.choice((b"_write", b"_read"))

    def good_code(self):
        # A new version each time, because Carousel accepts the same code twice.
        return library(self.dice.choice(LIBRARIES), self.dice.getrandbits(32))

    def code(self):
        return self.dice.choice(BROKEN_LIBRARIES) if self.dice.random() < 0.2 else self.good_code()

    def dump(self):
        code = self.good_code()
        return rdb.payload(RDB_FUNCTION, rdb.length(len(code)) + code, 10)

    def normalised(self, request, reply):
        if request.name != "FUNCTION|LIST":
            return reply
        return unordered(each(reply, lambda fields: each(fields, unordered)))
