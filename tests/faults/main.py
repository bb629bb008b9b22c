"""Kills, pauses and partitions real nodes under load, and checks what the clients saw."""

import argparse
import asyncio
import shutil
import sys
import traceback
from collections.abc import Callable, Coroutine
from pathlib import Path

import bank
import coordination
import moves
import pressure
import proxy_faults
import scenarios
from cluster import Setup
from network import Network

USUAL = ["random-faults", "stale-read", "voters-down"]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/faults/run", description=__doc__)
    parser.add_argument("--faults", type=int, default=5, help="number of random faults (default 5)")
    parser.add_argument("--seed", type=int, default=1, help="chooses the faults and their order (default 1)")
    parser.add_argument(
        "--only",
        choices=[*USUAL, "moves", "coordination", "bank", "proxy", "pressure"],
        help="run one scenario (default: all but moves, coordination, bank, proxy and pressure)",
    )
    # Set by tests/faults/run.
    for name in ("--binaries", "--checker", "--work"):
        parser.add_argument(name, type=Path, required=True, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.faults < 1:
        parser.error("--faults must be at least 1")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    setup = Setup(arguments.binaries, arguments.checker, Network())
    runs: dict[str, Callable[[Path], Coroutine[None, None, None]]] = {
        "random-faults": lambda path: scenarios.random_faults(setup, path, arguments.seed, arguments.faults),
        "stale-read": lambda path: scenarios.stale_read(setup, path),
        "voters-down": lambda path: scenarios.voters_down(setup, path, arguments.seed),
        "moves": lambda path: moves.kills_during_moves(setup, path, arguments.seed, arguments.faults),
        "coordination": lambda path: coordination.coordination(setup, path, arguments.seed, arguments.faults),
        "bank": lambda path: bank.bank(setup, path, arguments.seed, arguments.faults),
        "proxy": lambda path: proxy_faults.proxy(setup, path, arguments.seed, arguments.faults),
        "pressure": lambda path: pressure.pressure(setup, path, arguments.seed, arguments.faults),
    }
    names = [arguments.only] if arguments.only else USUAL
    failed = 0
    for name in names:
        print(f"-- {name}")
        directory = arguments.work / name
        directory.mkdir()
        try:
            asyncio.run(runs[name](directory))
        except Exception:
            traceback.print_exc(file=sys.stdout)
            for log in sorted(directory.glob("*.log")):
                print(f"--- end of {log.name}:\n{log.read_text(errors='replace')[-4_000:]}")
            print(f"FAILED: tests/faults/run --only {name} --faults {arguments.faults} --seed {arguments.seed}")
            failed += 1
        else:
            shutil.rmtree(directory)
    print(f"faults: {len(names) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
