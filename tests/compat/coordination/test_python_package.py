"""The interface of client/python. Its blocking coordinator runs the one for asyncio, so a test of it covers both."""

import asyncio
import gc
import itertools
import queue
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import redis
import redis.asyncio

import carousel_coordination as package
import harness
from carousel_coordination import Coordinator, Entry, Holder, Instance, LockLost, LockTimeout, VersionConflict
from carousel_coordination.asyncio import Coordinator as AsyncCoordinator
from client_relay import ClientRelay


def connect(server, **options):
    return redis.Redis(harness.HOST, server.port, **options)


@pytest.fixture
def client(lone):
    with connect(lone, socket_timeout=60) as client:
        client.flushall()
        yield client


@pytest.fixture
def relay(lone):
    with ClientRelay(lone.port) as relay:
        yield relay


@pytest.fixture
def coordinator(client, relay):
    with Coordinator(connect(relay), ttl=600) as coordinator:
        yield coordinator


def session_of(client, name):
    return client.execute_command("CO.GET", name)[1][0][4][0][1]


def await_entries(client, name, count):
    harness.eventually(f"{name} has {count} entries", lambda: client.zcard(name) == count)


def run_script(node, body):
    head = "import os, signal, redis, carousel_coordination as package\n"
    head += f"client = redis.Redis('{harness.HOST}', {node.port}); coordinator = package.Coordinator(client, ttl=600)\n"
    harness.run_tool([sys.executable, "-B", "-c", head + body], seconds=60)


def test_threads_take_turns_with_rising_tokens(coordinator, client):
    def book(_):
        with coordinator.lock("concert") as lock:
            seat = int(client.get("seats") or 0) + 1
            lock.execute(["SET", "seats", seat])
            return lock.token, seat

    with ThreadPoolExecutor(12) as pool:
        assert [seat for _, seat in sorted(pool.map(book, range(36)))] == list(range(1, 37))


@pytest.mark.parametrize(("mode", "third"), [({"shared": True}, {}), ({"permits": 2}, {"permits": 2})])
@pytest.mark.parametrize("timeout", [0, 0.1])
def test_two_hold_a_lock_and_a_third_gives_up(coordinator, client, mode, third, timeout):
    with coordinator.lock("a", timeout=0, **mode), coordinator.lock("a", **mode):
        with pytest.raises(LockTimeout), coordinator.lock("a", timeout=timeout, **third):
            pass
        await_entries(client, "a", 2)


def test_an_error_in_the_block_releases_the_lock(coordinator, client):
    with pytest.raises(KeyError), coordinator.lock("a") as lock:
        assert not lock.wait_lost(0.01)
        raise KeyError
    assert not lock.held
    await_entries(client, "a", 0)


def test_a_cancelled_task_leaves_the_queue(lone, client):
    async def main():
        async with AsyncCoordinator(redis.asyncio.Redis(host=harness.HOST, port=lone.port), ttl=600) as coordinator:

            async def wait():
                async with coordinator.lock("a"):
                    pass

            async with coordinator.lock("a"):
                # These are cancelled at each step of their requests.
                for steps in range(30):
                    waiter = asyncio.create_task(wait())
                    for _ in range(steps):
                        await asyncio.sleep(0)
                    waiter.cancel()
                waiter = asyncio.create_task(wait())
                await asyncio.to_thread(await_entries, client, "a", 2)
                waiter.cancel()
                await asyncio.to_thread(await_entries, client, "a", 1)

    asyncio.run(main())


def test_an_interrupted_thread_leaves_the_queue(lone):
    body = """
signal.signal(signal.SIGALRM, signal.default_int_handler)
with coordinator.lock("a"):
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.3)
        with coordinator.lock("a"):
            raise AssertionError
    except KeyboardInterrupt:
        pass
with coordinator, coordinator.lock("a"):
    pass
"""
    run_script(lone, body)


def test_a_forked_child_has_its_own_sessions(lone):
    body = """
with coordinator, coordinator.lock("a") as lock:
    if os.fork() == 0:
        assert not lock.held and coordinator.once(["INCR", "{a}forks"]) == [1]
    else:
        assert os.wait()[1] == 0 and lock.execute(["INCR", "{a}forks"]) == [2]
"""
    run_script(lone, body)


@pytest.mark.parametrize("breaking", [["CO.CLOSE"], ["CO.UNLOCK", 1]])
def test_the_server_refuses_the_write_of_a_holder_that_was_not_told(coordinator, client, breaking):
    with pytest.raises(LockLost, match="end of the block"), coordinator.lock("a") as lock:
        client.execute_command(breaking[0], "a", session_of(client, "a"), *breaking[1:])
        assert lock.held
        with pytest.raises(LockLost):
            lock.execute(["SET", "b", 1])
    with coordinator.lock("a") as again:
        assert again.token > lock.token and not lock.held and not client.exists("b")


def test_doubt_counts_from_the_sending_of_a_ping_and_is_final(relay, client, monkeypatch):
    skipped = 0
    for module in ("_session", "_heartbeats"):
        monkeypatch.setattr(f"carousel_coordination.{module}.now", lambda: package._transport.now() + skipped)

    def delay_answer(request):
        nonlocal skipped
        # The first ping is answered 300 s late, and the next one is lost.
        if b"CO.OPEN" in request:
            skipped = 200
        elif b"CO.PING" in request:
            pings.append(request)
            skipped = max(skipped, 500)
            return len(pings) > 1
        return False

    pings = []
    relay.loses_reply = delay_answer
    with Coordinator(connect(relay), ttl=600) as coordinator, pytest.raises(LockLost), coordinator.lock("a") as lock:
        harness.eventually("a second ping is sent", lambda: len(pings) > 1)
        skipped = 600
        assert lock.held
        skipped = 800
        assert not lock.held
        relay.loses_reply = lambda request: False
        with coordinator.lock("{a}2"):
            assert session_of(client, "a") == session_of(client, "{a}2") and not lock.held


def test_observers_follow_an_election(coordinator):
    changes = coordinator.watch("boss")
    assert next(changes) == [] and coordinator.leader("boss") is None
    with coordinator.campaign("boss", "me") as leadership:
        assert next(changes) == [coordinator.leader("boss")] == [Holder(leadership.token, "me")]
    assert next(changes) == []


def test_concurrent_requests_run_once_although_replies_are_lost(relay, client):
    replies = itertools.count()
    relay.loses_reply = lambda request: b"CO.EXEC" in request and next(replies) % 200 == 0

    async def main():
        user = redis.asyncio.Redis(host=harness.HOST, port=relay.port)
        async with AsyncCoordinator(user, ttl=600, retry_for=300) as coordinator:
            return await asyncio.gather(*(coordinator.once(["INCR", "n"]) for _ in range(1100)))

    assert sorted(asyncio.run(main())) == [[count] for count in range(1, 1101)]


def test_a_burst_on_many_slots_uses_its_sessions_as_it_opens_them(lone, client):
    def count_opened():
        return client.info("commandstats").get("cmdstat_co.open", {}).get("calls", 0)

    async def main():
        user = redis.asyncio.Redis(host=harness.HOST, port=lone.port)
        async with AsyncCoordinator(user, ttl=600, retry_for=300) as coordinator:
            before = count_opened()
            calls = [asyncio.create_task(coordinator.once(["INCR", f"user{n}"])) for n in range(300)]
            await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
            assert 0 < count_opened() - before < 250
            assert await asyncio.gather(*calls) == [[1]] * 300

    asyncio.run(main())


def test_large_replies_do_not_fail_concurrent_requests(coordinator, client):
    client.set("{n}large", "x" * (1 << 20))
    with ThreadPoolExecutor(6) as pool:
        counts = pool.map(lambda _: coordinator.once(["INCR", "n"], ["GET", "{n}large"])[0], range(6))
        assert sorted(counts) == [1, 2, 3, 4, 5, 6]


def test_a_request_is_not_repeated_in_another_session(coordinator, relay, client):
    with coordinator.lock("{n}"):
        session = session_of(client, "{n}")
    relay.loses_reply = lambda request: b"CO.EXEC" in request and client.execute_command("CO.CLOSE", "n", session)
    with pytest.raises(package.OutcomeUnknown):
        coordinator.once(["INCR", "n"])
    assert coordinator.once(["INCR", "n"]) == [2]


def test_each_slot_has_one_session(coordinator, client):
    with coordinator.lock("a"), coordinator.lock("{a}2"), coordinator.lock(b"b"):
        assert session_of(client, "a") == session_of(client, "{a}2") != session_of(client, "b")


def test_an_idle_session_is_closed(relay):
    requests = []
    # The server keeps the session even if this process stalls.
    relay.rewrite = lambda request: requests.append(request) or request.replace(b"$4\r\n1000\r", b"$5\r\n99000\r")
    with Coordinator(connect(relay), ttl=1) as coordinator:
        coordinator.once(["DEL", "n"])
        harness.eventually("the session is closed", lambda: any(b"CO.CLOSE" in request for request in requests))
        assert coordinator.once(["INCR", "n"]) == [1]


def test_closing_ends_holders_and_waiters(coordinator, client):
    with ThreadPoolExecutor() as pool, pytest.raises(LockLost), coordinator.lock("a"):
        waiter = pool.submit(coordinator.lock("a").__enter__)
        await_entries(client, "a", 2)
        coordinator.close()
    assert isinstance(waiter.exception(), package.Closed)
    await_entries(client, "a", 0)


def test_bad_requests_get_clear_errors_and_cost_no_lock(coordinator, client):
    client.set("{a}text", "x")
    with coordinator.lock("a") as lock:
        for commands in ([], ["INCR", "n"], [["PING"]]):
            with pytest.raises(ValueError, match="each a list"):
                lock.execute(*commands)
        with pytest.raises(redis.DataError):
            lock.execute(["SET", "n", None])
        with pytest.raises(redis.ResponseError):
            lock.execute(["NOSUCH", "n"])
        with pytest.raises(redis.ResponseError, match="WRONGTYPE"), coordinator.lock("{a}text"):
            pass
        with pytest.raises(package.CommandFailed, match="command 2") as failure:
            lock.execute(["INCR", "n"], ["INCR", "{a}text"])
        assert failure.value.replies[0] == 1


def test_bad_settings_get_clear_errors(client, lone, redis_server):
    for options in ({"ttl": 10_000}, {"margin": 6}, {"retry_for": 0}):
        with pytest.raises(ValueError, match=next(iter(options))):
            Coordinator(client, **options)
    for wrong in ("redis://127.0.0.1", redis.asyncio.Redis(host=harness.HOST, port=lone.port)):
        with pytest.raises(TypeError):
            Coordinator(wrong)
    with Coordinator(connect(redis_server)) as plain, pytest.raises(package.NotCarousel, match="needs Carousel"):
        plain.lock("a").__enter__()
    with Coordinator(connect(lone, username="a", password="b")) as stranger, pytest.raises(redis.AuthenticationError):
        stranger.once(["INCR", "n"])
    nowhere = redis.Redis(harness.HOST, harness.free_port())
    with Coordinator(nowhere, retry_for=0.2) as unreachable, pytest.raises(package.Unavailable):
        unreachable.once(["INCR", "n"])


def test_a_timeout_says_why_the_server_was_not_reached(coordinator):
    with Coordinator(redis.Redis(harness.HOST, harness.free_port())) as unreachable:
        with pytest.raises(LockTimeout, match="refused") as failure:
            unreachable.acquire("a", timeout=2)
        assert isinstance(failure.value.__cause__, redis.ConnectionError)
    with coordinator.lock("a"), pytest.raises(LockTimeout) as failure:
        coordinator.acquire("a", timeout=2)
    assert failure.value.__cause__ is None


def test_an_acquired_lock_is_held_until_its_release(coordinator, client):
    coordinator.acquire("dropped")
    gc.collect()
    lock = coordinator.acquire("a")
    assert not lock.wait_lost(1) and client.exists("dropped")
    lock.release()
    lock.release()
    assert not lock.held and not client.exists("a")


def test_a_lock_decorates_a_function(coordinator, client):
    exists = coordinator.lock("a")(client.exists)
    assert [exists("a"), exists("a"), client.exists("a")] == [1, 1, 0]


def test_only_its_own_thread_enters_a_reentrant_lock(coordinator, client):
    outer = coordinator.acquire("a", reentrant=True)
    with coordinator.lock(b"a", reentrant=True) as inner:
        assert inner.token == outer.token
        with ThreadPoolExecutor() as pool, pytest.raises(LockTimeout):
            pool.submit(coordinator.acquire, "a", reentrant=True, timeout=0).result()
        with pytest.raises(ValueError, match="another mode"):
            coordinator.acquire("a", reentrant=True, shared=True)
        outer.release()
        assert inner.execute(["INCR", "n"]) == [1] and not outer.held
    assert not client.exists("a")


def test_only_its_own_task_enters_a_reentrant_lock(lone, client):
    async def main():
        async with AsyncCoordinator(redis.asyncio.Redis(host=harness.HOST, port=lone.port), ttl=600) as coordinator:
            async with coordinator.lock("a", reentrant=True) as outer:
                async with coordinator.lock("a", reentrant=True) as inner:
                    assert inner.token == outer.token
                with pytest.raises(LockTimeout):
                    await asyncio.create_task(coordinator.acquire("a", reentrant=True, timeout=0))
                assert outer.held and not inner.held
            assert await coordinator.holders("a") == []

    asyncio.run(main())


def test_versioned_writes_lose_no_update(coordinator, client):
    version = coordinator.put("limit", 1, if_version=0)
    assert coordinator.get("limit") == Entry(b"1", version)
    with pytest.raises(VersionConflict):
        coordinator.put("limit", 2, if_version=0)
    with pytest.raises(VersionConflict):
        coordinator.delete("limit", if_version=version + 1)
    assert coordinator.delete("limit", if_version=version) and coordinator.get("limit") is None
    client.set("limit", 100)
    with pytest.raises(ValueError, match="no version"):
        coordinator.put("limit", 2, if_version=coordinator.get("limit").version)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: coordinator.update("limit", lambda old: int(old) + 1), range(20)))
    assert client.get("limit") == b"120"
    client.rpush("list", 1)
    with pytest.raises(package.CoordinationError, match="not a string"):
        coordinator.get("list")
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        coordinator.put("list", 1)


def test_a_watch_sees_plain_writes_long_values_and_deletions(coordinator, client):
    values = coordinator.watch_value("mode")
    assert next(values) is None
    client.set("mode", "plain")
    assert next(values) == Entry(b"plain", -1)
    for value in (b"short", b"long" * 1000):
        version = coordinator.put("mode", value)
        assert next(values) == Entry(value, version)
    client.delete("mode")
    assert next(values) is None


def test_a_prefix_of_several_pages_is_read_and_watched(coordinator, client):
    with client.pipeline(transaction=False) as pipeline:
        for number in range(1000):
            pipeline.execute_command("CO.PUT", f"{{app}}flags/{number}", "VALUE", number)
        pipeline.execute()
    states = coordinator.watch_prefix("{app}flags/")
    assert len(next(states)) == 1000
    coordinator.once(["DEL", "{app}flags/1"], ["SET", "{app}flags/2", "new"])
    state = next(states)
    assert state == coordinator.get_prefix("{app}flags/") and len(state) == 999
    assert state["{app}flags/2"].value == b"new"
    with pytest.raises(redis.ResponseError, match="hash tag"):
        coordinator.get_prefix("flags/")


def test_a_successor_with_the_same_id_replaces_an_instance(coordinator, client):
    with ExitStack() as successor:
        with coordinator.register("api", "b", "old") as first, coordinator.register("api", "a", "other"):
            first.update("newer")
            assert coordinator.instances("api") == [Instance("b", "newer"), Instance("a", "other")]
            assert client.get("{api}m/b") == b"newer"
            successor.enter_context(coordinator.register("api", "b", "successor"))
        assert coordinator.instances("api") == [Instance("b", "successor")]
    assert coordinator.instances("api") == []


def test_uses_that_would_protect_or_name_nothing_are_refused(coordinator):
    async def later():
        pass

    with pytest.raises(TypeError, match="runs after the call"):
        coordinator.lock("job")(later)
    with pytest.raises(ValueError, match="id of an instance"), coordinator.register("api", None, "address"):
        pass


def test_a_long_value_costs_a_watcher_of_a_prefix_only_that_value(coordinator, client):
    for number in range(100):
        client.execute_command("CO.PUT", f"{{app}}{number}", "VALUE", "x" * 2000)
    states = coordinator.watch_prefix("{app}")
    assert len(next(states)) == 100
    before = client.info("stats")["total_net_output_bytes"]
    version = coordinator.put("{app}7", "y" * 2000)
    assert next(states)["{app}7"] == Entry(b"y" * 2000, version)
    assert client.info("stats")["total_net_output_bytes"] - before < 20_000


def test_a_watcher_of_a_prefix_sees_no_half_of_a_batch_with_a_long_value(coordinator, relay, client):
    def write(letter):
        long = ["DO", 4, "CO.PUT", "{app}long", "VALUE", letter * 2000]
        client.execute_command("CO.EXEC", "{app}", *long, "DO", 4, "CO.PUT", "{app}short", "VALUE", letter)

    def overtake_the_read(request):
        if b"CO.GET" in request:
            relay.rewrite = lambda request: request
            write("c")
        return request

    write("a")
    states = coordinator.watch_prefix("{app}")
    next(states)
    relay.rewrite = overtake_the_read
    write("b")
    assert [entry.value[:1] for entry in next(states).values()] == [b"c", b"c"]


def test_a_waiter_that_gives_up_cancels_its_wait(coordinator, relay):
    requests = []
    relay.rewrite = lambda request: requests.append(request) or request
    with coordinator.lock("a"), pytest.raises(LockTimeout):
        coordinator.acquire("a", timeout=1)
    harness.eventually("the wait is cancelled", lambda: any(b"CO.CANCEL" in request for request in requests))


def test_a_watch_that_loses_its_permission_gets_the_librarys_error(lone, client):
    client.execute_command("ACL", "SETUSER", "watcher", "on", ">secret", "~*", "+@all")
    with Coordinator(connect(lone, username="watcher", password="secret")) as own:
        values = own.watch_value("mode")
        assert next(values) is None
        client.execute_command("ACL", "SETUSER", "watcher", "resetkeys")
        with pytest.raises(redis.exceptions.NoPermissionError):
            next(values)


def test_closing_ends_watches_and_the_states_of_the_connection(coordinator):
    states = coordinator.watch_connection()
    assert next(states) is coordinator.connection_state is package.ConnectionState.CONNECTING
    values = coordinator.watch_value("mode")
    assert next(values) is None and next(states) is package.ConnectionState.CONNECTED
    with ThreadPoolExecutor() as pool:
        watching = pool.submit(next, values)
        coordinator.close()
    assert isinstance(watching.exception(), package.Closed)
    assert list(states) == [package.ConnectionState.CLOSED]


def test_a_call_does_not_wait_for_a_hung_name_service(monkeypatch):
    has_ended = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: has_ended.wait() and [])
    try:
        with Coordinator(redis.Redis("carousel.test")) as own, pytest.raises(LockTimeout, match="not answered"):
            own.acquire("a", timeout=0.3)
    finally:
        has_ended.set()


def test_a_candidate_queues_again_after_a_lost_lock_and_after_a_failure(coordinator, client, caplog):
    terms = queue.SimpleQueue()
    orders = queue.SimpleQueue()

    def lead(lock):
        terms.put(lock)
        orders.get()(lock)

    with coordinator.elect("boss", "me", lead) as election:
        first = terms.get(timeout=60)
        assert election.is_leader and coordinator.leader("boss") == Holder(first.token, "me")
        client.execute_command("CO.CLOSE", "boss", session_of(client, "boss"))
        orders.put(lambda lock: lock.execute(["SET", "b", 1]))
        second = terms.get(timeout=60)
        assert not caplog.records
        orders.put(lambda _: 1 / 0)
        third = terms.get(timeout=60)
        assert first.token < second.token < third.token and "ZeroDivisionError" in caplog.text
        # A leader may close its own election.
        orders.put(lambda _: election.close())
        await_entries(client, "boss", 0)
    assert not election.is_leader and terms.empty()


def test_an_election_outlasts_an_outage_that_ends_a_call(relay, client, caplog):
    attempts = []
    relay.loses_reply = lambda request: b"CO.OPEN" in request and (attempts.append(request) or len(attempts) < 10)
    with (
        Coordinator(connect(relay), ttl=600, retry_for=0.3) as own,
        own.elect("boss", "me", lambda lock: lock.wait_lost()) as election,
    ):
        harness.eventually("it is elected", lambda: election.is_leader)
    assert not caplog.records


def test_a_closed_election_keeps_its_lock_until_the_leader_has_stopped(coordinator, client):
    entries_at_the_end = []

    def lead(lock):
        lock.wait_lost()
        entries_at_the_end.append(coordinator.holders("boss"))

    with coordinator.elect("boss", "first", lead) as first:
        harness.eventually("it is elected", lambda: first.is_leader)
        with coordinator.elect("boss", "second", lead) as second:
            await_entries(client, "boss", 2)
            assert not second.is_leader
        await_entries(client, "boss", 1)
    assert [[holder.label for holder in holders] for holders in entries_at_the_end] == [["first"]]
    assert not client.exists("boss")
    client.set("text", "x")
    with pytest.raises(package.CoordinationError, match="not a lock"), coordinator.elect("text", "me", lead):
        pass


def test_closing_waits_for_a_leader_but_not_for_ever(coordinator, client):
    may_return = threading.Event()

    def lead(lock):
        lock.wait_lost()
        coordinator.put("last", coordinator.leader("boss").label)

    with (
        coordinator.elect("boss", "me", lead) as prompt,
        coordinator.elect("b", "me", lambda _: may_return.wait()) as slow,
    ):
        try:
            harness.eventually("both are elected", lambda: prompt.is_leader and slow.is_leader)
            coordinator.close()
            assert client.get("last") == b"me" and not client.exists("boss", "b")
        finally:
            may_return.set()


def test_a_leader_that_closes_the_coordinator_does_not_wait_for_itself(lone, coordinator, client, monkeypatch):
    monkeypatch.setattr("carousel_coordination._election.CLOSE_S", 600)
    has_closed = threading.Event()
    with coordinator.elect("boss", "me", lambda _: coordinator.close() or has_closed.set()):
        assert has_closed.wait(60)

    async def main():
        own = AsyncCoordinator(redis.asyncio.Redis(host=harness.HOST, port=lone.port), ttl=600)
        async with asyncio.timeout(60), own.elect("boss", "me", lambda _: own.aclose()):
            async for _ in own.watch_connection():
                pass

    asyncio.run(main())
    assert not client.exists("boss")


def test_tasks_take_turns_in_an_election(lone, client):
    async def main():
        terms = asyncio.Queue()
        may_return = asyncio.Semaphore(0)

        async def lead(_):
            terms.put_nowait((await coordinator.leader("boss")).label)
            await may_return.acquire()
            if len(labels) == 3:
                await first.aclose()

        labels = []
        async with (
            AsyncCoordinator(redis.asyncio.Redis(host=harness.HOST, port=lone.port), ttl=600) as coordinator,
            coordinator.elect("boss", "a", lead) as first,
        ):
            labels.append(await terms.get())
            async with coordinator.elect("boss", "b", lead):
                while len(labels) < 4:
                    await asyncio.to_thread(await_entries, client, "boss", 2)
                    may_return.release()
                    labels.append(await terms.get())
                assert labels == ["a", "b", "a", "b"] and client.zcard("boss") == 1
                may_return.release()

    asyncio.run(main())
