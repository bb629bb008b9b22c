"""Sessions and their locks end after a start that may have lost writes, and only then."""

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
ALWAYS = ["--appendfsync", "always"]


def stop(nodes):
    for node in nodes:
        node.stop()


def reboot(nodes):
    """From its next start on, each node sees another boot id."""
    for node in nodes:
        boot_id = node.directory.with_suffix(".boot")
        boot_id.write_text(f"{uuid.uuid4()}\n")
        script = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'
        node.argv[:0] = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, str(boot_id)]


def stop_and_reboot(nodes):
    stop(nodes)
    reboot(nodes)


def lose_power(nodes):
    healing.kill(nodes)
    reboot(nodes)


def relax_syncs_and_lose_power(nodes):
    for policy in ("everysec", "always"):
        assert ask(nodes[0].port, "CONFIG", "SET", "appendfsync", policy) == "OK"
    lose_power(nodes)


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
    if isinstance(ping, Error):
        assert ping.text.startswith("NOSESSION")
        assert rival_token and rival_token > token
        return "ended"
    assert rival_token is None, f"{lock} has two holders"
    return "kept"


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
        pytest.param(["--volume-may-detach", "yes"], kill_and_hide_mounts, "ended", id="kill on a detachable volume"),
        pytest.param([], stop, "kept", id="clean stop"),
        pytest.param([], stop_and_reboot, "kept", id="clean reboot"),
        pytest.param([], lose_power, "ended", id="power loss under everysec"),
        pytest.param(ALWAYS, lose_power, "kept", id="power loss under always"),
        pytest.param(ALWAYS, relax_syncs_and_lose_power, "ended", id="power loss after a time under everysec"),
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

    assert fates_after(lose_power_and_crash, [healing.lone(tmp_path).start()]) == {"ended"}


def test_ended_sessions_do_not_return_from_a_checkpoint(tmp_path):
    def crash_and_stop(nodes):
        save_and_kill(nodes)
        harness.start_all(nodes)
        stop(nodes)

    node = healing.lone(tmp_path, "--appendonly", "no", "--save", "")
    assert fates_after(crash_and_stop, [node.start()]) == {"ended"}


@pytest.mark.parametrize(
    ("under_always", "expected"), [(3, "kept"), (2, "ended"), pytest.param(0, "ended", marks=pytest.mark.long)]
)
def test_a_cluster_keeps_sessions_through_a_power_loss_only_if_all_nodes_synced(tmp_path, under_always, expected):
    nodes = healing.prepare(tmp_path)
    for node in nodes[:under_always]:
        node.argv += ALWAYS
    assert fates_after(lose_power, healing.form(nodes)) == {expected}
