"""The Python library's part of benches/libraries/measure."""

import statistics
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack

from redis import Redis

from carousel_coordination import Coordinator


def median_us(cycles: int, cycle: Callable[[int], None]) -> float:
    times_us = []
    for number in range(cycles):
        began = time.perf_counter()
        cycle(number)
        times_us.append((time.perf_counter() - began) * 1e6)
    return statistics.median(times_us)


def main() -> None:
    port, held_locks, value_bytes, cycles = map(int, sys.argv[1:])
    with Coordinator(Redis("127.0.0.1", port)) as coordinator, ExitStack() as held:
        for number in range(held_locks):
            held.enter_context(coordinator.lock(f"held:{number}"))
        values = iter(coordinator.watch_value("python:value"))
        next(values)

        def lock(_: int) -> None:
            with coordinator.lock("python:lock"):
                pass

        def watch(number: int) -> None:
            coordinator.put("python:value", str(number).zfill(value_bytes))
            next(values)

        print(median_us(cycles, lock), median_us(cycles, watch))


if __name__ == "__main__":
    main()
