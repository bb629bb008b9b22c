"""Rules and permissions mean what they mean in Redis. ACL_SEED chooses the generated ones."""

import os
import random
import re
import shlex

import pytest

import harness

SEED = int(os.environ.get("ACL_SEED", harness.SEED))
USERS = int(os.environ.get("ACL_USERS", "100"))
HASH = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b"

PERMISSIONS = """
    +@all -@all allcommands nocommands +@read -@read +@write -@write +@string +@LIST -@list +@hash +@set +@sortedset
    +@pubsub -@dangerous +@admin +@keyspace +@fast -@slow +@stream +@scripting +@geo +@bitmap +@connection
    +@blocking +@hyperloglog +get -get +SET -set +del +config -config +config|get -config|set +client|id +select|0
    +select|1 -select +object|encoding +xgroup -xgroup|create ~a* ~b ~[ab]? %R~a* %W~a* %R~b* %w~b* %RW~c* ~*
    allkeys resetkeys &a* &b &a? &* allchannels resetchannels
"""
USER_RULES = (
    f"on off nopass resetpass >secret >other #{HASH} <secret !{HASH} clearselectors reset skip-sanitize-payload"
)
BAD_RULES = "+nope -@nope +config|nope +config|get|x -select|0 +select| %~a %X~a what (+get (on) #12 get"

#: K is a key, C a channel.
REQUESTS = """
    GET K; SET K v; SET K get; SET K v GET; MSET K 1 K 2; MGET K K; DEL K K; EXISTS K; STRLEN K; TYPE K; TTL K;
    EXPIRE K 1; INCR K; APPEND K v; GETDEL K; GETEX K; SETNX K v; RENAME K K; COPY K K; DUMP K; RESTORE K 0 v; LPUSH
    K v; LPOP K; LLEN K; LREM K 0 v; LMOVE K K LEFT LEFT; BLPOP K K 0; LMPOP 2 K K LEFT; HSET K f v; HGET K f; HDEL
    K f; SADD K m; SMOVE K K m; SINTERSTORE K K K; ZADD K 1 m; ZUNIONSTORE K 2 K K; ZRANGESTORE K K 0 1; BITOP AND K
    K; BITFIELD K GET u8 0; BITFIELD K SET u8 0 1; PFADD K v; PFCOUNT K; PFMERGE K K; XADD K * f v; XREAD STREAMS K
    K 0 0; XGROUP CREATE K g 0; XINFO STREAM K; GEORADIUS K 0 0 1 m STORE K; SORT K STORE K; SORT_RO K; OBJECT
    ENCODING K; MEMORY USAGE K; MIGRATE h 1 K 0 1; EVAL x 1 K; EVAL_RO x 2 K K; WATCH K; PUBLISH C m; SPUBLISH C m;
    SUBSCRIBE C C; SSUBSCRIBE C; PSUBSCRIBE C; UNSUBSCRIBE C; SELECT 0; SELECT 2; CONFIG GET x; CONFIG SET x y;
    CLIENT ID; FLUSHALL; KEYS *; PING; AUTH x; MULTI; COMMAND; ACL WHOAMI
"""

SESSION = """
    ACL SETUSER u on >pw ~a* %R~r* %W~w* &news.* +@all -flushall -config|set (+flushall)
    ACL SETUSER 'u v'
    ACL SETUSER u '~a b'
    ACL SETUSER u '' '(+get' '~x)' ( ) ()
    ACL SETUSER u clearselectors
    ACL GETUSER nobody
    ACL DELUSER nobody default
    ACL DELUSER nobody
    ACL DRYRUN nobody GET a
    ACL DRYRUN u NOPE
    ACL DRYRUN u GET
    ACL DRYRUN u CONFIG NOPE
    ACL DRYRUN u CONFIG GET
    ACL GENPASS 0
    ACL GENPASS 4097
    ACL GENPASS x
    ACL GENPASS 1 2
    ACL LOG x
    ACL LOG -1
    ACL LOG RESET
    CLIENT KILL USER nobody
    AUTH u wrong
    AUTH nobody pw
    ACL WHOAMI
    AUTH u pw
    ACL WHOAMI
    SET a1 1
    SET r1 1
    SET r1 2
    GET r1
    SET w1 1
    GET w1
    STRLEN w1
    MSET a1 2 x 2
    GET a1
    FLUSHALL
    CONFIG SET timeout 0
    PUBLISH news.a m
    PUBLISH other m
    SUBSCRIBE news.a other
    PSUBSCRIBE news.a*
    RPUSH alist 2 1
    SORT alist
    SORT alist BY nosort
    SORT alist STORE x
    MULTI
    SET a1 3
    SET x 3
    EXEC
    MULTI
    FLUSHALL
    DISCARD
    EVAL "return redis.call('GET', 'a1')" 0
    EVAL "return 1" 1 x
    EVAL "return redis.call('GET', 'x')" 0
    EVAL "return redis.pcall('FLUSHALL')" 0
    EVAL "return redis.pcall('PUBLISH', 'other', 'm')" 0
    EVAL "return {redis.acl_check_cmd('GET', 'r1') and 1 or 0, redis.acl_check_cmd('SET', 'r1', 1) and 1 or 0}" 0
    ACL SETUSER u off
    GET a1
    AUTH u pw
    RESET
    ACL WHOAMI
    ACL DELUSER u u
"""


@pytest.fixture
def both(node, redis_8):
    with harness.Raw(node.port) as ours, harness.Raw(redis_8.port) as theirs:
        for raw in (ours, theirs):
            raw.call("FLUSHALL")
            raw.call("ACL", "DELUSER", "u")
        yield ours, theirs


def without_secret(reply):
    """Carousel does not repeat a password or hash in an error."""
    return re.sub(rb"modifier '([<>#!])[^']*'", rb"modifier '\1(redacted)'", reply)


def words_of(reply):
    """Since 7.2 Redis gives new users the flag sanitize-payload. Carousel shows it only if it is set, as 7.0 does."""
    return [line for line in reply.split(b"\r\n") if line[:1] not in b"$*" and line != b"sanitize-payload"]


def test_a_session_gets_the_replies_and_the_log_of_redis(both):
    ours, theirs = both
    for line in SESSION.strip().splitlines():
        request = shlex.split(line)
        assert ours.call(*request) == theirs.call(*request), line
    varying = rb"(age-seconds|client-info)\r\n\$\d+\r\n[^\r]*|(entry-id|timestamp-[a-z-]+)\r\n:\d+"
    logs = [re.sub(varying, rb"\1\2", raw.call("ACL", "LOG", 100)) for raw in both]
    assert logs[0] == logs[1]
    assert logs[0].count(b"entry-id") > 10


def generated_rules(dice):
    rules = []
    for _ in range(dice.randint(1, 7)):
        chance = dice.random()
        if chance < 0.02:
            rules.append(dice.choice(BAD_RULES.split()))
        elif chance < 0.15:
            rules.append(dice.choice(USER_RULES.split()))
        elif chance < 0.3:
            rules.append(f"({' '.join(dice.choices(PERMISSIONS.split(), k=dice.randint(0, 5)))})")
        else:
            rules.append(dice.choice(PERMISSIONS.split()))
    return rules


@pytest.mark.parametrize("node", [1], indirect=True)
def test_generated_rules_allow_what_they_allow_in_redis(both):
    ours, theirs = both
    dice, outcomes = random.Random(SEED), set()
    names = {"K": ["a1", "a2", "b", "b1", "c1", "x"], "C": ["a1", "a*", "a?", "b", "x"]}
    for _ in range(USERS):
        history = [f"ACL_SEED={SEED}"]
        for rules in (generated_rules(dice) for _ in range(3)):
            history.append(rules)
            reply = ours.call("ACL", "SETUSER", "u", *rules)
            assert reply == without_secret(theirs.call("ACL", "SETUSER", "u", *rules)), history
            assert words_of(ours.call("ACL", "GETUSER", "u")) == words_of(theirs.call("ACL", "GETUSER", "u")), history
            outcomes.add(reply[:4])
        requests = [
            [dice.choice(names.get(word, [word])) for word in request.split()] for request in REQUESTS.split(";")
        ]
        for raw in both:
            raw.socket.sendall(b"".join(harness.encode(["ACL", "DRYRUN", "u", *request]) for request in requests))
        for request in requests:
            reply = ours.reply()
            assert reply == theirs.reply(), (history, request)
            outcomes.add(reply.split()[-1])
        assert ours.call("ACL", "DELUSER", "u") == theirs.call("ACL", "DELUSER", "u")
    assert outcomes >= {b"+OK\r", b"-ERR", b"+OK", b"command", b"key", b"channel"}
