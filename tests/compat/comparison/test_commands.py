"""What COMMAND says of each command is what Redis says of it."""

import accepted
import compare
import harness
import pytest

FACTS = ("name", "arity", "flags", "first key", "last key", "step", "categories", "tips", "key specifications", "subcommands")
SETS = ("flags", "categories", "tips", "subcommands")

#: Requests whose keys are found and used in different ways.
REQUESTS = """
    GET k
    SET k v
    SET k v GET
    SET k v EX 10 get
    GETEX k
    MSET a 1 b 2
    MSET a 1 b
    MSETNX a 1 b 2
    DEL a b c
    EXISTS a b
    RENAME a b
    COPY a b
    LCS a b
    BITOP AND d a b
    BITFIELD k GET u8 0
    BITFIELD k GET u8 0 SET u8 0 1
    BITFIELD k INCRBY u8 0 1
    LMOVE a b LEFT RIGHT
    BLPOP a b 0
    BLMPOP 0 2 a b LEFT
    LMPOP 2 a b LEFT
    SINTERCARD 2 a b
    SINTERSTORE d a b
    ZUNIONSTORE d 2 a b WEIGHTS 1 2
    ZRANGESTORE d a 0 -1
    SORT k BY w* GET g* STORE d
    SORT k
    SORT_RO k GET g*
    OBJECT ENCODING k
    MEMORY USAGE k
    RESTORE-ASKING k 0 v
    MIGRATE host 6379 k 0 1000 COPY AUTH KEYS
    MIGRATE host 6379 '' 0 1000 AUTH2 KEYS KEYS KEYS a b
    MIGRATE host 6379 k 0 1000 KEYS a b
    EVAL script 2 a b c
    EVAL_RO script 1 a
    EVALSHA sha 0 a
    FCALL f 1 a b
    XREAD COUNT 1 STREAMS a b 0 0
    XREADGROUP GROUP g c STREAMS a b > >
    XGROUP CREATE k g $
    XINFO STREAM k
    PFMERGE d a b
    PFCOUNT a b
    GEORADIUS k 0 0 1 km STORE d
    GEORADIUSBYMEMBER k m 1 km STOREDIST d
    GEOSEARCHSTORE d k FROMMEMBER m BYRADIUS 1 km
    SPUBLISH channel message
    PUBLISH channel message
    PING
    CONFIG GET port
"""


def words(reply):
    """What a set of a description has, the names of subcommands among it."""
    return {element[1][0][1] if element[0] == "*" else element[1] for element in reply[1]}


def without_notes(reply):
    """Key specifications may have notes, which Carousel gives in its own words."""
    kind, content = reply
    if not isinstance(content, list):
        return reply
    follows = [None, *content]
    return kind, [("$", b"") if before == ("$", b"notes") else without_notes(each) for before, each in zip(follows, content)]


def differences(ours, theirs):
    """How two descriptions differ, in words."""
    for fact, our, their in zip(FACTS, ours[1], theirs[1], strict=True):
        if fact in SETS:
            our, their = words(our), words(their)
            signed = sorted(f"+{word.decode()}" for word in our - their) + sorted(f"-{word.decode()}" for word in their - our)
            if signed:
                yield f"{fact}: {' '.join(signed)}"
        elif compare.ordered(without_notes(our)) != compare.ordered(without_notes(their)):
            yield f"{fact}: {accepted.shown(our)}, not {accepted.shown(their)}"


def described(server):
    """Names of all commands and subcommands, and their descriptions with the types of RESP3."""
    with harness.Raw(server.port) as raw:
        raw.call("HELLO", "3")
        raw.socket.sendall(harness.encode(["COMMAND"]))
        stream, found = compare.Stream(raw.socket), {}
        pending = list(stream.reply()[1])
        while pending:
            entry = pending.pop()
            assert entry[1][0][1] not in found, f"two entries of {entry[1][0][1]}"
            found[entry[1][0][1].decode().upper()] = entry
            pending += entry[1][-1][1]
        return found


def test_every_command_is_described_as_in_redis(node, redis_server, redis_8, valkey):
    # Each command is compared with the first of Redis 7.0, Redis 8 and Valkey that has it.
    ours, theirs = described(node), described(valkey) | described(redis_8) | described(redis_server)
    wrong, compared = [], 0
    for name, entry in sorted(ours.items()):
        if name.split("|")[0] in (*accepted.OWN_COMMANDS, *accepted.MODULE_COMMANDS):
            continue
        found = differences(entry, theirs[name]) if name in theirs else ["unknown to them"]
        compared += name in theirs
        wrong += [f"{name}: {difference}" for difference in found if not accepted.why_described(name, difference)]
    assert compared > 200, "the tables are compared, not the reasons"
    assert not wrong, "\n".join(wrong)


def test_a_command_of_redis_is_there_or_missing_for_a_reason(node, redis_server):
    ours, theirs = described(node).keys(), described(redis_server).keys()
    missing = theirs - ours
    assert missing and len(ours & theirs) > 200, "the tables are compared, not the reasons"
    assert not [name for name in sorted(missing) if not accepted.why_absent(name)]
    assert not [name for name in sorted(ours) if accepted.why_absent(name)], "what is there needs no reason"


@pytest.mark.parametrize("protocol", [2, 3])
def test_an_entry_asked_for_by_name_is_that_of_the_table(node, protocol):
    with harness.Raw(node.port) as raw:
        raw.call("HELLO", protocol)
        stream = compare.Stream(raw.socket)
        raw.socket.sendall(harness.encode(["COMMAND"]) + harness.encode(["COMMAND", "INFO", "client|list", "nosuch"]))
        table, (_, asked) = stream.reply(), stream.reply()
        client = next(entry for entry in table[1] if entry[1][0][1] == b"client")
        assert asked[0] in client[1][-1][1] and asked[1][1] is None


def test_keys_and_what_is_done_to_them_are_told_as_in_redis(node, redis_server):
    with harness.Raw(node.port) as ours, harness.Raw(redis_server.port) as theirs:
        for request in filter(None, map(str.split, REQUESTS.splitlines())):
            request = ["" if word == "''" else word for word in request]
            for sub in ("GETKEYS", "GETKEYSANDFLAGS"):
                replies = [raw.call("COMMAND", sub, *request) for raw in (ours, theirs)]
                if len(request) == 1:
                    # 7.0 wants an argument at least.
                    assert replies[0] == b"-ERR The command has no key arguments\r\n"
                else:
                    assert replies[0] == replies[1], request
