"""What survives a power loss. Sessions and their locks end after a start that may have lost writes, and only then."""

import uuid

import pytest

import harness
import healing
from harness import eventually
from ports import Error, ask

pytestmark = pytest.mark.usefixtures("remove_nodes")

TTL_MS = 600_000
#: Enough for every shard of three nodes.
LOCKS = [f"lock{number}" for number in range(24)]
EVERYSEC = ["--appendfsync", "everysec"]


def stop(nodes):
    for node in nodes:
        node.stop()


def reboot(nodes):
    """From its next start on, each node sees another boot id."""
    for node in nodes:
        boot_id = node.directory.with_suffix(".boot")
        has_rebooted = boot_id.exists()
        boot_id.write_text(f"{uuid.uuid4()}\n")
        if has_rebooted:
            continue
        script = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'
        node.argv[:0] = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, str(boot_id)]


def stop_and_reboot(nodes):
    stop(nodes)
    reboot(nodes)


def lose_power(nodes):
    healing.kill(nodes)
    reboot(nodes)


def lose_power_under(policy):
    def outage(nodes):
        assert ask(nodes[0].port, "CONFIG", "SET", "appendfsync", policy) == "OK"
        if policy == "always":
            await_record_of_syncs(nodes)
        lose_power(nodes)

    return outage


def await_record_of_syncs(nodes):
    """On a slow disk, the record follows the reply."""
    runs = [node.directory / "run" for node in nodes]
    eventually("the nodes record that they sync", lambda: all("synced true" in run.read_text() for run in runs))


def lose_power_after_a_refused_change(nodes):
    for node in nodes:
        assert isinstance(ask(node.port, "CONFIG", "SET", "appendonly", "no"), Error)
    await_record_of_syncs(nodes)
    lose_power(nodes)


def lose_power_twice(nodes):
    """The second time, two nodes have begun their runs, and still wait for the third."""
    lose_power(nodes)
    harness.start_all(nodes[:2])
    eventually("the node has begun", lambda: "had synced every write" in healing.log(nodes[0]))
    healing.kill(nodes[:2])
    reboot(nodes[:2])


def kill_and_hide_mounts(nodes):
    """The next start cannot tell whether the volume was mounted again."""
    healing.kill(nodes)
    for node in nodes:
        script = 'mount -t tmpfs none /sys/fs && exec "$@"'
        node.argv[:0] = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh"]


def kill_and_bind_mount(nodes):
    """As a container's restart does."""
    healing.kill(nodes)
    for node in nodes:
        script = 'mount --bind "$0" "$0" && exec "$@"'
        node.argv[:0] = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, str(node.directory)]


def save_and_kill(nodes):
    assert ask(nodes[0].port, "SAVE") == "OK"
    healing.kill(nodes)


def try_lock(node, lock):
    """Returns a new session, and its fencing token if it got the lock."""
    session = ask(node.proxy_port, "CO.OPEN", lock, TTL_MS)
    token = ask(node.proxy_port, "CO.LOCK", lock, session, 1)
    assert not isinstance(token, Error), (session, token)
    return session, token


def fate(node, lock, session, token):
    _, rival_token = eventually("the lock's slot is served", lambda: try_lock(node, lock))
    ping = ask(node.proxy_port, "CO.PING", lock, session)
    assert rival_token is None, f"{lock} has two holders"
    if not isinstance(ping, Error):
        return "kept"
    assert ping.text.startswith("NOSESSION")
    # Versions and tokens are revisions of the same slot.
    _, version, _ = ask(node.proxy_port, "CO.PUT", f"{{{lock}}}later", "VALUE", 1)
    assert version > token
    return "ended"


def fates_after(outage, nodes):
    holders = {lock: try_lock(nodes[0], lock) for lock in LOCKS}
    outage(nodes)
    harness.start_all(nodes)
    if len(nodes) > 1:
        harness.settled(nodes, balanced=True)
    return {fate(nodes[0], lock, *holder) for lock, holder in holders.items()}


@pytest.mark.parametrize(
    ("settings", "outage", "expected"),
    [
        pytest.param([], healing.kill, "kept", id="kill"),
        pytest.param([], kill_and_bind_mount, "kept", id="kill in a container"),
        pytest.param([], kill_and_hide_mounts, "kept", id="kill on an unknown volume"),
        pytest.param(
            [*EVERYSEC, "--volume-may-detach", "yes"], kill_and_hide_mounts, "ended", id="kill on a detachable volume"
        ),
        pytest.param([], stop, "kept", id="clean stop"),
        pytest.param([], stop_and_reboot, "kept", id="clean reboot"),
        pytest.param([], lose_power, "kept", id="power loss"),
        pytest.param(EVERYSEC, lose_power, "ended", id="power loss under everysec"),
        pytest.param([], lose_power_under("everysec"), "ended", id="power loss after a change to everysec"),
        pytest.param(EVERYSEC, lose_power_under("always"), "kept", id="power loss after a change to always"),
        pytest.param(["--appendonly", "no"], save_and_kill, "ended", id="kill without a log"),
    ],
)
def test_a_lone_node_keeps_sessions_only_if_it_lost_no_write(tmp_path, settings, outage, expected):
    assert fates_after(outage, [healing.lone(tmp_path, *settings).start()]) == {expected}


def test_ended_sessions_do_not_return_at_the_next_start(tmp_path):
    def lose_power_and_crash(nodes):
        lose_power(nodes)
        harness.start_all(nodes)
        healing.kill(nodes)

    assert fates_after(lose_power_and_crash, [healing.lone(tmp_path, *EVERYSEC).start()]) == {"ended"}


def test_ended_sessions_do_not_return_from_a_checkpoint(tmp_path):
    def crash_and_stop(nodes):
        save_and_kill(nodes)
        harness.start_all(nodes)
        stop(nodes)

    node = healing.lone(tmp_path, "--appendonly", "no", "--save", "")
    assert fates_after(crash_and_stop, [node.start()]) == {"ended"}


def cluster_with(tmp_path, under_everysec):
    nodes = healing.prepare(tmp_path)
    for node in nodes[:under_everysec]:
        node.argv += EVERYSEC
    healing.form(nodes)
    policy = "everysec" if under_everysec == len(nodes) else "always"
    eventually("all nodes have one policy", lambda: policies(nodes) == {policy})
    return nodes


def policies(nodes):
    return {ask(node.port, "CONFIG", "GET", "appendfsync")[1] for node in nodes}


@pytest.mark.parametrize(
    ("under_everysec", "outage", "expected"),
    [
        pytest.param(0, lose_power_twice, "kept", id="two power losses"),
        pytest.param(0, lose_power_after_a_refused_change, "kept", id="a refused change"),
        pytest.param(2, lose_power, "kept", id="one file asks for always"),
        pytest.param(3, lose_power, "ended", id="all files ask for everysec"),
        pytest.param(3, lose_power_under("always"), "kept", id="a change to always"),
        pytest.param(0, lose_power_under("no"), "ended", id="a change to no", marks=pytest.mark.long),
    ],
)
def test_a_cluster_keeps_sessions_through_a_power_loss_only_if_it_synced(tmp_path, under_everysec, outage, expected):
    assert fates_after(outage, cluster_with(tmp_path, under_everysec)) == {expected}


def test_two_of_three_nodes_serve_everything_after_a_blackout(tmp_path):
    *returning, _ = nodes = cluster_with(tmp_path, 0)
    data = healing.write(nodes[0], healing.dataset("before"))
    holders = {lock: try_lock(nodes[0], lock) for lock in LOCKS}
    lose_power(nodes)
    harness.start_all(returning)
    assert {fate(nodes[0], lock, *holder) for lock, holder in holders.items()} == {"kept"}
    healing.assert_served(nodes[1], data)
    assert not any("too few intact copies" in healing.log(node) for node in returning)


def test_status_says_what_a_write_survives_and_a_stored_policy_outlives_restarts(tmp_path):
    first, second, _ = nodes = cluster_with(tmp_path, 0)
    assert "is on disk at 2 nodes, and survives a power loss of all nodes" in harness.admin(first, "status")
    assert ask(second.port, "CONFIG", "SET", "appendfsync", "everysec") == "OK"
    assert policies(nodes) == {"everysec"}
    assert not healing.status(first)["durability"]["survives_power_loss"]
    first.stop()
    first.start()
    harness.settled(nodes)
    assert policies(nodes) == {"everysec"}
    harness.admin(first, "config", "unset", "appendfsync")
    assert policies(nodes) == {"always"}


def test_a_member_without_a_log_among_durable_ones_is_a_problem(tmp_path):
    first, _, cache = nodes = cluster_with(tmp_path, 0)
    cache.stop()
    cache.argv += ["--appendonly", "no"]
    cache.start()
    eventually("the member is named", lambda: (cache.id, "no-log") in healing.problems(first))
    assert not healing.status(nodes[1])["durability"]["survives_power_loss"]
