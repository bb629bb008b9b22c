"""The packages in client/python and client/node: their archives, the settings that they inherit, and old servers."""

import asyncio
import itertools
import json
import re
import shutil
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
import redis
import redis.asyncio

import harness
from carousel_coordination import Coordinator, NotCarousel, Unavailable
from carousel_coordination.asyncio import Coordinator as AsyncCoordinator
from client_relay import ClientRelay
from holders import COMPAT, VERSIONS, holding
from issuing import LEAF, Issuer, as_flags

ROOT = COMPAT.parents[1]
TIMING = {"ttlMs": 600_000, "marginMs": 0}


def run_in(directory, *argv):
    return harness.run_tool(["env", "--chdir", directory, *argv])


def assert_lock_runs(language, pages, node, directory, *interpreter):
    """All the pages begin with the same program in that language."""
    (program,) = {re.search(rf"```{language}\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)[1] for page in pages}
    assert "7000" in program
    run_in(directory, *interpreter, program.replace("7000", str(node.port)))
    assert harness.call(node.port, "GETDEL", "report:state") == b"$4\r\ndone\r\n"


def test_the_wheel_installs_and_runs_the_lock_of_the_readme(lone, tmp_path):
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check"]
    run_in(tmp_path, *pip, "wheel", "--no-index", "--no-deps", "--no-build-isolation", ROOT / "client/python")
    run_in(tmp_path, *pip, "install", "--no-index", "--no-deps", "--target", ".", *tmp_path.glob("*.whl"))
    assert (tmp_path / "carousel_coordination/py.typed").exists()
    (tmp_path / "redis").symlink_to(Path(redis.__file__).parent)
    pages = ["README.md", "client/python/README.md", "docs/develop/coordination.md"]
    # -S hides the environment of the tests, which is linked to the sources.
    assert_lock_runs("python", pages, lone, tmp_path, sys.executable, "-S", "-c")


def test_the_tarball_installs_and_runs_the_lock_of_the_readme(lone, tmp_path):
    # Packing compiles, so it gets a copy: other tests are using the compiled files.
    built = shutil.ignore_patterns("node_modules", "dist", "*.tgz")
    source = shutil.copytree(ROOT / "client/node", tmp_path / "source", ignore=built)
    (source / "node_modules").symlink_to(ROOT / "client/node/node_modules")
    run_in(source, "npm", "pack", "--offline", "--ignore-scripts=false")
    (tmp_path / "package.json").write_text("{}")
    run_in(tmp_path, "npm", "install", "--offline", "--legacy-peer-deps", "--no-audit", *source.glob("*.tgz"))
    assert (tmp_path / "node_modules/carousel-coordination/dist/index.d.ts").exists()
    (tmp_path / "node_modules/ioredis").symlink_to(COMPAT / "javascript/node_modules/ioredis")
    (tmp_path / "app.ts").write_text(
        'import { Coordinator } from "carousel-coordination";\nexport type C = Coordinator;\n'
    )
    tools = ROOT / "client/node/node_modules"
    options = ["--module", "commonjs", "--target", "es2022", "--strict", "--skipLibCheck", "--noEmit"]
    run_in(tmp_path, tools / ".bin/tsc", *options, "--typeRoots", tools / "@types", "app.ts")
    pages = ["client/node/README.md", "docs/develop/coordination.md"]
    assert_lock_runs("js", pages, lone, tmp_path, "node", "--input-type=module", "-e")


@contextmanager
def lossy_relay(lone):
    """Loses the reply of every 200th batch. For a batch on the key `ends-session`, it also closes the session."""
    replies = itertools.count()

    def loses_reply(request):
        if b"CO.EXEC" not in request:
            return False
        if b"ends-session" in request:
            session = re.search(rb"ONCE\r\n\S+\r\n(\S+)", request)[1]
            return harness.call(lone.port, "CO.CLOSE", "ends-session", session) == b":1\r\n"
        return next(replies) % 200 == 0

    with ClientRelay(lone.port) as relay:
        relay.loses_reply = loses_reply
        yield relay


@contextmanager
def outdated_relay(lone):
    """Makes the node refuse what version 0.5.0 does not know. The words keep their lengths."""

    def misspell(request):
        for word in (b"CO.WAIT", b"CO.POLL", b"HOST"):
            request = request.replace(b"\n" + word + b"\r", b"\n" + word[:-1] + b"_\r")
        return request

    with ClientRelay(lone.port) as relay:
        relay.rewrite = misspell
        yield relay


@contextmanager
def tls_node(directory):
    """Yields a node and its authority's file. The certificate is for 127.0.0.1, but not for localhost."""
    files = Issuer(directory)
    files.issue("ca")
    files.issue("node", "ca", (*LEAF, "subjectAltName=IP:127.0.0.1,DNS:other.test"))
    settings = as_flags(files.settings("node", "ca"))
    with harness.carousel(directory, settings=[*settings, "--tls-auth-clients", "no"], tls=True).start() as node:
        yield node, str(files.path("ca.crt"))


def test_the_interface_of_the_node_package(lone, redis_server):
    with lossy_relay(lone) as relay, outdated_relay(lone) as outdated:
        ports = {"node": lone.port, "lossy": relay.port, "redis": redis_server.port, "unused": harness.free_port()}
        ports["outdated"] = outdated.port
        harness.run_tool(["node", COMPAT / "javascript/coordination.test.mjs", json.dumps(ports)])


def test_the_python_package_names_the_version_that_it_needs(lone):
    with outdated_relay(lone) as relay, Coordinator(redis.Redis(harness.HOST, relay.port)) as coordinator:
        with pytest.raises(NotCarousel, match=r"0\.7\.0 or later"):
            coordinator.once(["INCR", "n"])
        states = coordinator.watch("absent")
        assert next(states) == []
        with pytest.raises(NotCarousel, match=r"0\.7\.0 or later"):
            next(states)


@pytest.mark.long
@pytest.mark.parametrize("topology", ["address", "sentinel", "cluster"])
def test_the_packages_use_the_tls_passwords_and_database_of_the_client(topology, tmp_path):
    files = Issuer(tmp_path)
    files.issue("ca")
    files.issue("node", "ca", (*LEAF, "subjectAltName=IP:127.0.0.1,DNS:localhost"))
    settings = as_flags(files.settings("node", "ca"))
    settings += ["--tls-auth-clients", "no", "--sentinel-password", "other"]
    with harness.Cluster(settings=settings, tls=True, **{"sentinel-tls": topology == "sentinel"}) as cluster:
        cluster.create(3, *([] if topology == "cluster" else ["--standalone"]))
        cluster.admin("config", "set", "requirepass", "secret")
        database = 0 if topology == "cluster" else 3
        ports = [getattr(node, "sentinel-tls_port", node.tls_port) for node in cluster.nodes]
        login = {
            "host": "localhost",
            "ca": str(files.path("ca.crt")),
            "password": "secret",
            "sentinelPassword": "other",
        }
        with holding(tmp_path, VERSIONS, topology=topology, ports=ports, database=database, **login, **TIMING) as held:
            kind = redis.RedisCluster if topology == "cluster" else redis.Redis
            with kind.from_url(f"redis://:secret@{cluster.nodes[0].address}/{database}") as client:
                assert client.exists(*(holder.name for holder in held)) == len(VERSIONS)


def test_a_certificate_for_another_name_is_refused(tmp_path):
    """The packages connect to an address that they have looked up, and must still check the name."""
    with tls_node(tmp_path) as (node, ca):

        async def read(host):
            client = redis.asyncio.Redis(host=host, port=node.tls_port, ssl=True, ssl_ca_certs=ca)
            async with AsyncCoordinator(client, retry_for=2) as coordinator:
                return await coordinator.get("a")

        with pytest.raises(Unavailable, match="not valid for 'localhost'"):
            asyncio.run(read("localhost"))
        blocking = redis.Redis(host="localhost", port=node.tls_port, ssl=True, ssl_ca_certs=ca)
        with Coordinator(blocking, retry_for=1) as coordinator, pytest.raises(Unavailable, match="for 'localhost'"):
            coordinator.get("a")
        program = """
            import assert from "node:assert";
            import { readFileSync } from "node:fs";
            import { Coordinator } from "carousel-coordination";
            import { Redis } from "ioredis";
            import { createClient } from "redis";
            const [host, port, ca] = ["localhost", Number(process.argv[1]), readFileSync(process.argv[2])];
            const clients = [new Redis({ host, port, tls: { ca }, lazyConnect: true })];
            clients.push(createClient({ socket: { host, port, tls: true, ca } }));
            for (const client of clients) {
                await assert.rejects(new Coordinator(client, { retryForMs: 2000 }).get("a"), /altnames/);
            }
        """
        run_in(COMPAT / "javascript", "node", "--input-type=module", "-e", program, node.tls_port, ca)
