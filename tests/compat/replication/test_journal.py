"""The journal on real nodes: what only it holds, its damage, its stored format, and the figures on syncs."""

import itertools
import tarfile
from pathlib import Path

import pytest

import harness
import healing
from harness import eventually
from ports import Client, ask, info, multi, tags_at
from test_bad_disks import stallable, stalled  # noqa: F401
from test_power_loss import reboot

pytestmark = pytest.mark.usefixtures("remove_nodes")

#: A lone node with three shards after a power loss. Only its journal has the keys that `write_keys` has written.
FORMAT_3 = Path(__file__).parents[2] / "fixtures/format-3/lone.tar.xz"
KEYS = {f"key:{number}": f"value {number}" for number in range(60)}
BLOCK_BYTES = 4096


def journal_of(node):
    [path] = node.directory.glob("log-*/journal")
    return path


def await_journal(node):
    assert ask(node.port, "INCR", "{warm}up") == 1
    eventually("the journal exists", lambda: any(node.directory.glob("*/journal")))


def write_keys(node):
    with Client(node.port) as client:
        for key, value in KEYS.items():
            assert client.call("SET", key, value) == "OK"


def assert_has_keys(node):
    assert ask(node.port, "MGET", *KEYS) == list(KEYS.values())


@pytest.fixture
def unpacked(tmp_path):
    node = healing.lone(tmp_path, "--shards", "3")
    with tarfile.open(FORMAT_3) as archive:
        archive.extractall(node.directory, filter="data")
    return node


def test_a_directory_of_format_3_has_the_writes_of_its_journal(unpacked):
    assert not any(b"key:" in log.read_bytes() for log in unpacked.directory.glob("log-*/shard-*/*.log"))
    assert_has_keys(unpacked.start())
    unpacked.kill()
    assert_has_keys(unpacked.start())
    unpacked.stop()
    assert not any(unpacked.directory.glob("log-*/journal*"))


def test_a_lone_node_refuses_a_damaged_batch_that_its_log_lacks(unpacked):
    content = bytearray(journal_of(unpacked).read_bytes())
    content[content.index(b"value 59")] ^= 1
    journal_of(unpacked).write_bytes(content)
    for _ in range(2):
        _, said = unpacked.refuses_to_start()
        assert "is damaged" in said and "touch " in said


def test_a_lone_node_with_an_unreadable_journal_names_a_remedy_that_works(unpacked):
    journal = journal_of(unpacked)
    journal.write_bytes(bytes(BLOCK_BYTES) + journal.read_bytes()[BLOCK_BYTES:])
    _, said = unpacked.refuses_to_start()
    assert f"{journal} is damaged" in said and "delete that file, and the file `run`" in said
    journal.unlink()
    (unpacked.directory / "run").unlink()
    assert ask(unpacked.start().port, "MGET", *KEYS) == [None] * len(KEYS)


def test_a_member_with_a_damaged_journal_is_refilled(tmp_path):
    first, _, victim = nodes = healing.form(healing.prepare(tmp_path))
    data = healing.write(first, healing.dataset("before"))
    eventually("the journal exists", lambda: any(victim.directory.glob("log-*/journal")))
    victim.kill()
    journal_of(victim).write_bytes(b"")
    reboot([victim])
    victim.start()
    healing.assert_healed(nodes, data)
    assert "journal is damaged or missing" in healing.log(victim)


def test_a_write_to_all_shards_costs_one_sync(tmp_path):
    node = healing.lone(tmp_path, "--shards", "3").start()
    await_journal(node)
    before = int(info(node, "persistence")["carousel_syncs"])
    commits = 300
    with Client(node.port) as client:
        for _ in range(commits):
            assert client.call("MSET", *itertools.chain(*KEYS.items())) == "OK"
    figures = info(node, "persistence")
    # Without the journal, each would take three. The logs also sync twice a second.
    assert commits <= int(figures["carousel_syncs"]) - before < 2.5 * commits
    assert figures["carousel_sync_histogram_usec"].startswith("le")
    assert healing.metric(node, "carousel_disk_sync_seconds_count") >= commits


def test_nothing_shows_a_write_before_two_disks_have_it(stallable):  # noqa: F811
    harness.admin(stallable[0], "database", "unshard", 0, "--yes")
    harness.settled(stallable)
    primary = next(node for node in stallable if info(node, "replication").get("carousel_primary_of_db0") == "1")
    replicas = [node for node in stallable if node is not primary]
    script = "redis.call('SET', KEYS[1], 1) return redis.call('PUBLISH', 'news', 1)"
    with Client(primary.proxy_port) as writer, Client(primary.proxy_port) as reader, Client(primary.port) as listener:
        assert writer.call("SET", "old", 1) == "OK"
        listener.call("SUBSCRIBE", "news")
        with stalled(replicas[0], "log-"), stalled(replicas[1], "log-"):
            writer.send(["EVAL", script, 1, "new"])
            eventually("the script has run", lambda: "cmdstat_eval" in info(primary, "commandstats"))
            # These see only committed keys, so they do not wait.
            assert reader.call("SET", "old", 2, "NX") is None
            assert reader.pipeline(*multi(["GET", "old"]))[-1] == ["1"]
            assert reader.call("EVAL", "return redis.call('GET', KEYS[1])", 1, "old") == "1"
            reader.send(["EVAL", "return redis.call('GET', KEYS[1])", 1, "new"])
            assert not reader.has_input(0.2) and not writer.has_input() and not listener.has_input()
        assert (reader.reply(), writer.reply(), listener.reply()) == ("1", 1, ["message", "news", "1"])


def test_a_listing_of_locks_and_waitaof_wait_for_the_disk(stallable):  # noqa: F811
    node, *others = stallable
    lock = tags_at(node)[0]
    session = ask(node.port, "CO.OPEN", lock, 60_000)
    with Client(node.port) as client, Client(node.port) as lister:
        with stalled(node, "log-"):
            assert client.call("SET", f"{lock}key", 1) == "OK"
            assert client.call("WAITAOF", 0, 0, 0)[0] == 0, "only the replicas have synced it"
        with stalled(others[0], "log-"), stalled(others[1], "log-"):
            client.send(["CO.LOCK", lock, session, 1])
            eventually("the lock is granted", lambda: "cmdstat_co.lock" in info(node, "commandstats"))
            lister.send(["CAROUSEL", "LOCKS"])
            assert not lister.has_input(0.2)
        assert client.reply() > 0
        lister.reply()
        assert lock in lister.call("CAROUSEL", "LOCKS")
