"""Runs seeds, each in namespaces of its own, and reports those that fail.

A seed chooses the nodes, their settings, the workloads, the faults and the order of all threads.
It repeats exactly with the same binaries, test code and Python.
"""

import argparse
import os
import queue
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

# Real time. The scheduler ends a run that blocks, and a run ends itself after too much simulated time.
RUN_LIMIT_S = 300
LOG_LINES = 30
QUEUED_SEEDS_MAX = 1000
ONE_SEED = "tests/seeded/one_seed.py"
PANIC = re.compile(r"thread '.* panicked at .*\n?.*")
# It waits for a lock of libc, which the scheduler does not know.
BLOCKING_PROGRAM = """
import ctypes, threading
ctypes.CDLL(None).prctl(15, b"stuck-thread")
threading.Event().wait()
"""


@dataclass
class Result:
    seed: int
    directory: Path
    has_passed: bool
    report: str
    processor_s: float


class Search:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.deadline = time.monotonic() + 60 * options.minutes
        self.arguments = [f"--{name}={value}" for name in ("only", "plant") if (value := getattr(options, name))]
        self.processors: queue.Queue[int] = queue.Queue()
        for processor in sorted(os.sched_getaffinity(0)):
            self.processors.put(processor)

    def isolated(self, seed: int, program: Sequence[str]) -> Result:
        """However the program ends, the kernel then kills its nodes."""
        directory = Path(tempfile.mkdtemp(prefix=f"carousel-seed-{seed}-"))
        # One thread runs at a time, and passing the baton is quickest on one processor.
        processor = self.processors.get()
        argv = ["setpriv", "--pdeathsig", "KILL", "taskset", "--cpu-list", str(processor), "unshare"]
        argv += ["--user", "--map-root-user"] if os.geteuid() else []
        argv += ["--net", "--mount", "--pid", "--mount-proc", "--fork", "--kill-child", "tests/seeded/isolate"]
        argv += [str(path.resolve()) for path in (self.options.binaries, self.options.target, directory)]
        argv += [str(seed), sys.executable, "-BSu", *program]
        with (directory / "report").open("w") as output:
            process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        limit = threading.Timer(RUN_LIMIT_S, process.kill)
        limit.start()
        _, status, usage = os.wait4(process.pid, 0)
        report = (directory / "report").read_text()
        if limit.finished.is_set():
            report += f"The run has not ended within {RUN_LIMIT_S} real seconds.\n"
        limit.cancel()
        self.processors.put(processor)
        panics = "".join(panics_in(directory))
        return Result(seed, directory, status == 0 and not panics, report + panics, usage.ru_utime + usage.ru_stime)

    def run(self, seed: int) -> Result | None:
        if time.monotonic() > self.deadline:
            return None
        program = [ONE_SEED, *self.arguments]
        result = self.isolated(seed, program)
        if self.options.twice:
            again = self.isolated(seed, program)
            if (summary_of(again), again.has_passed) == (summary_of(result), result.has_passed):
                shutil.rmtree(again.directory)
            else:
                result.has_passed = False
                result.report += f"The seed does not replay: see {again.directory}, with {summary_of(again)}\n"
        # Without a hash, the run has not even begun, or the scheduler has ended it.
        if not result.has_passed and (self.options.plant or summary_of(result) == "no hash"):
            self.deadline = 0
        return result

    def results(self) -> Iterator[Result]:
        seeds = self.options.seeds
        with ThreadPoolExecutor(self.options.jobs) as pool:
            while seeds and time.monotonic() <= self.deadline:
                yield from filter(None, pool.map(self.run, seeds[:QUEUED_SEEDS_MAX]))
                seeds = seeds[QUEUED_SEEDS_MAX:]

    def show_failure(self, result: Result) -> None:
        print(f"=== seed {result.seed} has failed")
        for log in sorted(result.directory.glob("node-*.log")):
            print(f"--- end of {log}", *log.read_text(errors="replace").splitlines()[-LOG_LINES:], sep="\n")
        print(f"--- {result.directory / 'report'}\n{result.report}", end="")
        binaries = [f"{name}={value}" for name, value in os.environ.items() if name == "CAROUSEL_BIN_DIR"]
        twice = ["--twice"] if self.options.twice else []
        print("To replay:", shlex.join([*binaries, "tests/seeded/run", *self.arguments, *twice, str(result.seed)]))

    def check_the_machine(self) -> None:
        result = self.isolated(0, ["-c", "from asyncio import TaskGroup"])
        shutil.rmtree(result.directory)
        if not result.has_passed:
            sys.exit(f"{result.report}Seeded runs need Python 3.11, and root or unprivileged user namespaces.")

    def check_without_the_bug(self, seed: int) -> None:
        """Otherwise a broken test would seem to find every planted bug."""
        self.arguments.remove(f"--plant={self.options.plant}")
        result = self.isolated(seed, [ONE_SEED, *self.arguments])
        if not result.has_passed:
            self.show_failure(result)
            sys.exit(f"Seed {seed} also fails without {self.options.plant}.")
        shutil.rmtree(result.directory)
        print(f"Seed {seed} has found {self.options.plant}, and passes without it.")

    def check_the_supervisor(self) -> None:
        result = self.isolated(0, ["-c", BLOCKING_PROGRAM])
        assert not result.has_passed and "thread 'stuck-thread'" in result.report, result.report
        shutil.rmtree(result.directory)
        print(f"As it should: {result.report}", end="")


def panics_in(directory: Path) -> Iterator[str]:
    """The first of each log. The test build survives the panic of a task or thread, where the release build aborts."""
    for log in sorted(directory.glob("*.log")):
        if panic := PANIC.search(log.read_text(errors="replace")):
            yield f"{log.name}: {panic[0]}\n"


def summary_of(result: Result) -> str:
    """The line with the hash of all choices."""
    return next((line for line in result.report.splitlines() if line.startswith("hash ")), "no hash")


def seed_range(text: str) -> range:
    first, _, last = text.partition("-")
    if not (seeds := range(int(first), int(last or first) + 1)) or seeds[-1] >= 2**64:
        raise ValueError(text)
    return seeds


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/seeded/run", description=__doc__)
    add = parser.add_argument
    add("seeds", type=seed_range, help="one seed, or FIRST-LAST")
    add("--only", metavar="NAMES", help="choose among these shapes, workloads and events, such as lone,bank,kill")
    add("--twice", action="store_true", help="run each seed twice, and compare the hashes")
    add("--plant", metavar="BUG", help="plant a bug of planted.rs, and succeed as soon as a seed finds it")
    add("--minutes", type=float, default=float("inf"), help="start no seed after this time")
    add("--jobs", type=int, default=len(os.sched_getaffinity(0)), help="seeds at once (default: %(default)s)")
    add("--keep", action="store_true", help="keep the logs of seeds that pass")
    add("--check-supervisor", action="store_true", help="first show that a blocked thread ends its run")
    add("--binaries", type=Path, required=True, help=argparse.SUPPRESS)
    add("--target", type=Path, required=True, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.jobs < 1 or not options.minutes > 0:
        parser.error("--jobs and --minutes must be positive")
    server = options.binaries / "carousel-server"
    program = server.read_bytes() if server.exists() else b""
    if b"scheduler_point" not in program:
        parser.error(f"{server} is not a test build: run cargo test --workspace --no-run")
    planted = Path("server/crates/logic/cluster/src/planted.rs")
    if options.plant and f"\n    {options.plant},\n" not in planted.read_text():
        parser.error(f"planted.rs has no bug named {options.plant}")
    return options


def main() -> None:
    # Ctrl-C does not wait for the running seeds. They die with this process.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    options = parse_options()
    search = Search(options)
    search.check_the_machine()
    if options.check_supervisor:
        search.check_the_supervisor()
    results = []
    for result in search.results():
        results.append(result)
        if not result.has_passed:
            search.show_failure(result)
            continue
        print(result.report if len(options.seeds) == 1 else "", end="")
        print(f"seed {result.seed}: {summary_of(result)}, {result.processor_s:.1f} processor seconds")
        if options.keep:
            print(f"Its logs are in {result.directory}")
        else:
            shutil.rmtree(result.directory)
    failed = [result for result in results if not result.has_passed]
    total_s = sum(result.processor_s for result in results)
    print(f"{len(results)} seeds in {total_s:.0f} processor seconds. Failed: {[it.seed for it in failed] or 'none'}")
    if not options.plant:
        sys.exit(1 if failed or not results else None)
    if not (finders := [result.seed for result in failed if summary_of(result) != "no hash"]):
        sys.exit(f"No seed has found {options.plant}.")
    search.check_without_the_bug(finders[0])


if __name__ == "__main__":
    main()
