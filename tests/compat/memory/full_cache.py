"""Three full nodes take 20 times their memory in writes, through checkpoints, a restart, a lost disk and growth.

`.ci/long memory` runs this. FULL_CACHE_MIB sets `maxmemory`.
"""

import itertools
import json
import os
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import harness
import healing
from full_memory import MIB, assert_equal_copies, limited, lose_disk, number, peaks, promised_bytes, send
from ports import ask

LIMIT_MIB = int(os.environ.get("FULL_CACHE_MIB", "64"))
#: Each size is written until it has filled half of the memory.
SIZES = [150, 600, 1100, 2200, 4500, 9000, 40_000, 6000, 1400, 350]
PHASES = 40


def requests(phase, size, writer):
    text, item = b"v" * size, b"v" * (size // 4)
    document = json.dumps({"id": 1, "items": [item.decode()] * 4})
    for n in range(LIMIT_MIB * MIB // 4 // size):
        key = f"{phase}:{writer}:{n}"
        if n % 3 == 0:
            yield ["SET", key, text]
        elif n % 3 == 1:
            yield ["HSET", key, "a", item, "b", item, "c", item, "d", item]
        else:
            yield ["JSON.SET", key, "$", document]


def survivors(phase, writer):
    """Keeps one key in eight of the last sizes in use, so that their slabs do not empty by themselves."""
    for old in range(max(0, phase - 3), phase):
        for n in range(0, LIMIT_MIB * MIB // 4 // SIZES[old % len(SIZES)], 8):
            yield ["TOUCH", f"{old}:{writer}:{n}"]


def test_resident_memory_keeps_the_promise():
    with limited(4, LIMIT_MIB, "allkeys-lru") as nodes, peaks(nodes) as highest, ThreadPoolExecutor(3) as threads:
        for node in nodes:
            del node.argv[node.argv.index("--shards") : node.argv.index("--shards") + 2]
        first, _, victim = healing.form(nodes[:3])
        promised = promised_bytes(LIMIT_MIB * MIB, int(ask(first.port, "CONFIG", "GET", "shards")[1]) or os.cpu_count())

        def restart():
            victim.kill()
            time.sleep(4)
            victim.start()
            harness.settled(nodes[:3], balanced=True)

        def replace():
            lose_disk(victim)
            victim.start()
            harness.admin(first, "reconcile", *(node.address for node in nodes[:3]))

        def grow():
            nodes[3].start()
            harness.admin(first, "reconcile", *(node.address for node in nodes))

        def write(phase, writer):
            size = SIZES[phase % len(SIZES)]
            errors = send(nodes[writer], survivors(phase, writer), 0)
            return errors + send(nodes[writer], requests(phase, size, writer), size)

        events = [lambda: [ask(node.port, "BGSAVE") for node in nodes[:3]], restart, replace, grow]
        event, errors, most, began = threads.submit(lambda: None), Counter(), 0, time.monotonic()
        for phase in range(3 * PHASES):
            if event.done():
                event.result()
                if not events and phase >= PHASES:
                    break
                if events and phase >= 32 - 7 * len(events):
                    event = threads.submit(events.pop(0))
            errors.update(itertools.chain(*threads.map(write, [phase] * 2, range(2))))
            peak = list(highest.values())
            highest.update(dict.fromkeys(nodes, 0))
            most = max(most, *peak)
            print(f"{time.monotonic() - began:4.0f} s, phase {phase}, MiB:", *(bytes_ // MIB for bytes_ in peak))
        assert event.done() and not events
        assert_equal_copies(nodes)
        most = max(most, *highest.values())
        print(f"highest: {most // MIB} MiB of {promised // MIB:.0f}; errors: {errors}")
        assert most <= promised
        assert not [error for error in errors if error.text.startswith("OOM")] and errors.total() < 5_000
        assert all(number(node, "used_memory_dataset") > LIMIT_MIB * MIB / 2 for node in nodes)
