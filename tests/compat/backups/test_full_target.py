"""The backup of a full cluster fits back into it, and a larger one does not exhaust the target's memory."""

import random

import pytest

import harness
import moments
from harness import admin
from moments import proxy, refusal, report
from ports import info

pytestmark = pytest.mark.usefixtures("stop_servers")

LIMIT_BYTES = 16 << 20


def fill(node):
    """Writes strings and hashes until the first `OOM`."""
    dice, client = random.Random(1), proxy(node)
    for first in range(0, 100_000, 100):
        writes = client.pipeline(transaction=False)
        for number in range(first, first + 50):
            writes.set(f"string:{number}", dice.randbytes(1000), ex=3600)
            writes.hset(f"hash:{number}", "field", dice.randbytes(1000))
        if any(isinstance(reply, Exception) for reply in writes.execute(raise_on_error=False)):
            return
    pytest.fail("the node never became full")


def deploy(directory, mode):
    settings = ["--maxmemory", str(LIMIT_BYTES)]
    if mode == "lone":
        return [moments.lone(directory, shards=3, settings=settings)]
    options = ["--standalone"] * (mode == "standalone")
    return harness.Cluster(directory, shards=3, proxy=True, settings=settings).create(3, *options).nodes


@pytest.mark.plain
@pytest.mark.parametrize("mode", ["lone", "sharded", "standalone"])
def test_a_full_source_takes_its_backup_back(tmp_path, mode):
    node, *_ = deploy(tmp_path, mode)
    fill(node)
    keys = report(node, "backup", tmp_path / "b")["keys"]
    # A little less room makes sure that the last keys meet the limit.
    admin(node, "config", "set", "maxmemory", LIMIT_BYTES * 99 // 100)
    assert "beyond it" in admin(node, "restore", tmp_path / "b", "--replace")
    assert proxy(node).dbsize() == keys
    assert 0 < proxy(node).ttl("string:0") <= 3600


@pytest.mark.plain
def test_a_backup_that_is_too_large_stops_near_the_limit(tmp_path):
    source, [target] = moments.lone(tmp_path), deploy(tmp_path, "lone")
    proxy(source).execute_command("DEBUG", "POPULATE", 40_000, "key", 1000)
    admin(source, "backup", tmp_path / "b")
    assert "OOM" in refusal(target, "restore", tmp_path / "b")
    assert int(info(target, "memory")["used_memory_dataset"]) < 1.25 * LIMIT_BYTES
