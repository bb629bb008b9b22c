"""Streams and the expiry of hash fields on real processes: waiting, restarts and failovers."""

import harness
from harness import Raw, admin, encode, eventually
from test_pubsub import pipeline

OK = b"+OK\r\n"
FAR_MS = 4_000_000_000_000
ENTRIES = 1_200
#: Of different slots, on different shards.
KEYS = ["a", "b", "c", "d"]


def waiting(raw):
    return int(raw.call("INFO", "clients").split(b"blocked_clients:")[1].split()[0])


def fill(raw, tag):
    """A stream whose ids are ahead of the clock, with a long pending list, and a hash with expiring fields."""
    stream, fields = f"{{{tag}}}stream", [item for n in range(1_000) for item in (f"f{n}", n)]
    assert raw.call("XADD", stream, f"{FAR_MS}-0", "n", "first").startswith(b"$")
    pipeline(raw, [["XADD", stream, "*", "n", n, "text", "x" * 100] for n in range(ENTRIES)])
    assert raw.call("XGROUP", "CREATE", stream, "g", 0) == OK
    for consumer in ("alice", "bob"):
        raw.call("XREADGROUP", "GROUP", "g", consumer, "COUNT", 500, "STREAMS", stream, ">")
    assert raw.call("XDEL", stream, f"{FAR_MS}-5", f"{FAR_MS}-{ENTRIES}") == b":2\r\n"
    assert raw.call("HSETEX", f"{{{tag}}}hash", "PXAT", FAR_MS, "FIELDS", 1_000, *fields) == b":1\r\n"


def state(raw, tag):
    """All that `fill` made, but for the number of blocks."""
    stream = raw.call("XINFO", "STREAM", f"{{{tag}}}stream", "FULL", "COUNT", 0)
    expiries = raw.call("HPEXPIRETIME", f"{{{tag}}}hash", "FIELDS", 1_000, *(f"f{n}" for n in range(1_000)))
    return stream[stream.index(b"last-generated-id") :], expiries


def next_id(raw, tag):
    return raw.call("XADD", f"{{{tag}}}stream", "*", "n", "last").split()[1].decode()


def test_readers_of_several_streams_wait_for_what_follows_the_last_id(node):
    with Raw(node.port) as writer, Raw(node.port) as first, Raw(node.port) as second:
        writer.call("FLUSHALL")
        for key in KEYS:
            writer.call("XADD", key, "1-0", "f", "old")
        assert writer.call("XREAD", "STREAMS", *KEYS, *"$$$$") == b"*-1\r\n"
        assert writer.call("XREAD", "STREAMS", *KEYS, *"0101").count(b"old") == 2
        for key in KEYS:
            for reader in (first, second):
                reader.socket.sendall(encode(["XREAD", "BLOCK", 0, "STREAMS", *KEYS, *"$$$$"]))
            eventually("both readers wait", lambda: waiting(writer) == 2)
            pipeline(writer, [["MULTI"], ["XADD", key, "2-0", "f", "new"], *(["XLEN", k] for k in KEYS), ["EXEC"]])
            entry = b"*2\r\n$3\r\n2-0\r\n" + encode(["f", "new"])
            assert first.reply() == second.reply() == b"*1\r\n*2\r\n$1\r\n%s\r\n*1\r\n%s" % (key.encode(), entry)


def test_a_group_read_of_several_streams_delivers_nothing_if_one_lacks_the_group(node):
    with Raw(node.port) as writer, Raw(node.port) as reader:
        writer.call("FLUSHALL")
        read = ["XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", *KEYS, *">>>>"]
        for key in KEYS:
            writer.call("XADD", key, "1-0", "f", "job")
            assert reader.call(*read).startswith(b"-NOGROUP No such key '%s'" % key.encode())
            assert writer.call("XGROUP", "CREATE", key, "g", 0) == OK
        assert reader.call(*read).count(b"job") == len(KEYS)
        reader.socket.sendall(encode(read))
        eventually("the reader waits", lambda: waiting(writer) == 1)
        writer.call("DEL", "c")
        assert reader.reply().startswith(b"-NOGROUP No such key 'c'")


def test_groups_are_not_created_above_maxmemory(node):
    with Raw(node.port) as raw:
        raw.call("FLUSHALL")
        assert raw.call("XGROUP", "CREATE", "s", "old", 0, "MKSTREAM") == OK
        assert raw.call("CONFIG", "SET", "maxmemory", 1) == OK
        create = ["XGROUP", "CREATE", "s", "new", 0]
        try:
            eventually("the limit holds", lambda: raw.call("XADD", "s", "*", "f", "v").startswith(b"-OOM"))
            assert raw.call(*create).startswith(b"-OOM")
            assert b"OOM" in b"".join(pipeline(raw, [["MULTI"], create, ["EXEC"]]))
            assert b"OOM" in raw.call("EVAL", "return redis.call('XGROUP', 'CREATE', KEYS[1], 'new', 0)", 1, "s")
            assert raw.call("XGROUP", "DESTROY", "s", "old") == b":1\r\n"
        finally:
            assert raw.call("CONFIG", "SET", "maxmemory", 0) == OK


def test_fields_expire_although_nobody_looks(node):
    with Raw(node.port) as raw:
        raw.call("FLUSHALL")
        raw.call("HSETEX", "h", "PX", 20, "FIELDS", 2, "a", 1, "b", 2)
        eventually("the hash is removed", lambda: raw.call("DBSIZE") == b":0\r\n")


def test_copies_checkpoints_and_the_log_keep_everything(workspace):
    node = harness.carousel(workspace, shards=2).start()
    with Raw(node.port) as raw:
        fill(raw, "a")
        assert raw.call("SAVE") == OK
        assert pipeline(raw, [["COPY", f"{{a}}{key}", f"{{b}}{key}"] for key in ("stream", "hash")]) == [b":1\r\n"] * 2
        before = state(raw, "a")
    node.kill()
    with Raw(node.start().port) as raw:
        eventually("the log is read", lambda: raw.call("DBSIZE") == b":4\r\n")
        for tag in "ab":
            assert state(raw, tag) == before
            assert next_id(raw, tag) == f"{FAR_MS}-{ENTRIES + 1}"
    node.kill()


def primary_of(nodes, key):
    for node in nodes:
        with Raw(node.port) as raw:
            if raw.call("EXISTS", key).startswith(b":"):
                return node
    return None


def test_a_failover_keeps_everything(tmp_path, remove_nodes):
    cluster = harness.Cluster(tmp_path, lease_ms=harness.SHORT_LEASE_MS).create(3)
    old = eventually("a node leads the slot", lambda: primary_of(cluster.nodes, "{a}"))
    with Raw(old.port) as raw:
        fill(raw, "a")
        before = state(raw, "a")
    old.kill()
    others = [node for node in cluster.nodes if node is not old]
    new = eventually("another node leads the slot", lambda: primary_of(others, "{a}"))
    with Raw(new.port) as raw:
        assert state(raw, "a") == before
        assert next_id(raw, "a") == f"{FAR_MS}-{ENTRIES + 1}"
    old.start()
    eventually("all copies are equal", lambda: admin(new, "check", "--deep"))
