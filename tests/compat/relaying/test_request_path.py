"""On every port a request runs once, whole and in order, also while links between nodes are slow or break."""

import ctypes
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

import harness
from deployment import primary_of
from harness import eventually
from peer_relay import PROXY, REPLICATION, held, links, relayed
from ports import SHARDS, Client, Error, ask, command_stats, info, multi, primary_port, tags_at

SHARDED, UNSHARDED = 0, 1
#: No request times out while a test holds a link, or during a failover on a busy machine.
PATIENT = ["--write-timeout", "30000"]
WAIT_SECONDS = 10
MIB = 1 << 20
#: Ways to the keys of the first node: the client's node, its port and its database.
WAYS = {
    "client port": (0, "port", SHARDED),
    "sharded at the primary": (0, "proxy_port", SHARDED),
    "sharded elsewhere": (1, "proxy_port", SHARDED),
    "unsharded at the primary": (0, "proxy_port", UNSHARDED),
    "unsharded elsewhere": (1, "proxy_port", UNSHARDED),
}
UNSHARDED_WAYS = ["unsharded at the primary", "unsharded elsewhere"]
REMOTE_WAYS = ["sharded elsewhere", "unsharded elsewhere"]


def unshard(cluster, database):
    """Returns the nodes, with the database's primary first."""
    harness.admin(cluster.nodes[0], "database", "unshard", database)
    primary = primary_of(cluster, database)
    return sorted(cluster.nodes, key=lambda node: node is not primary)


@pytest.fixture(scope="module")
def shared_nodes():
    with relayed(settings=PATIENT) as cluster:
        yield unshard(cluster, UNSHARDED)


@pytest.fixture
def nodes(shared_nodes):
    """Three nodes without keys. The first is the primary of the unsharded database."""
    await_blocking_keys(shared_nodes[0], 0)
    assert ask(shared_nodes[0].proxy_port, "FLUSHALL") == "OK"
    return shared_nodes


@pytest.fixture
def connect():
    with ExitStack() as stack:
        yield lambda *args: stack.enter_context(Client(*args))


@pytest.fixture
def enter(nodes, connect):
    """Connects in one of the `WAYS`."""

    def enter(way):
        index, port, database = WAYS[way]
        return connect(getattr(nodes[index], port), database)

    return enter


def soon(what, condition):
    return eventually(what, condition, WAIT_SECONDS)


def await_blocking_keys(node, count):
    soon(f"clients wait for {count} keys", lambda: int(info(node, "clients")["total_blocking_keys"]) == count)


def calls(node, command):
    return command_stats(node).get(command, {}).get("calls", 0)


@contextmanager
def repeating(*actions):
    """Repeats each action on a thread of its own during the block."""
    done = threading.Event()

    def repeat(action):
        while not done.is_set():
            action()

    with ThreadPoolExecutor(len(actions)) as pool:
        running = [pool.submit(repeat, action) for action in actions]
        try:
            yield
        finally:
            done.set()
        for future in running:
            future.result()


# Atomicity and order


@pytest.mark.parametrize("form", ["MULTI", "script"])
@pytest.mark.parametrize("way", UNSHARDED_WAYS)
def test_a_transaction_is_whole_while_another_database_holds_its_key_names(nodes, enter, way, form):
    client, neighbour, (left, right) = enter(way), enter("sharded elsewhere"), tags_at(nodes[0])
    script = "return {redis.call('INCR', KEYS[1]), redis.call('MSET', KEYS[2], ARGV[1], KEYS[3], ARGV[1])}"

    def write_across_slots():
        assert neighbour.call("MSET", left, "other", right, "other") == "OK"

    with repeating(write_across_slots):
        for count in range(1, 101):
            requests = {
                "MULTI": multi(["INCR", "count"], ["MSET", left, count, right, count]),
                "script": [["EVAL", script, 3, "count", left, right, count]],
            }
            assert client.pipeline(*requests[form])[-1] == [count, "OK"]
    assert client.call("MGET", "count", left, right) == ["100"] * 3


@pytest.mark.parametrize("way", WAYS)
def test_watch_does_not_overtake_an_earlier_write_of_its_pipeline(nodes, enter, way):
    client = enter(way)
    for key in tags_at(nodes[0]) * 10:
        assert client.pipeline(["SET", key, 1], ["WATCH", key], *multi(["INCR", key]))[-1] == [2]


@pytest.mark.parametrize("way", ["client port", "unsharded at the primary"])
@pytest.mark.remote_reads
def test_only_replies_wait_for_commits(nodes, connect, enter, way):
    client, subscriber, expected = enter(way), connect(nodes[0].port), []
    subscriber.call("SUBSCRIBE", "progress")
    with held(link.requests for link in links(REPLICATION, *nodes)):
        for part, key in enumerate(tags_at(nodes[0]) * 2):
            queue = f"{key}queue"
            client.send(
                ["SET", key, 10],
                ["GET", key],
                *multi(["INCR", key], ["EXISTS", queue]),
                ["EVAL", "return redis.call('INCR', KEYS[1])", 1, key],
                ["RPUSH", queue, "job"],
                ["BLPOP", queue, 0],
                ["PUBLISH", "progress", part],
            )
            expected += ["OK", "10", "OK", "QUEUED", "QUEUED", [11, 0], 12, 1, [queue, "job"], 1]
            assert subscriber.has_input(WAIT_SECONDS), f"part {part} of the pipeline waits for a commit"
            assert subscriber.reply() == ["message", "progress", str(part)]
        assert not client.has_input(), "a reply came before its commit"
    assert client.replies(len(expected)) == expected


@pytest.mark.parametrize("form", ["command", "MULTI", "script"])
@pytest.mark.parametrize(("data_at", "queue_at"), [(0, 0), (0, 1), (1, 0), (1, 1), (1, 2)])
def test_a_push_waits_for_the_commit_of_a_write_to_another_slot(nodes, connect, data_at, queue_at, form):
    # They are on different shards, so the queue can commit without the data even on the same node.
    data, queue = tags_at(nodes[data_at])[0], tags_at(nodes[queue_at])[1]
    producer, worker = connect(nodes[0].proxy_port), connect(nodes[queue_at].port)
    push, replies = {
        "command": ([["RPUSH", queue, "job"]], [1]),
        "MULTI": (multi(["RPUSH", queue, "job"]), ["OK", "QUEUED", [1]]),
        "script": ([["EVAL", "return redis.call('RPUSH', KEYS[1], 'job')", 1, queue]], [1]),
    }[form]
    assert producer.pipeline(["EXISTS", data], ["EXISTS", queue]) == [0, 0]
    with held(link.requests.shards[0] for link in links(REPLICATION, nodes[data_at], *nodes)) as flows:
        producer.send(["SET", data, "payload"], *push)
        soon("the data is written", lambda: any(b"payload" in flow.waiting for flow in flows))
        # Each round is a commit in the queue's slot, which an early push would share.
        for count in range(1, 31):
            assert worker.pipeline(["INCR", f"{queue}rounds"], ["LLEN", queue]) == [count, 0]
        assert not producer.has_input()
    assert producer.replies(1 + len(push)) == ["OK", *replies]
    assert worker.call("LRANGE", queue, 0, -1) == ["job"]


# Blocked clients


def block(worker, primary):
    """Makes it the only client that waits at the primary. Returns its id."""
    await_blocking_keys(primary, 0)
    worker_id = worker.call("CLIENT", "ID")
    worker.send(["BLPOP", "queue", 0])
    await_blocking_keys(primary, 1)
    return worker_id


def take_remaining_job(producer):
    assert producer.call("BLPOP", "queue", WAIT_SECONDS) == ["queue", "job"], "the job is lost"


def check_unblock(operator, worker, producer):
    """The job goes to the worker only if `CLIENT UNBLOCK` came too late."""
    assert producer.reply() == 1
    if operator.reply() == 1:
        assert worker.reply() is None
        take_remaining_job(producer)
    else:
        assert worker.reply() == ["queue", "job"]
    assert producer.call("LLEN", "queue") == 0


@pytest.mark.parametrize("how", ["close", "unblock"])
@pytest.mark.parametrize("way", UNSHARDED_WAYS)
def test_a_job_is_not_popped_for_a_worker_that_is_leaving(nodes, enter, way, how):
    for attempt in range(20):
        worker, operator, producer = enter(way), enter(way), enter("unsharded at the primary")
        worker_id = block(worker, nodes[0])
        if how == "close":
            worker.close()
            assert producer.call("RPUSH", "queue", "job") == 1
            take_remaining_job(producer)
        else:
            race = [(operator, ["CLIENT", "UNBLOCK", worker_id]), (producer, ["RPUSH", "queue", "job"])]
            for client, request in reversed(race) if attempt % 2 else race:
                client.send(request)
            check_unblock(operator, worker, producer)


@pytest.mark.parametrize("how", ["close", "unblock"])
def test_a_job_stays_if_the_primary_hears_late_that_its_worker_left(nodes, enter, how):
    primary, proxy, _ = nodes
    worker, operator = enter("unsharded elsewhere"), enter("unsharded elsewhere")
    producer, pushes = enter("unsharded at the primary"), calls(primary, "rpush")
    worker_id = block(worker, primary)
    with held(link.requests for link in links(PROXY, proxy, primary)) as flows:
        if how == "close":
            worker.close()
        else:
            operator.send(["CLIENT", "UNBLOCK", worker_id])
        soon("the proxy cancels the pop", lambda: any(flow.waiting for flow in flows))
        producer.send(["RPUSH", "queue", "job"])
        soon("the job is pushed", lambda: calls(primary, "rpush") > pushes)
    if how == "close":
        assert producer.reply() == 1
        take_remaining_job(producer)
    else:
        check_unblock(operator, worker, producer)


def test_a_worker_that_leaves_at_once_does_not_take_its_offer(nodes, enter):
    primary, proxy, _ = nodes
    producer, observer = enter("unsharded at the primary"), enter("client port")
    for _ in range(30):
        await_blocking_keys(primary, 0)
        worker = enter("unsharded elsewhere")
        # This opens the link.
        assert worker.call("LLEN", "queue") == 0
        # The worker's node learns together that the queue was empty, and that it has a job now.
        with held(link.responses for link in links(PROXY, proxy, primary)):
            worker.send(["BLPOP", "queue", 0])
            # Without a pause, because a command counts as just arrived for only 10 ms.
            deadline = time.monotonic() + WAIT_SECONDS
            while "total_blocking_keys:1" not in observer.call("INFO", "clients"):
                assert time.monotonic() < deadline, "the worker does not wait"
            worker.close()
            assert producer.call("RPUSH", "queue", "job") == 1
        take_remaining_job(producer)


@pytest.mark.parametrize("pushes", ["at once", "one by one"])
@pytest.mark.parametrize("way", UNSHARDED_WAYS)
def test_workers_at_several_nodes_are_served_in_order_and_before_the_pusher(nodes, connect, enter, way, pushes):
    workers = [connect(nodes[index].proxy_port, UNSHARDED) for index in (1, 0, 2, 2, 0, 1)]
    for count, worker in enumerate(workers, 1):
        # The second key shows when this worker has arrived.
        worker.send(["BLPOP", "queue", f"worker:{count}", 0])
        await_blocking_keys(nodes[0], count + 1)
    pusher, jobs = enter(way), [f"job {number}" for number in range(len(workers))]
    batches = [jobs] if pushes == "at once" else [[job] for job in jobs]
    pusher.send(*(["RPUSH", "queue", *batch] for batch in batches), ["BLPOP", "queue", 0])
    assert [worker.reply() for worker in workers] == [["queue", job] for job in jobs]
    assert enter(way).call("RPUSH", "queue", "last") == 1
    assert pusher.replies(len(batches) + 1)[-1] == ["queue", "last"]


@pytest.mark.parametrize("jobs", ["abc", "abcdef"], ids=["one for each worker", "more"])
@pytest.mark.parametrize("late_node", [0, 2])
def test_no_pop_overtakes_a_worker_whose_node_answers_late(nodes, connect, jobs, late_node):
    *workers, late = (connect(nodes[index].proxy_port, UNSHARDED) for index in (1, 0, 2, late_node))
    for count, worker in enumerate(workers, 1):
        worker.send(["BLPOP", "queue", f"worker:{count}", 0])
        await_blocking_keys(nodes[0], count + 1)
    with held(link.requests for link in links(PROXY, nodes[1], nodes[0])):
        late.send(["RPUSH", "queue", *jobs], ["BLPOP", "queue", 0])
        # Longer than a pop waits for an offer before it blocks, and much shorter than the offer stands.
        time.sleep(0.04)
    assert [worker.reply()[1] for worker in workers] == ["a", "b", "c"]
    connect(nodes[0].proxy_port, UNSHARDED).call("RPUSH", "queue", "d")
    assert late.replies(2) == [len(jobs), ["queue", "d"]]


def test_workers_at_other_nodes_drain_a_backlog_while_others_read_the_queue(nodes, connect, enter):
    workers, jobs_each = [connect(nodes[1 + number % 2].proxy_port, UNSHARDED) for number in range(12)], 50
    reader, producer, jobs = enter("unsharded elsewhere"), enter("unsharded at the primary"), len(workers) * jobs_each

    def work(worker):
        return [worker.call("BRPOP", "queue", WAIT_SECONDS) for _ in range(jobs_each)]

    def read_length():
        assert isinstance(reader.call("LLEN", "queue"), int)

    with repeating(read_length), ThreadPoolExecutor(len(workers)) as pool:
        results = pool.map(work, workers)
        await_blocking_keys(nodes[0], 1)
        assert producer.call("LPUSH", "queue", *range(jobs)) == jobs
        replies = [reply for result in results for reply in result]
    assert None not in replies, "a worker timed out although jobs were left"
    assert sorted(int(job) for _, job in replies) == list(range(jobs))


@pytest.mark.parametrize("way", UNSHARDED_WAYS)
def test_a_blocked_move_is_complete_before_the_pusher_reads_its_destination(nodes, enter, way):
    worker, producer = enter("unsharded elsewhere"), enter(way)
    worker.send(["BLMOVE", "queue", "active", "LEFT", "RIGHT", 0])
    await_blocking_keys(nodes[0], 1)
    assert producer.pipeline(["RPUSH", "queue", "job"], ["LRANGE", "active", 0, -1]) == [1, ["job"]]
    assert worker.reply() == "job"


# Flushes on a link that breaks


def store(client, keys, value):
    assert client.pipeline(*(["SET", key, value] for key in keys)) == ["OK"] * len(keys)


def fetch(client, keys):
    return client.pipeline(*(["GET", key] for key in keys))


@pytest.mark.parametrize("flush", ["FLUSHDB", "FLUSHALL"])
@pytest.mark.parametrize("way", REMOTE_WAYS)
def test_a_flush_that_an_old_link_delivers_late_deletes_nothing(nodes, enter, way, flush):
    client, keys = enter(way), tags_at(nodes[0])
    store(client, keys, "old")
    old_links = links(PROXY, nodes[1], nodes[0])
    with held(link.requests for link in old_links) as flows:
        client.send([flush])
        soon("the flush is on its way", lambda: any(flow.waiting for flow in flows))
        for link in old_links:
            link.break_at_dialler()
        assert client.reply() == "OK"
        assert fetch(client, keys) == [None, None]
        store(client, keys, "new")
    soon("the primary has closed the old links", lambda: all(link.responses.has_ended for link in old_links))
    assert fetch(client, keys) == ["new", "new"]


@pytest.mark.parametrize("flush", ["FLUSHDB", "FLUSHALL"])
@pytest.mark.parametrize("way", REMOTE_WAYS)
def test_a_flush_whose_response_is_lost_does_not_run_again(nodes, connect, enter, way, flush):
    client, writer, keys = enter(way), connect(nodes[0].proxy_port, WAYS[way][2]), tags_at(nodes[0])
    store(client, keys, "old")
    old_links = links(PROXY, nodes[1], nodes[0])
    with ExitStack() as stack:
        # The steps before a flush need their responses. Its own waits for the commit.
        with held(link.requests for link in links(REPLICATION, nodes[0], *nodes[1:])):
            client.send([flush])
            soon("the flush has run", lambda: not info(nodes[0], "keyspace"))
            stack.enter_context(held(link.responses for link in old_links))
        assert fetch(writer, keys) == [None, None]
        store(writer, keys, "new")
        for link in old_links:
            link.break_at_dialler()
    assert client.reply() == "OK"
    assert fetch(writer, keys) == ["new", "new"]


# Slow commands and slow clients


@pytest.mark.parametrize("form", ["command", "MULTI", "script"])
@pytest.mark.parametrize("way", [*WAYS, "across nodes"])
def test_a_slow_command_is_logged_and_timed_at_the_node_of_its_client(nodes, enter, way, form):
    key, slow_us = tags_at(nodes[0])[0], 1000
    way, other = ("sharded elsewhere", tags_at(nodes[2])[0]) if way == "across nodes" else (way, f"{key}other")
    client, own = enter(way), nodes[WAYS[way][0]]
    client.call("RPUSH", key, *(pow(3, number, 65_537) for number in range(40_000)))
    for node in nodes:
        assert ask(node.port, "CONFIG", "SET", "slowlog-log-slower-than", slow_us) == "OK"
        assert ask(node.port, "CONFIG", "RESETSTAT") == ask(node.port, "SLOWLOG", "RESET") == "OK"
    sort = ["SORT", key, "ALPHA", "LIMIT", "20000", "1"]
    script = "redis.call('INCR', KEYS[2]) return redis.call(unpack(ARGV))"
    requests = {
        "command": [sort],
        "MULTI": multi(["INCR", other], sort),
        "script": [["EVAL", script, 2, key, other, *sort]],
    }
    assert isinstance(client.pipeline(*requests[form])[-1], list)
    for node in nodes:
        logged = [entry[3] for entry in ask(node.port, "SLOWLOG", "GET", -1)].count(sort)
        assert (logged, calls(node, "sort")) == ((1, 1) if node is own else (0, 0))
    assert command_stats(own)["sort"]["usec"] >= slow_us


@pytest.mark.parametrize("way", REMOTE_WAYS)
def test_a_pipeline_of_slow_scripts_lets_others_run_and_ends_with_its_client(nodes, enter, way):
    slow, other, key, count = enter(way), enter(way), tags_at(nodes[0])[0], 200
    slow_id = slow.call("CLIENT", "ID")
    slow.send(*[["EVAL", "for _ = 1, 5e6 do end return redis.call('INCR', KEYS[1])", 1, key]] * count)
    soon("the first script has run", lambda: other.call("EXISTS", key))
    assert other.call("CLIENT", "KILL", "ID", slow_id) == 1
    soon("the scripts stop", lambda: len({other.call("GET", key) for _ in range(20)}) == 1)
    assert int(other.call("GET", key)) < count


@pytest.mark.parametrize("way", REMOTE_WAYS)
def test_the_output_limit_of_the_primary_applies_to_each_relayed_reply(nodes, enter, way):
    client, key, jobs = enter(way), tags_at(nodes[0])[0], [f"{number:02}" * 50_000 for number in range(60)]
    assert client.call("RPUSH", key, *jobs) == len(jobs)
    set_limit = (nodes[0].port, "CONFIG", "SET", "client-output-buffer-limit")
    before = ask(nodes[0].port, "CONFIG", "GET", "client-output-buffer-limit")[1]
    assert ask(*set_limit, "normal 2mb 0 0") == "OK"
    try:
        replies = client.pipeline(*[["LPOP", key]] * len(jobs))
    finally:
        assert ask(*set_limit, before) == "OK"
    assert [number for number, job in enumerate(jobs) if replies[number] != job] == []


@pytest.mark.parametrize("way", WAYS)
def test_a_client_that_does_not_read_takes_bounded_memory(nodes, enter, way):
    count, growth_mib_max = 600, 256
    slow, others, keys = enter(way), [enter(way) for _ in range(SHARDS)], tags_at(nodes[0])
    values = [letter * MIB for letter in "ab"]
    for key, value in zip(keys, values, strict=True):
        store(slow, [key], value)

    def memory_mib():
        sections = [info(node, "memory") for node in nodes]
        return [int(section[field]) // MIB for section in sections for field in ("used_memory", "used_memory_rss")]

    samples = [memory_mib()]
    slow.send(*(["GET", keys[number % 2]] for number in range(count)))
    soon("the replies begin", slow.has_input)
    for number in range(25):
        for other in others:
            store(other, [f"{key}other" for key in keys], number)
        samples.append(memory_mib())
    for number in range(count):
        is_right = slow.reply() == values[number % 2]
        assert is_right, f"reply {number} is wrong"
        if number % 20 == 0:
            samples.append(memory_mib())
    assert slow.call("PING") == "PONG"
    growth_mib = [max(series) - series[0] for series in zip(*samples, strict=True)]
    assert max(growth_mib) < growth_mib_max


# Nodes that restart or hang


def test_a_restarting_node_never_takes_an_unsharded_database_for_a_sharded_one():
    script = ["EVAL", "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])}", 2, "x", "y"]
    pipelines = [[script] * 10] * 3 + [[["MGET", "x", "y"]], [["WATCH", "x"], *multi(["GET", "x"], ["GET", "y"])]]
    values = ["left", "right"]

    def read_until_served(node, requests, given_up):
        """It never pauses, so that a request arrives right at the end of the loading."""
        while not given_up.is_set():
            with suppress(ConnectionRefusedError), Client(node.proxy_port) as client:
                while not given_up.is_set():
                    replies = client.pipeline(*requests)
                    is_loading = any(isinstance(one, Error) and one.text.startswith("LOADING") for one in replies)
                    for reply in replies:
                        assert reply in (values, *values, "OK", "QUEUED") or (is_loading and isinstance(reply, Error))
                    if replies[-1] == values:
                        return

    # If the loading outlasts `write-timeout`, a WATCH stops waiting for the map, and its EXEC returns nil.
    with harness.Cluster(settings=PATIENT, proxy=True).create(3) as cluster:
        primary, *others = unshard(cluster, 0)
        assert ask(primary.proxy_port, "MSET", "x", values[0], "y", values[1]) == "OK"
        status = cluster.status()
        leader = next(member["address"] for member in status["nodes"] if member["id"] == status["config_leader"])
        node = next(node for node in others if node.address != leader)
        for _ in range(harness.size(3, 8)):
            given_up = threading.Event()
            node.kill()
            node.spawn()
            with ThreadPoolExecutor(len(pipelines)) as pool:
                try:
                    for reading in [pool.submit(read_until_served, node, one, given_up) for one in pipelines]:
                        reading.result(harness.START_SECONDS)
                finally:
                    given_up.set()


def starve_later_shards(node, count):
    """Puts the node on one processor, where all shards but the first get the lowest priority."""

    def threads():
        names = Path(f"/proc/{node.child.pid}/task").glob("*/comm")
        found = {int(name.parent.name): name.read_text().strip() for name in names}
        return found if f"shard-{count - 1}" in found.values() else None

    processor = {min(os.sched_getaffinity(0))}
    for thread, name in eventually("the shards start", threads).items():
        with suppress(ProcessLookupError):
            os.sched_setaffinity(thread, processor)
            if name.startswith("shard-") and name != "shard-0":
                os.setpriority(os.PRIO_PROCESS, thread, 19)


def test_a_restarting_member_takes_no_write_for_another_nodes_slot():
    """A thread also executes requests on other threads' shards, which may not have read their map yet."""
    shards = 4

    def first_answers(node, writes):
        deadline = time.monotonic() + harness.START_SECONDS
        while time.monotonic() < deadline:
            with suppress(ConnectionRefusedError), Client(node.port) as client:
                while time.monotonic() < deadline:
                    replies = client.pipeline(*writes)
                    codes = {reply.text.split()[0] if isinstance(reply, Error) else reply for reply in replies}
                    if codes != {"LOADING"}:
                        return codes
        raise TimeoutError(f"{node.name} keeps loading")

    with harness.Cluster(shards=shards).create(2, "--replicas", 1) as cluster:
        other, node = cluster.nodes
        writes = [["SET", key, "value"] for key in range(40) if cluster.node_of(key) is other]
        for _ in range(harness.size(4, 20)):
            node.kill()
            node.spawn()
            with ThreadPoolExecutor(shards) as pool:
                answers = [pool.submit(first_answers, node, writes) for _ in range(shards)]
                starve_later_shards(node, shards)
                for codes in answers:
                    assert codes.result() <= {"LOADING", "MOVED", "CLUSTERDOWN"}


def test_a_watch_from_the_time_of_loading_does_not_miss_a_write(tmp_path):
    def watch_while_loading(stack):
        node.kill()
        node.spawn()
        deadline = time.monotonic() + harness.START_SECONDS
        while time.monotonic() < deadline:
            with suppress(ConnectionRefusedError):
                client = stack.enter_context(Client(node.port))
                watched, value = client.pipeline(["WATCH", "key"], ["GET", "key"])
                assert watched == "OK"
                return isinstance(value, Error) and client
        raise TimeoutError(f"{node.name} does not listen")

    with harness.carousel(tmp_path, shards=1).start() as node, ExitStack() as stack:
        ask(node.port, "EVAL", "for n = 1, 50000 do redis.call('SET', n, n) end", 0)
        watcher = eventually("a WATCH meets the loading", lambda: watch_while_loading(stack))
        eventually("the node takes a write", lambda: ask(node.port, "SET", "key", "theirs") == "OK")
        assert watcher.pipeline(*multi(["SET", "key", "mine"]))[-1] is None
        assert watcher.pipeline(["WATCH", "key"], *multi(["GET", "key"]))[-1] == ["theirs"]


def test_a_flush_that_waits_for_its_slots_does_not_spin():
    with harness.Cluster(settings=["--handover-timeout", "1000"]).create(2) as cluster:
        node, other = cluster.nodes
        other.kill()
        node.kill()
        node.start()

        def processor_seconds():
            return sum(float(info(node, "cpu")[f"used_cpu_{mode}"]) for mode in ("user", "sys"))

        began, before = time.monotonic(), processor_seconds()
        assert isinstance(ask(node.port, "FLUSHALL"), Error)
        assert time.monotonic() - began >= 1
        assert processor_seconds() - before < 0.3


@contextmanager
def hung(node, shard):
    """Stops one shard's thread during the block. A signal would stop the whole node."""
    seize, interrupt, detach, any_thread = 0x4206, 0x4207, 17, 0x4000_0000
    ptrace, names = ctypes.CDLL(None).ptrace, Path(f"/proc/{node.child.pid}/task").glob("*/comm")
    # Threads that the shard starts inherit its name.
    thread = min(int(name.parent.name) for name in names if name.read_text() == f"shard-{shard}\n")
    if ptrace(seize, thread, None, None) != 0:
        pytest.skip("this machine does not let a process trace its children")
    try:
        assert ptrace(interrupt, thread, None, None) == 0
        os.waitpid(thread, any_thread)
        yield
    finally:
        ptrace(detach, thread, None, None)


def test_requests_follow_their_slot_away_from_a_hung_shard(connect):
    with harness.Cluster(settings=PATIENT, lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(3) as cluster:
        proxy, other, victim = cluster.nodes
        # A write is sent again only if the new primary's receipts reach back a tenth further than the write.
        created = int(info(victim, "server")["uptime_in_seconds"])
        soon("the copies have aged", lambda: int(info(victim, "server")["uptime_in_seconds"]) >= created + 3)
        tag = tags_at(victim)[1]
        counter, queue = f"{tag}counter", f"{tag}queue"
        clients = reader, writer, worker = [connect(proxy.proxy_port) for _ in range(3)]
        for client in clients:
            store(client, [tag], "value")
        worker.send(["BLPOP", queue, 0])
        await_blocking_keys(victim, 1)
        with hung(victim, 1):
            reader.send(["GET", tag])
            writer.send(*[["INCR", counter]] * 3)
            eventually("the slot fails over", lambda: primary_port(other, tag) in (proxy.port, other.port))
            assert ask(other.proxy_port, "RPUSH", queue, "job") == 1
            soon("all clients are answered", lambda: all(client.has_input() for client in clients))
            assert (reader.reply(), writer.replies(3), worker.reply()) == ("value", [1, 2, 3], [queue, "job"])
        # The shard now finds the requests that were sent to it first.
        cluster.settled()
        assert reader.pipeline(["GET", counter], ["LLEN", queue]) == ["3", 0]


@pytest.mark.parametrize("port", ["port", "proxy_port"])
def test_a_command_with_a_wrong_key_count_gets_its_error_from_any_node(nodes, connect, port):
    for node in nodes:
        client = connect(getattr(node, port))
        for key in tags_at(node):
            for request, text in [
                (["LMPOP", 5, key, "LEFT"], "ERR syntax error"),
                (["MSETEX", "x", key, 1], "ERR invalid numkeys value"),
                (["XREAD", "STREAMS", key, key, 0], "ERR Unbalanced 'xread' list"),
            ]:
                error = client.call(*request)
                assert error.text.startswith(text)
                assert client.pipeline(*multi(["SET", key, 1], request))[-1] == ["OK", error]
                assert client.pipeline(*multi(request))[-1] == [error]
                assert client.call("EVAL", "return redis.pcall(unpack(ARGV))", 1, key, *request) == error
