"""A node serves its connections on as many threads as their load needs."""

import select
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import harness
from harness import eventually
from test_many_shards import OK, info, key_at, nodes_of, one_per_thread

pytestmark = pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="needs /proc")
RUNTIMES = pytest.mark.parametrize("runtime", ["auto", "epoll"])


def thread_files(node, name):
    """By shard: a file of its thread in /proc."""
    files = {}
    for task in Path(f"/proc/{node.child.pid}/task").iterdir():
        with suppress(OSError):
            if (thread := (task / "comm").read_text()).startswith("shard-"):
                files.setdefault(int(thread[6:]), (task / name).read_text())
    return files


def sleeps(node):
    files = thread_files(node, "status")
    return {shard: int(text.split("\nvoluntary_ctxt_switches:")[1].split()[0]) for shard, text in files.items()}


def processor_ns(node):
    return {shard: int(text.split()[0]) for shard, text in thread_files(node, "schedstat").items()}


def gather(node, clients, key):
    def is_gathered():
        for client in clients * 3:
            client.socket.sendall(harness.encode(["SET", key, 1]) * 100)
            assert [client.reply() for _ in range(100)] == [OK] * 100
        return info(node)["client_threads"] == 1

    eventually("the node uses one thread", is_gathered)


def await_first_thread_alone(node, clients, commands):
    """Waits until 500 requests wake no other thread. Timers do so up to 100 times a second."""

    def is_alone():
        began, before = time.monotonic(), sleeps(node)
        for number in range(500):
            assert clients[number % len(clients)].call(*commands[number % len(commands)]) == OK
        others = [count - before[shard] for shard, count in sleeps(node).items() if shard > 0]
        return max(others) < 30 + 100 * (time.monotonic() - began)

    eventually("only the first thread is woken", is_alone)


@RUNTIMES
def test_two_connections_and_two_lanes_need_one_thread(runtime):
    with nodes_of([10, 10], "--runtime", runtime) as cluster, ExitStack() as stack:
        node = cluster.nodes[0]
        keys = [key_at(cluster, node, shard, 10) for shard in (3, 8, 9)]
        clients = one_per_thread(node, 2, stack)
        gather(node, clients, keys[0])
        await_first_thread_alone(node, clients, [["SET", key, 1] for key in keys])


def test_a_script_with_a_loop_joins_the_others_once_it_has_been_quick():
    script = "for _, key in ipairs(KEYS) do redis.call('incr', key) end return redis.status_reply('OK')"
    with nodes_of([2]) as cluster, ExitStack() as stack:
        clients = one_per_thread(node := cluster.nodes[0], 2, stack)
        gather(node, clients, "key")
        await_first_thread_alone(node, clients, [["EVAL", script, 2, "a", "b"]])


def test_clients_with_slow_commands_leave_the_first_thread():
    with nodes_of([2]) as cluster, ExitStack() as stack:
        clients = one_per_thread(node := cluster.nodes[0], 2, stack)
        key = key_at(cluster, node, 0, 2)

        def ms_per_sort():
            """For each thread."""
            before = processor_ns(node)
            for client in clients * 10:
                assert client.call("SORT_RO", key, "LIMIT", 1000, 1).startswith(b"*1")
            return [(used - before[shard]) / 20e6 for shard, used in sorted(processor_ns(node).items())]

        def is_slow():
            clients[0].call("RPUSH", key, *(number * 7919 % 10_000 for number in range(10_000)))
            return sum(ms_per_sort()) > 6

        def have_left():
            gather(node, clients, "counter")
            first, second = ms_per_sort()
            return second > 3 * first

        eventually("the list is long enough", is_slow)
        eventually("the second thread does their work", have_left)


@RUNTIMES
def test_a_lane_is_read_while_the_thread_that_took_it_over_stands_still(runtime):
    with nodes_of([9, 9], "--runtime", runtime, "--busy-reply-threshold", 0) as cluster, ExitStack() as stack:
        node, other = cluster.nodes
        own_key, remote_key = key_at(cluster, node, 0, 9), key_at(cluster, other, 8, 9)
        [client], remote = one_per_thread(node, 1, stack), stack.enter_context(harness.Raw(other.port))
        script = ["EVAL", "while ARGV[1] do end return redis.status_reply('OK')", 1, own_key]
        gather(node, [client], own_key)
        await_first_thread_alone(node, [client], [script])
        client.socket.sendall(harness.encode([*script, "for ever"]))
        time.sleep(0.1)
        # Each needs the copy in the busy node's second lane.
        assert [remote.call("INCR", remote_key) for _ in range(100)][-1] == b":100\r\n"
        assert not select.select([client.socket], [], [], 0)[0], "the script still runs"
