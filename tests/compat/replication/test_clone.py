"""A copy of a member's data directory does not take the place of the running member."""

import shutil
import signal

import pytest

import harness
import healing

pytestmark = pytest.mark.usefixtures("remove_nodes")


def test_a_copy_starts_only_once_the_member_has_stopped(tmp_path):
    cluster = harness.Cluster(tmp_path, proxy=True).create(3)
    first, second, member = cluster.nodes
    data = healing.write(first, healing.dataset("before"))
    clone = cluster.new_node()
    member.suspend()
    shutil.copytree(member.directory, clone.directory, dirs_exist_ok=True)
    member.child.send_signal(signal.SIGCONT)

    code, said = clone.refuses_to_start()
    assert code == healing.REFUSED_TO_START and f"is running at {member.address}" in said
    assert {node["address"] for node in cluster.status()["nodes"]} == {first.address, second.address, member.address}

    member.stop()
    healing.assert_healed([first, second, clone.start()], data)
