"""`compress-values`: who stores it, when it is refused, and that data which fits only compressed is never lost."""

import json
import random
import shutil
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
