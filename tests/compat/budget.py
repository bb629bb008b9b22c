"""A pytest plugin that records each test's processor time, with that of its nodes, as the JUnit property `cpu`."""

import os
from contextlib import suppress
from pathlib import Path

import pytest

import harness


def processor_seconds():
    """Of this process, of its children that have ended, and of the running servers."""
    seconds = sum(os.times()[:4])
    for process in harness.RUNNING:
        # One that has been waited for is among the children.
        with suppress(FileNotFoundError):
            fields = Path(f"/proc/{process.child.pid}/stat").read_text().rsplit(")", 1)[1].split()
            seconds += sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
    return seconds


@pytest.fixture(autouse=True)
def record_processor_time(request):
    before = processor_seconds()
    yield
    request.node.user_properties.append(("cpu", round(processor_seconds() - before, 1)))
