"""Runs one seed under the scheduler: rounds of an operation and a fault, while a few workloads go on."""

import argparse
import asyncio
import gc
import os
import random
import traceback
from collections.abc import Callable, Mapping

import resp
import scheduler
from announcements import Announcements
from clients import Bank, Flushes, Locks, Pipelines, Queues, Reconnects, Registers, Task, Workload
from databases import Databases
from deployment import RECOVERY_LIMIT_S, SHAPES, Deployment, Node, tell
from events import FAULTS, OPERATIONS, Event
from messages import Messages
from scene import Scene
from scheduler import CONTROLS, SEED, elapsed_s
from staleness import Listings, Revocations, Subscribers, Tours
from trials import Caches, FreshReads, NodeCommands, Quorums, Renames, Scans, Scripts, SharedReads, Turns, Watches

# Each seed has one of these, which find any lost write, and two of the others.
LEDGERS: dict[str, Callable[[Scene], Workload]] = {"registers": Registers, "bank": Bank, "pipelines": Pipelines}
OTHERS: dict[str, Callable[[Scene], Workload]] = {
    "queues": Queues,
    "flushes": Flushes,
    "databases": Databases,
    "locks": Locks,
    "scans": Scans,
    "renames": Renames,
    "caches": Caches,
    "node-commands": NodeCommands,
    "scripts": Scripts,
    "quorums": Quorums,
    "messages": Messages,
    "revocations": Revocations,
    "subscribers": Subscribers,
    "listings": Listings,
    "tours": Tours,
}
ONLY_SHARDED = ("listings", "tours")
# These send so little that every seed has them.
CHEAP: dict[str, Callable[[Scene], Workload]] = {
    "watches": Watches,
    "turns": Turns,
    "reads": FreshReads,
    "shared-reads": SharedReads,
    "reconnects": Reconnects,
}
# `--only` takes this name too. Otherwise every second cluster has the setting.
LOCAL_READS = "local-reads"
# With this name in `--only`, all nodes sync every write.
DURABLE = "durable"
# With this one, all nodes have three shards.
THREE_SHARDS = "three-shards"
RUN_LIMIT_S = 600


class Run:
    def __init__(self, only: set[str], planted_bug: str | None) -> None:
        self.only, self.dice = only, random.Random(SEED)
        self.tasks: list[asyncio.Task[None]] = []
        if THREE_SHARDS in only:
            Node.shard_counts = (3, 3)
        shapes = {shape: weight for shape, weight in SHAPES.items() if shape != "lone" or LOCAL_READS not in only}
        self.deployment = Deployment(self.dice, self.choose(shapes), planted_bug)
        if DURABLE in only:
            self.deployment.make_durable()
        has_local_reads = self.deployment.is_cluster and (LOCAL_READS in only or SEED % 2 == 0)
        if has_local_reads:
            self.deployment.turn_local_reads_on()
        self.scene = Scene(self.deployment, self.dice)
        count = 2 if self.deployment.is_cluster else 5
        self.rounds = [(self.choose_event(OPERATIONS), self.choose_event(FAULTS)) for _ in range(count)]
        for node in self.deployment.nodes:
            node.host.has_journal = any(fault == "power-loss" for _, fault in self.rounds)
        self.scene.keeps_sessions = self.deployment.is_cluster or all(fault != "disk-error" for _, fault in self.rounds)
        others = [name for name in OTHERS if name != "locks" or self.scene.keeps_sessions]
        others = [name for name in others if name not in ONLY_SHARDED or self.deployment.shape == "sharded"]
        names = [self.choose(dict.fromkeys(table, 1)) for table in (LEDGERS, others, others)] + list(CHEAP)
        self.workloads = {name: (LEDGERS | OTHERS | CHEAP)[name](self.scene) for name in dict.fromkeys(names)}
        if has_local_reads:
            self.workloads["announcements"] = Announcements(self.scene)

    def start(self, task: Task) -> asyncio.Task[None]:
        """Its failure ends the run."""
        self.tasks.append(asyncio.create_task(task))
        return self.tasks[-1]

    def choose(self, weights: Mapping[str, float]) -> str:
        names = [name for name in weights if name in self.only] or list(weights)
        return self.dice.choices(names, [weights[name] for name in names])[0]

    def choose_event(self, events: Mapping[str, Event]) -> str:
        return self.choose({name: event.weight for name, event in events.items() if event.suits(self.deployment)})

    async def execute(self) -> None:
        deployment, scene = self.deployment, self.scene
        print(f"seed {SEED}: {deployment.shape} with {', '.join(self.workloads)}")
        print(f"stalls {scene.stalls}, latency {deployment.latency_ns} ns")
        print(*(f"{name}={value}" for name, value in (deployment.settings | deployment.environment).items()))
        await deployment.create()
        clients = [self.start(client) for workload in self.workloads.values() for client in workload.clients()]
        scene.renew_stalls()
        await self.await_progress()
        for operation, fault in self.rounds:
            await self.round(operation, fault)
        scene.end_stalls()
        await self.await_progress()
        await self.await_successes({name: workload.successes_min for name, workload in self.workloads.items()})
        scene.stopping = True
        scene.burst(RUN_LIMIT_S)
        await asyncio.gather(*clients)
        await deployment.await_healthy()
        for name, workload in self.workloads.items():
            tell(f"{name}: {workload.successes()} successes")
            await workload.verify()
        assert not deployment.is_cluster or await deployment.admin("check", "--deep"), "check --deep has failed"
        self.assert_no_anomaly()

    async def round(self, operation: str, fault: str) -> None:
        """The fault comes during the operation, or just after it."""
        tell(f"-- {operation} and {fault}")
        scene = self.scene
        scene.renew_stalls()
        scene.burst(0.15)
        await asyncio.sleep(0.02)
        scene.is_disturbed = True
        running = self.start(OPERATIONS[operation].run(scene))
        await asyncio.wait([running], timeout=self.dice.choice((self.dice.uniform(0, 0.1), self.dice.random(), 3)))
        if operation == "create":
            # An interrupted creation needs an operator.
            await running
        scene.burst()
        await asyncio.sleep(self.dice.uniform(0, 0.05))
        await FAULTS[fault].run(scene)
        tell(f"{fault} has ended")
        await running
        await self.deployment.await_healthy()
        scene.is_disturbed = False
        scene.disturbances += 1

    async def await_progress(self) -> None:
        await self.await_successes({name: workload.successes() + 1 for name, workload in self.workloads.items()})

    async def await_successes(self, wanted: Mapping[str, int]) -> None:
        deadline = elapsed_s() + RECOVERY_LIMIT_S
        self.scene.burst(0.04)
        while idle := [name for name, workload in self.workloads.items() if workload.successes() < wanted[name]]:
            assert elapsed_s() < deadline, f"no progress in {idle}: {self.scene.tally}"
            await asyncio.sleep(0.1)

    def assert_no_anomaly(self) -> None:
        assert not (found := self.scene.anomalies), f"{len(found)} anomalies: " + "\n".join(found[:5])
        for node in self.deployment.nodes:
            node.assert_alive()

    async def supervise(self) -> None:
        """Ends the process at the first failure, without waiting for the clients."""
        main = self.start(self.execute())
        try:
            while not main.done():
                done, _ = await asyncio.wait(self.tasks, timeout=0.2, return_when=asyncio.FIRST_EXCEPTION)
                self.assert_no_anomaly()
                for task in filter(done.__contains__, self.tasks):
                    task.result()
                assert elapsed_s() < RUN_LIMIT_S, "the run does not end"
            main.result()
            self.finish()
            if isinstance(registers := self.workloads.get("registers"), Registers):
                registers.history.assert_linearizable()
        except Exception:
            traceback.print_exc(limit=-3)
            self.finish()
            os._exit(1)
        os._exit(0)

    def finish(self) -> None:
        if not (nodes := self.deployment.nodes):
            return
        tell("the end")
        counts = f"{CONTROLS.switches} switches, {CONTROLS.stalls} stalls"
        print(f"hash {CONTROLS.hash:016x}, {self.deployment.shape}, {elapsed_s():.1f} simulated seconds, {counts}")
        while nodes:
            if process := nodes.pop().process:
                process.kill()
        scheduler.finish()


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--only", type=lambda text: set(text.split(",")), default=set())
    parser.add_argument("--plant")
    options = parser.parse_args()
    known = [*SHAPES, *LEDGERS, *OTHERS, *CHEAP, *OPERATIONS, *FAULTS, LOCAL_READS, DURABLE, THREE_SHARDS]
    if unknown := options.only.difference(known):
        parser.error(f"unknown names {sorted(unknown)}: choose from {', '.join(known)}")
    # Slow scripts and failing disks cause these refusals too.
    resp.REFUSALS.update(("BUSY", "MISCONF"))
    # A collection could close a socket at a moment that does not follow from the seed.
    gc.disable()
    asyncio.run(Run(options.only, options.plant).supervise())


if __name__ == "__main__":
    main()
