"""The isolation that the other tests rely on."""

import os
import socket
import socketserver
import subprocess
import sys
from pathlib import Path

import pytest

import harness
from mock_server import serving
from port_blocks import BLOCK_PORTS, PortBlocks

FAILING_TEST = """
import harness

def test_fails():
    with harness.Workspace() as path:
        harness.carousel(path).start().stop()
    assert False
"""


def run_failing_test(directory, *wrapper):
    (directory / "test_failing.py").write_text(FAILING_TEST)
    argv = [*wrapper, sys.executable, "-B", "-m", "pytest", "--disable-plugin-autoload", "-p", "isolation"]
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parent)}
    return subprocess.run(argv, cwd=directory, env=environment, capture_output=True, text=True, timeout=120)


def test_a_failed_test_shows_the_log_of_a_node_that_is_gone(tmp_path):
    shown = run_failing_test(tmp_path).stdout
    assert "end of the log of carousel-server" in shown and " is ready at " in shown


def test_a_low_limit_on_open_files_is_named(tmp_path):
    assert "the limit on open files is 200" in run_failing_test(tmp_path, "prlimit", "--nofile=200").stderr


def test_a_block_is_not_given_out_while_it_has_an_owner_or_a_listener():
    # A range of one block, within two that this file owns.
    first = harness.PORT_BLOCKS.reserve([0, BLOCK_PORTS]) + 1
    one, other = (PortBlocks(range(first, first + BLOCK_PORTS)) for _ in range(2))
    assert one.take(2) + one.take(1) == [first, first + 1, first + 2]
    with pytest.raises(OSError, match="in use"):
        other.take(1)
    one.release()
    peer_port = first + 3 + harness.PEER_PORT_OFFSET
    with socket.create_server((harness.HOST, peer_port)), pytest.raises(OSError, match="in use"):
        other.take(1)
    assert other.take(1) == [first]
    other.release()


def test_a_mock_server_takes_a_port_whose_last_connection_is_in_time_wait():
    port = harness.free_port()
    for _ in range(2):
        # This handler closes first, so its end of the connection stays in TIME_WAIT.
        with serving(socketserver.BaseRequestHandler, port), socket.create_connection((harness.HOST, port)) as client:
            assert client.recv(1) == b""
