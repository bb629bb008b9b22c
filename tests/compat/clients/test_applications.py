"""Unmodified libraries do real work on a lone node with two shards and, if they support clusters, on three nodes."""

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

import celery
import pytest
import redis
import rq
from redis.exceptions import LockNotOwnedError
from rq.command import send_shutdown_command

import celery_tasks
import harness
import rq_tasks
from load import connect
from test_javascript import SCRIPTS, environment

WAIT_SECONDS = 60


@pytest.fixture
def lone(workspace):
    with harness.carousel(workspace, shards=2).start() as node:
        yield node


@pytest.fixture(params=["lone", "trio"])
def servers(request):
    """Arguments for `environment`."""
    return {"node" if request.param == "lone" else "cluster": request.getfixturevalue(request.param)}


@pytest.fixture
def client(servers):
    if "cluster" in servers:
        made = connect(servers["cluster"].nodes)
    else:
        made = redis.Redis(harness.HOST, servers["node"].port, decode_responses=True)
    with made:
        yield made


@contextmanager
def python_program(*arguments):
    """Runs a module beside the test. Its output is shown if the test fails."""
    argv = [sys.executable, "-B", "-m", *arguments]
    with subprocess.Popen(argv, cwd=Path(rq_tasks.__file__).parent, preexec_fn=harness.die_with_parent) as process:
        try:
            yield process
        finally:
            process.terminate()
            try:
                process.wait(WAIT_SECONDS)
            finally:
                process.kill()


@pytest.mark.parametrize("library", ["bullmq", "redlock", "socket_io"])
def test_javascript_library(library, servers):
    # Run as a plain script, the tests are one process, which a timeout can kill.
    argv = ["node", "--test-reporter=tap", f"{library}.test.mjs"]
    try:
        done = subprocess.run(argv, cwd=SCRIPTS, env=environment(**servers), capture_output=True, timeout=180)
    except subprocess.TimeoutExpired as expired:
        pytest.fail(f"not finished after {expired.timeout} s:\n{(expired.stdout or b'').decode()}")
    output = (done.stdout + done.stderr).decode()
    assert done.returncode == 0 and "\nok 2 " in output, output


def test_celery(lone, monkeypatch):
    for variable in ("CELERY_BROKER_URL", "CELERY_RESULT_BACKEND"):
        monkeypatch.setenv(variable, f"redis://{lone.address}/0")
    app, add = celery_tasks.app, celery_tasks.add
    worker = ["celery", "--app", "celery_tasks", "worker", "--concurrency", "2", "--hostname", "tested@localhost"]
    with python_program(*worker) as process, app:
        assert celery.group(add.s(n, n) for n in range(50))().get(WAIT_SECONDS) == list(range(0, 100, 2))
        assert (add.s(1, 2) | add.s(30) | add.s(400))().get(WAIT_SECONDS) == 433
        assert celery.chord(add.s(n, 1) for n in range(10))(celery_tasks.total.s()).get(WAIT_SECONDS) == 55

        sent = time.time()
        assert celery_tasks.clock.apply_async(countdown=0.3).get(WAIT_SECONDS) >= sent + 0.3

        assert celery_tasks.flaky.delay(2).get(WAIT_SECONDS) == 2
        with pytest.raises(ValueError, match="planned failure"):
            celery_tasks.flaky.delay(3).get(WAIT_SECONDS)

        # Remote control is broadcast with PUBLISH.
        replies = harness.eventually("the worker answers", lambda: app.control.ping(limit=1))
        assert replies == [{"tested@localhost": {"ok": "pong"}}]
        app.control.shutdown()
        assert process.wait(WAIT_SECONDS) == 0


def rq_result(job):
    harness.eventually(f"{job.description} finishes", lambda: job.is_finished)
    return job.return_value(refresh=True)


def test_rq(lone):
    connection = redis.Redis(harness.HOST, lone.port)
    queue = rq.Queue(connection=connection)
    sent = time.time()
    delayed = queue.enqueue_in(timedelta(seconds=1), rq_tasks.clock)
    worker = ["rq.cli", "worker", "--url", f"redis://{lone.address}", "--name", "tested", "--with-scheduler"]
    with python_program(*worker) as process, connection:
        # A result is an entry of a stream, and this waits for it with XREAD.
        assert queue.enqueue(rq_tasks.add, 1, 2).latest_result(timeout=WAIT_SECONDS).return_value == 3

        terms = queue.enqueue_many([queue.prepare_data(rq_tasks.add, (n, 1)) for n in range(10)])
        assert rq_result(queue.enqueue(rq_tasks.total, depends_on=terms)) == 55

        assert rq_result(queue.enqueue(rq_tasks.flaky, 2, retry=rq.Retry(max=2))) == 3
        broken = queue.enqueue(rq_tasks.flaky, 1)
        harness.eventually("the job fails", lambda: broken.id in queue.failed_job_registry)
        assert "planned failure" in broken.latest_result().exc_string
        broken.requeue()
        assert rq_result(broken) == 2

        # RQ schedules by whole seconds.
        assert rq_result(delayed) >= int(sent) + 1

        assert [worker.name for worker in rq.Worker.all(connection)] == ["tested"]
        send_shutdown_command(connection, "tested")
        assert process.wait(WAIT_SECONDS) == 0
        assert rq.Worker.all(connection) == []


def test_a_lock_of_redis_py_protects_a_counter(client):
    def count(_):
        for _ in range(25):
            with client.lock("lock:counter", timeout=600, sleep=0.002, blocking_timeout=WAIT_SECONDS):
                client.set("counter", int(client.get("counter") or 0) + 1)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(count, range(4)))
    assert client.get("counter") == "100"


def test_only_its_owner_extends_or_releases_a_lock_of_redis_py(client):
    expired, owner = client.lock("lock:owned", timeout=0.05), client.lock("lock:owned", timeout=100, sleep=0.01)
    assert expired.acquire()
    assert owner.acquire(blocking_timeout=WAIT_SECONDS)
    for action in (lambda: expired.extend(10), expired.reacquire, expired.release):
        with pytest.raises(LockNotOwnedError):
            action()

    owner.extend(1_000)
    assert 1_000 < client.ttl("lock:owned") <= 1_100
    owner.reacquire()
    assert 0 < client.ttl("lock:owned") <= 100
    owner.release()
    assert not owner.locked()
