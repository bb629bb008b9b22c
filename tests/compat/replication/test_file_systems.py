"""Nodes on real file systems that fill up or are mounted again. These tests need root and loop devices."""

from contextlib import ExitStack

import pytest

import healing
import monitoring
from harness import eventually
from healing import assert_healed, dataset, form, prepare, write
from ports import Client, ask
from volumes import MIB, Volume, skip_without_loop_devices

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("remove_nodes")]

KINDS = ["ext4", "xfs", "btrfs"]
VALUE = "v" * (MIB // 16)


@pytest.fixture
def volume():
    skip_without_loop_devices()
    monitoring.install("mkfs.btrfs", "mkfs.xfs")
    with ExitStack() as stack:
        yield lambda node, kind, mib=320: Volume(stack, node, kind, mib)


def write_until_refused(node):
    """Returns the acknowledged keys."""
    with Client(node.port) as client:
        for count in range(10_000):
            if (reply := client.call("SET", count, VALUE)) != "OK":
                assert reply.text.startswith("MISCONF"), reply
                return list(range(count))
    pytest.fail("the disk never fills")


@pytest.mark.parametrize("kind", KINDS)
def test_a_crash_is_a_power_loss_only_if_the_volume_was_mounted_again(tmp_path, volume, kind):
    node = healing.lone(tmp_path, "--appendfsync", "everysec")
    disk = volume(node, kind)
    session = ask(node.start().port, "CO.OPEN", "lock", 600_000)
    node.kill()
    assert "NOSESSION" not in str(ask(node.start().port, "CO.PING", "lock", session))
    node.kill()
    disk.run("umount", node.directory)
    disk.mount()
    assert "NOSESSION" in str(ask(node.start().port, "CO.PING", "lock", session))


@pytest.mark.parametrize(
    ("kind", "cause"), [*((kind, cause) for kind in KINDS for cause in ("data", "another program")), ("btrfs", "quota")]
)
def test_deleting_keys_ends_the_outage_of_a_lone_node(tmp_path, volume, kind, cause):
    node = healing.lone(tmp_path)
    disk = volume(node, kind, 2_000 if cause == "quota" else 320)
    if cause == "quota":
        disk.set_quota(300)
    data = write(node.start(), dataset("kept"))
    if cause == "another program":
        assert ask(node.port, "WAITAOF", 1, 0, 0) == [1, 0]
        disk.fill()
    keys = write_until_refused(node)
    healing.assert_served(node, data)
    # A node that fills its disk by itself has left room for a checkpoint.
    doomed = keys if cause == "another program" else keys[len(keys) // 5 :]
    eventually("the keys are deleted", lambda: ask(node.port, "DEL", "none", *doomed) == 0)
    if cause == "another program":
        disk.filler.unlink()
    data |= write(node, dataset("afterwards"))
    node.kill()
    healing.assert_served(node.start(), data)


@pytest.mark.parametrize("kind", KINDS)
def test_a_member_outlives_a_disk_that_another_program_fills(tmp_path, volume, kind):
    *others, full = nodes = prepare(tmp_path)
    disk = volume(full, kind)
    data = write(form(nodes)[0], dataset("before"))
    disk.fill()
    data |= write(others[0], dataset("bulk", count=1_600, value_bytes=len(VALUE)))
    healing.await_problem(others[0], full, "disk-full")
    healing.await_primaries(others[0], others)
    healing.assert_served(full, data)
    eventually("the keys are deleted", lambda: ask(others[0].proxy_port, "FLUSHALL") == "OK")
    disk.filler.unlink()
    assert_healed(nodes, write(full, dataset("afterwards")))
