"""A member with a full or stalled disk gives up its primary slots, says why, and takes them back later."""

import json
import shutil
import signal
import subprocess
from contextlib import ExitStack

import pytest

import harness
import healing
from harness import eventually
from healing import assert_healed, await_primaries, await_problem, dataset, form, prepare, write
from moments import Program
from ports import Client, ask, info, multi, primary_port, tags_at
from stalls import make_stallable, stalled

pytestmark = pytest.mark.usefixtures("remove_nodes")

MIB = 1 << 20
DISK_MIB = 100


@pytest.fixture
def small_disk():
    """Gives a node a tmpfs that outlives its restarts. Returns a function that enlarges it."""
    with ExitStack() as stack:

        def mount(node, mib=DISK_MIB):
            script = f'mount -t tmpfs -o size={mib}m none "$0" && echo mounted && exec cat'
            argv = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, node.directory]
            holder = stack.enter_context(subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            assert holder.stdout.readline() == b"mounted\n"
            enter = ["nsenter", f"--target={holder.pid}", "--user", "--mount", "--preserve-credentials"]
            node.argv[:0] = enter
            remount = ["mount", "--options-mode=ignore", "-o", "remount,size=1g", node.directory]
            return lambda: harness.run_tool([*enter, *remount])

        yield mount


def bulk(name, mib):
    return dataset(name, count=32 * mib, value_bytes=MIB // 32)


def write_until_full(writer, node):
    """Returns what was acknowledged."""
    data = {}
    for step in range(DISK_MIB):
        batch = bulk(f"filler{step}", 2)
        acknowledged = healing.try_write(writer, batch)
        data |= acknowledged
        if acknowledged != batch or healing.metric(node, 'carousel_problem{kind="disk-full"}'):
            return data
    pytest.fail(f"{node.name} took twice the size of its disk")


# 64 MiB use up the reserve of the logs. 200 MiB also exceed what the shards then keep in memory.
@pytest.mark.parametrize("overwritten_mib", [64, pytest.param(200, marks=pytest.mark.long)])
def test_a_full_member_leads_no_slots_until_it_has_space(tmp_path, small_disk, overwritten_mib):
    *others, full = nodes = prepare(tmp_path)
    enlarge, observer = small_disk(full), others[0]
    form(nodes)
    # A checkpoint of so much does not fit beside the log, so the node cannot make room.
    data = write(observer, bulk("excess", DISK_MIB * 3 // 4))
    await_primaries(observer, others)
    for _ in range(overwritten_mib // 2):
        data |= write(observer, bulk("meanwhile", 2))
    for node in nodes:
        data |= write(node, dataset(node.address))
    await_problem(observer, full, "disk-full")
    eventually("status counts the missing copies", lambda: healing.status(observer)["slots_lacking_copy"])
    eventually("the metric counts them", lambda: healing.metric(observer, "carousel_slots_lacking_copy"))
    assert harness.readyz(observer) == 200
    healing.assert_served(full, data)

    enlarge()
    assert_healed(nodes, data)
    assert healing.metric(full, 'carousel_problem{kind="disk-full"}') == 0


@pytest.mark.long
def test_a_member_with_more_data_than_fits_recovers_once_keys_are_deleted(tmp_path, small_disk):
    *others, full = nodes = prepare(tmp_path)
    small_disk(full)
    settings = tmp_path / "full.conf"
    settings.write_text('rename-command LOLWUT ""')
    full.argv += ["--include", str(settings)]
    observer = form(nodes)[0]
    settings.write_text("setting-of-a-later-version yes")
    excess = write(observer, bulk("excess", DISK_MIB + 10))
    await_problem(observer, full, "disk-full")
    await_primaries(observer, others)
    data = write(full, dataset("kept"))
    assert "restarting to be refilled" not in healing.log(full)
    assert ask(full.port, "CONFIG", "SET", "slowlog-max-len", 77) == "OK"

    eventually("the keys are deleted", lambda: ask(observer.proxy_port, "DEL", *excess) == 0)
    assert_healed(nodes, data)
    assert ask(full.proxy_port, "DBSIZE") == len(data)
    assert "restarting to be refilled" in healing.log(full)
    assert ask(full.port, "CONFIG", "GET", "slowlog-max-len") == ["slowlog-max-len", "77"]
    assert "unknown command" in ask(full.port, "LOLWUT").text


def test_a_full_cluster_with_a_restarted_member_recovers_after_a_flush(tmp_path, small_disk):
    first, restarted, _ = nodes = prepare(tmp_path)
    for node in nodes:
        small_disk(node)
    form(nodes)
    write_until_full(first, restarted)
    restarted.kill()
    restarted.start()
    eventually("the keys are deleted", lambda: ask(first.proxy_port, "FLUSHALL") == "OK")
    assert_healed(nodes, write(first, bulk("afterwards", 8)))


def test_a_roomy_primary_leaves_the_reserves_of_full_replicas_to_deletions(tmp_path, small_disk):
    roomy, *small = nodes = prepare(tmp_path)
    for node in small:
        small_disk(node, 80)
    form(nodes)
    tag, value, written = tags_at(roomy)[0], "v" * (MIB // 16), []
    growing = ["SET", f"{tag}new", value]
    script = ["EVAL", "redis.call('PERSIST', KEYS[1]) return redis.call('SET', KEYS[1], ARGV[1])", 1, *growing[1:]]
    with Client(roomy.port) as client:

        def refuses_all_growth():
            while client.call("SET", key := f"{tag}{len(written)}", value) == "OK":
                written.append(key)
                assert len(written) < 2_000
            replies = [client.call(*growing), client.call(*script), client.pipeline(*multi(growing))[-1]]
            return all("disks of the slot's replicas" in str(reply) for reply in replies)

        eventually("the replicas are full", refuses_all_growth)
        assert client.call("GET", written[0]) == value
        assert client.pipeline(*multi(["DEL", written[0]]))[-1] == [1]
        assert client.call("DEL", *written) == len(written) - 1
    assert_healed(nodes, write(roomy, dataset("afterwards")))


def test_a_tmpfs_without_a_size_is_not_full(tmp_path, small_disk):
    node = healing.lone(tmp_path, "--shards", "1")
    small_disk(node, 0)
    data = bulk("data", 70)
    assert len(healing.try_write(node.start(), data)) == len(data)
    assert harness.readyz(node) == 200


def test_a_node_reports_that_its_directory_is_gone_and_keeps_serving(tmp_path):
    node = healing.lone(tmp_path).start()
    cache = healing.lone(tmp_path, "--appendonly", "no").start()
    node.id = ask(node.port, "CLUSTER", "MYID")
    data = write(node, dataset("before"))
    shutil.rmtree(cache.directory)
    shutil.rmtree(node.directory)
    await_problem(node, node, "files-lost")
    healing.assert_served(node, data)
    assert harness.readyz(cache) == 200


def test_other_members_know_that_a_log_has_lost_its_end(tmp_path):
    first, _, victim = nodes = form(prepare(tmp_path))
    [logs] = victim.directory.glob("log-*")
    victim.suspend()
    harness.run_tool(["cp", "--archive", "--sparse=always", logs, tmp_path / "earlier"])
    victim.child.send_signal(signal.SIGCONT)
    data = write(first, dataset("later"))
    harness.settled(nodes, balanced=True)
    # The node reports ten times a second, and nothing shows that a report has arrived.
    written = int(info(victim, "server")["uptime_in_seconds"])
    eventually("the node has reported", lambda: int(info(victim, "server")["uptime_in_seconds"]) >= written + 2)
    victim.kill()
    shutil.rmtree(logs)
    (tmp_path / "earlier").rename(logs)
    victim.start()
    assert_healed(nodes, data)
    assert "another member knows that the last run wrote more" in healing.log(victim)


@pytest.fixture
def stallable(tmp_path):
    """Three members for `stalled`, the config leader first."""
    return healing.leader_first(form(make_stallable(tmp_path, prepare(tmp_path))))


@pytest.mark.parametrize(
    ("index", "prefix"),
    [
        pytest.param(0, "", id="config leader"),
        pytest.param(1, "", id="follower", marks=pytest.mark.long),
        pytest.param(1, "log-", id="only the logs", marks=pytest.mark.long),
    ],
)
def test_a_member_leads_no_slots_while_its_syncs_stall(stallable, index, prefix):
    victim = stallable[index]
    observer, _ = others = [node for node in stallable if node is not victim]
    with healing.blocked_client(victim) as client, stalled(victim, prefix):
        data = write(observer, dataset("first"))
        await_primaries(observer, others)
        data |= write(observer, dataset("second"))
        await_problem(observer, victim, "disk-stalled")
        healing.assert_released(client)
    assert_healed(stallable, data)


def test_a_stalled_replica_makes_no_primary_refuse_writes(stallable):
    first = stallable[0]
    for node in stallable:
        assert ask(node.port, "CONFIG", "SET", "maxmemory", "32mb", "maxmemory-policy", "volatile-lru") == "OK"
    databases = json.loads(harness.admin(first, "database", "unshard", 1, 2, "--json"))["databases"]
    by_address = {node.address: node for node in stallable}
    cache_node, queue_node = (by_address.pop(database["primary"]) for database in databases[1:3])
    [victim] = by_address.values()
    with Client(cache_node.proxy_port, 1) as cache, Client(queue_node.proxy_port, 2) as queue:
        for batch in range(32):
            cache.pipeline(*(["SET", f"page:{batch}:{n}", "v" * 20_000, "EX", 3600] for n in range(50)))
        with stalled(victim):
            queue.call("SET", "unsynced", 1)
            await_problem(queue_node, victim, "disk-stalled")
            for length in range(1, 301):
                assert queue.call("LPUSH", "jobs", "j" * 10_000) == length


def hand_over_a_slot(leader, source, target):
    """Returns a key of the slot."""
    key = tags_at(source)[0]
    harness.admin(leader, "migrate", "--slots", ask(leader.port, "CLUSTER", "KEYSLOT", key), "--to", target.address)
    eventually("the slot has left its primary", lambda: primary_port(leader, key) != source.port)
    return key


@pytest.mark.parametrize("pauses", [False, pytest.param(True, marks=pytest.mark.long)], ids=["runs", "pauses"])
def test_a_member_that_gets_maps_late_loses_its_slots_and_stays_up(stallable, pauses):
    leader, source, late = stallable
    with stalled(late, "config"):
        key = hand_over_a_slot(leader, source, late)
        if pauses:
            late.child.send_signal(signal.SIGSTOP)
        await_primaries(leader, [leader, source])
        late.child.send_signal(signal.SIGCONT)
        data = write(leader, {key: "written"} | dataset("meanwhile"))
        await_problem(leader, late, "disk-stalled")
    assert_healed(stallable, data)


@pytest.mark.parametrize(
    ("coordinator", "victim", "prefix"),
    [
        pytest.param(1, 1, "", id="the coordinator"),
        pytest.param(0, 0, "", id="the coordinator and config leader", marks=pytest.mark.long),
        pytest.param(1, 2, "log-", id="the logs of another node", marks=pytest.mark.long),
    ],
)
def test_a_change_of_mode_ends_while_the_syncs_of_one_node_stall(stallable, tmp_path, coordinator, victim, prefix):
    coordinator, victim = stallable[coordinator], stallable[victim]
    observer = next(node for node in stallable if node not in (coordinator, victim))
    data = write(observer, dataset("first"))
    # The pause keeps the copy from ending before the fault.
    assert ask(observer.proxy_port, "CLIENT", "PAUSE", 60_000, "WRITE") == "OK"
    with Program(tmp_path, coordinator, "database", "unshard", 0):
        eventually("the change begins", lambda: "changing the mode" in healing.log(coordinator))
        with stalled(victim, prefix):
            assert ask(observer.proxy_port, "CLIENT", "UNPAUSE") == "OK"
            data |= write(observer, dataset("second"))
    assert_healed(stallable, data)
    assert ask(observer.proxy_port, "DBSIZE") == len(data)
