"""N, W and R, reads at replicas, and the failovers that operators ask for, on nodes with two shards."""

import json
import signal
from binascii import crc_hqx

import pytest

import harness
from harness import Raw, admin, encode, eventually

OK = b"+OK\r\n"


@pytest.fixture
def make_cluster():
    with harness.Workspace() as path:

        def make(count, *options, lease_ms=harness.SHORT_LEASE_MS):
            return harness.Cluster(path, lease_ms=lease_ms).create(count, *options)

        yield make


def ranges(node):
    return json.loads(harness.call(node.port, "CAROUSEL", "SLOTS").split(b"\r\n")[1])["ranges"]


def keys_of(node, count, asked=None):
    """Keys whose primary is the node."""
    led = [range(r["first"], r["last"] + 1) for r in ranges(asked or node) if r["replicas"][0] == node.address]
    keys = (f"k{n}" for n in range(1000))
    return [key for key in keys if any(crc_hqx(key.encode(), 0) % 16384 in slots for slots in led)][:count]


def write(raw, key, value):
    eventually(f"{key} is written", lambda: raw.call("SET", key, value) == OK)


def read(nodes, key):
    """The value at whichever node is the primary."""

    def answer():
        for node in nodes:
            with Raw(node.port) as raw:
                if (reply := raw.call("GET", key)).startswith(b"$"):
                    return reply

    return eventually(f"{key} is read", answer)


def failure_of(node, *arguments):
    done = harness.try_admin(node, *arguments)
    assert done.returncode != 0, done.stdout
    return done.stdout + done.stderr


def test_a_replica_answers_reads_only_after_readonly_and_sees_every_acknowledged_write(make_cluster):
    primary, replica, _ = make_cluster(3, lease_ms=harness.LONG_LEASE_MS).nodes
    keys = keys_of(primary, 20)
    with Raw(primary.port) as writer, Raw(replica.port) as reader:
        for key in keys:
            write(writer, key, "x")
        assert reader.call("GET", keys[0]).startswith(b"-MOVED")
        assert reader.call("READONLY") == OK
        eventually("the replica is in sync", lambda: all(reader.call("GET", key) == b"$1\r\nx\r\n" for key in keys))
        assert reader.call("SET", keys[0], "v").startswith(b"-MOVED")
        for value in range(10):
            for key in keys:
                assert writer.call("SET", key, value) == OK
            reader.socket.sendall(b"".join(encode(["GET", key]) for key in keys))
            assert [reader.reply() for _ in keys] == [b"$1\r\n%d\r\n" % value] * len(keys)


def test_wait_and_a_connections_write_quorum_count_the_copies_that_there_are(make_cluster):
    primary, _, third = make_cluster(3, lease_ms=harness.LONG_LEASE_MS).nodes
    keys = keys_of(primary, 8)
    with Raw(primary.port) as raw:
        assert raw.call("CLIENT", "QUORUM") == b"*4\r\n$1\r\nw\r\n:2\r\n$1\r\nr\r\n:2\r\n"
        assert raw.call("CLIENT", "QUORUM", "W", 4).startswith(b"-ERR W must be")
        assert raw.call("CLIENT", "QUORUM", "W", 3) == OK
        for key in keys:
            write(raw, key, "v")
            assert [raw.call(*words) for words in (["MULTI"], ["SET", key, "w"], ["EXEC"])][2] == b"*1\r\n" + OK
        assert raw.call("WAIT", 2, 0) == b":2\r\n"
        write(raw, keys[0], "x")
        assert raw.call("WAITAOF", 1, 2, 0) == b"*2\r\n:1\r\n:2\r\n"
        third.kill()
        eventually("three copies are refused", lambda: raw.call("SET", keys[0], "y").startswith(b"-NOREPLICAS"))
        assert raw.call("CLIENT", "QUORUM", "W", "DEFAULT") == OK
        write(raw, keys[0], "z")
        assert raw.call("WAIT", 2, 100) == b":1\r\n"
        assert f"address={third.address}".encode() in raw.call("INFO", "replication")


def test_wait_counts_a_write_whose_slot_has_left_the_node(make_cluster):
    primary, other, _ = make_cluster(3, lease_ms=harness.LONG_LEASE_MS).nodes
    key = keys_of(primary, 1)[0]
    with Raw(primary.port) as raw:
        write(raw, key, "v")
        admin(other, "migrate", "--slots", str(crc_hqx(key.encode(), 0) % 16384), "--to", other.address, "--wait")
        eventually("the slot has left", lambda: raw.call("GET", key).startswith(b"-MOVED"))
        # The node's other slots would sync on both replicas. Of this one it can no longer know, so it does not wait.
        assert raw.call("WAITAOF", 0, 2, 0) in (b"*2\r\n:0\r\n:0\r\n", b"*2\r\n:1\r\n:0\r\n")


def test_quorums_change_and_the_copies_stay_equal(make_cluster):
    nodes = make_cluster(3, "--replicas", "1").nodes
    keys = keys_of(nodes[0], 3)
    with Raw(nodes[0].port) as raw:
        write(raw, keys[0], "v")
        assert raw.call("RPUSH", keys[1], *["e" * 100] * 2000) == b":2000\r\n"
        assert raw.call("ZADD", keys[2], *[word for n in range(500) for word in (n, f"m{n}")]) == b":500\r\n"
    assert "write quorum" in failure_of(nodes[0], "quorum", "--write-quorum", "2")
    assert "no other copy can take" in failure_of(nodes[0], "failover", nodes[0].address)
    admin(nodes[0], "quorum", "--replicas", "3", "--write-quorum", "2", "--wait")
    quorum = json.loads(admin(nodes[0], "quorum", "--json"))
    assert [quorum[name] for name in ("replicas", "write_quorum", "read_quorum", "copies")] == [3, 2, 2, 3]
    admin(nodes[0], "check", "--deep")
    nodes[0].kill()
    assert read(nodes[1:], keys[0]) == b"$1\r\nv\r\n"


def test_a_dead_node_is_replaced_although_writes_to_its_slots_cannot_commit(make_cluster):
    cluster = make_cluster(3, "--replicas", "2", "--write-quorum", "2")
    dead, *others = cluster.nodes
    keys = keys_of(dead, 1000)
    admin(others[0], "failover", dead.address)
    primary = next(node for node in others if keys[0] in keys_of(node, 1000))
    with Raw(primary.port) as raw:
        write(raw, keys[0], "v")
        dead.suspend()
        assert raw.call("SET", keys[0], "v").startswith(b"-NOQUORUM")
    dead.end(signal.SIGKILL)
    eventually("it is down", lambda: "is down" in failure_of(primary, "rebalance", "--dry-run"))
    new = harness.carousel(dead.directory.parent, harness.free_port(), shards=2).start()
    cluster.nodes.append(new)
    admin(primary, "add-node", new.address, "--replace", dead.address, "--wait")
    assert read([new], keys[0]) == b"$1\r\nv\r\n"


def test_a_drained_node_gets_its_slots_back_after_a_restart(make_cluster):
    cluster = make_cluster(3)
    node, other, _ = cluster.nodes
    keys = keys_of(node, 1000)
    admin(other, "failover", node.address)
    eventually("it leads nothing", lambda: keys_of(node, 1, other) == [])
    node.stop()
    assert "is down" in eventually("rebalance is refused", lambda: failure_of(other, "rebalance", "--dry-run"))
    node.start()
    eventually("it has its slots back", lambda: keys_of(node, 1000, other) == keys)


def test_a_node_whose_shards_hang_loses_its_slots(make_cluster):
    node, *others = make_cluster(3).nodes
    node.stop()
    node.argv += ["--enable-debug-command", "yes"]
    node.start()
    key = eventually("it has its slots back", lambda: keys_of(node, 1))[0]
    with Raw(node.port) as raw:
        write(raw, key, "v")
        raw.socket.sendall(encode(["DEBUG", "SLEEP", 100]))
        assert read(others, key) == b"$1\r\nv\r\n"


def test_a_forced_recovery_brings_slots_back_and_the_old_copy_is_set_aside(make_cluster):
    lost, other, third = make_cluster(3, "--replicas", "1").nodes
    key = keys_of(lost, 1)[0]
    with Raw(lost.port) as raw:
        write(raw, key, "precious")
    lost.end(signal.SIGKILL)
    eventually("status says why", lambda: "accept-data-loss" in failure_of(other, "status"))
    assert "too few copies" in failure_of(other, "failover", lost.address)
    admin(other, "failover", lost.address, "--accept-data-loss")
    assert read([other, third], key) == b"$-1\r\n"
    assert "acknowledged writes may be lost" in other.log_tail()
    lost.start()
    files = lost.directory / "set-aside"
    eventually("its keys are kept", lambda: any(b"precious" in file.read_bytes() for file in files.iterdir()))
