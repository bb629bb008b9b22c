"""Where a standalone cluster differs from one Redis. `accepted.py` and `accepted_events.py` apply as well.

`LIMITS` has one entry for each row of the table in docs/reference/modes.md, in the same order. `IN_EVERY_MODE` quotes
the pages to which that page refers.
"""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass

import accepted
from ways import AFTER_ANOTHER_DATABASE, IN_MULTI, IN_SCRIPT, SPELLED, Command, Draw

ON_ALL_KEYS = {"KEYS", "SCAN", "DBSIZE", "RANDOMKEY", "FLUSHDB", "FLUSHALL"}
QUERIES = {"FT.SEARCH", "FT.AGGREGATE", "FT.HYBRID", "FT.TAGVALS", "FT.INFO", "FT._LIST"}
SCRIPTS = {"EVAL", "EVALSHA", "EVAL_RO", "EVALSHA_RO", "FCALL", "FCALL_RO"}
SUBSCRIPTIONS = {f"{kind}{verb}" for kind in ("", "P", "S") for verb in ("SUBSCRIBE", "UNSUBSCRIBE")}
#: Commands without keys that change what the commands after them do or reply.
AFFECT_LATER_COMMANDS = {"HELLO", "SCRIPT|FLUSH", "CLIENT|TRACKING", "CLIENT|CACHING", *SUBSCRIPTIONS}

SHA = hashlib.sha1(b"return 1").hexdigest()
LIBRARY = "#!lua name=gone\nredis.register_function('gone', function() end)"


@dataclass(frozen=True)
class Limit:
    #: The first cell of its row, or words from its page.
    text: str
    #: Whether it keeps a drawn request from being sent.
    excludes: Callable = lambda draw: False
    #: Whether it explains the cluster's reply to a command, where the reference has given another.
    explains: Callable = lambda command, ours, theirs: False
    #: Requests that show it. A number among them switches to the connection at that node.
    example: tuple = ()
    #: A pattern that the cluster's replies to the example have, and those of Redis lack.
    gets: str = ""
    #: Why it has no example.
    no_example: str = ""
    page: str = "reference/modes.md"


def names_of(command):
    """Its name, and the arguments of a script, because the generated scripts run those as a command."""
    return {command.name, *(word.decode("latin1") for word in command.words if command.name in SCRIPTS)}


def uses(*names):
    return lambda draw: any(command.name in names for command in draw.commands)


def queues(*names):
    return lambda draw: draw.is_transaction and any(each.name in names and not each.caller for each in draw.commands)


def calls(*names):
    return lambda draw: any(each.name in names and each.caller for each in draw.commands)


def queues_before_others(*names):
    return lambda draw: draw.is_transaction and any(each.name in names for each in draw.commands[:-1])


def names_a_database(command):
    names = names_of(command)
    return bool(names & {"SELECT", "MOVE"}) or ("COPY" in names and b"DB" in command.words)


def may_use_several_databases(command):
    return names_a_database(command) or command.caller == AFTER_ANOTHER_DATABASE


def exceeds_several_databases(draw):
    needs_primary = any(
        names_of(each) & (ON_ALL_KEYS | QUERIES | {"OBJECT|FREQ", "OBJECT|IDLETIME"}) for each in draw.commands
    )
    is_compound = draw.is_transaction or draw.way == IN_SCRIPT
    return needs_primary and is_compound and any(map(may_use_several_databases, draw.commands))


def flushes_all_too_early(draw):
    return calls("FLUSHALL")(draw) or queues_before_others("FLUSHALL")(draw)


def tracks_what_it_writes(draw):
    """A late invalidation would hit the read, and end the key's tracking earlier than in Redis."""
    return draw.has_pushes and uses("GET", "MGET")(draw) and uses("SET", "MSET", "DEL")(draw)


def manages_search(draw):
    others = [each for each in draw.commands if each.name.startswith("FT.") and each.name not in QUERIES]
    return any(draw.is_transaction or each.caller for each in others)


def repeats_a_deletion(command, ours, theirs):
    return (command.name, ours, theirs) == ("FUNCTION|DELETE", ("+", b"OK"), ("-", b"ERR Library not found"))


def in_multi(*requests):
    return ("MULTI", *requests, "EXEC")


def script(source):
    return ("EVAL", source, 0)


LIMITS = [
    Limit("`SWAPDB`, `MIGRATE`", uses("SWAPDB", "MIGRATE"), example=("SWAPDB 0 1",), gets="not available"),
    Limit("`FLUSHALL`", flushes_all_too_early, example=in_multi("FLUSHALL", "SET a 1"), gets="EXECABORT"),
    Limit(
        "A request on several databases",
        exceeds_several_databases,
        example=in_multi("DBSIZE", "SELECT 1", "DBSIZE"),
        gets="Nothing was changed",
    ),
    Limit(
        "Commands without keys in `MULTI`",
        queues_before_others(*AFFECT_LATER_COMMANDS),
        example=in_multi(
            "CONFIG SET proto-max-bulk-len 1mb", "SETRANGE a 2000000 x", "CONFIG SET proto-max-bulk-len 512mb"
        ),
        gets=":2000001",
    ),
    Limit(
        "A login in `MULTI`",
        example=("ACL SETUSER first on nopass +@all", *in_multi(script("return"), "AUTH first x", script("return"))),
        gets="different users",
    ),
    Limit(
        "`EVALSHA`, `SCRIPT EXISTS`",
        # `ways.sequel` loads each script that EVAL has run.
        example=("SCRIPT FLUSH", script("return 1"), 1, f"EVALSHA {SHA} 0", 2, f"EVALSHA {SHA} 0"),
        gets="NOSCRIPT",
    ),
    Limit(
        "`FUNCTION DELETE`",
        explains=repeats_a_deletion,
        example=(("FUNCTION", "LOAD", "REPLACE", LIBRARY), "FUNCTION DELETE gone", 1, "FUNCTION DELETE gone"),
        gets=r"\+OK, \+OK]",
    ),
    Limit(
        "`INFO`, `LASTSAVE` and `CLUSTER` in a script",
        calls("CLUSTER|INFO", "CLUSTER|KEYSLOT", "CLUSTER|SLOTS"),
        example=(script("return redis.call('CLUSTER', 'KEYSLOT', 'a')"),),
        gets=":15495",
    ),
    Limit(
        "`FT.*` in `MULTI` or a script",
        manages_search,
        example=in_multi("FT.CREATE index SCHEMA a TAG"),
        gets="not allowed inside a transaction",
    ),
    Limit(
        "`WAIT`, `WAITAOF`",
        explains=lambda command, ours, theirs: command.name in ("WAIT", "WAITAOF") and ours[0] != "-",
        example=("SET a 1", "WAIT 0 0"),
        gets=":[12]",
    ),
    Limit(
        "`CONFIG SET`",
        example=("CONFIG SET appendonly no",),
        gets="restart it with appendonly no",
    ),
    Limit("Other commands of operators", no_example="only the shape of their replies is compared"),
    Limit("Messages of a request on several databases", no_example="it needs concurrent requests"),
    Limit("Keyspace notifications", no_example="it depends on time; those of each database are compared"),
    Limit("Invalidations", tracks_what_it_writes, no_example="it depends on time; the test waits for them"),
    Limit("Blocked clients", no_example="it needs concurrent requests; in test_unsharded.py"),
    Limit("A failure of a node or a link", no_example="in test_messages.py and test_outages_through_proxy.py"),
]

IN_EVERY_MODE = [
    Limit(
        "`FUNCTION LOAD`, `DELETE`, `FLUSH` and `RESTORE` are refused inside `MULTI`",
        queues("FUNCTION|LOAD", "FUNCTION|DELETE", "FUNCTION|FLUSH", "FUNCTION|RESTORE"),
        page="develop/transactions.md",
    ),
    Limit(
        "`SETUSER`, `DELUSER`, `LOAD` and `SAVE` are refused inside `MULTI`",
        queues("ACL|SETUSER", "ACL|DELUSER", "ACL|LOAD", "ACL|SAVE"),
        page="operate/security.md",
    ),
    Limit(
        "A key without a value is refused when it is queued",
        lambda draw: (
            draw.is_transaction and any(e.name in ("MSET", "MSETNX") and len(e.args) % 2 == 0 for e in draw.commands)
        ),
        page="reference/commands.md",
    ),
    Limit("| `SSUBSCRIBE` | It is allowed in a transaction.", queues("SSUBSCRIBE"), page="reference/commands.md"),
]

#: Commands that are never drawn, and why. A name without a subcommand stands for those subcommands that have no form.
NOT_DRAWN = {
    "QUIT": "ends the connection",
    "SHUTDOWN": "ends the server",
    "MONITOR": "its lines have times and addresses; in test_server_scope.py and test_ports_agree.py",
    "BGSAVE": "whether the last one is over when the next is asked for is chance; in test_server_scope.py",
    "BGREWRITEAOF": "as BGSAVE",
    "DEBUG": accepted.LEFT_OUT["DEBUG"],
    "CLUSTER": "one refusal covers all subcommands, and three of them are drawn",
    "CLUSTERSCAN": "Redis does not have it",
    "CAROUSEL": "Redis does not have it",
    "CLIENT|QUORUM": "Redis does not have it; in test_relayed_quorums.py",
    "CLIENT|FORWARD": accepted.LEFT_OUT["CLIENT|FORWARD"],
    **{name: reason for name, reason in accepted.LEFT_OUT.items() if name.startswith("CO.")},
}

#: Commands whose errors count as answers, and why they can only fail here.
ONLY_FAILS = {
    **accepted.ONLY_FAILS,
    **dict.fromkeys(["ASKING", "READONLY", "READWRITE"], "Redis refuses them where there is no cluster"),
    **dict.fromkeys(["ACL|LOAD", "ACL|SAVE"], "neither server has a file of users"),
    **dict.fromkeys(["CLUSTER|INFO", "CLUSTER|KEYSLOT", "CLUSTER|SLOTS"], "both servers refuse CLUSTER"),
    **dict.fromkeys(["BF.LOADCHUNK", "CF.LOADCHUNK"], "the chunks are not valid"),
    **dict.fromkeys(["FT.CURSOR|READ", "FT.CURSOR|DEL"], "each server numbers its own cursors"),
    "SCRIPT|DEBUG": "Redis refuses it in a pipeline",
    **dict.fromkeys(["EXEC", "DISCARD"], "their successes end the transactions of other commands"),
}


def is_excepted(draw):
    return any(limit.excludes(draw) for limit in LIMITS + IN_EVERY_MODE)


def is_always_excepted(name, way):
    """Whether that holds even for the simplest request with this command."""
    command = Command(0, [*name.split("|"), "key", "value"], name)
    if way == IN_SCRIPT:
        command.call_from(SPELLED, 0)
    return is_excepted(Draw(command, way, [command], way == IN_MULTI))


def is_explained(command, ours, theirs):
    return any(limit.explains(command, ours, theirs) for limit in LIMITS + IN_EVERY_MODE)
