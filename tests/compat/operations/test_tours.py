"""Runs the commands of the README and of the manual's tour, and checks the output that they show."""

import os
import re
import shlex
import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

import harness

ROOT = Path(__file__).parents[3]
#: The pages' loads, scaled down for an unoptimised build on a busy machine.
SMALLER = {"--keys 1000000": "--keys 2000", "--rate 5000": "--rate 200", "--duration 2m": "--duration 3s"}
#: A playground's ports above its first: client, proxy, console, Sentinel and peer ports of four nodes.
OFFSETS = [0, 200, 400, 600]
#: What differs between two runs: paths, ids, and numbers with their units. An address does not.
VARIES = re.compile(r"(127\.0\.0\.1:\d+|\d nodes)|/\S+\.log|\b[0-9a-f]{8,}\b|\d[\d,.]*( (m?s|[KMG]?i?B)\b)?")


@dataclass
class Step:
    command: str
    shown: list[str]


def steps_of(page):
    """Each command of a page's `console` blocks, with the lines after it."""
    steps = []
    for block in re.findall(r"```console\n(.*?)```", page, re.DOTALL):
        for line in block.splitlines():
            if line.startswith("$ "):
                steps.append(Step(line.removeprefix("$ "), []))
            else:
                steps[-1].shown.append(line)
    return steps


def shape(line):
    return " ".join(VARIES.sub(lambda found: found[1] or "#", line).split())


def assert_shows(output, shown):
    """The shown lines come in this order. `...` stands for the rest of a line, or for any lines."""
    pattern = "".join(
        r"(.*\n)*" if line == "..." else re.escape(shape(line)).replace(r"\.\.\.", ".*") + "\n" for line in shown
    )
    actual = "".join(shape(line) + "\n" for line in output.splitlines())
    assert re.search(pattern, actual), "\n".join(["the page shows:", *shown, "the command prints:", output])


class Reader:
    """Types a page's commands, with other ports and process ids."""

    def __init__(self, directory):
        self.directory = directory
        self.port = harness.PORT_BLOCKS.reserve(OFFSETS)
        # `playground add` finds only this playground, whose data is in the test's directory.
        self.environment = {**os.environ, "XDG_RUNTIME_DIR": str(directory), "TMPDIR": str(directory)}
        self.children = []
        self.pids = {}
        self.load = None

    def localise(self, text):
        for large, small in SMALLER.items():
            text = text.replace(large, small)
        return re.sub(r"(?<=127\.0\.0\.1:)7\d{3}", lambda found: str(int(found[0]) - 7000 + self.port), text)

    def spawn(self, command, log):
        program, *arguments = shlex.split(command)
        with open(self.directory / log, "w") as output:
            child = subprocess.Popen(
                [harness.BIN_DIR / Path(program).name, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=self.environment,
                preexec_fn=harness.die_with_parent,
            )
        self.children.append(child)
        return child

    def printed(self, log):
        return (self.directory / log).read_text()

    def run(self, command):
        code = self.spawn(command, "command").wait(timeout=120)
        return code, self.printed("command")

    def start_playground(self, command, shown):
        self.spawn(f"{command} --port {self.port}", "playground")
        harness.eventually("the playground is ready", lambda: "Ctrl-C stops" in self.printed("playground"), 120)
        output = self.printed("playground")
        assert_shows(output, shown)
        self.pids = dict(zip(*(re.findall(r"pid (\d+)", text) for text in ("\n".join(shown), output)), strict=False))
        # With the default lease, a stall of the machine causes a failover.
        self.follow(Step("cluster-admin --node 127.0.0.1:7000 config set failover-timeout 3000", []))

    def await_load(self):
        assert self.load.wait(timeout=120) == 0, self.printed("load")

    def restart_node(self):
        hint = re.compile("start it again with: (.*)")
        found = harness.eventually("the playground names the command", lambda: hint.search(self.printed("playground")))
        self.spawn(found[1], "restarted")

    def follow(self, step):
        command, shown = self.localise(step.command), [self.localise(line) for line in step.shown]
        if command.endswith(" playground --standalone"):
            self.start_playground(command, shown)
        elif "--duration" in command:
            self.load = self.spawn(command, "load")
        elif command.startswith("kill -9 "):
            os.kill(int(self.pids[command.split()[-1]]), signal.SIGKILL)
        elif " cli " in command:
            # Without a terminal, `cli` prints bare values.
            assert self.run(command.replace(" cli ", " cli --no-raw "))[1].splitlines() == shown
        elif command.endswith(" status"):
            # The page lets a failover pass first. The exit code is not 0 while a node is down.
            harness.eventually(command, lambda: assert_shows(self.run(command)[1], shown) is None)
        elif " check " in command:
            self.restart_node()
            harness.eventually(command, lambda: self.succeeds(command, shown))
        else:
            self.succeeds(command, shown)

    def succeeds(self, command, shown):
        code, output = self.run(command)
        assert code == 0, f"{command} ended with {code}:\n{output}"
        assert_shows(output, shown)
        return True


@pytest.fixture
def reader():
    with harness.Workspace() as path:
        reader = Reader(path)
        yield reader
        # The playground is the first child. It ends last, because it removes the data of a restarted node too.
        for child in reversed(reader.children):
            child.send_signal(signal.SIGINT if child is reader.children[0] else signal.SIGKILL)
            child.wait(timeout=60)


def test_the_readme(reader):
    page = (ROOT / "README.md").read_text()
    start = re.search(r"^    cargo build --release && (.*)", page, re.MULTILINE)[1]
    steps = steps_of(page)
    assert steps
    for step in [Step(start, []), *steps]:
        reader.follow(step)
    reader.await_load()
    assert reader.localise(re.search(r"<(http://.*?)>", page)[1]) in reader.printed("playground")


def test_the_tour(reader):
    steps = steps_of((ROOT / "docs/start/tour.md").read_text())
    assert steps
    for step in steps:
        reader.follow(step)
    reader.await_load()


def test_output_that_differs_from_the_page_is_noticed():
    assert_shows("a\nmoved 7 keys in 20 ms\nb\n", ["a", "moved 1,000 keys in 1.5 s", "..."])
    for output in ["3 nodes\nend\n", "end\n4 nodes\n", "4 nodes are down\nend\n"]:
        with pytest.raises(AssertionError):
            assert_shows(output, ["4 nodes", "...", "end"])
