"""Disks with slow writes for `durable`: ext4 on a loop device, over a file of delayed_disk.c."""

import ctypes
import os
import shutil
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from clusters import Disk, Failure, background, compiled, run, scratch

#: Only the blocks that have been written take memory.
DISK_BYTES = 8 * 2**30
CLONE_NEWNS = 0x20000
NEEDS = "delayed disks need root, FUSE, loop devices, mkfs.ext4 and libfuse3-dev; `--disks own` leaves them out"


def enter_private_mounts() -> None:
    """Moves this process to a mount namespace of its own, whose mounts end with it."""
    missing = [tool for tool in ("findmnt", "losetup", "mkfs.ext4", "mount", "pkg-config") if not shutil.which(tool)]
    missing += [device for device in ("/dev/fuse", "/dev/loop-control") if not os.access(device, os.W_OK)]
    if missing:
        raise Failure(f"cannot use {', '.join(missing)}: {NEEDS}")
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS) != 0:
        raise Failure(f"cannot make a mount namespace ({os.strerror(ctypes.get_errno())}): {NEEDS}")
    run("mount", "--make-rprivate", "/")


class DelayedDisks:
    """Each call of `mount` makes a new disk."""

    def __init__(self, stack: ExitStack, write_ms: float, writes_per_s: int) -> None:
        enter_private_mounts()
        try:
            flags = run("pkg-config", "--cflags", "--libs", "fuse3").split()
        except Failure:
            raise Failure(f"cannot find libfuse: {NEEDS}") from None
        self.program = compiled(stack, "delayed_disk", *flags)
        self.write_ms = write_ms
        self.writes_per_s = writes_per_s

    def image(self, stack: ExitStack) -> Path:
        """A file whose writes are slow."""
        file = scratch(stack) / "image"
        file.touch()
        command = [self.program, file, DISK_BYTES, self.write_ms * 1000, self.writes_per_s]
        output = stack.enter_context(background(*command)).stdout
        assert output is not None
        if (answer := output.readline().strip()) != "ready":
            raise Failure(f"cannot start a disk ({answer}): {NEEDS}")
        # The kernel may release the loop device, which holds this file, a little later.
        stack.callback(run, "umount", "--lazy", file)
        return file

    def mount(self, stack: ExitStack) -> Path:
        """An empty directory on a new disk, which is gone with the stack."""
        image = self.image(stack)
        # Lazy initialization would write to the disk during the measurement.
        run("mkfs.ext4", "-q", "-F", "-N", 16_384, "-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0", image)
        root = scratch(stack)
        # The kernel frees this kind of loop device when it is unmounted.
        run("mount", "-o", "loop", image, root)
        stack.callback(run, "umount", root)
        # Without direct I/O, the image's page cache would absorb the writes.
        run("losetup", "--direct-io=on", run("findmnt", "--noheadings", "--output", "SOURCE", root).strip())
        (root / "data").mkdir()
        return root / "data"


def synced_append_ms(disk: Disk) -> float:
    """The median time to append 100 bytes to a file and to sync it."""
    times_ms = []
    with ExitStack() as stack, (disk(stack) / "probe").open("wb", buffering=0) as file:
        for _ in range(51):
            started = time.perf_counter()
            file.write(bytes(100))
            os.fdatasync(file)
            times_ms.append((time.perf_counter() - started) * 1000)
    return median(times_ms)
