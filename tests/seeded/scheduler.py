"""The test's side of the preloaded scheduler. `scheduler/src/world.rs` describes the fields."""

import asyncio
import ctypes
import os
import signal
from collections.abc import Mapping, Sequence
from ctypes import c_bool, c_int32, c_int64, c_uint16, c_uint64
from pathlib import Path

HOSTS = 8
CUT = 2**64 - 1
US, MS, SECOND = 10**3, 10**6, 10**9
# `isolate` makes these.
BINARIES, DATA, OUTPUT, CHECKER = (Path("/run", name) for name in ("bin", "data", "output", "checker"))


class Host(ctypes.Structure):
    _fields_ = (
        ("point_ns", c_uint64),
        ("stalls_per_million", c_uint64),
        ("stall_ns_min", c_uint64),
        ("stall_ns_max", c_uint64),
        ("starved_threads", c_uint64),
        ("is_paused", c_bool),
        ("dies_after_stall", c_bool),
        ("signal", c_int32),
        ("booted_ns", c_uint64),
        ("clock_drift_per_million", c_int64),
        ("wall_clock_offset_ns", c_int64),
        ("delay_ns", c_uint64 * HOSTS),
        ("split_sends_per_million", c_uint64),
        ("reset_sends_per_million", c_uint64),
        ("sync_ns", c_uint64),
        ("is_disk_stalled", c_bool),
        ("is_disk_full", c_bool),
        ("fails_writes", c_bool),
        ("fails_syncs", c_bool),
        ("has_journal", c_bool),
        ("ends_silent_connections", c_bool),
        ("visits", c_uint16 * 2**14),
    )

    def forget_visits(self) -> None:
        ctypes.memset(self.visits, 0, ctypes.sizeof(self.visits))


class Controls(ctypes.Structure):
    _fields_ = (
        ("now_ns", c_uint64),
        ("hash", c_uint64),
        ("switches", c_uint64),
        ("stalls", c_uint64),
        ("disk_device", c_uint64),
        ("hosts", Host * HOSTS),
    )


LIBRARY = ctypes.CDLL(None)
LIBRARY.scheduler_controls.restype = ctypes.POINTER(Controls)
CONTROLS: Controls = LIBRARY.scheduler_controls().contents
CONTROLS.disk_device = DATA.stat().st_dev
CONTROLS.hosts[0].point_ns = 300
START_NS: int = CONTROLS.now_ns
# Only the children that `Process` starts are scheduled.
SCHEDULING = {name: os.environ.pop(name) for name in ("LD_PRELOAD", "CAROUSEL_SCHEDULER_SEED")}
SEED = int(SCHEDULING["CAROUSEL_SCHEDULER_SEED"])


def elapsed_s() -> float:
    return int(CONTROLS.now_ns - START_NS) / SECOND


def finish() -> None:
    """From now on, this process runs in real time, and no child runs."""
    LIBRARY.scheduler_finish()


class Process:
    """A scheduled child. Its output is appended to a file."""

    def __init__(self, host: int, argv: Sequence[object], output: Path, environment: Mapping[str, str]) -> None:
        words = [str(word) for word in argv]
        # The allocator's own thread waits in ways that are not simulated.
        environment = {**environment, **SCHEDULING, "_RJEM_MALLOC_CONF": "background_thread:false"}
        with output.open("ab") as file:
            actions = [(os.POSIX_SPAWN_DUP2, file.fileno(), fd) for fd in (1, 2)]
            self.pid = os.posix_spawn(words[0], words, environment, file_actions=actions)
        self.exit_code: int | None = None
        LIBRARY.scheduler_adopt(self.pid, host)

    def has_ended(self, options: int = os.WNOHANG) -> bool:
        if self.exit_code is None:
            pid, status = os.waitpid(self.pid, options)
            self.exit_code = os.waitstatus_to_exitcode(status) if pid else None
        return self.exit_code is not None

    async def ends_within(self, seconds: float) -> bool:
        deadline = elapsed_s() + seconds
        while not self.has_ended() and elapsed_s() < deadline:
            await asyncio.sleep(0.01)
        return self.has_ended()

    def kill(self) -> None:
        if not self.has_ended():
            os.kill(self.pid, signal.SIGKILL)
            self.has_ended(options=0)
            LIBRARY.scheduler_forget(self.pid)
