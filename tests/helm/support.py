"""Runs programs, waits for conditions, and reports steps."""

import contextlib
import subprocess
import time
from pathlib import Path

PACKAGING = Path(__file__).resolve().parents[2] / "packaging"
PATIENCE = 300


def run(*argv, check=True, **options):
    result = subprocess.run(argv, capture_output=True, text=True, timeout=2 * PATIENCE, **options)
    assert not check or result.returncode == 0, f"{argv} failed:\n{result.stdout}{result.stderr}"
    return result


def succeeds(*argv):
    return run(*argv, check=False).returncode == 0


def assert_refused(result, reason):
    assert result.returncode != 0 and reason in result.stderr, (reason, result.stdout[-500:], result.stderr)


def start(directory, *argv):
    """Starts a service, which ends with the test's process namespace."""
    with (directory / f"{argv[0]}.log").open("w") as log:
        subprocess.Popen(argv, stdout=log, stderr=log)


def eventually(what, condition):
    """Returns the first true result."""
    deadline = time.monotonic() + PATIENCE
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.5)
    return result


@contextlib.contextmanager
def step(name):
    started = time.monotonic()
    yield
    print(f"ok: {name} ({time.monotonic() - started:.0f} s)")


def certificate(directory, name, *options):
    """Writes NAME.crt and NAME.key. The certificate is self-signed unless the options name a CA."""
    crt, key = directory / f"{name}.crt", directory / f"{name}.key"
    new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key]
    run("openssl", "req", "-x509", "-days", "2", "-subj", f"/CN={name}", "-out", crt, *new_key, *options)
    return crt, key
