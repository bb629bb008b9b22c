"""Celery, RQ and Django's cache use the proxy port as one Redis server, through a rebalance and a failover.

They run with their default settings and key names. Workers and producers use different nodes, which stay up.
"""

import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import celery
import pytest
import redis
import rq
from django.core.cache import CacheHandler
from redis.crc import key_slot

import harness
import rq_tasks
from deployment import databases, failed, primary_of
from test_applications import python_program
from test_outages_through_proxy import PATIENT_WRITE_TIMEOUT_MS, configure
from test_sentinel import JavaScriptClient, master_of

WAIT_SECONDS = 60
#: The slots of these keys go to the node that is killed.
BUSY_KEYS = [b"celery", b"unacked", b"rq:queue:default", b"rq:queues", b":1:visits"]


class Application:
    """A producer. Its `round` does some work and checks the results."""

    def __init__(self, node):
        self.url = f"redis://{harness.HOST}:{node.proxy_port}/{self.database}"
        self.rounds = 0


class CeleryApplication(Application):
    database = 0

    def __init__(self, node):
        super().__init__(node)
        self.app = celery.Celery(broker=self.url, backend=self.url, set_as_current=False)

    def task(self, name, *arguments):
        return self.app.signature(f"celery_tasks.{name}", arguments)

    def round(self, n):
        def result(work):
            return work.get(WAIT_SECONDS)

        assert result((self.task("add", n, 1) | self.task("add", 10))()) == n + 11
        terms = [self.task("add", n, term) for term in range(3)]
        assert result(celery.chord(terms, app=self.app)(self.task("total"))) == 3 * n + 3


class RqApplication(Application):
    database = 1

    def __init__(self, node):
        super().__init__(node)
        self.queue = rq.Queue(connection=redis.Redis.from_url(self.url))

    def round(self, n):
        terms = self.queue.enqueue_many([self.queue.prepare_data(rq_tasks.add, (n, term)) for term in range(2)])
        total = self.queue.enqueue(rq_tasks.total, depends_on=terms)

        def is_finished():
            # A move or failover fails WATCH. If that hits a job whose dependencies are met, RQ leaves it to this
            # maintenance, which a worker does only every ten minutes.
            self.queue.ready_job_registry.cleanup()
            return total.is_finished

        harness.eventually("the job finishes", is_finished, WAIT_SECONDS)
        assert total.return_value(refresh=True) == 2 * n + 1


class DjangoApplication(Application):
    #: `clear` is `FLUSHDB`, so the cache needs a database of its own.
    database = 2

    def __init__(self, node):
        super().__init__(node)
        backend = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": self.url}
        self.cache = CacheHandler({"default": backend})["default"]

    def round(self, n):
        cache, pages = self.cache, {f"page:{number}": {"round": n, "page": number} for number in range(20)}
        if n % 4 == 0:
            assert cache.clear()
        else:
            cache.delete_many([*pages, "visits"])
        assert cache.get_many([*pages, "visits"]) == {}
        assert cache.set_many(pages, timeout=600) == []
        assert cache.get_many([*pages, "missing"]) == pages
        cache.delete_many(list(pages)[:10])
        assert cache.get_many(pages) == dict(list(pages.items())[10:])
        assert cache.add("visits", n) and not cache.add("visits", 0)
        assert cache.incr("visits", 5) == n + 5
        assert cache.touch("visits", 600) and not cache.touch("missing", 600)
        assert cache.get_or_set("visits", 0) == n + 5
        assert cache.delete("page:19") and "page:19" not in cache
        time.sleep(0.05)


@contextmanager
def working(node):
    """Runs new producers during the block. Yields them, each with the future of its thread."""
    stop = threading.Event()

    def work(application):
        for n in itertools.count():
            application.round(n)
            application.rounds += 1
            if stop.is_set():
                return

    with ThreadPoolExecutor(3) as threads:
        applications = [kind(node) for kind in (CeleryApplication, RqApplication, DjangoApplication)]
        try:
            yield {application: threads.submit(work, application) for application in applications}
        finally:
            stop.set()


def await_rounds(producers):
    """Waits until each producer has finished a further round. Raises the error of one that has failed."""
    goals = {application: application.rounds + 1 for application in producers}

    def is_reached():
        return any(thread.done() for thread in producers.values()) or all(a.rounds >= n for a, n in goals.items())

    harness.eventually("all producers finish a round", is_reached, 2 * WAIT_SECONDS)
    for thread in producers.values():
        if thread.done():
            thread.result()


def assert_no_error(producers):
    for application, thread in producers.items():
        thread.result()
        print(f"{type(application).__name__}: {application.rounds} rounds")


def start_worker(stack, monkeypatch, name, node):
    url = f"redis://{harness.HOST}:{node.proxy_port}"
    arguments = {
        "celery": ["celery", "--app", "celery_tasks", "worker", "--concurrency", "2"],
        "rq": ["rq.cli", "worker", "--url", f"{url}/{RqApplication.database}", "--quiet"],
    }
    with monkeypatch.context() as patch:
        for variable in ("CELERY_BROKER_URL", "CELERY_RESULT_BACKEND"):
            patch.setenv(variable, f"{url}/{CeleryApplication.database}")
        return stack.enter_context(python_program(*arguments[name]))


class Deployment:
    """Four nodes, of which `victim` has no slots yet, and a worker each for Celery and RQ."""

    def __init__(self, stack, monkeypatch):
        self.cluster = stack.enter_context(harness.Cluster(proxy=True)).create(3)
        self.of_workers, self.of_producers, _ = self.cluster.nodes
        self.workers = {name: start_worker(stack, monkeypatch, name, self.of_workers) for name in ("celery", "rq")}
        for node in self.cluster.nodes:
            configure(node, "write-timeout", PATIENT_WRITE_TIMEOUT_MS)
        self.victim = self.cluster.add()
        self.cluster.settled()
        # A node that joins takes the cluster's value, which is as long as the default timeout of redis-py.
        configure(self.victim, "failover-timeout", harness.SHORT_LEASE_MS)

    def ended_workers(self):
        return [name for name, process in self.workers.items() if process.poll() is not None]

    def move_to_victim(self):
        harness.admin(self.of_workers, "rebalance", "--wait")
        slots = ",".join(str(key_slot(key)) for key in BUSY_KEYS)
        harness.admin(self.of_workers, "migrate", "--slots", slots, "--to", self.victim.address, "--wait")
        self.cluster.settled()


@pytest.fixture
def deployment(monkeypatch):
    with ExitStack() as stack:
        yield Deployment(stack, monkeypatch)


def test_applications_see_no_error_in_a_rebalance_or_in_a_failover_between_their_writes(deployment, capfd):
    with working(deployment.of_producers) as producers:
        await_rounds(producers)
        deployment.move_to_victim()
        await_rounds(producers)
    assert_no_error(producers)

    with redis.Redis(harness.HOST, deployment.of_workers.proxy_port) as client:
        harness.eventually("both workers wait for a job", lambda: client.info("clients")["blocked_clients"] == 2)
    deployment.victim.kill()
    # These start while the slots are down.
    with working(deployment.of_producers) as producers:
        await_rounds(producers)
    assert_no_error(producers)
    assert deployment.ended_workers() == []
    output = "".join(capfd.readouterr())
    print(output)
    assert "redis.exceptions" not in output, "a worker has logged an error"


@pytest.mark.parametrize(
    ("create", "kills"),
    [(["--unsharded"], 2), *(pytest.param(create, 10, marks=pytest.mark.long) for create in (["--unsharded"], []))],
    ids=["unsharded-2", "unsharded-10", "sharded-10"],
)
def test_workers_finish_every_job_while_their_primary_is_killed(create, kills, monkeypatch):
    with (
        harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, proxy=True, sentinel=True).create(3, *create) as cluster,
        ExitStack() as stack,
    ):
        own, *others = cluster.nodes
        workers = [start_worker(stack, monkeypatch, name, own) for name in ("celery", "rq")]
        homes = [database["slot"] for database in databases(own)[:3]] if create else map(key_slot, BUSY_KEYS)
        slots = ",".join(map(str, homes))
        bullmq = [JavaScriptClient(stack, "bullmq_direct", [own.proxy_port])] if create else []
        with working(own) as producers:
            for victim in itertools.islice(itertools.cycle(others), kills):
                harness.admin(own, "migrate", "--slots", slots, "--to", victim.address, "--wait")
                await_rounds(producers)
                with failed(cluster, victim):
                    await_rounds(producers)
                    for client in bullmq:
                        client.await_progress()
        assert_no_error(producers)
        assert [worker.poll() for worker in workers] == [None, None]
        for client in bullmq:
            client.verify()


def test_celery_follows_the_sentinels(monkeypatch):
    with (
        harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, proxy=True, sentinel=True).create(3, "--unsharded") as cluster,
        ExitStack() as stack,
    ):
        # The worst case: Celery asks the first Sentinel for each new connection, and that one dies.
        old = primary_of(cluster)
        nodes = sorted(cluster.nodes, key=lambda node: node is not old)
        url = ";".join(f"sentinel://{harness.HOST}:{node.sentinel_port}" for node in nodes)
        for variable in ("CELERY_BROKER_URL", "CELERY_RESULT_BACKEND"):
            monkeypatch.setenv(variable, url)
        worker = stack.enter_context(
            python_program("celery", "--app", "celery_sentinel", "worker", "--concurrency", "1")
        )

        def add(term):
            with celery.Celery(set_as_current=False) as app:
                options = {"master_name": "mymaster", "sentinel_kwargs": {"retry": None}}
                app.conf.update(broker_transport_options=options, result_backend_transport_options=options)
                return app.send_task("celery_tasks.add", (term, 1)).get(WAIT_SECONDS)

        assert add(1) == 2
        with failed(cluster, old):
            asked = next(node for node in cluster.nodes if node is not old)
            harness.eventually("there is a new master", lambda: master_of(cluster, asked) is not old)
            assert add(2) == 3
        assert worker.poll() is None
