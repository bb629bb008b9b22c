"""docket and Symfony Cache, whose scripts find hundreds of keys by themselves, work in both modes of a cluster."""

import asyncio
import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from docket import Docket, Worker

import harness

SYMFONY_SCRIPT = Path(__file__).parents[1] / "php/symfony_cache.php"
COUNT = 200
#: docket keeps a task in its schedule only if the task is not yet due when it is added.
DELAY = timedelta(seconds=2)
#: A worker retries a failing script for ever.
WORK_SECONDS = 60


@pytest.fixture(scope="module", params=["sharded", "standalone"])
def url(request):
    """The address of three nodes for an application that expects one Redis."""
    if request.param == "sharded":
        with harness.Cluster(proxy=True).create(3) as cluster:
            yield f"redis://{harness.HOST}:{cluster.nodes[0].proxy_port}"
    else:
        with harness.Cluster().create(3, "--standalone") as cluster:
            yield f"redis://{cluster.nodes[0].address}"


async def run_tasks_due_together(url):
    """Returns the number of each task, once for each time that it ran."""
    ran = []

    async def record(number):
        ran.append(number)

    async with Docket(name="reminders", url=url) as docket:
        for number in range(COUNT):
            await docket.add(record, when=datetime.now(UTC) + DELAY)(number)
        async with docket.redis() as client:
            assert await client.zcard(docket.queue_key) == COUNT
        # The worker starts when all tasks are due, so one call of its script finds them all.
        await asyncio.sleep(DELAY.total_seconds())
        async with Worker(docket) as worker:
            await asyncio.wait_for(worker.run_until_finished(), WORK_SECONDS)
        assert (await docket.snapshot()).total_tasks == 0
    return ran


def test_docket_runs_each_of_200_tasks_due_together_once(url, caplog):
    assert sorted(asyncio.run(run_tasks_due_together(url))) == list(range(COUNT))
    # The worker logs an error of the server and goes on.
    assert not [record for record in caplog.records if record.name.startswith("docket") and record.exc_info]


def test_symfony_cache_invalidates_a_tag_of_200_entries(url):
    hits = json.loads(harness.run_tool(["php", SYMFONY_SCRIPT, url, COUNT], seconds=WORK_SECONDS))
    assert hits == {
        "save": {"product": COUNT, "article": COUNT},
        "invalidate products": {"product": 0, "article": COUNT},
        "delete articles": {"product": 0, "article": 0},
        "save again": {"product": COUNT, "article": COUNT},
        "clear": {"product": 0, "article": 0},
    }
