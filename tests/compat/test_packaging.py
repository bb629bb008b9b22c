"""The systemd unit, as systemd reads it."""

import re
import subprocess
from pathlib import Path

UNIT = Path(__file__).parents[2] / "packaging" / "carousel-server.service"


def test_systemd_knows_every_directive_of_the_unit(tmp_path):
    """It ignores what it does not know, with a warning that nobody reads."""
    units = [UNIT, UNIT.with_name("carousel-archive.service")]
    for unit in units:
        # The program is not installed here.
        (tmp_path / unit.name).write_text(re.sub(r"(?m)^(ExecStart=)\S+", r"\1/bin/true", unit.read_text()))
    done = subprocess.run(["systemd-analyze", "verify", *tmp_path.glob("*.service")], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
