"""Makes certificates and keys with the openssl program. The stem `node` names node.crt and node.key."""

import shutil
import subprocess
import time

CA = ("basicConstraints=critical,CA:TRUE", "keyUsage=keyCertSign,cRLSign")
LEAF = ("basicConstraints=CA:FALSE",)
SIGNING = """[ca]
default_ca = this
[this]
database = index.txt
new_certs_dir = .
serial = serial.txt
rand_serial = yes
policy = any
[any]
commonName = supplied
[extensions]
"""


def as_flags(settings):
    """Turns names and values, which alternate, into a node's arguments."""
    return [word if index % 2 else f"--{word}" for index, word in enumerate(settings)]


class Issuer:
    def __init__(self, directory):
        self.directory = directory
        self.slow_keys = {}

    def path(self, name):
        return str(self.directory / name)

    def openssl(self, *words):
        done = subprocess.run(["openssl", *words], cwd=self.directory, capture_output=True, text=True, timeout=120)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def key(self, name, kind):
        """`kind` is `EC:CURVE`, `RSA:BITS`, `RSA-PSS:BITS`, or an algorithm without parameters."""
        algorithm, _, detail = kind.partition(":")
        option = "ec_paramgen_curve" if algorithm == "EC" else "rsa_keygen_bits"
        if (name, kind) in self.slow_keys:
            shutil.copy(self.slow_keys[name, kind], self.path(f"{name}.key"))
            return
        options = ["-pkeyopt", f"{option}:{detail}"] if detail else []
        self.openssl("genpkey", "-algorithm", algorithm, *options, "-out", f"{name}.key")
        if algorithm.startswith("RSA"):
            self.slow_keys[name, kind] = shutil.copy(self.path(f"{name}.key"), self.path(f"{name}.{kind}"))

    def issue(self, name, by=None, extensions=None, key="EC:P-256", digest="sha256", days=(-1, 9), subject=None):
        """Signs itself unless `by` is given. `extensions` default to a CA's or a leaf's. With none, it is version 1."""
        self.key(name, key)
        if extensions is None:
            extensions = LEAF if by else CA
        (self.directory / "index.txt").write_text("")
        (self.directory / "signing.cnf").write_text(SIGNING + "\n".join(extensions) + "\n")
        (self.directory / "empty.cnf").write_text("")
        request = ["req", "-new", "-key", f"{name}.key", "-subj", f"/CN={subject or name}"]
        self.openssl(*request, "-out", "request.csr")
        first, last = (time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + day * 86400)) for day in days)
        signer = ["-cert", f"{by}.crt", "-keyfile", f"{by}.key"] if by else ["-selfsign", "-keyfile", f"{name}.key"]
        self.openssl(
            *[
                "ca",
                "-batch",
                "-notext",
                "-config",
                "signing.cnf",
                "-md",
                digest,
                "-startdate",
                first,
                "-enddate",
                last,
            ],
            *(["-extensions", "extensions"] if extensions else []),
            *[*signer, "-in", "request.csr", "-out", f"{name}.crt"],
        )
        if not extensions and not self.is_version_1(name):
            # From OpenSSL 3.2 on, only `req` writes that version.
            signer = ["-CA", f"{by}.crt", "-CAkey", f"{by}.key"] if by else []
            self.openssl(*request, "-x509v1", "-config", "empty.cnf", *signer, "-out", f"{name}.crt")
            assert self.is_version_1(name)

    def is_version_1(self, name):
        return "Version: 1 " in self.openssl("x509", "-in", f"{name}.crt", "-noout", "-text")

    def join(self, target, *names):
        """Writes the certificates of `names` into the certificate file of `target`."""
        content = "".join((self.directory / f"{name}.crt").read_text() for name in names)
        (self.directory / f"{target}.crt").write_text(content)

    def settings(self, own, trusted):
        """The settings of a node that shows `own`."""
        files = {"tls-cert-file": f"{own}.crt", "tls-key-file": f"{own}.key", "tls-ca-cert-file": f"{trusted}.crt"}
        return [word for name, file in files.items() for word in (name, self.path(file))]
