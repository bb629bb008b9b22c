"""admin-tls, with OpenSSL as the client."""

import http.client
import re
import ssl
import time

import pytest

import harness
from harness import HOST

DAY = 86_400


def write_certificate(directory, days):
    """A self-signed certificate. Returns a client context that trusts only this one."""
    argv = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    argv += ["-subj", "/CN=node", "-addext", f"subjectAltName=IP:{HOST}", "-days", days]
    harness.run_tool([*argv, "-keyout", directory / "key.pem", "-out", directory / "cert.pem"])
    return ssl.create_default_context(cafile=directory / "cert.pem")


def get(connection, path):
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def days_left(node, context):
    _, text = get(http.client.HTTPSConnection(node.admin_address, context=context, timeout=20), "/metrics")
    expiry = re.search(r"^carousel_tls_certificate_expiry_timestamp_seconds (\d+)$", text, re.MULTILINE)
    return round((int(expiry[1]) - time.time()) / DAY)


@pytest.mark.parametrize("has_tls_port", [False, True], ids=["alone", "beside tls-port"])
def test_https_needs_no_client_certificate_and_follows_a_reload(tmp_path, has_tls_port):
    first, certificate = write_certificate(tmp_path, days=10), tmp_path / "cert.pem"
    node = harness.carousel(tmp_path, admin=True)
    node.argv += ["--admin-tls", "yes", "--tls-cert-file", str(certificate)]
    node.argv += ["--tls-key-file", str(tmp_path / "key.pem")]
    if has_tls_port:
        node.argv += ["--tls-port", str(harness.free_port()), "--tls-ca-cert-file", str(certificate)]
    with node.start():
        assert days_left(node, first) == 10
        plain = http.client.HTTPConnection(node.admin_address, timeout=20)
        assert get(plain, "/healthz") == (400, "This port requires HTTPS. Use https://.\n")

        second = write_certificate(tmp_path, days=20)
        with harness.Raw(node.port) as raw:
            assert raw.call("CONFIG", "SET", "tls-cert-file", certificate) == b"+OK\r\n"
            assert raw.call("CONFIG", "SET", "tls-cert-file", tmp_path / "missing.pem").startswith(b"-ERR")
        with pytest.raises(ssl.SSLCertVerificationError):
            days_left(node, first)
        assert days_left(node, second) == 20


def test_https_without_a_certificate_stops_the_start(tmp_path):
    node = harness.carousel(tmp_path, admin=True)
    node.argv += ["--admin-tls", "yes"]
    status, log = node.refuses_to_start()
    assert status != 0 and "tls-cert-file" in log, log
