"""`status` and the commands that move slots lead with the mode and the databases in use."""

import json
import re

import pytest

import harness
from deployment import primary_of
from harness import eventually
from ports import Client


def rows(text):
    """The cells of all tables' rows, by the first cell."""
    cells = (re.split(r"\s{2,}", line.strip("│ ")) for line in text.splitlines() if line.startswith("│"))
    return {row[0]: row[1:] for row in cells}


def await_status(node, *patterns, code=0):
    def look():
        done = harness.try_admin(node, "status")
        assert done.returncode == code and all(re.search(one, done.stdout) for one in patterns), done.stdout
        return done.stdout

    return eventually(f"status shows {patterns}", look)


def await_rate(cluster, client, number):
    def has_rate():
        client.pipeline(*[["EXISTS", "a"]] * 100)
        return (cluster.status()["databases"][number]["requests_per_s"] or 0) > 10

    eventually(f"database {number} has requests", has_rate)


@pytest.mark.plain
def test_a_standalone_cluster_names_databases_in_moves_and_outages():
    with harness.Cluster().create(3, "--standalone") as cluster:
        primary = primary_of(cluster)
        observer, other = (node for node in cluster.nodes if node is not primary)
        await_status(observer, "all databases served\nthe cluster is standalone.*\nall databases are empty")
        with Client(observer.port) as client:
            client.pipeline(*(["SET", key, "x" * 1000] for key in range(2000)))
            await_rate(cluster, client, 0)
        text = await_status(observer, rf"│ 0 +{primary.address} +served +3 +2,000 +[\d.]+ MiB", "db 0 +db 0")
        assert "1" not in rows(text)
        eventually("no line is about slots", lambda: "slot" not in await_status(observer))
        assert "no move can help database 0" in cluster.admin("rebalance", "--by", "load", "--dry-run")

        added = cluster.add()
        text = cluster.admin("rebalance", "--dry-run")
        assert text.startswith("the cluster is standalone") and rows(text)["0"][0] == primary.address
        assert "would move" in text and "leads" not in text
        assert f"leaves {primary.address}" in cluster.admin("remove-node", primary.address, "--dry-run")
        move = ["migrate", "--slots", cluster.status()["databases"][0]["slot"], "--to", added.address]
        plan = json.loads(cluster.admin(*move, "--dry-run", "--json"))
        assert plan["slots"] == 1 and plan["databases"][0]["moves_to"][0] == added.address
        line = f"database 0 moves: new primary {added.address}, new copy on {added.address}, leaves "
        assert line in cluster.admin(*move, "--max-bandwidth", "16kb")
        await_status(observer, line, rf"│ 0 +{primary.address} +moving")
        harness.call(observer.port, "CAROUSEL", "BANDWIDTH", 0)
        assert rows(harness.try_admin(observer, "status", "--wait").stdout)["0"][0] == added.address

        added.kill()
        await_status(observer, "lacks a copy +2 of 3 +2,000", "databases that lack a copy: 0\n", code=3)
        primary.kill()
        other.kill()
        text = await_status(observer, "16 of 16 databases DOWN", "\nDOWN databases? 0", code=3)
        assert "DOWN slots" not in text and rows(text)["0"][1] == "DOWN"


@pytest.mark.parametrize("mode", ["standalone", "sharded"])
def test_databases_of_both_modes_are_shown_with_the_slots(mode):
    with harness.Cluster(proxy=True).create(3, *(["--standalone"] if mode == "standalone" else [])) as cluster:
        first = cluster.nodes[0]
        assert ("databases" in cluster.status()) == (mode == "standalone")
        change, number = ("shard", 0) if mode == "standalone" else ("unshard", 1)
        cluster.admin("database", change, number)
        for used in (0, 1):
            with Client(first.proxy_port, used) as client:
                client.call("MSET", "a", 1, "b", 2)
                await_rate(cluster, client, used)
        await_status(
            first,
            f"all slots served\nthe cluster is {mode}.*; {change}ed: database {number}\n",
            "│ 0 +all nodes +served +3 ",
            f"│ 1 +{primary_of(cluster, 1).address} +served +3 +2 ",
        )
        plan = rows(cluster.admin("set-weight", first.address, 9, "--dry-run"))
        assert plan["0"][0] == "all nodes" and first.address in plan

        cluster.nodes[1].kill()
        cluster.nodes[2].kill()
        await_status(first, r"\nDOWN databases? 1\b", "\nDOWN slots", "│ 0 +all nodes +DOWN +1 of 3 +- +- +-", code=3)
