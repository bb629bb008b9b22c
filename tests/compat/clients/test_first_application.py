"""Runs the programs and commands of docs/start/first-application.md against the playground, also through a failover."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import harness
from test_platform import require
from test_tours import ROOT, Reader, assert_shows, steps_of

PAGE = (ROOT / "docs/start/first-application.md").read_text()
STANDALONE, FAILOVER, SHARDED = re.split(r"## (?:Kill a node|Use a sharded cluster)\n", PAGE)
SOURCES = {
    "python": ROOT / "docs/examples/redis-py/invoices.py",
    "js": ROOT / "docs/examples/ioredis/invoices.mjs",
    "rust": ROOT / "client/examples/invoices.rs",
}
CARGO_RUN = "cargo run -p carousel-client --example invoices --"
#: `cargo test --workspace` builds the example. A release build has none, and uses that one too.
RUST_PROGRAM = shutil.which("invoices", path=f"{harness.BIN_DIR}/examples:{harness.BIN_DIR.parent}/debug/examples")
FAULTS = [pytest.param(signal.SIGKILL, id="killed"), pytest.param(signal.SIGSTOP, id="hung", marks=pytest.mark.long)]


class Developer(Reader):
    """Runs the page's programs, and keeps one process of each connected."""

    def __init__(self, directory):
        super().__init__(directory)
        shutil.copy(SOURCES["python"], directory)
        shutil.copy(SOURCES["js"], directory)
        (directory / "node_modules").symlink_to(Path(__file__).parents[1] / "javascript/node_modules")
        self.programs = {}

    def follow(self, step):
        if " playground" in step.command:
            self.start_playground(step.command, [self.localise(line) for line in step.shown])
        elif " | " not in step.command:
            super().follow(step)
        elif RUST_PROGRAM or CARGO_RUN not in step.command:
            self.run_program(step)

    def run_program(self, step):
        source, command = self.localise(step.command).split(" | ")
        command = command.replace("python", shlex.quote(sys.executable))
        command = command.replace(CARGO_RUN, shlex.quote(str(RUST_PROGRAM)))
        # A reader may run only this program, so it must not depend on the writes of the one before.
        self.succeeds(f"cluster-admin --node 127.0.0.1:{self.port} cli del {{shop}}:last {{shop}}:invoices", [])
        child, output = self.start_program(command)
        child.communicate(subprocess.check_output(shlex.split(source)), timeout=60)
        assert (child.returncode, output.read_text().splitlines()) == (0, step.shown), command
        self.programs[command] = self.start_program(command)

    def start_program(self, command):
        output = self.directory / f"program-{len(self.children)}"
        with output.open("w") as file:
            child = subprocess.Popen(
                shlex.split(command),
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=file,
                cwd=self.directory,
                preexec_fn=harness.die_with_parent,
            )
        self.children.append(child)
        return child, output

    def ask_all(self, answer):
        """Types the order that `answer` names into all programs at once."""
        assert self.programs
        for child, _ in self.programs.values():
            child.stdin.write(f"{answer.split()[0]}\n".encode())

        def have_answered():
            for command, (child, output) in self.programs.items():
                if child.poll() is not None:
                    pytest.fail(f"{command} ended with {child.returncode}")
                assert output.read_text().splitlines()[-1:] == [answer], command
            return True

        harness.eventually(answer, have_answered)

    def survive(self, fault, address):
        before, after = "order-b has invoice 2", re.findall(r"order-\w has invoice \d", FAILOVER)
        assert after
        self.ask_all(before)
        pid = int(re.search(rf"{address}  pid (\d+)", self.printed("playground"))[1])
        os.kill(pid, fault)
        try:
            for answer in after:
                self.ask_all(answer)
        finally:
            if fault == signal.SIGSTOP:
                os.kill(pid, signal.SIGKILL)


@pytest.fixture
def developer():
    with harness.Workspace() as path:
        developer = Developer(path)
        yield developer
        # The first child is the playground, which stops its nodes.
        for child in reversed(developer.children):
            child.send_signal(signal.SIGINT if child is developer.children[0] else signal.SIGKILL)
            child.wait(timeout=60)


@pytest.mark.parametrize("language", SOURCES)
def test_the_page_shows_the_whole_program(language):
    assert re.findall(rf"```{language}\n(.*?)```", PAGE, re.DOTALL) == [SOURCES[language].read_text()]


def test_the_rust_program_takes_part():
    require(RUST_PROGRAM is not None, "the Rust example: run cargo build -p carousel-client --example invoices")


@pytest.mark.parametrize("fault", FAULTS)
def test_a_standalone_cluster(developer, fault):
    for step in steps_of(STANDALONE):
        developer.follow(step)
    [databases] = steps_of(FAILOVER.replace("\n   ", "\n"))
    _, output = developer.run(developer.localise(databases.command))
    primary = re.search(r"│ 0 +unsharded +(\S+)", output)[1]
    assert_shows(output, [line.replace("127.0.0.1:7001", primary) for line in databases.shown])
    developer.survive(fault, primary)


@pytest.mark.parametrize("fault", FAULTS)
def test_a_sharded_cluster(developer, fault):
    through_sentinels = [step for step in steps_of(STANDALONE) if " sentinel " in step.command]
    for step in steps_of(SHARDED) + through_sentinels:
        developer.follow(step)
    with harness.Raw(developer.port) as raw:
        reply = raw.call("GET", "{shop}:last").decode()
    primary = reply.split()[-1] if reply.startswith("-MOVED") else f"127.0.0.1:{developer.port}"
    developer.survive(fault, primary)
