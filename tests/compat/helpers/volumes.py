"""Real file systems for the directories of nodes. They need root and loop devices."""

import errno
import fcntl
import os
import struct
import subprocess
import uuid
from pathlib import Path

import pytest

import harness

MIB = 1 << 20
LOOP_DEVICE_MAJOR = 7
#: This request and its flag stop a file system at once. It writes neither cached data nor its journal.
FS_IOC_SHUTDOWN = 0x8004587D
NO_LOG_FLUSH = struct.pack("I", 2)


def skip_without_loop_devices():
    if os.geteuid() or not Path("/dev/loop-control").exists():
        pytest.skip("this test needs root and loop devices")


class Volume:
    """A node's directory as a file system of its own, in a private mount namespace."""

    def __init__(self, stack, node, kind, mib):
        self.directory, self.image = node.directory, node.directory.with_suffix(".image")
        argv = ["unshare", "--mount", "sh", "-c", "echo && exec cat"]
        holder = stack.enter_context(subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdout.readline()
        self.enter = ["nsenter", f"--target={holder.pid}", "--mount"]
        #: The file system's root, as a path that works outside the namespace.
        self.root = Path(f"/proc/{holder.pid}/root{node.directory}")
        self.filler = self.root / "filler"
        node.argv[:0] = self.enter
        self.run("truncate", "-s", f"{mib}M", self.image)
        stack.callback(self.image.unlink)
        self.run(f"/sbin/mkfs.{kind}", "-q", self.image)
        self.mount()

    def run(self, *argv):
        harness.run_tool([*self.enter, *argv])

    def mount(self):
        self.run("mount", "-o", "loop", self.image, self.directory)

    def set_quota(self, mib):
        for command in ("quota enable", "quota rescan -w", f"qgroup limit {mib}M"):
            self.run("btrfs", *command.split(), self.directory)

    def fill(self):
        """As another program would."""
        with open(self.filler, "ab", buffering=0) as file:
            for size in (MIB, 4096):
                with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
                    file.writelines(bytes(size) for _ in range(10_000))
                os.fsync(file.fileno())

    def lose_power(self):
        """Drops all that has not reached the device, and gives the node another boot id. The node must be dead."""
        unsynced = self.root / "unsynced"
        unsynced.write_text("only in memory")
        self.shut_down()
        self.run("umount", self.directory)
        self.mount()
        assert not unsynced.exists() or unsynced.read_text() != "only in memory", "unsynced data has survived"
        unsynced.unlink(missing_ok=True)
        self.change_boot_id()

    def shut_down(self):
        root = os.open(self.root, os.O_RDONLY | os.O_DIRECTORY)
        try:
            # If the volume were not mounted, the request would stop the file system that holds its image.
            device = os.fstat(root).st_dev
            assert os.major(device) == LOOP_DEVICE_MAJOR and device != self.image.stat().st_dev
            fcntl.ioctl(root, FS_IOC_SHUTDOWN, NO_LOG_FLUSH)
        finally:
            os.close(root)

    def change_boot_id(self):
        boot_id = self.directory.with_suffix(".boot")
        boot_id.write_text(f"{uuid.uuid4()}\n")
        self.run("mount", "--bind", boot_id, "/proc/sys/kernel/random/boot_id")
