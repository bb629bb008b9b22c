"""Where Carousel's replies may differ from those of the Redis that is compared with, and why.

Carousel answers as Redis 7.2; the Redis of most distributions is older. Here also stands what is not compared, or not byte by byte:
commands that Carousel does not have, commands that are not generated, and what of the replies may differ each time.
"""

import re

#: Options that the other Redis does not know.
OPTIONS = {
    ("ZRANK", "WITHSCORE"): "since 7.2",
    ("ZREVRANK", "WITHSCORE"): "since 7.2",
}

#: Commands that the other Redis does not know.
COMMANDS = {
    "CLUSTER|MYSHARDID": "since 7.2",
    "CLIENT|SETINFO": "since 7.2",
    "CLIENT|NO-TOUCH": "since 7.2",
    "CLIENT|QUORUM": "Carousel's own",
    "CLIENT|FORWARD": "Carousel's own",
    "WAITAOF": "since 7.2",
}

#: Commands of Redis that Carousel does not have: patterns of their names, reason.
ABSENT = [
    (r"PFDEBUG|PFSELFTEST", "for the developers of Redis"),
    (r"MODULE\|(LOAD|LOADEX|UNLOAD)", "no modules can be loaded"),
    (r"CLUSTER\|(FAILOVER|COUNT-FAILURE-REPORTS)", "replicas belong to slots, not to nodes: cluster-admin"),
    (r"P?SYNC|REPLCONF", "no replication from or to Redis"),
]

#: The commands of Redis' modules that Carousel has built in.
MODULE_COMMANDS = [
    f"{family}.{name}"
    for family, names in {
        "JSON": "SET GET MSET MGET MERGE DEL FORGET CLEAR TOGGLE NUMINCRBY NUMMULTBY NUMPOWBY STRAPPEND STRLEN ARRAPPEND "
        "ARRINSERT ARRPOP ARRTRIM ARRINDEX ARRLEN OBJKEYS OBJLEN TYPE RESP DEBUG",
        "BF": "RESERVE ADD MADD INSERT EXISTS MEXISTS CARD INFO SCANDUMP LOADCHUNK",
        "CF": "RESERVE ADD ADDNX INSERT INSERTNX EXISTS MEXISTS COUNT DEL INFO SCANDUMP LOADCHUNK",
        "FT": "CREATE ALTER DROPINDEX ALIASADD ALIASUPDATE ALIASDEL _LIST INFO SEARCH AGGREGATE CURSOR CONFIG HYBRID TAGVALS",
        "CMS": "INITBYDIM INITBYPROB INCRBY QUERY MERGE INFO",
        "TOPK": "RESERVE ADD INCRBY QUERY COUNT LIST INFO",
        "TDIGEST": "CREATE RESET ADD MERGE MIN MAX QUANTILE CDF RANK REVRANK BYRANK BYREVRANK TRIMMED_MEAN INFO",
    }.items()
    for name in names.split()
]

#: Commands without a form in `grammar.py`, and why.
LEFT_OUT = {
    "QUIT": "ends the connection; in the payloads of test_differential.py",
    "SHUTDOWN": "ends the server; in the Rust tests",
    "MONITOR": "turns the connection into a stream; in the sessions and the Rust tests",
    "BGSAVE": "whether the last one is over when the next is asked for is chance; in the Rust tests",
    "BGREWRITEAOF": "as BGSAVE",
    "DEBUG": "its subcommands differ by design; in test_operator.py",
    "MIGRATE": "takes a third server; in test_migrate.py and the Rust tests",
    "CLUSTER": "Redis refuses it where there is no cluster; in test_cluster.py and the Rust tests",
    "ACL|SETUSER": "in test_acl_rules.py",
    "ACL|DRYRUN": "as ACL SETUSER",
    "ACL|GENPASS": "as ACL SETUSER",
    "ACL|DELUSER": "as ACL SETUSER",
    "ACL|LOAD": "needs a file; in test_acl.py",
    "ACL|SAVE": "as ACL LOAD",
    "CLUSTERSCAN": "Redis does not have it; in the Rust tests",
    "CAROUSEL": "Redis has none of it; in the Rust tests",
    **{f"CO.{name}": "Redis does not have it; in the Rust tests" for name in "OPEN PING CLOSE PUT GET WATCH EXEC LOCK UNLOCK".split()},
    **{f"CO.{name}": "Redis does not have it; in test_shared_waits.py" for name in ("WAIT", "POLL", "CANCEL")},
    **{name: "the other Redis has no modules; in test_json.py, test_value_types.py and test_search.py" for name in [*MODULE_COMMANDS, "MODULE"]},
    "CLIENT|QUORUM": "Redis does not have it; in the Rust tests",
    "CLIENT|FORWARD": "Redis does not have it; in test_unsharded.py",
}

#: Options of commands that have forms, but none with these, and why.
OPTIONS_LEFT_OUT = {
    ("BITOP", "DIFF DIFF1 ANDOR ONE"): "since Redis 8.2; in test_newer_options.py",
    ("CLIENT|KILL", "MAXAGE"): "it depends on time; in test_newer_options.py",
    ("XREADGROUP", "CLAIM"): "as CLIENT KILL MAXAGE",
    ("CLIENT|REPLY", "OFF SKIP"): "there is no reply to compare; in the Rust tests",
    ("CLIENT|TRACKING", "ON REDIRECT PREFIX BCAST OPTIN OPTOUT NOLOOP"): "pushes come between the replies; in the Rust tests",
    ("SCRIPT|DEBUG", "YES SYNC"): "there is no Lua debugger",
}

#: Options of Redis 8 and Valkey that Carousel does not have.
NEWER_OPTIONS_ABSENT = {
    ("GEOSEARCH", "BYPOLYGON"): "only in Valkey",
    ("GEOSEARCHSTORE", "BYPOLYGON"): "only in Valkey",
}

#: Commands that can only fail in the generated sequences: their errors are what is compared, and count as answers.
ONLY_FAILS = {
    "CLIENT|CACHING": "nobody tracks",
    "CONFIG|REWRITE": "neither server was started with a file",
    "FAILOVER": "neither server has a replica",
    "SCRIPT|KILL": "no script is running",
    "FUNCTION|KILL": "no function is running",
    "LATENCY|GRAPH": "nothing that takes long is noted",
}

#: Replies that are not compared byte by byte: how (see `compare.py`), commands, and why.
COMPARED = [
    ("unordered", "SMEMBERS SINTER SUNION SDIFF HKEYS HVALS KEYS", "tables have an order of their own"),
    ("pairs", "HGETALL", "as HKEYS"),
    ("walk", "SCAN HSCAN SSCAN ZSCAN", "cursors and steps differ; all steps together give the same"),
    ("random", "RANDOMKEY SRANDMEMBER HRANDFIELD ZRANDMEMBER SPOP", "chance; type and number are compared"),
    ("time", "TTL PTTL EXPIRETIME PEXPIRETIME", "the servers are asked one after the other"),
    (
        "float",
        "INCRBYFLOAT HINCRBYFLOAT ZADD ZSCORE ZMSCORE ZINCRBY ZRANGE ZRANGEBYSCORE ZREVRANGEBYSCORE ZREVRANGE ZPOPMIN ZPOPMAX ZMPOP"
        " ZUNION ZINTER ZDIFF BZPOPMIN BZPOPMAX BZMPOP",
        "7.0 writes 17 digits, 7.2 as many as a number needs",
    ),
    ("shape", "TIME LASTSAVE CLIENT|ID CLIENT|INFO CLIENT|LIST", "clocks, numbers and ports of the two servers"),
    ("shape", "HELLO INFO LOLWUT", "name, version and state of the server; counters of INFO in test_operator.py"),
    ("shape", "CONFIG|GET", "also asked for all settings, of which each has some of its own; values in the sessions"),
    ("shape", "COMMAND COMMAND|COUNT COMMAND|INFO COMMAND|DOCS COMMAND|LIST ACL|CAT", "the tables differ; compared in test_commands.py"),
    ("shape", "MEMORY|USAGE MEMORY|STATS MEMORY|DOCTOR MEMORY|MALLOC-STATS", "memory is laid out in another way"),
    ("shape", "SLOWLOG|GET SLOWLOG|LEN LATENCY|HISTOGRAM LATENCY|DOCTOR", "how long something took"),
    ("shape", "OBJECT|IDLETIME OBJECT|FREQ", "a clock, and chance"),
    ("shape", "OBJECT|REFCOUNT", "Redis shares small numbers between keys"),
    ("shape", "DUMP", "another version of the format; compared in test_dump.py"),
    ("shape", "FUNCTION|DUMP", "as DUMP; compared in test_payloads.py"),
    ("shape", "XGROUP|HELP XINFO|HELP SCRIPT|HELP FUNCTION|HELP", "Carousel has its own texts"),
    ("shape", "ACL|LOG", "times, and more fields since 7.2; compared in test_acl_rules.py"),
    (
        "shape",
        "ACL|HELP CLIENT|HELP COMMAND|HELP CONFIG|HELP LATENCY|HELP MEMORY|HELP OBJECT|HELP SLOWLOG",
        "the words changed with 7.2, and what is not there is not in them",
    ),
]

#: Command, our reply, theirs, reason.
REPLIES = [
    (r"Z(REV)?RANK", r"-ERR syntax error|.*", r"-ERR wrong number of arguments.*", "7.2 takes WITHSCORE"),
    (r"OBJECT\|ENCODING", r"\$listpack", r"\$(quicklist|hashtable)", "7.2 packs lists, and sets that are not all integers"),
    (r"OBJECT\|ENCODING", r"\$embstr", r"\$raw", "Carousel goes by the string, Redis by how it was made"),
    (r"OBJECT\|ENCODING", r"\$int", r"\$(embstr|raw)", "Carousel goes by the string, Redis by how it was made"),
    (r"OBJECT\|ENCODING", r"\$listpack", r"\$skiplist", "Redis unpacks a sorted set to SORT it"),
    (r"OBJECT\|ENCODING", r"\$(skiplist|hashtable)", r"\$listpack", "Redis leaves packed what RESTORE brings packed, also long items"),
    (r"LREM", r"-ERR value is out of range, value must between.*", r":0", "7.2 refuses a count that cannot be negated"),
    (r"B[LRZ].*", r"-ERR timeout is out of range", r"-ERR timeout is negative", "7.0 takes a number that is too large for a small one"),
    (r".*", r"-.*(\x00|\xef\xbf\xbd).*", r"-.*", "errors of Carousel are UTF-8, those of Redis end at the first NUL of what they quote"),
    (r"[HSZ]?SCAN", r"-ERR invalid cursor", r"\*.*", "for Redis a cursor ends at its first NUL"),
    (r"HSCAN", r"-ERR syntax error", r"-ERR invalid cursor", "an empty cursor is 0, as in Redis 7, so Carousel names the next mistake"),
    (r"H[GS]ETEX", r"-ERR FIELDS requires at least .*", r"-ERR (invalid number of fields|wrong number of arguments)", "Carousel words it as for HEXPIRE"),
    (r"SORT(_RO)?", r"\*\[(\$-?[\d.]+(, )?)*\]", r"-ERR One or more scores .*", "7.0 sees the errno of an earlier number that was out of range"),
    (r"SCRIPT\|DEBUG", r"\+OK|-ERR there is no script debugger.*", r"-ERR (SCRIPT DEBUG must be called outside|Use SCRIPT DEBUG).*", "there is no Lua debugger"),
    (r"EVAL", r"-ERR .* to 'pack' \(string too short\).*", r"-ERR .* to 'pack' \(string too short\).*", "Redis names the argument after the short one"),
    (r"EVALSHA(_RO)?", r"-ERR (Number of keys|value is not an integer).*", r"-NOSCRIPT.*", "Redis checks the length of the hash first"),
    (r"FUNCTION\|RESTORE", r"-ERR Library '\w+' already exists", r"-ERR Library \w+ already exists", "Carousel words it as for FUNCTION LOAD"),
    (r"FUNCTION\|LOAD", r"-ERR Unknown option given: .{120,}", r"-ERR Unknown option given: .{120,}", "Carousel shortens what it quotes"),
    (r"ASKING|READONLY|READWRITE", r"\+OK", r"-ERR This instance has cluster support disabled", "a lone node is a cluster of one"),
    (r"FAILOVER", r"-ERR FAILOVER not allowed in cluster mode\.", r"-ERR .*", "a lone node is a cluster of one"),
    (r"COMMAND\|GETKEYS.*", r"-ERR Invalid arguments specified for command", r"\*.*", "Redis takes 1.5 as a count of keys here"),
    (r"COMMAND\|GETKEYS.*", r".*", r"-ERR (wrong|Invalid) number of arguments.*", "7.2 takes one argument more or less"),
]

#: COMMAND INFO: names, what differs (with + for what only we have, - for what only they have), reason.
COMMAND_INFO = [
    ("MODULE", r"subcommands: (-module\|\w*load\w* ?)+", "no modules can be loaded"),
    (r"B(LPOP|RPOP|LMOVE|RPOPLPUSH|ZPOPMIN|ZPOPMAX)|WAIT", r"flags: -noscript", "7.2 allows them in scripts, where they wait for nobody"),
    (r"Z(REV)?RANK", r"arity: :-3, not :3", "7.2 takes WITHSCORE"),
    (r"COMMAND\|GETKEYS(ANDFLAGS)?", r"arity: :-3, not :-4", "7.2 takes requests without arguments"),
    (r"CLUSTER\|(SHARDS|SLOTS)", r"flags: \+loading", "since 7.2"),
    (r"ACL\|(DELUSER|SAVE|SETUSER)|CONFIG\|(RESETSTAT|REWRITE)|CLIENT\|SETNAME", r"tips: \+request_policy:all_nodes \+response_policy:all_succeeded", "since 7.2"),
    (r"LATENCY\|RESET", r"tips: \+response_policy:agg_sum -response_policy:all_succeeded", "since 7.2"),
    (r"MSETNX", r"tips: -request_policy:multi_shard -response_policy:agg_min", "not since 7.2: in parts it would not be atomic"),
    (r"CLUSTER\|MYSHARDID", r"flags: -loading", "as in 7.2; compared with Redis 8"),
    (r"WAITAOF", r"flags: \+noscript -blocking|categories: -@blocking", "as in 7.2; compared with Redis 8"),
    (r"RANDOMKEY|SCAN", r"tips: \+response_policy:special", "since 7.2"),
    (r"CLIENT", r"subcommands: (\+\S+( |$))+", "NO-TOUCH and SETINFO, since 7.2; QUORUM and FORWARD are Carousel's own"),
    (r"CLUSTER", r"subcommands: (\+cluster\|(myshardid|slot-stats|\w*migrat\w*) )+(-\S+( |$))+", "those of later versions; see ABSENT"),
    (r"CLUSTER\|SLOT-STATS", r"flags: -loading", "the control thread answers it, once the data is loaded"),
]

#: Commands of ours alone.
OWN_COMMANDS = {"CAROUSEL": "for Carousel's operators", "CLUSTERSCAN": "as in Valkey 9.1"}
OWN_COMMANDS.update({name: "for coordination" for name in LEFT_OUT if name.startswith("CO.")})


def ends_transaction(name, args):
    """Whether one of the servers refuses to queue it: an option that the other Redis does not know, or a key without a value,
    which Redis finds out when it executes."""
    if name in ("MSET", "MSETNX") and len(args) % 2 == 0:
        return True
    words = {arg.upper().decode("latin1") for arg in args}
    return name in COMMANDS or any(command == name and option in words for command, option in OPTIONS)


def why(name, options, ours, theirs):
    """The reason for which the difference is accepted, or None."""
    if name in COMMANDS:
        return COMMANDS[name]
    for option in options:
        if (name, option) in OPTIONS:
            return OPTIONS[name, option]
    for command, our, their, reason in REPLIES:
        if re.fullmatch(command, name) and re.fullmatch(our, shown(ours), re.S) and re.fullmatch(their, shown(theirs), re.S):
            return reason
    return None


def why_absent(name):
    """The reason for which Carousel does not have this command of Redis, or None."""
    return next((reason for names, reason in ABSENT if re.fullmatch(names, name)), None)


def why_described(name, difference):
    """The reason for which COMMAND INFO may differ so, or None."""
    for names, differences, reason in COMMAND_INFO:
        if re.fullmatch(names, name) and re.fullmatch(differences, difference):
            return reason
    return COMMANDS.get(name) if difference == "unknown to them" else None


def shown(reply):
    """A reply as text."""
    kind, content = reply
    if isinstance(content, list):
        return f"{kind}[{', '.join(map(shown, content))}]"
    return kind + ("nil" if content is None else content.decode("latin1"))
