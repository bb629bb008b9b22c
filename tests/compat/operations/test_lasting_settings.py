"""The last change of a setting wins, on all nodes, and outlives restarts."""

import json
import random
import shutil
import tarfile
from pathlib import Path

import pytest

import harness
from conf_files import FileCluster
from harness import eventually
from ports import ask

FORMAT_3 = Path(__file__).parents[2] / "fixtures/format-3/settings.tar.xz"


@pytest.fixture
def cluster():
    with FileCluster() as cluster:
        yield cluster


def test_a_command_outlives_restarts_and_reaches_nodes_that_return_or_join(cluster):
    first, second, last = cluster.create_with("maxmemory 32mb\ntimeout 100\n", "--standalone")
    last.stop()
    eventually("a config leader", lambda: cluster.try_admin("config", "set", "maxmemory", "200mb").returncode == 0)
    assert ask(second.port, "CONFIG", "SET", "timeout", 200) == "OK"
    last.start()
    cluster.add(text="timeout 5\n")
    cluster.settled()
    for node in cluster.nodes:
        node.kill()
    first.start()
    assert (cluster.values("maxmemory"), cluster.values("timeout")) == (["209715200"], ["200"])
    assert "timeout '200' (stored in the cluster)" in first.log_tail()
    harness.start_all(cluster.nodes)
    assert (set(cluster.values("maxmemory")), set(cluster.values("timeout"))) == ({"209715200"}, {"200"})


def test_an_edit_counts_once_and_one_of_maxmemory_only_for_its_node(cluster):
    first, second, _ = cluster.create_with("timeout 100\n")
    cluster.admin("config", "set", "maxmemory", "1gb")
    cluster.restart(first, "timeout 200\nmaxmemory 2gb\n")
    cluster.await_value("timeout", "200")
    assert cluster.values("maxmemory") == [str(2 << 30), str(1 << 30), str(1 << 30)]
    shown = cluster.admin("config", "get", "timeout", "maxclients", "lfu-log-factor")
    assert f"200  (stored in the cluster, from the file of {first.address})" in shown and "10  (default)" in shown
    cluster.admin("config", "set", "timeout", "300")
    cluster.restart(second, "timeout 200\n")
    eventually("the warning", lambda: "the edit of timeout has no effect" in second.log_tail())
    assert cluster.values("timeout") == ["300"] * 3


def test_without_a_majority_a_command_is_refused_and_an_edit_waits(cluster):
    first, *others = cluster.create_with("timeout 100\nlfu-log-factor 1\n", "--standalone")
    for node in others:
        node.kill()
    assert "nothing was changed" in ask(first.port, "CONFIG", "SET", "lfu-log-factor", 2).text
    cluster.restart(first, "timeout 200\nlfu-log-factor 1\n")
    assert cluster.values("timeout") == ["100"]
    harness.start_all(others)
    cluster.await_value("timeout", "200")
    assert cluster.values("lfu-log-factor") == ["1"] * 3


def test_a_value_that_one_node_rejects_changes_none(cluster):
    strict = cluster.new_node("user default on nopass ~* &* +@all -lolwut\n")
    nodes = cluster.form([cluster.new_node(), strict], "--standalone").nodes
    for name, value, reason in [
        ("requirepass", "secret", strict.address),
        ("maxmemory", "much", "memory value"),
        ("port", "1", "cannot change at run time"),
        ("save", "100 1 " * 1000, "at most 4096 bytes"),
    ]:
        assert reason in ask(nodes[0].port, "CONFIG", "SET", "timeout", 700, name, value).text
        refused = cluster.try_admin("config", "set", "availability-zone", "new", "timeout", "700", name, value)
        assert refused.returncode == 1 and reason in refused.stderr
        assert (cluster.values("timeout"), cluster.values("availability-zone")) == (["0", "0"], ["", ""])


def test_a_rewrite_reaches_a_node_that_returns_and_is_no_edit(cluster):
    nodes = first, _, last = cluster.create_with("timeout 100\n", "--standalone")
    last.stop()
    eventually("a config leader", lambda: ask(first.port, "CONFIG", "SET", "timeout", 200) == "OK")
    assert ask(first.port, "CONFIG", "REWRITE") == "OK"
    last.start()
    eventually("all files", lambda: all("timeout 200" in node.conf.read_text() for node in nodes))
    cluster.admin("config", "set", "timeout", "300")
    cluster.restart(last)
    cluster.settled()
    assert cluster.values("timeout") == ["300"] * 3


def test_config_set_on_a_port_of_one_node_lasts_only_after_a_rewrite(cluster):
    first, second, _ = cluster.create_with("timeout 100\n")
    for node in first, second:
        assert ask(node.port, "CONFIG", "SET", "timeout", 200) == "OK"
    assert "until it restarts" in cluster.admin("config", "get", "timeout")
    assert ask(first.port, "CONFIG", "REWRITE") == "OK"
    for node in first, second:
        cluster.restart(node)
    cluster.settled()
    assert cluster.values("timeout") == ["200", "100", "100"]


def test_a_lone_node_keeps_config_set_until_its_line_is_edited(cluster):
    cluster.nodes = [node] = [cluster.new_node("timeout 100\n").start()]
    cluster.admin("config", "set", "timeout", "200")
    for text, expected in ("timeout 100\n", "200"), ("timeout 300\n", "300"), ("", "0"):
        cluster.restart(node, text)
        assert cluster.values("timeout") == [expected]


def test_all_nodes_end_with_the_last_value_after_any_mix_of_changes_and_faults():
    dice = random.Random(harness.SEED)
    with FileCluster(lease_ms=harness.SHORT_LEASE_MS) as cluster:
        cluster.create_with("timeout 1000\n", "--standalone")
        last, rollouts = 1000, [1000]
        # How far each node's file is in the rollouts.
        seen = dict.fromkeys(cluster.nodes, 0)
        for step in range(1, harness.size(9, 60)):
            node = dice.choice(cluster.nodes)
            other = dice.choice([other for other in cluster.nodes if other is not node])
            event = dice.choice(2 * ["command", "edit", "same edit"] + ["failover", "join", "lose"])
            if event == "command":
                node.kill()
                last = 1000 + step
                eventually("the change", lambda: ask(other.port, "CONFIG", "SET", "timeout", last) == "OK")  # noqa: B023
                node.start()
            elif event == "edit":
                last = 1000 + step
                rollouts.append(last)
                seen[node] = len(rollouts) - 1
                cluster.restart(node, f"timeout {last}\n")
            elif event == "same edit":
                seen[node] = dice.randint(seen[node], len(rollouts) - 1)
                cluster.restart(node, f"timeout {rollouts[seen[node]]}\n")
            elif event == "failover":
                harness.try_admin(other, "failover", node.address)
                cluster.restart(node)
            elif event == "join" and len(cluster.nodes) < 5:
                seen[cluster.add(text="timeout 1000\n")] = 0
            elif event == "lose":
                node.kill()
                for path in node.directory.iterdir():
                    if path.name not in ("VERSION", "node-id"):
                        shutil.rmtree(path) if path.is_dir() else path.unlink()
                seen[node] = 0
                node.conf.write_text("timeout 1000\n")
                node.start()
            cluster.settled()
            eventually(f"step {step}, {event}", lambda: set(cluster.values("timeout")) == {str(last)})  # noqa: B023
        assert json.loads(cluster.admin("config", "get", "timeout", "--json"))["stored"] == {"timeout": str(last)}


def test_a_directory_of_format_3_keeps_its_settings_its_password_and_its_secret(cluster):
    node = cluster.new_node("timeout 100\n")
    with tarfile.open(FORMAT_3) as archive:
        archive.extractall(node.directory, filter="data")
    secret = (node.directory / "secret").read_bytes()
    cluster.nodes, cluster.password = [node.start()], "word"
    cluster.settled()
    assert ask(node.port, "PING").text.startswith("NOAUTH")
    assert cluster.values("timeout") == ["200"]
    assert (node.directory / "secret").read_bytes() == secret
