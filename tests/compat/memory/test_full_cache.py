"""A full cache is healthy, and only a large unsharded database that cannot evict is told to shard."""

import json
import re
import subprocess

import pytest

import harness
import monitoring
from harness import eventually
from ports import Client, Error

VALUE = "x" * 20_000
#: Twice as many values as a node has room for.
KEYS = 2000
LASTING_KEYS = 20

LAYOUTS = {
    "unsharded": [],
    "sharded by prefix": ["shard", 0, "--only", "cache:"],
    "sharded": ["shard", 0],
}


def filled(cluster, layout):
    """Writes a few lasting keys to database 1, and too many expiring ones to database 0. Returns their replies."""
    cluster.create(3, "--standalone")
    if LAYOUTS[layout]:
        cluster.admin("database", *LAYOUTS[layout])
    with Client(cluster.nodes[0].port, 1) as client:
        client.pipeline(*(["SET", f"job:{number}", "small"] for number in range(LASTING_KEYS)))
    with Client(cluster.nodes[0].port) as client:
        return [client.call("SET", f"cache:{number}", VALUE, "EX", 3600) for number in range(KEYS)]


def new_cluster(policy):
    settings = ["--maxmemory", "24mb", "--maxmemory-policy", policy]
    return harness.Cluster(settings=settings, appendonly=False, admin=True)


def doctor(cluster):
    argv = [str(argument) for argument in harness.admin_argv(cluster.nodes[0], "doctor", "--json")]
    return json.loads(subprocess.run(argv, stdout=subprocess.PIPE, timeout=60, check=False).stdout)


def about_memory(notes):
    return [note for note in notes if re.search(r"memory|shard it|database shard|OOM", note)]


@pytest.mark.plain
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lru"])
def test_a_full_cache_gets_no_note_on_its_memory(policy, layout):
    with new_cluster(policy) as cluster:
        assert set(filled(cluster, layout)) == {"OK"}
        assert about_memory(cluster.status()["notes"]) == []
        report = doctor(cluster)
        assert report["problems"] == [] and about_memory(report["notes"]) == []

        def console_shows_a_full_cache():
            overview = json.loads(monitoring.fetch(f"http://{cluster.nodes[0].admin_address}/api/overview"))
            services = [activity["service"] for activity in overview["activity"].values()]
            shares = [service["memory"]["bytes"] / service["memory"]["bytes_max"] for service in services]
            evictions = sum(service["counts"]["evictions"] for service in services)
            keys = sum(database["keys"] or 0 for database in overview["status"]["databases"])
            assert len(shares) == 3 and min(shares) > 0.8, shares
            assert keys + evictions == KEYS + LASTING_KEYS, (keys, evictions)
            return True

        eventually("the console has the figures of a full cache", console_shows_a_full_cache)


@pytest.mark.plain
@pytest.mark.parametrize("layout", LAYOUTS)
def test_without_eviction_only_a_large_unsharded_database_is_told_to_shard(layout):
    with new_cluster("noeviction") as cluster:
        assert isinstance(filled(cluster, layout)[-1], Error)
        notes = about_memory(cluster.status()["notes"])
        assert notes
        named = {number for note in notes for number in re.findall(r"unsharded databases \((.*?)\)", note)}
        assert named == ({"0"} if layout == "unsharded" else set()), notes
        advised = re.findall(r"database shard (\d+)", " ".join(doctor(cluster)["notes"]))
        assert advised == (["0"] if layout == "unsharded" else [])
