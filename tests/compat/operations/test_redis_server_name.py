"""Under the name redis-server, servers that save nothing and have no `dir` run side by side in one folder."""

import fcntl
import threading
from pathlib import Path

import pytest

import harness
from harness import eventually
from ports import Client, ask

pytestmark = pytest.mark.usefixtures("stop_servers")

SAVES_NOTHING = ("--save", "", "--appendonly", "no")


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("redis-server", "carousel-server"):
        Path(name).symlink_to(harness.BIN_DIR / "carousel-server")


def server(options=SAVES_NOTHING, name="redis-server", port=None):
    """A server in the current folder, which is not started yet."""
    port = port or harness.free_port()
    argv = [Path.cwd() / name, "--bind", harness.HOST, "--port", port, "--shards", 1, "--pin", "no"]
    argv += ["--failover-timeout", harness.LONG_LEASE_MS, *options]
    return harness.Process(f"{name} :{port}", port, Path.cwd() / f"output-{port}", argv)


def dir_of(node):
    _, path = ask(node.port, "CONFIG", "GET", "dir")
    return Path(path)


def default_dir():
    return Path.cwd() / "carousel-data"


def save(node):
    assert ask(node.port, "SAVE") == "OK"
    node.kill()


def save_at_shutdown(node):
    with Client(node.port) as client, pytest.raises(ConnectionError):
        client.call("SHUTDOWN", "SAVE")
    assert node.child.wait(timeout=30) == 0
    node.kill()


def add_save_point(node):
    assert ask(node.port, "CONFIG", "SET", "save", "3600 1") == "OK"
    node.stop()


def turn_log_on(node):
    assert ask(node.port, "CONFIG", "SET", "appendonly", "yes") == "OK"
    eventually("the log is on", lambda: "aof_enabled:1" in ask(node.port, "INFO", "persistence"))
    node.stop()


WAYS_TO_KEEP_KEYS = [save, save_at_shutdown, add_save_point, turn_log_on]


def test_servers_that_start_at_once_share_no_keys_also_after_they_were_killed():
    nodes = [server() for _ in range(5)]
    for _ in range(2):
        harness.start_all(nodes)
        assert [ask(node.port, "INCR", "count") for node in nodes] == [1] * 5
        assert len({dir_of(node) for node in nodes}) == 5
        for node in nodes:
            node.kill()


def test_servers_with_only_a_unix_socket_run_side_by_side():
    server().start()
    nodes = [server([*SAVES_NOTHING, "--port", 0, "--unixsocket", name]) for name in ("a.sock", "b.sock")]
    for node in nodes:
        node.spawn()
    eventually("both serve", lambda: all("Ready to accept connections" in node.log_tail() for node in nodes))


@pytest.mark.parametrize("keep_and_end", WAYS_TO_KEEP_KEYS)
def test_a_server_that_runs_alone_keeps_its_keys_for_any_port_and_name(keep_and_end):
    node = server().start()
    assert ask(node.port, "SET", "key", "kept") == "OK"
    keep_and_end(node)
    for successor in (server(), server([], name="carousel-server")):
        with successor.start():
            assert ask(successor.port, "GET", "key") == "kept"


@pytest.mark.parametrize("keep_and_end", WAYS_TO_KEEP_KEYS)
def test_a_second_server_finds_its_keys_again_by_its_address(keep_and_end):
    first = server().start()
    second = server().start()
    assert ask(second.port, "SET", "key", "kept") == "OK"
    keep_and_end(second)
    first.kill()
    assert ask(second.start().port, "GET", "key") == "kept"
    assert ask(first.start().port, "GET", "key") is None


@pytest.mark.parametrize("servers", [1, 2], ids=["default directory", "side directory"])
def test_a_restart_waits_until_the_previous_server_has_released_its_directory(servers):
    *_, node = [server().start() for _ in range(servers)]
    assert ask(node.port, "SET", "key", "kept") == "OK"
    directory = dir_of(node)
    save(node)
    with (directory / "carousel.lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        release = threading.Timer(1, fcntl.flock, [lock, fcntl.LOCK_UN])
        release.start()
        node.start()
        release.join()
    assert ask(node.port, "GET", "key") == "kept"


def test_an_existing_directory_is_loaded_also_by_a_server_that_once_came_second():
    owner = server([], name="carousel-server").start()
    assert ask(owner.port, "SET", "key", "kept") == "OK"
    guest = server().start()
    assert ask(guest.port, "GET", "key") is None
    guest.kill()
    owner.stop()
    assert ask(guest.start().port, "GET", "key") == "kept"


def test_a_start_removes_only_directories_that_are_unused_and_store_nothing():
    first, killed, stopped, running, saved = (server().start() for _ in range(5))
    kept = {dir_of(running), dir_of(saved)}
    killed.kill()
    stopped.stop()
    save(saved)
    first.kill()
    assert dir_of(first.start()) == default_dir()
    assert set((default_dir() / "side").iterdir()) == kept


def test_members_of_a_cluster_keep_their_identities_in_any_order_of_starts():
    nodes = [server().start() for _ in range(3)]
    harness.Cluster(Path.cwd()).form(nodes)
    identities = [ask(node.port, "CLUSTER", "MYID") for node in nodes]
    for node in nodes:
        node.kill()
    harness.start_all(nodes[::-1])
    harness.settled(nodes)
    assert [ask(node.port, "CLUSTER", "MYID") for node in nodes] == identities


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("carousel-server", SAVES_NOTHING),
        ("redis-server", ["--save", ""]),
        ("redis-server", ["--appendonly", "no"]),
        ("redis-server", [*SAVES_NOTHING, "--dir", "./carousel-data"]),
    ],
    ids=["own name", "with a log", "with save points", "with dir"],
)
def test_any_other_server_refuses_a_directory_that_is_in_use(name, options):
    server().start()
    code, output = server(options, name).refuses_to_start()
    assert code != 0
    assert "is in use by process" in output
