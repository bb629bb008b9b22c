"""Job queues. A producer stores a job's data and pushes its name in one pipeline. A worker blocks for a name."""

import asyncio
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from proxy_clients import REPLY_LIMIT_S, RETRY_PAUSE_S, Endpoint, Outcome, Request, Round, assert_finds
from resp import Command, Error

# "across" names a second list in another slot.
POPS = ("BLPOP", "BLMOVE", "BLPOP across", "BLMOVE across")
# Of each producer. The workers are faster, so they mostly block.
JOBS_PER_SECOND = 25
# The short wait often ends just as a job arrives.
WAITS_S = ("0.02", "1")


@dataclass
class Job:
    stored: Outcome = "unknown"
    pushed: Outcome = "unknown"
    was_without_data: bool = False


@dataclass
class History:
    jobs: dict[str, Job] = field(default_factory=dict)
    delivered: list[str] = field(default_factory=list)
    # Each may have taken one job that no worker has seen.
    pops_unknown: int = 0
    # The final contents of the queue, and of the destination if the workers use BLMOVE.
    waiting: list[str] = field(default_factory=list)
    moved: list[str] | None = None


class Queue:
    """One list, with a worker at each node. All use the same kind of pop."""

    def __init__(self, shared: Round, endpoints: Sequence[Endpoint], pop: str) -> None:
        self.shared, self.endpoints, self.pop = shared, endpoints, pop
        tag, other = shared.dice.sample(shared.tags, 2)
        name = f"{shared.name}:queue:{POPS.index(pop)}"
        self.key, self.second = f"{{{tag}}}{name}", f"{{{other if 'across' in pop else tag}}}{name}:second"
        self.history = History()
        shared.served.update({(endpoint, what): 0 for endpoint in endpoints for what in (pop, "RPUSH")})

    def new_job(self, endpoint: Endpoint) -> Request:
        name = f"{self.shared.name}:job:{next(self.shared.numbers)}"
        job = self.history.jobs[name] = Job()
        commands = [("SET", name, f"data of {name}"), ("RPUSH", self.key, name)]
        return Request(commands, partial(self.record_push, endpoint, job, time.monotonic()))

    def record_push(self, endpoint: Endpoint, job: Job, sent: float, replies: list[Any]) -> None:
        job.stored, job.pushed = self.shared.outcome("job data", replies[0]), self.shared.outcome("pushes", replies[1])
        if job.stored == job.pushed == "acknowledged":
            self.shared.served[endpoint, "RPUSH"] = sent

    async def run(self) -> None:
        await asyncio.gather(*map(self.work, self.endpoints))

    def pop_command(self) -> Command:
        wait = self.shared.dice.choice(WAITS_S)
        if self.pop.startswith("BLMOVE"):
            return ("BLMOVE", self.key, self.second, "LEFT", "RIGHT", wait)
        return ("BLPOP", self.second, self.key, wait)

    async def work(self, endpoint: Endpoint) -> None:
        shared, history = self.shared, self.history
        with endpoint.connection() as connection:
            while not shared.stopping:
                sent = time.monotonic()
                reply = await connection.call(*self.pop_command())
                assert time.monotonic() - sent < REPLY_LIMIT_S, f"{endpoint} has not answered {self.pop}"
                outcome = shared.outcome("pops", reply)
                if isinstance(reply, Error):
                    history.pops_unknown += outcome != "refused"
                    await asyncio.sleep(RETRY_PAUSE_S)
                elif reply is not None:
                    name = reply[1] if isinstance(reply, list) else reply
                    history.delivered.append(name)
                    data = await connection.call("GET", name)
                    if shared.outcome("reads of jobs", data) == "acknowledged" and name in history.jobs:
                        history.jobs[name].was_without_data |= data != f"data of {name}"
                        shared.served[endpoint, self.pop] = sent

    async def audit(self) -> object:
        endpoint, history = self.endpoints[0], self.history
        reads: list[Command] = [("LRANGE", key, 0, -1) for key in (self.key, self.second)]
        history.waiting, second = (await endpoint.read(["MULTI"], *reads, ["EXEC"]))[-1]
        history.moved = second if self.pop.startswith("BLMOVE") else None
        anomalies = [f"{anomaly}, with {self.pop} in database {endpoint.database}" for anomaly in check(history)]
        self.shared.anomalies += anomalies
        return anomalies and {"database": endpoint.database, "queue": self.key, "history": history}


async def produce(shared: Round, endpoint: Endpoint, queues: Sequence[Queue]) -> None:
    def jobs() -> Iterator[Request]:
        while True:
            yield shared.dice.choice(queues).new_job(endpoint)

    while not shared.stopping:
        await shared.stream(endpoint, jobs(), JOBS_PER_SECOND)


def check(history: History) -> Iterator[str]:
    delivered, moved, waiting = Counter(history.delivered), Counter(history.moved or ()), Counter(history.waiting)
    found = (delivered | moved) + waiting
    for name, times in found.items():
        if name not in history.jobs:
            yield f"job never pushed: {name}"
        elif times > 1:
            yield f"job repeated: {name}"
        elif history.jobs[name].pushed == "refused":
            yield f"job pushed although refused: {name}"
        elif history.jobs[name].was_without_data and history.jobs[name].stored == "acknowledged":
            yield f"job without its data: {name}"
    pushed = {name for name, job in history.jobs.items() if job.pushed == "acknowledged"} | set(found)
    if history.moved is not None and (missing := pushed - set(moved) - set(waiting)):
        yield f"job lost: {sorted(missing)} are in neither list"
    elif len(unseen := pushed - set(delivered) - set(waiting)) > history.pops_unknown:
        yield f"job lost: no worker got {sorted(unseen)}, and {history.pops_unknown} pops have an unknown outcome"


def check_the_checker() -> None:
    jobs = {"a": Job("acknowledged", "acknowledged")}
    for expected, history in [
        (None, History(jobs, ["a"], moved=["a"])),
        (None, History(jobs, pops_unknown=1)),
        (None, History({"a": Job(was_without_data=True), "b": Job()}, ["a"])),
        ("job lost", History(jobs)),
        ("job lost", History(jobs, moved=["a"])),
        ("job lost", History(jobs, pops_unknown=1, moved=[])),
        ("job repeated", History(jobs, ["a", "a"])),
        ("job repeated", History(jobs, ["a"], waiting=["a"])),
        ("job never pushed", History(jobs, ["a", "b"])),
        ("job pushed although refused", History({"a": Job(pushed="refused")}, ["a"])),
        ("job without its data", History({"a": Job("acknowledged", was_without_data=True)}, ["a"])),
    ]:
        assert_finds(expected, check(history))
