"""Commands that run for months report a stall, and read renewed certificates."""

import signal
from contextlib import ExitStack

import pytest

import harness
import moments
from harness import HOST, eventually
from importing import call, following, source
from test_tls import Certificates

pytestmark = pytest.mark.usefixtures("stop_servers")


@pytest.mark.long
def test_a_stall_is_reported_and_renewed_certificates_end_it(tmp_path):
    certificates = Certificates(tmp_path)
    tls_port = harness.free_port()
    node = harness.carousel(tmp_path, settings=["--tls-port", tls_port, *certificates.settings]).start()
    over_tls = harness.Process("the TLS port", tls_port, node.directory, [])
    standby = harness.carousel(tmp_path).start()
    redis = source(tmp_path).start()
    from_tls = ["--from-cacert", certificates.ca, "--from-cert", certificates.cert, "--from-key", certificates.key]
    with ExitStack() as stack:

        def run(at, *arguments):
            return stack.enter_context(moments.Program(tmp_path, at, *arguments))

        importer = run(over_tls, "import", "--from", redis.address, "--follow", "--retry-for", 600, *certificates.flags)
        importer.says("in sync")
        archive = run(over_tls, "archive", tmp_path / "archive", *certificates.flags).says("archiving")
        changes = run(over_tls, "changes", *certificates.flags).says("cursor")
        follower = run(standby, "standby", "--from", f"{HOST}:{tls_port}", *from_tls).says("follows")

        node.stop()
        call(redis, "SET", "key", "during the outage")
        for program in (importer, archive, changes, follower):
            program.says("still trying")

        # The same files get a new CA, so neither side accepts the other's old certificate.
        Certificates(tmp_path)
        node.start()
        changes.says("all slots are read again")
        archive.says("the source is read again")
        call(redis, "SET", "key", "after the renewal")
        changes.says("after the renewal")
        eventually("the standby follows", lambda: call(standby, "GET", "key") == b"after the renewal")


def test_a_frozen_source_is_reported_and_ends_the_advice_to_switch(tmp_path):
    redis = source(tmp_path).start()
    with following(harness.carousel(tmp_path).start(), redis) as running:
        running.expect("safe to switch")
        redis.suspend()
        try:
            running.expect("no progress in following")
            running.expect("do not switch now")
        finally:
            redis.child.send_signal(signal.SIGCONT)
        running.expect("safe to switch")
