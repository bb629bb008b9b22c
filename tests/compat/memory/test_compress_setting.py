"""`compress-values`: who stores it, when it is refused, and that data which fits only compressed is never lost."""

import json
import random
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import harness
import healing
from harness import eventually
from ports import Client, Error, ask, info

pytestmark = pytest.mark.usefixtures("stop_servers")

MAXMEMORY = 24 << 20
BATCH = 200


def document(number):
    """About 1 KB, of which most repeats between values."""
    dice = random.Random(number)
    items = [
        {"article_number": dice.randrange(10**4), "delivery_state": dice.choice(["packed", "shipped"]), "gift": False}
        for _ in range(12)
    ]
    return json.dumps({"order": number, "customer_address": f"user{dice.randrange(10**6)}@example.com", "items": items})


def write(node, numbers):
    with Client(node.port) as client:
        for first in range(numbers.start, numbers.stop, BATCH):
            requests = [["SET", f"order:{number}", document(number)] for number in range(first, first + BATCH)]
            assert client.pipeline(*requests) == ["OK"] * BATCH


def verify(node, numbers):
    with Client(node.port) as client:
        for first in range(numbers.start, numbers.stop, BATCH):
            batch = range(first, first + BATCH)
            assert client.call("MGET", *(f"order:{number}" for number in batch)) == [document(n) for n in batch]


def memory(node, field="used_memory_dataset"):
    return int(info(node, "memory")[field])


def overfill(node):
    """Writes 1.7 times `maxmemory`."""
    batches = int(1.7 * MAXMEMORY) // len(document(0)) // BATCH
    numbers = range(batches * BATCH)
    write(node, numbers)
    return numbers


def is_on(node):
    with Client(node.port) as client:
        return client.call("CONFIG", "GET", "compress-values")[1] == "yes"


def assert_refused(reply):
    assert isinstance(reply, Error)
    assert "would take" in str(reply)


def test_a_lone_node_keeps_the_setting_until_its_data_fits_without_it(tmp_path):
    node = harness.carousel(tmp_path, shards=3, settings=["--maxmemory", MAXMEMORY]).start()
    assert ask(node.port, "CONFIG", "SET", "compress-values", "yes") == "OK"
    numbers = overfill(node)
    assert_refused(ask(node.port, "CONFIG", "SET", "compress-values", "no"))
    before = memory(node)
    node.kill()
    node.start()
    assert is_on(node)
    assert memory(node) <= 1.05 * before
    verify(node, numbers)
    assert ask(node.port, "FLUSHALL", "SYNC") == "OK"
    assert ask(node.port, "CONFIG", "SET", "compress-values", "no") == "OK"
    node.stop()
    assert not is_on(node.start())


def test_a_node_that_loses_its_room_after_the_setting_was_turned_off_still_starts_within_its_limit(tmp_path):
    node = harness.carousel(tmp_path, settings=["--maxmemory", MAXMEMORY]).start()
    assert ask(node.port, "CONFIG", "SET", "compress-values", "yes") == "OK"
    numbers = overfill(node)
    assert ask(node.port, "CONFIG", "SET", "compress-values", "no", "maxmemory", 4 * MAXMEMORY) == "OK"
    assert ask(node.port, "CONFIG", "SET", "maxmemory", MAXMEMORY) == "OK"
    eventually("it notices", lambda: "would not fit at their full size" in node.log_path.read_text())
    node.stop()
    assert memory(node.start()) < MAXMEMORY
    verify(node, numbers)


def peak_bytes_of_start(node):
    """Samples the anonymous memory, because the kernel's own peak includes the mapped log."""
    has_started = threading.Event()

    def samples_kib():
        while not has_started.wait(0.002):
            if (child := node.child) and child.poll() is None:
                yield int(Path(f"/proc/{child.pid}/status").read_text().split("RssAnon:")[1].split()[0])

    with ThreadPoolExecutor() as pool:
        peak_kib = pool.submit(max, samples_kib())
        try:
            node.start()
        finally:
            has_started.set()
    return peak_kib.result() << 10


def test_a_start_does_not_expand_the_data_that_was_deleted_before_the_setting_was_turned_off(tmp_path):
    node = harness.carousel(tmp_path, settings=["--maxmemory", MAXMEMORY, "--auto-aof-rewrite-percentage", 0]).start()
    assert ask(node.port, "CONFIG", "SET", "compress-values", "yes") == "OK"
    with Client(node.port) as client:
        assert all(client.call("SET", number, f"page {number} " * 10_000) == "OK" for number in range(1200))
        assert client.call("DEL", *range(1, 1200)) == 1199
    eventually("there is room", lambda: ask(node.port, "CONFIG", "SET", "compress-values", "no") == "OK")
    node.stop()
    assert peak_bytes_of_start(node) < 3 * MAXMEMORY
    assert not is_on(node)
    assert ask(node.port, "GET", 0) == "page 0 " * 10_000


def test_a_full_cache_of_many_templates_keeps_its_keys_through_a_restart(tmp_path):
    settings = ["--maxmemory", "20mb", "--maxmemory-policy", "allkeys-lru", "--compress-values", "yes"]
    node = harness.carousel(tmp_path, shards=1, settings=settings).start()
    dice = random.Random(1)
    words = [dice.randbytes(dice.randint(2, 4)).hex() for _ in range(500)]
    templates = [" ".join(dice.choices(words, k=200))[:1000] for _ in range(300)]
    written = 0
    with Client(node.port) as client:
        while written <= 2.5 * client.call("DBSIZE"):
            pages = [dice.choice(templates) + dice.randbytes(50).hex() for _ in range(500)]
            assert client.call("MSET", *(word for pair in enumerate(pages, written) for word in pair)) == "OK"
            written += len(pages)
        assert client.call("SAVE") == "OK"
        before = client.call("DBSIZE")
    node.stop()
    node.start()
    eventually("the node is within its limit", lambda: ask(node.port, "SET", "one more", 1) == "OK")
    assert ask(node.port, "DBSIZE") >= 0.98 * before


@pytest.mark.parametrize("mode", [[], ["--standalone"]], ids=["sharded", "standalone"])
def test_a_change_at_one_member_reaches_all_in_both_modes(mode):
    with harness.Cluster(shards=3) as cluster:
        first, second, third = cluster.create(3, *mode).nodes
        assert ask(first.port, "CONFIG", "SET", "compress-values", "yes", "timeout", 777) == "OK"
        eventually("all compress", lambda: is_on(second) and is_on(third))
        assert ask(second.port, "CONFIG", "GET", "timeout") == ["timeout", "777" if mode else "0"]
        assert "Set it to another value" in str(ask(first.port, "CAROUSEL", "SETTINGS", "UNSET", "compress-values"))
        cluster.admin("config", "set", "compress-values", "no")
        third.stop()
        third.start()
        cluster.settled()
        assert not is_on(third)


def test_a_cluster_that_has_stored_no_value_takes_the_flag_of_a_node():
    with harness.Cluster() as cluster:
        nodes = [cluster.new_node(), cluster.new_node(), cluster.new_node(settings=["--compress-values", "yes"])]
        harness.start_all(nodes)
        cluster.form(nodes)
        eventually("all compress", lambda: all(map(is_on, nodes)))
        assert ask(nodes[0].port, "CONFIG", "SET", "compress-values", "no") == "OK"
        nodes[2].stop()
        nodes[2].start()
        cluster.settled()
        assert not any(map(is_on, nodes))


@pytest.mark.long
def test_data_that_fits_only_compressed_survives_kills_a_new_node_sharding_and_a_restore(tmp_path):
    options = {"shards": 3, "admin": True, "lease_ms": harness.SHORT_LEASE_MS, "settings": ["--maxmemory", MAXMEMORY]}
    with harness.Cluster(**options) as cluster:
        nodes = cluster.create(3, "--standalone").nodes
        cluster.admin("config", "set", "compress-values", "yes")
        numbers = overfill(nodes[1])
        cluster.settled()
        verify(nodes[2], numbers)
        before = max(map(memory, nodes))
        assert_refused(ask(nodes[0].port, "CONFIG", "SET", "compress-values", "no"))
        assert_refused(ask(nodes[0].port, "CAROUSEL", "SETTINGS", "SET", "compress-values", "no"))
        assert min(cluster.status()["full_bytes"].values()) > 1.7 * MAXMEMORY
        assert "compression: all copies take" in str(cluster.admin("status"))
        assert healing.metric(nodes[0], "carousel_memory_data_full_bytes") > 1.7 * MAXMEMORY

        for node, has_checkpoint in zip(nodes, [False, True, False], strict=True):
            if has_checkpoint:
                assert ask(node.port, "SAVE") == "OK"
            node.kill()
            node.start()
            cluster.settled()
            assert memory(node) <= 1.05 * before

        dead = nodes[2]
        dead.kill()
        new = cluster.new_node().start()
        cluster.admin("add-node", new.address, "--replace", dead.address, "--wait")
        cluster.nodes = [nodes[0], nodes[1], new]
        cluster.settled()
        assert memory(new) <= 1.05 * before

        cluster.admin("database", "shard", "0", "--yes")
        cluster.admin("backup", str(tmp_path / "backup"))
        write(new, range(BATCH))
        verify(new, numbers)

    lone = harness.carousel(tmp_path, shards=3, settings=["--maxmemory", MAXMEMORY]).start()
    harness.admin(lone, "restore", str(tmp_path / "backup"), "--settings")
    verify(lone, numbers)


def test_a_stored_member_of_config_format_10_opens_with_its_setting(tmp_path):
    """It is the only member of a standalone cluster that has stored the setting, and has the first 1,000 documents."""
    node = harness.carousel(tmp_path, shards=2)
    stored = Path(__file__).parents[2] / "fixtures/compression/member.tar.xz"
    shutil.unpack_archive(stored, node.directory, filter="data")
    harness.settled([node.start()])
    assert json.loads(ask(node.port, "CAROUSEL", "SETTINGS"))["stored"]["compress-values"] == "yes"
    assert memory(node, "compressed_values") == 1000
    verify(node, range(1000))
