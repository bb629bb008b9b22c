"""What `benches/commands` measures: the data of each type, and operations that cover its commands.

The keys `a` and `b` have the same number of items, and share half of them. Results go to `c`.
An operation leaves `a` and `b` as it found them, so some have several commands, separated by `;`.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from random import Random

Command = list[str]


def placeholders(index: int, size: int) -> dict[str, object]:
    """The words that stand for one item in a template."""
    return {
        "index": index,
        "size": size,
        "id": index + 1,
        "name": f"item:{index * 48_271 % 999_999_937:09}",
        "score": 1_000_000 + index * 1.25,
        "place": f"{2 + index * 0.618034 % 1:.5f} {48 + index * 0.414214 % 1:.5f}",
    }


def commands_of(template: str, index: int, size: int, key: str = "") -> list[Command]:
    return [command.split() for command in template.format(key=key, **placeholders(index, size)).split(";")]


@dataclass(frozen=True)
class Load:
    #: Adds one item to a key.
    add: str
    #: One per line.
    operations: str
    #: Runs after the items are added.
    finish: str = "PING"

    def fill(self, size: int) -> Iterator[Command]:
        for key, first in (("a", 0), ("b", size // 2)):
            for index in range(first, first + size):
                yield from commands_of(self.add, index, size, key)
        yield from commands_of(self.finish, 0, size)

    def draw(self, operation: str, size: int, dice: Random) -> list[Command]:
        return commands_of(operation, dice.randrange(size), size)

    def each_operation(self) -> list[str]:
        return [line.strip() for line in self.operations.strip().splitlines()]


# These work on a key of any type. The doubled braces make a hash tag, so the new name is in the same slot.
ANY_TYPE = """EXPIRE a 9000; TTL a; PERSIST a
RENAME a {{a}}2; RENAME {{a}}2 a
TYPE a; EXISTS a; OBJECT ENCODING a; MEMORY USAGE a
COPY a c REPLACE
DUMP a"""

STRING = """
GET a
STRLEN a; GETBIT a {index}
GETRANGE a {index} {id}
SETRANGE a {index} {name}
SETBIT a {index} 1; SETBIT a {index} 0
BITFIELD a GET i5 {index} INCRBY u16 {index} 3
BITCOUNT a
BITCOUNT a {index} {size} BIT
BITPOS zeros 1
BITOP OR c a b
BITOP NOT c a
DIGEST a
"""

HASH = """
HGET a {name}
HMGET a {name} missing
HLEN a; HEXISTS a {name}; HSTRLEN a {name}
HDEL a {name}; HSETNX a {name} {index}
HGETDEL a FIELDS 1 {name}; HSET a {name} {index}
HINCRBY a {name} 2
HINCRBYFLOAT a {name} 0.5; HINCRBYFLOAT a {name} -0.5
HGETALL a
HKEYS a
HVALS a
HSCAN a 0 COUNT 50
HRANDFIELD a
HRANDFIELD a 10 WITHVALUES
HRANDFIELD a -10
HEXPIRE b 9000 FIELDS 1 {name}; HPERSIST b FIELDS 1 {name}
"""

EXPIRING_HASH = """
HLEN a; HTTL a FIELDS 1 {name}
HGETEX a EX 9000 FIELDS 1 {name}
HSETEX a EX 9000 FIELDS 1 {name} {index}
HRANDFIELD a 10
HGETALL a
COPY a c REPLACE
"""

SET = """
SCARD a; SISMEMBER a {name}; SMISMEMBER a {name} missing
SREM a {name}; SADD a {name}
SMOVE a other {name}; SMOVE other a {name}
SMEMBERS a
SSCAN a 0 COUNT 50
SRANDMEMBER a
SRANDMEMBER a 10
SRANDMEMBER a -10
SINTER a b
SINTER a few; SDIFF few a
SINTERCARD 2 a b
SINTERCARD 2 a b LIMIT 5
SUNION a b
SDIFF a b
SINTERSTORE c a b
SUNIONSTORE c a b
SDIFFSTORE c a b
SORT a ALPHA LIMIT 0 10
"""

INTEGER_SET = """
SREM a {index}; SADD a {index}
SMEMBERS a
SINTER a b
SUNIONSTORE c a b
SORT a DESC
SORT a STORE c
"""

SORTED_SET = """
ZCARD a; ZSCORE a {name}; ZMSCORE a {name} missing
ZRANK a {name}; ZREVRANK a {name} WITHSCORE
ZINCRBY a 700 {name}; ZINCRBY a -700 {name}
ZREM a {name}; ZADD a {score} {name}
ZADD a 0 low inf high; ZPOPMIN a; ZMPOP 1 a MAX
ZADD a 0 low; BZPOPMIN a 1
ZREMRANGEBYRANK a {index} {index}; ZADD a {score} {name}
ZREMRANGEBYSCORE a {score} {score}; ZADD a {score} {name}
ZCOUNT a -inf {score}
ZRANGE a {index} {id}
ZRANGE a {score} -inf BYSCORE REV LIMIT 0 10 WITHSCORES
ZRANGE a 0 -1 WITHSCORES
ZSCAN a 0 COUNT 50
ZRANDMEMBER a 10 WITHSCORES
ZRANDMEMBER a -10
ZUNION 2 a b
ZINTER 2 a b WITHSCORES
ZINTER 2 a few; ZDIFF 2 few a
ZINTERCARD 2 a b
ZDIFF 2 a b
ZUNIONSTORE c 2 a b
ZINTERSTORE c 2 a b WEIGHTS 2 3
ZDIFFSTORE c 2 a b
ZRANGESTORE c a 0 -1
SORT a BY nosort LIMIT {index} 10
"""

EQUAL_SCORES = """
ZLEXCOUNT a [{name} +
ZRANGE a [{name} + BYLEX LIMIT 0 10
ZREMRANGEBYLEX a [{name} [{name}; ZADD a 0 {name}
"""

LIST = """
LLEN a; LINDEX a {index}
LSET a {index} {name}
LPUSH a new; LPOP a; RPUSH a new; RPOP a
RPUSH a x y z; LMPOP 1 a RIGHT COUNT 3
LPUSH a new; BLPOP a 1
LPUSH a new; LTRIM a 1 -1
LMOVE a b LEFT RIGHT; LMOVE b a RIGHT LEFT
LINSERT a BEFORE {name} new; LREM a 1 new
RPUSH a new; LREM a -1 new
LPOS a {name} RANK -1
LPOS a {name} MAXLEN 10
LRANGE a -10 -1
LRANGE a 0 -1
SORT a BY nosort LIMIT 0 10
"""

GEO = """
GEOADD a {place} {name}
GEOPOS a {name}
GEOHASH a {name}; GEODIST a {name} item:000000000
GEOSEARCH a FROMLONLAT {place} BYRADIUS 3 km WITHCOORD WITHDIST
GEOSEARCH a FROMLONLAT {place} BYBOX 9 9 km ASC COUNT 10
GEOSEARCH a FROMLONLAT {place} BYRADIUS 500 km COUNT 10 ANY
GEOSEARCHSTORE c a FROMMEMBER {name} BYRADIUS 20 km
"""

HYPERLOGLOG = """
PFADD a {name}
PFCOUNT a
PFCOUNT a b
PFMERGE c a b
"""

STREAM = """
XLEN a; XINFO STREAM a
XINFO GROUPS a; XINFO CONSUMERS a group
XINFO STREAM a FULL
XADD b MAXLEN ~ {size} * field {name}
XADD b * field {name}; XTRIM b MAXLEN {size}
XRANGE a {id} + COUNT 50
XREVRANGE a {id} - COUNT 50
XREAD COUNT 1 STREAMS a {index}
XREADGROUP GROUP group worker COUNT 10 STREAMS a {index}
XPENDING a group
XPENDING a group {id} + 10
XPENDING a group - + 10 idle
XACK a group {id}; XCLAIM a group worker 0 {id} FORCE
XAUTOCLAIM a group worker 0 {id} COUNT 10
XGROUP CREATE a brief {index}; XREADGROUP GROUP brief one COUNT 1 STREAMS a >; XGROUP DESTROY a brief
XGROUP CREATECONSUMER a group brief; XGROUP DELCONSUMER a group brief
"""

KEYS = """
GET a{index}
SET a{index} {index} EX 9000; GETEX a{index} PERSIST
GETDEL a{index}; SETNX a{index} {index}
INCR a{index}; DECRBY a{index} 1
INCRBYFLOAT a{index} 0.5; INCRBYFLOAT a{index} -0.5
APPEND a{index} 0; GETSET a{index} {index}
MGET a{index} b{index} missing
MSET c {name} d {name}; UNLINK c d
RANDOMKEY
DBSIZE
SCAN 0 COUNT 50
KEYS b*7
"""

LOADS = {
    "string": Load("APPEND {key} {name}", STRING + ANY_TYPE, "SETRANGE zeros {size}0 x"),
    "hash": Load("HSET {key} {name} {index}", HASH + ANY_TYPE),
    "expiring hash": Load("HSETEX {key} EX 9000 FIELDS 1 {name} {index}", EXPIRING_HASH),
    "set": Load("SADD {key} {name}", SET + ANY_TYPE, "SADD few {name} missing"),
    "integer set": Load("SADD {key} {index}", INTEGER_SET),
    "sorted set": Load("ZADD {key} {score} {name}", SORTED_SET + ANY_TYPE, "ZADD few 1 {name} 2 missing"),
    "equal scores": Load("ZADD {key} 0 {name}", EQUAL_SCORES),
    "list": Load("RPUSH {key} {name}", LIST + ANY_TYPE),
    "geo": Load("GEOADD {key} {place} {name}", GEO),
    "hyperloglog": Load("PFADD {key} {name}", HYPERLOGLOG),
    "stream": Load(
        "XADD {key} {id} field {name}",
        STREAM + ANY_TYPE,
        "XGROUP CREATE a group 0; XGROUP CREATECONSUMER a group idle; XREADGROUP GROUP group worker STREAMS a >",
    ),
    "keys": Load("SET {key}{index} {index}", KEYS),
}
