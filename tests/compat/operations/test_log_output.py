"""A reader of the node's standard output stalls, as a container runtime or a journal can."""

import os
import subprocess

import pytest

import harness
from harness import eventually
from ports import ask

#: Logs more lines, and more bytes, than the pipe and the node's queue hold together.
FLOOD = "for line = 1, 20000 do redis.log(redis.LOG_WARNING, string.rep('x', 400)) end return 1"


@pytest.fixture
def unread(tmp_path, remove_nodes):
    """A node that has filled the pipe to which it logs."""
    node = harness.carousel(tmp_path)
    with subprocess.Popen(
        node.argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, preexec_fn=harness.die_with_parent
    ) as node.child:
        try:
            eventually(f"{node.name} answers", node.answers)
            assert ask(node.port, "EVAL", FLOOD, 0) == 1
            yield node
        finally:
            node.child.kill()


def test_a_node_serves_and_stops_while_nobody_reads_its_log(unread):
    assert ask(unread.port, "SET", "key", "value") == "OK"
    assert ask(unread.port, "SAVE") == "OK"
    assert ask(unread.port, "GET", "key") == "value"
    unread.child.terminate()
    assert unread.child.wait(timeout=60) == 0


def test_a_reader_that_resumes_is_told_of_the_dropped_lines(unread):
    os.set_blocking(unread.child.stdout.fileno(), False)
    output = bytearray()

    def is_told():
        output.extend(unread.child.stdout.read() or b"")
        return b"log lines were dropped" in output

    eventually("the node reports the dropped lines", is_told)
