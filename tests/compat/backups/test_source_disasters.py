"""Standbys, archives and change feeds, when their source itself goes wrong."""

import json
import re
import shutil
import subprocess
import time
from contextlib import ExitStack, suppress

import pytest
from redis.crc import key_slot
from redis.exceptions import ClusterDownError, TryAgainError

import harness
import healing
import moments
from harness import Raw, eventually
from moments import Program, proxy
from test_power_loss import reboot

pytestmark = pytest.mark.usefixtures("remove_nodes")

KEYS = [f"k{number}" for number in range(60)]


def values(node):
    return set(eventually("the keys are served", lambda: proxy(node).mget(KEYS)))


class Source:
    """All its keys have the same value. Appending is not idempotent, so a mix of two histories shows."""

    def __init__(self, directory, count, *settings):
        self.directory = directory
        self.nodes = healing.prepare(directory, *settings, count=count)
        self.node = self.nodes[0]
        self.form()
        self.append("a")

    def form(self):
        healing.form(self.nodes) if len(self.nodes) > 1 else self.node.start()

    def takes_writes(self):
        with suppress(ClusterDownError, TryAgainError):
            return proxy(self.node).delete(*(f"{{{key}}}" for key in KEYS)) == 0

    def append(self, letter):
        eventually("all slots take writes", self.takes_writes)
        transaction = proxy(self.node).pipeline()
        for key in KEYS:
            transaction.append(key, letter)
        transaction.execute()

    def keep_copies(self):
        for node in self.nodes:
            subprocess.run(["cp", "-a", "--sparse=always", node.directory, f"{node.directory}.copy"], check=True)

    def keep_copies_while_stopped(self):
        for node in self.nodes:
            node.stop()
        self.keep_copies()
        harness.start_all(self.nodes)

    def put_back(self, nodes, pattern):
        for node in nodes:
            for path in node.directory.glob(pattern):
                shutil.rmtree(path) if path.is_dir() else path.unlink()
            copy = node.directory.with_name(f"{node.directory.name}.copy")
            for path in copy.glob(pattern):
                path.rename(node.directory / path.name)


# Each disaster prepares, lets the readers see a write, and then strikes.
def rollback(source):
    source.keep_copies_while_stopped()
    yield
    healing.kill(source.nodes)
    source.put_back(source.nodes, "*")
    harness.start_all(source.nodes)


def power_loss(source):
    source.keep_copies()
    yield
    healing.kill(source.nodes)
    source.put_back(source.nodes, "log-*")
    reboot(source.nodes)
    harness.start_all(source.nodes)


def forced_recovery(source):
    source.keep_copies()
    yield
    healing.kill(source.nodes)
    source.put_back(source.nodes[:2], "log-*")
    reboot(source.nodes)
    harness.start_all(source.nodes[:2])

    def force():
        harness.try_admin(source.node, "failover", "--accept-data-loss")
        return harness.is_whole(source.node)

    eventually("the slots are recovered", force)


def empty_disk(source):
    yield
    healing.kill(source.nodes)
    source.put_back(source.nodes, "*")
    source.form()


def restore(source):
    harness.admin(source.node, "backup", source.directory / "backup")
    yield
    harness.admin(source.node, "restore", source.directory / "backup", "--replace")


def crash(source):
    yield
    healing.kill(source.nodes)
    for node in source.nodes:
        node.argv += ["--shards", "3"]
    harness.start_all(source.nodes)


def growth(source):
    yield
    others = healing.prepare(source.directory, count=2)
    harness.start_all(others)
    harness.admin(source.node, "create", source.node.address, *(node.address for node in others))


def loss_and_growth(source):
    yield from crash(source)
    list(growth(source))


class Readers(ExitStack):
    def __init__(self, directory, source):
        super().__init__()
        self.directory, self.source, self.lines = directory, source, []
        self.standby, self.scratch = moments.lone(directory), moments.lone(directory)

    def run(self, node, *arguments):
        return self.enter_context(Program(self.directory, node, *arguments))

    def follow(self, *options):
        # No command line that a supervisor repeats may delete the last copy.
        return self.run(self.standby, "standby", "--from", self.source.node.address, "--replace", "--force", *options)

    def start(self):
        self.follower = self.follow()
        self.archive = self.run(self.source.node, "archive", self.directory / "archive")
        self.feed = self.run(self.source.node, "changes", "--cursor-file", self.directory / "cursor")

    def restored(self, *options):
        harness.admin(self.scratch, "restore", self.directory / "archive", "--replace", *options)
        return values(self.scratch)

    def reported(self, kind):
        lines = (json.loads(line) for line in self.feed.output().split("\n")[:-1] if line.startswith("{"))
        return [line for line in lines if line["type"] == kind]


LONG = pytest.mark.long
#: The disaster, the nodes with their settings, and what the readers must make of it.
DISASTERS = [
    (rollback, [1], "lost"),
    (rollback, [3], "lost"),
    (power_loss, [1], "lost"),
    (power_loss, [3], "lost"),
    (forced_recovery, [3], "lost"),
    (crash, [1, "--appendonly", "no"], "lost"),
    (empty_disk, [1], "replaced"),
    (empty_disk, [3], "replaced"),
    (restore, [1], "followed"),
    (restore, [3], "followed"),
    (crash, [3], "followed"),
    (crash, [1], "followed"),
    (growth, [1], "followed"),
    (loss_and_growth, [1, "--appendonly", "no"], "lost"),
]
#: One for each outcome.
QUICK = [(power_loss, [1], False), (empty_disk, [1], True), (crash, [3], True)]
CELLS = [
    pytest.param(*row, are_running, id=f"{row[0].__name__}-{row[1][-1]}-{are_running}", marks=[LONG] * is_long)
    for row in DISASTERS
    for are_running in (True, False)
    for is_long in [(row[0], row[1], are_running) not in QUICK]
]


@pytest.mark.parametrize(("disaster", "nodes", "outcome", "are_running"), CELLS)
def test_each_reader_has_a_real_state_or_says_why_not(tmp_path, disaster, nodes, outcome, are_running):
    source = Source(tmp_path, *nodes)
    steps = disaster(source)
    next(steps)
    with Readers(tmp_path, source) as readers:
        assert values(source.node) == {b"a"}
        readers.start()
        eventually("the feed has begun", (tmp_path / "cursor").exists)
        # This leaves a slot that has records and no keys.
        assert proxy(source.node).pipeline().set("gone", 1).delete("gone").execute()
        source.append("X")
        eventually("the standby has it", lambda: values(readers.standby) == {b"aX"})
        readers.follower.says("follows")
        eventually("the archive has it", lambda: readers.restored() == {b"aX"})
        eventually("the feed has it", lambda: {line["key"] for line in readers.reported("change")} >= set(KEYS))
        before = time.time()
        if not are_running:
            for program in (readers.follower, readers.archive, readers.feed):
                program.stop()
        next(steps, None)
        # The new history passes the readers' positions.
        for letter in "bcd":
            source.append(letter)
        (truth,) = values(source.node)
        if not are_running:
            readers.start()

        if outcome == "replaced":
            for program in (readers.archive, readers.feed):
                assert program.child.wait(60) == 1 and "empty data directory" in program.output()
            assert readers.restored() == {b"aX"}
        else:
            eventually("the archive goes on", lambda: readers.restored() == {truth})
            assert readers.restored("--to", f"{before:.3f}") == {b"aX"}
            assert ("starts a new base" in readers.archive.output()) == (outcome == "lost")

            def is_told():
                slots = {slot for line in readers.reported("gap") for slot in line["slots"]}
                if outcome == "followed":
                    slots |= {line["slot"] for line in readers.reported("change") if "d" in str(line["arguments"])}
                return slots >= {key_slot(key.encode()) for key in KEYS}

            eventually("the feed reports it", is_told)

        if outcome != "followed":
            assert readers.follower.child.wait(60) == 1
            again = readers.follow()
            assert again.child.wait(60) == 1
            assert moments.run(readers.standby, "standby", "--promote", "--stop-source")[0] == 1
            assert proxy(source.node).set("still", "open")
            assert values(readers.standby) == {b"aX"}
            problem = moments.report(readers.standby, "standby", "--status", code=3)["problem"]
            assert problem in again.output()
            readers.follow(*re.search(r"--accept-loss \w+", problem)[0].split()).says("follows")
        eventually("the standby follows", lambda: values(readers.standby) == {truth})


def test_a_code_accepts_one_loss_and_a_promotion_keeps_the_last_copy(tmp_path):
    source, code = Source(tmp_path, 1, "--appendonly", "no"), []
    with Readers(tmp_path, source) as readers:
        for held in (b"a", b"b"):
            follower = readers.follow(*code).says("follows")
            source.node.kill()
            source.node.start()
            source.append("c" if code else "b")
            assert follower.child.wait(60) == readers.follow(*code).child.wait(60) == 1
            assert values(readers.standby) == {held}
            code = re.search(r"--accept-loss \w+", follower.output())[0].split()
        assert moments.run(readers.standby, "standby", "--promote")[0] == 0
        assert readers.follow().child.wait(60) == 1
        assert values(readers.standby) == {b"b"}
        assert moments.run(readers.standby, "standby", "--promote", "--stop-source")[0] == 1


def test_a_switch_releases_blocked_clients_and_counts_only_while_the_source_is_stopped(tmp_path):
    source, standby = harness.Cluster(tmp_path, proxy=True).create(2).nodes[0], moments.lone(tmp_path)
    with Program(tmp_path, standby, "standby", "--from", source.address) as follower:
        follower.says("follows").stop()
    time.sleep(1)
    assert "no new moments" in moments.report(standby, "standby", "--status", "--max-age", "1s", code=3)["problem"]
    with ExitStack() as stack:
        workers = [stack.enter_context(Raw(source.proxy_port)) for _ in range(8)]
        for number, worker in enumerate(workers):
            waits = [["BLPOP", number, 0], ["XREAD", "BLOCK", 0, "STREAMS", number, "$"]]
            worker.socket.sendall(harness.encode(waits[number % 2]))
        for _ in range(2):
            assert moments.run(standby, "standby", "--promote", "--stop-source")[0] == 0
        assert all(worker.reply().startswith((b"-UNBLOCKED", b"-READONLY")) for worker in workers)
    harness.admin(source, "standby", "--promote")
    assert moments.run(standby, "standby", "--promote", "--stop-source")[0] == 1


@pytest.mark.parametrize(("old", "new"), [pytest.param("old", "new", marks=pytest.mark.long), ("{a}", "{b}")])
def test_a_standby_of_the_documented_size_catches_up(tmp_path, old, new):
    # The slot of {b} is applied before that of {a}, so all new keys arrive before the old ones leave.
    source = healing.lone(tmp_path, "--shards", "1", "--maxmemory", "128mb").start()
    standby = healing.lone(tmp_path, "--shards", "1", "--maxmemory", "192mb").start()
    for prefix in (old, new):
        proxy(source).flushall()
        healing.write(source, {f"{prefix}{number}": "v" * 4000 for number in range(25_000)})
        with Program(tmp_path, standby, "standby", "--from", source.address) as follower:
            follower.says("follows").stop()
        assert proxy(standby).dbsize() == len(proxy(standby).keys(f"{prefix}*")) == 25_000


def test_an_archive_on_a_full_disk_makes_room_with_a_lower_keep(tmp_path):
    source, scratch, disk = moments.lone(tmp_path), moments.lone(tmp_path), tmp_path / "disk"
    disk.mkdir()
    script = 'mount -t tmpfs -o size=8m none "$0" && echo mounted && exec cat'
    argv = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, disk]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"mounted\n"
        directory = f"/proc/{holder.pid}/root{disk}"
        with Program(tmp_path, source, "archive", directory) as archive:
            archive.says("archiving")
            for number in range(300):
                if archive.child.poll() is None:
                    proxy(source).set("key", str(number).ljust(100_000))
                    time.sleep(0.1)
            assert archive.child.wait(10) == 1 and "lower --keep" in archive.output()
        last = moments.report(source, "restore", "--check", directory)["covered"][-1]["to_ms"]
        proxy(source).set("key", "new")
        with Program(tmp_path, source, "archive", directory, "--keep", "1s") as archive:
            archive.says("deleting the moments before").says("archiving").stop()
        assert moments.report(source, "restore", "--check", directory)["covered"][-1]["to_ms"] > last
        harness.admin(scratch, "restore", directory)
    assert proxy(scratch).get("key") == b"new"


def test_one_database_changes_its_mode_while_others_have_keys(tmp_path):
    node = harness.Cluster(tmp_path, proxy=True).create(2).nodes[0]
    proxy(node, db=1).mset(dict.fromkeys(KEYS, "one"))
    for mode in ("unshard", "shard"):
        proxy(node).set("other", "old")
        harness.admin(node, "backup", tmp_path / mode)
        proxy(node).set("other", "new")
        assert "FLUSHDB" in moments.run(node, "restore", tmp_path / mode, "--database", 1)[2]
        proxy(node, db=1).flushdb()
        harness.admin(node, "database", mode, 1)
        code, out, err = moments.run(node, "restore", tmp_path / mode, "--database", 1)
        assert code == 0 and ("loaded as a sharded one" in out + err) == (mode == "shard")
        assert (set(proxy(node, db=1).mget(KEYS)), proxy(node).get("other")) == ({b"one"}, b"new")
