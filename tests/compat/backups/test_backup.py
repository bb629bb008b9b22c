"""cluster-admin backup, restore and export, with real nodes and a real Redis."""

import hashlib
import json
import os
import re
import shutil
import signal
import subprocess
import threading
import time
from pathlib import Path

import pytest
import redis
from redis.crc import key_slot

import harness
from harness import admin, eventually

MANUAL = Path(__file__).parents[3] / "docs/operate/backup.md"
LIBRARY = "#!lua name=greetings\nredis.register_function('hello', function() return 'hello' end)"
DATA = "data.rdb.zst"
DEBUG = ["--enable-debug-command", "local"]

pytestmark = pytest.mark.usefixtures("stop_servers")


def lone(directory, *settings, **options):
    node = harness.carousel(directory, **options)
    node.argv += [*DEBUG, *settings]
    return node.start()


def client(node, db=0):
    connection = redis.Redis(harness.HOST, node.port, db=db, protocol=2, socket_timeout=120)
    connection.response_callbacks.clear()
    return connection


def call(node, *words, db=0):
    with client(node, db) as connection:
        return connection.execute_command(*words)


def start_admin(node, *arguments, **options):
    argv = harness.admin_argv(node, *arguments)
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "preexec_fn": harness.die_with_parent}
    return subprocess.Popen(argv, text=True, **(pipes | options))


def report_of(process):
    out, err = process.communicate(timeout=300)
    assert process.returncode == 0, err
    return json.loads(out)


def fault_of(process):
    out, err = process.communicate(timeout=300)
    assert (process.returncode, out) == (1, ""), err
    return err.splitlines()[-1]


def load_in_redis(directory, program, dump):
    server = harness.reference(directory, program)
    server.argv += DEBUG
    shutil.copy(dump, server.directory / "dump.rdb")
    return server.start()


def fill_with_every_type(node, streams=True, field_expiry=True):
    call(node, "FUNCTION", "LOAD", LIBRARY)
    for db in (0, 9):
        pipe = client(node, db).pipeline(transaction=False)
        pipe.mset({"text": f"in {db}", "number": -70000, "": "no name", "empty": "", b"\xff\r\n": b"\0" * 300_000})
        pipe.pfadd("sketch", *range(500))
        for size in (3, 3000):
            names = [f"item {n}" for n in range(size)]
            pipe.rpush(f"list {size}", *names).sadd(f"set {size}", *names).sadd(f"integers {size}", *range(size))
            pipe.hset(f"hash {size}", mapping=dict.fromkeys(names, db))
            pipe.zadd(f"sorted {size}", {name: n / 4 for n, name in enumerate(names)} | {"last": "inf"})
            pipe.pexpireat(f"list {size}", 4_000_000_000_000 + size)
            if field_expiry:
                pipe.execute_command("HPEXPIREAT", f"hash {size}", 4_000_000_000_000, "FIELDS", 1, "item 1")
            if streams:
                for n in range(size):
                    pipe.xadd(f"stream {size}", {"n": n}, id=f"{n + 1}-0")
                pipe.xgroup_create(f"stream {size}", "group", 0)
                pipe.xreadgroup("group", "reader", {f"stream {size}": ">"}, count=2)
        pipe.execute()


def assert_same_data(source, copy):
    assert call(copy, "DEBUG", "DIGEST") == call(source, "DEBUG", "DIGEST") != b"0" * 40
    assert call(copy, "FCALL", "hello", 0) == b"hello"
    assert call(copy, "PEXPIRETIME", "list 3000", db=9) == 4_000_000_003_000


def test_the_steps_of_the_manual_restore_every_type_and_export_it_to_redis_8(tmp_path):
    source, target = lone(tmp_path, shards=3), lone(tmp_path, shards=2)
    fill_with_every_type(source)
    sections = dict(section.split("\n", 1) for section in MANUAL.read_text().split("\n## "))
    text = "".join(sections[title] for title in ("Take a backup", "Restore", "Export to Redis"))
    steps = re.findall(r"^ +\$ (.*)$", text, re.MULTILINE)
    assert len(steps) == 7
    environment = os.environ | {"PATH": f"{harness.BIN_DIR}:{os.environ['PATH']}"}
    for step in steps:
        line = step.replace("10.0.0.1:6379", source.address).replace("10.0.1.1:6379", target.address)
        if "--replace" in line:
            call(target, "SET", "not in the backup", 1, db=4)
        done = subprocess.run(line, shell=True, cwd=tmp_path, env=environment, capture_output=True, timeout=300)
        assert done.returncode == 0, (line, done.stderr)
    for copy in (target, load_in_redis(tmp_path, harness.REDIS_8, tmp_path / "dump.rdb")):
        assert_same_data(source, copy)
        assert call(copy, "HPEXPIRETIME", "hash 3000", "FIELDS", 2, "item 1", "item 2") == [4_000_000_000_000, -1]
        assert call(copy, "XPENDING", "stream 3000", "group") == [2, b"1-0", b"2-0", [[b"reader", b"2"]]]
    backup = tmp_path / "backups/monday"
    for name, listed in json.loads((backup / "manifest.json").read_text())["files"].items():
        assert listed["sha256"] == hashlib.sha256((backup / name).read_bytes()).hexdigest()
        assert (backup / name).stat().st_mode & 0o077 == 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("program", "streams", "version"),
    [("redis-server", False, 10), (harness.VALKEY, True, 11)],
    ids=["redis", "valkey"],
)
def test_an_export_has_the_oldest_version_that_holds_the_data(tmp_path, program, streams, version):
    source, dump = lone(tmp_path), tmp_path / "dump.rdb"
    fill_with_every_type(source, streams=streams, field_expiry=False)
    assert report_of(start_admin(source, "export", "--rdb", dump, "--json"))["rdb_version"] == version
    assert_same_data(source, load_in_redis(tmp_path, program, dump))


class Ledgers(threading.Thread):
    """Writes transactions that keep several keys of one slot, in two databases, at the same count."""

    COUNTERS = 50

    def __init__(self, nodes, tags, filler_bytes):
        super().__init__(daemon=True)
        self.nodes, self.acknowledged = nodes, dict.fromkeys(tags, 0)
        self.fillers, self.stopping = filler_bytes // 1000, threading.Event()
        for tag in tags:
            pipe = client(owner(nodes, tag)).pipeline(transaction=False)
            for n in range(self.fillers):
                pipe.set(f"{{{tag}}}filler{n}", "x" * 1000)
            pipe.hset(f"{{{tag}}}hash", mapping=dict.fromkeys(range(2000), 0)).set(f"{{{tag}}}name0", 0).execute()

    def run(self):
        connections, turn = {}, 0
        while not self.stopping.wait(0.002):
            turn += 1
            for tag in self.acknowledged:
                try:
                    if tag not in connections:
                        connections[tag] = harness.Raw(owner(self.nodes, tag).port)
                    self.write(connections[tag], tag, turn)
                except (OSError, LookupError, redis.RedisError):
                    connections.pop(tag, None)

    def write(self, raw, tag, turn):
        key = f"{{{tag}}}"
        commands = [
            ["MULTI"],
            ["INCR", f"{key}counter{turn % self.COUNTERS}"],
            ["HINCRBY", f"{key}hash", turn * 37 % 2000, 1],
            ["RPUSH", f"{key}log", turn],
            ["INCR", f"{key}name0"],
            ["RENAME", f"{key}name0", f"{key}name{turn}"],
            ["RENAME", f"{key}name{turn}", f"{key}name0"],
            ["SELECT", 1],
            ["INCR", f"{key}total"],
            ["SELECT", 0],
            ["EXEC"],
        ]
        raw.socket.sendall(b"".join(map(harness.encode, commands)))
        reply = [raw.reply() for _ in commands][-1]
        if not reply.startswith(b"*"):
            raise LookupError(reply)
        self.acknowledged[tag] = int(reply.split(b"\r\n")[-3][1:])

    def await_writes(self):
        """Waits for new writes to every slot, and returns the counts that are acknowledged by then."""
        before = dict(self.acknowledged)
        eventually("every slot is written", lambda: all(self.acknowledged[tag] > n + 5 for tag, n in before.items()))
        return dict(self.acknowledged)

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        self.join()

    def check(self, nodes, at_least):
        for tag, least in at_least.items():
            node, key = owner(nodes, tag), f"{{{tag}}}"
            counters = call(node, "MGET", *(f"{key}counter{n}" for n in range(self.COUNTERS)))
            counts = {
                "counters": sum(int(count or 0) for count in counters),
                "hash": sum(map(int, call(node, "HVALS", f"{key}hash"))),
                "log": call(node, "LLEN", f"{key}log"),
                "renamed": int(call(node, "GET", f"{key}name0")),
                "other database": int(call(node, "GET", f"{key}total", db=1)),
            }
            assert len(set(counts.values())) == 1 and counts["log"] >= least, (tag, least, counts)
            assert len(call(node, "KEYS", f"{key}filler*")) == self.fillers
            assert call(node, "KEYS", f"{key}name*") == [f"{key}name0".encode()]


def owner(nodes, tag):
    running, slot = [node for node in nodes if node.child], key_slot(tag.encode())
    for first, last, primary, *_ in call(running[0], "CLUSTER", "SLOTS"):
        if first <= slot <= last:
            return {node.port: node for node in running}[primary[1]]
    raise LookupError(f"slot {slot} is not served")


def bytes_sent(node):
    return int(re.search(rb"total_net_output_bytes:(\d+)", call(node, "INFO", "stats"))[1])


def start_and_suspend(node, *arguments, reading_from, after_bytes):
    """Starts a slow backup or export, and suspends it once a node has sent that much."""
    until = bytes_sent(reading_from) + after_bytes
    process = start_admin(node, *arguments, "--max-bandwidth", "2mb", "--json")
    eventually("the command has read a part", lambda: bytes_sent(reading_from) > until)
    process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
    assert process.poll() is None
    return process


def test_a_backup_under_load_and_during_a_rebalance_restores_into_another_size(tmp_path):
    source, target = (harness.Cluster(tmp_path) for _ in range(2))
    source.create(3)
    source.add()
    first = source.nodes[0]
    with Ledgers(source.nodes, [f"tag{n}" for n in range(12)], filler_bytes=600_000) as ledgers:
        acknowledged = ledgers.await_writes()
        backup = start_and_suspend(first, "backup", tmp_path / "b", reading_from=first, after_bytes=200_000)
        admin(first, "rebalance")
        backup.send_signal(signal.SIGCONT)
        report = report_of(backup)
    source.stop()
    target.create(2)
    assert (
        report_of(start_admin(target.nodes[0], "restore", tmp_path / "b", "--json"))["keys_written"] == report["keys"]
    )
    ledgers.check(target.nodes, acknowledged)


@pytest.mark.long
@pytest.mark.parametrize("event", ["crash", "move"])
def test_a_slot_that_changes_its_primary_while_it_is_read_is_read_again(tmp_path, event):
    source = harness.Cluster(tmp_path, lease_ms=harness.SHORT_LEASE_MS)
    source.create(3)
    with Ledgers(source.nodes, ["big"], filler_bytes=7_000_000) as ledgers:
        acknowledged, primary = ledgers.await_writes(), owner(source.nodes, "big")
        backup = start_and_suspend(primary, "backup", tmp_path / "b", reading_from=primary, after_bytes=2_600_000)
        if event == "crash":
            primary.kill()
        else:
            other = next(node for node in source.nodes if node is not primary)
            admin(primary, "migrate", "--slots", key_slot(b"big"), "--to", other.address, "--wait")
        backup.send_signal(signal.SIGCONT)
        assert report_of(backup)["slots_restarted"] >= 1
    target = lone(tmp_path)
    admin(target, "restore", tmp_path / "b")
    ledgers.check([target], acknowledged)


def test_a_slot_that_goes_through_the_disk_is_consistent_on_a_node_without_a_log(tmp_path):
    source, target = lone(tmp_path, shards=2, appendonly=False), lone(tmp_path, shards=1)
    with Ledgers([source], ["big"], filler_bytes=20_000_000) as ledgers:
        session = call(source, "CO.OPEN", "{big}", 600_000)
        for n in range(10):
            call(source, "CO.LOCK", f"{{big}}lock{n}", session, n + 1)
        acknowledged = ledgers.await_writes()
        report = report_of(start_admin(source, "backup", tmp_path / "b", "--max-bandwidth", "30mb", "--json"))
    assert report["locks_left_out"] == 10
    admin(target, "restore", tmp_path / "b")
    ledgers.check([target], acknowledged)


def test_locks_and_sessions_are_not_restored_and_tokens_and_versions_still_grow(tmp_path):
    source, target = lone(tmp_path, shards=1), lone(tmp_path, shards=2)
    # As if the source's clock were decades ahead of the target's.
    call(source, "CAROUSEL", "REVISION", key_slot(b"app"), 4_000_000_000_000_000)
    session = call(source, "CO.OPEN", "{app}", 600_000, db=2)
    call(source, "CO.PUT", "{app}k/instance", "VALUE", "up", "SESSION", session, db=2)
    _, version, _ = call(source, "CO.PUT", "{app}k/config", "VALUE", "v1", db=2)
    token = call(source, "CO.LOCK", "{app}lock", session, 1, db=2)
    call(source, "ZADD", "{app}lock", 1, "an ordinary key in another database")
    call(source, "CO.PUT", "{app}k/brief", "VALUE", "gone soon")
    call(source, "DEBUG", "SET-ACTIVE-EXPIRE", 0)
    call(source, "PEXPIRE", "{app}k/brief", 1)
    cursor, _ = call(source, "CO.GET", "{app}k/", "PREFIX", db=2)
    assert "left out 1 lock and 1 ephemeral key" in admin(source, "backup", tmp_path / "b")
    # `--replace` would wait for its ttl.
    call(source, "CO.UNLOCK", "{app}lock", session, 1, db=2)

    for node, options in ((target, []), (source, ["--replace"])):
        assert report_of(start_admin(node, "restore", tmp_path / "b", "--json", *options))["keys_expired"] == 1
        assert call(node, "KEYS", "*", db=2) == [b"{app}k/config"] and call(node, "KEYS", "*") == [b"{app}lock"]
        _, [[_, new_version, _, _, value]] = call(node, "CO.GET", "{app}k/", "PREFIX", db=2)
        assert new_version > token > version and value == b"v1"
        with pytest.raises(redis.ResponseError, match="NOSESSION"):
            call(node, "CO.PING", "{app}", session, db=2)
        with pytest.raises(redis.ResponseError, match="COMPACTED"):
            call(node, "CO.WATCH", "{app}k/", cursor, "PREFIX", db=2)
        assert call(node, "CO.LOCK", "{app}lock", call(node, "CO.OPEN", "{app}", 10_000, db=2), 1, db=2) > token


def test_a_bad_backup_or_target_is_refused_before_anything_is_written(tmp_path):
    source, good, bad = lone(tmp_path), tmp_path / "good", tmp_path / "bad"
    fill_with_every_type(source)
    admin(source, "backup", good)
    target = lone(tmp_path, "--databases", "4")
    call(target, "SET", "precious", 1)
    data, manifest = (good / DATA).read_bytes(), (good / "manifest.json").read_bytes()
    middle = len(data) // 2
    flipped = data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :]
    for name, content, expected in [
        (DATA, data[:middle], f"{DATA} is truncated: it ends at offset {middle}"),
        (DATA, data + b"x", f"{DATA} is damaged: it should end at offset {len(data)}"),
        (DATA, flipped, f"{DATA} is damaged or from another backup"),
        (DATA, None, f"cannot read .*{DATA}"),
        ("definitions.json.zst", b"", "definitions.json.zst is truncated"),
        ("manifest.json", None, "no manifest.json: .* did not finish"),
        ("manifest.json", manifest[:100], "manifest.json is damaged: .* line"),
        ("manifest.json", b'{"format": "carousel-backup", "version": 3}', "version 3, .* newer cluster-admin"),
        ("manifest.json", manifest.replace(b'"keys": ', b'"keys": 1'), "it lists .* keys"),
        ("manifest.json", manifest, "every node needs `databases 10`"),
    ]:
        shutil.rmtree(bad, ignore_errors=True)
        shutil.copytree(good, bad)
        (bad / name).unlink()
        if content is not None:
            (bad / name).write_bytes(content)
        assert re.search(f"{expected}.*Nothing was written", fault_of(start_admin(target, "restore", bad, "--replace")))
    assert re.search("not empty.*--replace", fault_of(start_admin(target, "restore", good)))
    assert "import --rdb" in fault_of(start_admin(target, "restore", good / DATA))
    assert call(target, "KEYS", "*") == [b"precious"] and call(target, "FUNCTION", "LIST") == []

    assert "already holds a backup" in fault_of(start_admin(source, "backup", good))
    assert "is not empty" in fault_of(start_admin(source, "backup", source.directory))
    assert "not a regular file" in fault_of(start_admin(source, "export", "--rdb", good))
    assert (good / DATA).read_bytes() == data
    call(source, "ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-@admin")
    assert "NOPERM" in fault_of(start_admin(source, "--user", "app", "--password", "secret", "backup", tmp_path / "b"))


@pytest.mark.plain
def test_a_restore_that_fails_says_what_it_has_written(tmp_path):
    source = lone(tmp_path)
    call(source, "DEBUG", "POPULATE", 20_000, "key", 1000)
    admin(source, "backup", tmp_path / "b")
    target = lone(tmp_path, shards=1)
    used = int(re.search(rb"used_memory:(\d+)", call(target, "INFO", "memory"))[1])
    call(target, "CONFIG", "SET", "maxmemory", used + 10_000_000)
    fault = fault_of(start_admin(target, "restore", tmp_path / "b"))
    assert "OOM" in fault and f"incomplete: {call(target, 'DBSIZE'):,} keys were already written" in fault
    call(target, "CONFIG", "SET", "maxmemory-policy", "allkeys-random")
    restore = start_admin(target, "restore", tmp_path / "b", "--replace")
    assert "the target evicted" in restore.communicate(timeout=300)[0]
    assert restore.returncode == 3


def test_an_interrupted_backup_or_export_is_not_complete_and_destroys_nothing(tmp_path):
    source, out = lone(tmp_path), tmp_path / "out"
    call(source, "DEBUG", "POPULATE", 10_000, "key", 1000)
    out.mkdir()
    (out / "dump.rdb").write_bytes(b"an earlier export")
    commands = [("backup", out / "b"), ("export", "--rdb", out / "dump.rdb")]

    def files():
        return sorted(str(path.relative_to(out)) for path in out.rglob("*") if path.is_file())

    for how in (signal.SIGINT, signal.SIGKILL):
        for command in commands:
            process = start_and_suspend(source, *command, reading_from=source, after_bytes=500_000)
            assert "another process is writing" in fault_of(start_admin(source, *command))
            process.send_signal(how)
            process.send_signal(signal.SIGCONT)
            assert process.wait(timeout=60) == (1 if how == signal.SIGINT else -how)
        if how == signal.SIGINT:
            assert files() == ["dump.rdb"]
    assert files() == ["b/manifest.json.partial", "dump.rdb", "dump.rdb.partial"]
    assert "did not finish" in fault_of(start_admin(source, "restore", "--check", out / "b"))
    assert report_of(start_admin(source, *commands[0], "--json"))["keys"] == 10_000

    export = start_and_suspend(source, *commands[1], "--timeout", 1, reading_from=source, after_bytes=500_000)
    source.kill()
    export.send_signal(signal.SIGCONT)
    assert re.search(f"dump.rdb was not written: cannot read slot .*{source.address}", fault_of(export))
    sealed = [f"b/{name}.zst" for name in ("coordination.rdb", "data.rdb", "definitions.json", "users.acl")]
    assert files() == sorted([*sealed, "b/manifest.json", "dump.rdb"])
    assert (out / "dump.rdb").read_bytes() == b"an earlier export"


@pytest.mark.long
def test_a_string_above_the_default_limit_is_restored(tmp_path):
    node = lone(tmp_path, "--proto-max-bulk-len", "1gb", appendonly=False)
    length = call(node, "SETRANGE", "long", 513 << 20, "end")
    admin(node, "backup", tmp_path / "b")
    admin(node, "restore", tmp_path / "b", "--replace")
    assert call(node, "STRLEN", "long") == length and call(node, "GETRANGE", "long", -3, -1) == b"end"


@pytest.mark.long
@pytest.mark.parametrize("prefix", ["key", "{one slot}"])
def test_a_backup_of_ten_million_keys_takes_little_memory(tmp_path, prefix):
    source = lone(tmp_path, appendonly=False)
    call(source, "DEBUG", "POPULATE", 10_000_000, prefix)
    started, process = time.monotonic(), start_admin(source, "backup", tmp_path / "b", "--json")
    # The peak in its resource usage would include this process' memory, which it had between fork and exec.
    peak_kib = 0
    while found := re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text()):
        peak_kib = int(found[1])
        time.sleep(0.02)
    print(f"{peak_kib // 1024} MiB, {time.monotonic() - started:.1f} s")
    assert process.wait() == 0 and json.load(process.stdout)["keys"] == 10_000_000
    assert 0 < peak_kib * 1024 < 200_000_000
