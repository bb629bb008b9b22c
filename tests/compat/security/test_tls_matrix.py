"""Of generated certificates and keys, Carousel admits the clients and serves with the files that Redis does."""

import socket
import ssl
from dataclasses import dataclass, field

import pytest

import harness
from issuing import CA, LEAF, Issuer, as_flags

KEYS = [
    "EC:P-256",
    "EC:P-384",
    "EC:P-521",
    "EC:P-224",
    "EC:secp256k1",
    "RSA:1024",
    "RSA:2048",
    "RSA:4608",
    "RSA-PSS:2048",
    "ED25519",
    "ED448",
]
DIGESTS = ["md5", "sha1", "sha224", "sha256", "sha384", "sha512", "sha3-256"]
DATES = [(-9, -2), (2, 9), (-1, 36500)]
EXTENSIONS = [
    "basicConstraints=CA:FALSE",
    "basicConstraints=critical,CA:TRUE",
    "basicConstraints=critical,CA:TRUE,pathlen:0",
    "keyUsage=digitalSignature",
    "keyUsage=critical,keyEncipherment",
    "keyUsage=keyAgreement",
    "keyUsage=keyCertSign",
    "extendedKeyUsage=serverAuth",
    "extendedKeyUsage=clientAuth",
    "extendedKeyUsage=critical,serverAuth,clientAuth",
    "extendedKeyUsage=codeSigning",
    "extendedKeyUsage=anyExtendedKeyUsage",
    "nsCertType=server",
    "certificatePolicies=critical,2.999.1",
    "2.999.2=critical,ASN1:NULL",
    "2.999.2=ASN1:NULL",
    "nameConstraints=critical,permitted;DNS:example.test",
    "nameConstraints=critical,excluded;DNS:example.test",
]
NAMED = (*LEAF, "subjectAltName=DNS:leaf.example.test")
#: Arguments of openssl that write the key in another form. Each password has bytes that are not UTF-8.
KEY_FORMS = [
    "pkey -traditional",
    "pkey -traditional -aes128",
    "pkey -traditional -des3",
    "pkcs8 -topk8 -v2 aes-256-cbc",
    "pkcs8 -topk8 -v2 des3",
    "pkcs8 -topk8 -v1 PBE-SHA1-3DES",
    "pkcs8 -topk8 -scrypt",
]
PASSWORD = b"caf\xe9 \xff'\""


@dataclass
class Case:
    """A chain from `root` over `middle`, if there is one, to `leaf`. Each has its options of `Issuer.issue`."""

    leaf: dict = field(default_factory=dict)
    middle: dict | None = None
    root: dict = field(default_factory=dict)
    #: The certificates in the CA file, and in the leaf's file.
    listed: str = "root"
    sent: str = "leaf"
    #: Options of `openssl x509` that rewrite the root.
    root_form: str = ""
    key_form: str = ""


def replacing(usual, extension):
    return (*(old for old in usual if old.split("=")[0] != extension.split("=")[0]), extension)


def cases():
    for position, usual in ("leaf", NAMED), ("middle", CA), ("root", CA):
        changes = [{"key": key} for key in KEYS] + [{"digest": digest} for digest in DIGESTS]
        changes += [{"days": days} for days in DATES] + [{"extensions": ()}]
        changes += [{"extensions": replacing(usual, extension)} for extension in EXTENSIONS]
        for change in changes:
            # ECDSA cannot sign with every digest.
            signer = {"key": "RSA:2048"} if "digest" in change else {}
            parts = {"root": signer, **({} if position == "leaf" else {"middle": {}})}
            parts[position] = {**parts.get(position, {}), **change}
            yield Case(**parts, sent="leaf" if position == "leaf" else "leaf middle")
    for listed in "root", "middle", "root middle", "leaf", "leaf middle", "stranger":
        for sent in "leaf", "leaf middle", "leaf middle root", "leaf root middle", "leaf stranger middle":
            yield Case(middle={}, listed=listed, sent=sent)
    for extension in EXTENSIONS[-2:]:
        for name in "leaf.example.test", "leaf.other.test":
            yield Case({"extensions": LEAF, "subject": name}, {"extensions": (*CA, extension)}, sent="leaf middle")
    yield from (Case(middle={"days": days}, listed="root middle") for days in DATES)
    yield from (Case(leaf={"by": None, "extensions": (extension,)}, listed="leaf") for extension in EXTENSIONS)
    yield from (Case(leaf={"by": None, "extensions": ()}, listed=listed) for listed in ("leaf", "root"))
    yield from (Case(root_form=form) for form in ("-trustout", "-addreject clientAuth", "-addtrust emailProtection"))
    yield from (Case(leaf={"key": key}, key_form=form) for key in ("EC:P-256", "RSA:2048") for form in KEY_FORMS)


def make(files, case):
    files.issue("root", **case.root)
    if case.middle is not None:
        files.issue("middle", "root", **{"extensions": CA, **case.middle})
    files.issue("leaf", **{"by": "root" if case.middle is None else "middle", "extensions": NAMED, **case.leaf})
    if case.root_form:
        files.openssl("x509", "-in", "root.crt", *case.root_form.split(), "-out", "root.crt")
    if case.key_form:
        files.openssl(*case.key_form.split(), "-in", "leaf.key", "-passout", "file:password", "-out", "other.key")
        (files.directory / "other.key").replace(files.directory / "leaf.key")
    files.join("listed", *case.listed.split())
    files.join("anchor", "leaf" if "by" in case.leaf else "root")
    files.join("leaf", *case.sent.split())


class Server:
    def __init__(self, process, files):
        self.process, self.files, self.port = process, files, harness.free_port()
        settings = [*files.settings("usual", "usual"), "tls-port", str(self.port)]
        process.argv += as_flags(settings)

    def configure(self, *settings):
        return harness.call(self.process.port, "CONFIG", "SET", *settings) == b"+OK\r\n"

    def answers(self, version, trusted, shown=None):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.minimum_version, context.maximum_version = False, version, version
        # The client itself must be willing to use weak keys and signatures.
        context.set_ciphers("DEFAULT:@SECLEVEL=0")
        context.load_verify_locations(self.files.path(f"{trusted}.crt"))
        if shown:
            context.load_cert_chain(self.files.path(f"{shown}.crt"), self.files.path(f"{shown}.key"), PASSWORD)
        try:
            with context.wrap_socket(socket.create_connection((harness.HOST, self.port), timeout=30)) as client:
                client.sendall(b"PING\r\n")
                return client.recv(7) == b"+PONG\r\n"
        except (ssl.SSLError, ConnectionError):
            return False

    def outcomes(self):
        """The roles and versions in which the leaf works."""
        works = set()
        for role, own, check, client in [
            ("client", "usual", "yes", {"trusted": "usual", "shown": "leaf"}),
            ("server", "leaf", "no", {"trusted": "anchor"}),
        ]:
            # Redis reloads only when a value changes.
            assert self.configure(*self.files.settings("usual", "usual"))
            settings = [*self.files.settings(own, "listed"), "tls-auth-clients", check, "tls-key-file-pass", PASSWORD]
            if self.configure(*settings):
                versions = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3
                works |= {f"{role} {version.name}" for version in versions if self.answers(version, **client)}
        return works


@pytest.fixture
def files(tmp_path):
    files = Issuer(tmp_path)
    files.issue("usual", extensions=CA[:1])
    files.issue("stranger")
    (tmp_path / "password").write_bytes(PASSWORD)
    return files


@pytest.mark.long
def test_certificates_work_exactly_where_they_work_with_redis(workspace, files):
    ours = Server(harness.carousel(workspace), files)
    theirs = Server(harness.reference(workspace, harness.REDIS_8), files)
    differences, admitted, all_cases = [], 0, list(cases())[:: harness.size(5, 1)]
    try:
        ours.process.start()
        theirs.process.start()
        for case in all_cases:
            make(files, case)
            expected, seen = theirs.outcomes(), ours.outcomes()
            admitted += "client TLSv1_3" in expected
            if seen != expected:
                differences.append(f"{case}: Redis {sorted(expected)}, Carousel {sorted(seen)}")
    finally:
        ours.process.kill()
        theirs.process.kill()
    print(f"{len(all_cases)} cases, of which Redis admits {admitted} clients")
    assert not differences, "\n".join(differences)
    assert len(all_cases) / 3 < admitted < len(all_cases) * 3 / 4, "the cases must cover both outcomes"
