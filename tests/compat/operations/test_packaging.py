"""The systemd unit, as systemd reads it, and the image's entry point."""

import os
import re
import subprocess
from pathlib import Path

import pytest

UNIT = Path(__file__).parents[3] / "packaging" / "carousel-server.service"
DEFAULTS = "--dir|/data|--bind|0.0.0.0 -::*"


def test_systemd_knows_every_directive_of_the_unit(tmp_path):
    """It ignores what it does not know, with a warning that nobody reads."""
    units = [*UNIT.parent.glob("*.service"), *UNIT.parent.glob("*.timer")]
    for unit in units:
        # The program is not installed here.
        (tmp_path / unit.name).write_text(re.sub(r"(?m)^(ExecStart=)\S+", r"\1/bin/true", unit.read_text()))
    done = subprocess.run(["systemd-analyze", "verify", *tmp_path.glob("carousel-*")], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ([], DEFAULTS),
        (["--save", ""], f"{DEFAULTS}|--save|"),
        (["carousel-server", "--port", "1"], f"{DEFAULTS}|--port|1"),
        (["redis-server", "a file"], f"a file|{DEFAULTS}"),
        (["plain.conf", "--port", "1"], f"plain.conf|{DEFAULTS}|--port|1"),
        (["own.conf"], "own.conf"),
        (["outer.conf"], "outer.conf"),
        (["windows.conf"], "windows.conf"),
        (["-"], f"{DEFAULTS}|--include|/dev/stdin"),
        (["--version"], "--version"),
        (["echo", "other"], "other"),
    ],
)
def test_the_entry_point_takes_arguments_as_that_of_redis_does(tmp_path, given, expected):
    (tmp_path / "plain.conf").write_text("# bind 127.0.0.1\nadmin-bind ::1\n")
    (tmp_path / "own.conf").write_text("  BIND 127.0.0.1\ndir /srv\n")
    (tmp_path / "outer.conf").write_text('include "own.conf"')
    (tmp_path / "windows.conf").write_text("bind 127.0.0.1\r\ndir /srv\r\n", encoding="utf-16")
    server = tmp_path / "carousel-server"
    server.write_text('#!/bin/sh\nIFS="|"\necho "$*"\n')
    server.chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    output = subprocess.check_output([UNIT.with_name("entrypoint"), *given], cwd=tmp_path, env=environment, text=True)
    assert output == f"{expected}\n"
