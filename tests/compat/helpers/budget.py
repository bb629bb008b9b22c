"""A pytest plugin that starts the slowest files first, and records each test's processor time in the JUnit report."""

import os
from contextlib import suppress
from pathlib import Path

import pytest

import harness

#: If one of these began last, the other workers would idle until it ends.
SLOWEST_FILES = {
    f"test_{name}.py"
    for name in (
        "damaged_files",
        "full_memory",
        "generated",
        "request_path",
        "source_disasters",
        "standby",
        "tls",
        "unsharded",
    )
}


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    items.sort(key=lambda item: item.path.name not in SLOWEST_FILES)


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
