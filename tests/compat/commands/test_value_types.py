"""JSON and probabilistic values survive crashes, failovers, moves and restores, and JSON moves in and out."""

import shutil
import socketserver
from pathlib import Path

import pytest
import redis

import harness
import moments
import rdb
from harness import admin
from importing import call
from mock_server import serving
from moments import report

pytestmark = pytest.mark.usefixtures("stop_servers")
CREATE = """JSON.SET json $ {"list":[],"n":0.5}
    BF.RESERVE bloom 0.1 5
    CF.RESERVE cuckoo 4
    CMS.INITBYDIM counts 10 3
    TOPK.RESERVE top 3
    TDIGEST.CREATE digest COMPRESSION 2"""
CHANGE = """JSON.ARRAPPEND json $.list {0}
    JSON.NUMINCRBY json $.n {0}
    BF.ADD bloom {0}
    CF.ADD cuckoo {0}
    CMS.INCRBY counts {0} 2
    TOPK.INCRBY top {0} {0}
    TDIGEST.ADD digest {0}"""
NUMBERS = " ".join(map(str, range(100)))
ASK = f"""JSON.GET json
    BF.MEXISTS bloom {NUMBERS}
    CF.MEXISTS cuckoo {NUMBERS}
    CMS.QUERY counts {NUMBERS}
    TOPK.LIST top WITHCOUNT
    TDIGEST.RANK digest {NUMBERS}"""


def run(node, lines):
    with moments.proxy(node) as client:
        return [client.execute_command(*line.split()) for line in lines.splitlines()]


def change(nodes, numbers):
    for node in nodes:
        run(node, "\n".join(map(CHANGE.format, numbers)))


def test_each_type_survives_a_crash_a_failover_a_move_and_a_restore(tmp_path):
    model, cluster = (
        moments.lone(tmp_path, shards=1),
        harness.Cluster(tmp_path, lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(3),
    )
    first, second, _ = cluster.nodes
    for node in (model, first):
        run(node, CREATE)
    change([model, first], range(20))
    second.kill()
    change([model, first], range(20, 40))
    second.start()
    cluster.add()
    with moments.Program(tmp_path, first, "rebalance", "--wait") as rebalance:
        change([model, first], range(40, 60))
        assert rebalance.child.wait(timeout=300) == 0
    model.kill()
    expected = run(model.start(), ASK)
    assert run(second, ASK) == expected
    admin(first, "check", "--deep")
    admin(first, "backup", tmp_path / "backup")
    other = moments.lone(tmp_path)
    admin(other, "restore", tmp_path / "backup")
    assert run(other, ASK) == expected

    payload = call(other, "DUMP", "bloom")
    with pytest.raises(redis.ResponseError, match="Bad data format"):
        call(other, "RESTORE", "bad", 0, rdb.payload(7, payload[1:14] + b"\x77" + payload[15:-10], 10))
    exported = report(other, "export", "--rdb", tmp_path / "dump.rdb", code=3)
    assert (exported["keys"], exported["keys_left_out"], len(exported["left_out"])) == (1, 5, 5)
    assert expected[0] in (tmp_path / "dump.rdb").read_bytes()
    admin(other, "import", "--rdb", tmp_path / "dump.rdb", "--replace", "--verify")
    assert call(other, "JSON.GET", "json") == expected[0]


def test_a_stored_directory_gives_the_answers_of_new_values(tmp_path):
    """It has a checkpoint after the numbers up to 20, and a log of those up to 40."""
    stored, model = harness.carousel(tmp_path, proxy=True), moments.lone(tmp_path)
    shutil.unpack_archive(
        Path(__file__).parents[2] / "fixtures/value-types/lone.tar.xz", stored.directory, filter="data"
    )
    run(model, CREATE)
    change([model], range(40))
    assert run(stored.start(), ASK) == run(model, ASK)


def module_value(name, version, string):
    alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
    number = sum(alphabet.index(letter) << (58 - 6 * at) for at, letter in enumerate(name)) + version
    return b"\x81" + number.to_bytes(8, "big") + b"\x05" + rdb.plain(string) + b"\x00"


VALUES = {
    b"text": module_value("ReJSON-RL", 3, b'{"a": 1.0}'),
    b"binary": module_value("ReJSON-RL", 4, b"\x01\x02"),
    b"filter": module_value("MBbloom--", 4, b"\x03"),
}
DUMP = b"REDIS0010" + b"".join(b"\x07" + rdb.plain(key) + value for key, value in VALUES.items()) + b"\xff" + bytes(8)


class Source(socketserver.StreamRequestHandler):
    """Stands for a Redis with modules that has VALUES."""

    def handle(self):
        def bulk(data):
            return b"$%d\r\n%s\r\n" % (len(data), data)

        info = b"redis_version:8.6.0\r\nrole:master\r\nmaster_repl_offset:0\r\ndb0:keys=3,expires=0\r\n"
        while count := self.rfile.readline().strip():
            words = [self.rfile.read(int(self.rfile.readline()[1:]) + 2)[:-2] for _ in range(int(count[1:]))]
            replies = {
                b"PING": b"+PONG\r\n",
                b"INFO": bulk(info),
                b"REPLCONF": b"" if words[1:2] == [b"ACK"] else b"+OK\r\n",
                b"PSYNC": b"+FULLRESYNC %s 0\r\n$%d\r\n%s" % (b"a" * 40, len(DUMP), DUMP),
                b"SCAN": b"*2\r\n" + bulk(b"0") + harness.encode(list(VALUES)),
                b"DUMP": bulk(rdb.payload(7, VALUES.get(words[-1], b""), 10)),
                b"PEXPIRETIME": b":-1\r\n",
                b"JSON.GET": bulk(b'{"b":[2]}'),
            }
            self.wfile.write(replies.get(words[0].upper(), b"-ERR unknown command\r\n"))


@pytest.mark.parametrize("how", ["replication", "scan", "file"])
def test_an_import_takes_json_and_names_what_it_cannot_convert(tmp_path, how):
    target, [port] = moments.lone(tmp_path), harness.free_ports(1)
    (tmp_path / "dump.rdb").write_bytes(DUMP)
    live = ["--from", f"{harness.HOST}:{port}"]
    source = {"replication": live, "scan": [*live, "--scan"], "file": ["--rdb", tmp_path / "dump.rdb"]}[how]
    with serving(Source, port):
        code, out, err = moments.run(target, "import", *source)
    assert code == 3 and "MBbloom--" in out and ("binary version 4" in out) == (how == "file"), out + err
    expected = [b'{"a":1.0}', None if how == "file" else b'{"b":[2]}', None]
    assert call(target, "JSON.MGET", *VALUES, ".") == expected
