"""Disks whose syncs hang for a while."""

from contextlib import contextmanager
from pathlib import Path

import harness


def make_stallable(directory, nodes):
    """Prepares nodes for `stalled`, before their start."""
    library = directory / "stalled_disk.so"
    harness.run_tool(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("stalled_disk.c")])
    for node in nodes:
        node.stall_flag = directory / f"stalled-{node.port}"
        node.argv[:0] = ["env", f"LD_PRELOAD={library}", f"STALLED_DISK={node.stall_flag}"]
    return nodes


@contextmanager
def stalled(node, prefix=""):
    """Stalls the syncs of the files whose paths in the data directory begin with `prefix`."""
    node.stall_flag.symlink_to(node.directory / prefix)
    yield
    node.stall_flag.unlink()
