"""A pytest plugin that gives each test its seed and runtime, shows its nodes' logs, and cleans up after each file."""

import random
import resource
import shutil

import pytest

import harness

OPEN_FILES_NEEDED, OPEN_FILES_WANTED = 4_096, 65_536
#: The temporary directories of the passed tests of the current file. Those of a whole run would take tens of GB.
FINISHED_DIRECTORIES = []


def pytest_configure():
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard < OPEN_FILES_NEEDED:
        raise pytest.UsageError(
            f"the limit on open files is {hard}, and these tests need {OPEN_FILES_NEEDED}: raise it with `ulimit -n`"
        )
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, OPEN_FILES_WANTED)), hard))


def pytest_report_header():
    return f"CAROUSEL_TEST_SEED={harness.SEED}"


def name_of(node):
    """Its id without the folder, so that a test keeps its seed and runtime when its file moves."""
    return node.nodeid.removeprefix(f"{node.path.parent.name}/")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    harness.test_name = name_of(item)
    harness.ENDED_LOGS.clear()
    random.seed(f"{harness.SEED} {harness.test_name}")


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef, request):
    """The runtime of shared nodes must not depend on which test asks for them first."""
    test_name = harness.test_name
    if fixturedef.scope != "function":
        harness.test_name = f"{name_of(request.node)} {fixturedef.argname} {request.param_index}"
    try:
        return (yield)
    finally:
        harness.test_name = test_name


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed:
        logs = harness.ENDED_LOGS | {process.name: process.log_tail() for process in harness.RUNNING}
        report.sections += [(f"end of the log of {name}", log) for name, log in logs.items()]
    elif report.when == "call" and "tmp_path" in item.funcargs:
        FINISHED_DIRECTORIES.append(item.funcargs["tmp_path"])
    return report


@pytest.fixture(scope="module", autouse=True)
def clean_up_after_file():
    yield
    for process in list(harness.RUNNING):
        process.kill()
    harness.PORT_BLOCKS.release()
    while FINISHED_DIRECTORIES:
        shutil.rmtree(FINISHED_DIRECTORIES.pop(), ignore_errors=True)
