"""What protects the data of a Redis works here too, or is refused."""

import signal
import subprocess

import pytest

import harness
import healing
from harness import eventually
from ports import ask

pytestmark = pytest.mark.usefixtures("remove_nodes")


def refusal_of(node):
    done = subprocess.run(node.argv, capture_output=True, text=True, timeout=60)
    assert done.returncode == healing.REFUSED_TO_START, done
    return done.stderr


def test_a_safeguard_that_would_have_no_effect_is_refused(tmp_path):
    node = healing.lone(tmp_path).start()
    for name, value in [("min-replicas-to-write", "1"), ("aof-timestamp-enabled", "yes"), ("import-mode", "yes")]:
        assert name in ask(node.port, "CONFIG", "SET", name, value).text
        assert name in refusal_of(healing.lone(tmp_path, f"--{name}", value))
    assert ask(node.port, "CONFIG", "SET", "min-replicas-to-write", 0) == "OK"


@pytest.mark.parametrize(("sent", "kept"), [(signal.SIGTERM, "value"), (signal.SIGINT, None)])
def test_each_signal_stops_the_node_with_its_own_options(tmp_path, sent, kept):
    node = healing.lone(tmp_path, "--appendonly", "no", "--save", "", "--shutdown-on-sigterm", "save").start()
    assert ask(node.port, "SET", "key", "value") == "OK"
    assert node.end(sent) == 0
    assert ask(node.start().port, "GET", "key") == kept


@pytest.mark.parametrize(("name", "option"), [("dump.rdb", "--rdb"), ("appendonlydir", "--aof")])
def test_a_first_start_beside_redis_files_is_refused_and_a_later_one_warns(tmp_path, name, option):
    node = healing.lone(tmp_path)
    file = node.directory / name
    file.touch()
    for _ in range(2):
        assert f"cluster-admin import {option} FOLDER/{name}" in refusal_of(node)
    assert list(node.directory.iterdir()) == [file]
    file.unlink()
    node.start().stop()
    file.touch()
    assert f"cluster-admin import {option} {file}" in healing.log(node.start())


def test_a_third_zone_gets_a_vote_and_any_zone_may_fail(tmp_path):
    *founders, last = nodes = healing.prepare(tmp_path, count=4)
    for node, zone in zip(nodes, ["a", "“A”", "b", "c"], strict=True):
        node.argv += ["--zone", zone]
    healing.form(founders)
    data = healing.write(founders[0], healing.dataset("before"))
    harness.admin(founders[0], "add-node", last.start().address, "--rebalance", "--wait")

    def voters():
        return {member["address"] for member in healing.status(last)["nodes"] if member["voter"]}

    eventually("each zone has a voter", lambda: len(voters()) == 3 and voters() > {last.address, nodes[2].address})
    harness.settled(nodes)
    healing.kill(nodes[:2])
    healing.assert_served(last, data)
