"""The requests of `workloads` and `instructions`, and the data that they need."""

from collections.abc import Iterator
from dataclasses import dataclass

#: valkey-benchmark replaces these with a random number, and with the first such number of the same request.
ANY, SAME = "__rand_int__", "__rand_1st__"
TEXT = "x" * 100
THROTTLE = "if redis.call('INCR', KEYS[1]) == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end return 1"
START_JOB = (
    "redis.call('HSET', KEYS[1], 'status', 'running') redis.call('ZADD', KEYS[2], 0, KEYS[1]) "
    "return redis.call('INCR', KEYS[3])"
)
#: Makes keys from a prefix, a count, a command, and the number of items that each key gets.
FILL = """
for n = 0, ARGV[2] - 1 do
    local key = ARGV[1] .. string.format('%012d', n)
    for item = 1, tonumber(ARGV[4]) do
        if ARGV[3] == 'SET' then redis.call('SET', key, string.rep('x', 100))
        elseif ARGV[3] == 'HSET' or ARGV[3] == 'ZADD' then redis.call(ARGV[3], key, item, 'item' .. item)
        else redis.call(ARGV[3], key, 'item' .. item) end
    end
end
"""
DATA = [
    ("cache:", 100_000, "SET", 1),
    ("profile:", 1_000, "HSET", 20),
    ("stage:", 100, "RPUSH", 1_000),
    ("friends:", 10, "SADD", 20),
    ("online:", 10, "SADD", 10_000),
    ("scores:", 1, "ZADD", 50_000),
]
SCORES = "scores:" + "0" * 12


@dataclass(frozen=True)
class Workload:
    """A client sends `commands` together, `depth` times over, and then reads the replies."""

    name: str
    commands: list[list[str]]
    count: int
    keys: int = 100_000
    depth: int = 1

    def arguments(self) -> Iterator[object]:
        size = len(self.commands)
        yield from ("-r", self.keys, "-n", self.count * size, "-P", self.depth * size, "--")
        for number, command in enumerate(self.commands):
            yield from [";"] * (number > 0) + command


def transaction(*commands: list[str]) -> list[list[str]]:
    return [["MULTI"], *commands, ["EXEC"]]


WORKLOADS = [
    Workload("cache read", [["GET", f"cache:{ANY}"]], 60_000),
    Workload("cache write", [["SET", f"cache:{ANY}", TEXT, "EX", "3600"]], 60_000),
    Workload("pipeline of 16 writes", [["SET", f"cache:{ANY}", TEXT]], 400_000, depth=16),
    Workload("MGET of 20", [["MGET", *[f"cache:{ANY}"] * 20]], 30_000),
    Workload("MSET of 10", [["MSET", *[f"cache:{ANY}", TEXT] * 10]], 20_000),
    Workload("counter in MULTI", transaction(["INCR", f"hits:{SAME}"], ["EXPIRE", f"hits:{SAME}", "60"]), 30_000),
    Workload(
        "enqueue in MULTI",
        transaction(["HSET", f"job:{ANY}", "data", TEXT], ["SADD", "queues", "mail"], ["LPUSH", "mail", ANY]),
        20_000,
    ),
    Workload("rate limit script", [["EVAL", THROTTLE, "1", f"rate:{ANY}"]], 30_000),
    Workload("job script", [["EVAL", START_JOB, "3", f"job:{ANY}", "running", "started"]], 20_000),
    Workload("LMOVE", [["LMOVE", f"stage:{ANY}", f"stage:{ANY}", "RIGHT", "LEFT"]], 30_000, keys=100),
    Workload("intersection", [["SINTERCARD", "2", f"friends:{ANY}", f"online:{ANY}"]], 30_000, keys=10),
    Workload("leaderboard", [["ZINCRBY", SCORES, "1", ANY], ["ZRANGE", SCORES, "0", "9", "REV"]], 40_000),
    Workload("HGETALL of 20 fields", [["HGETALL", f"profile:{ANY}"]], 40_000, keys=1_000),
]
