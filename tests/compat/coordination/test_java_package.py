"""The library in client/java: its JUnit tests against servers, and its jar."""

import re
import shutil
import socket
import socketserver

import harness
from holders import JAVA, JAVA_CLASSES
from mock_server import serving
from test_lock_packages import ROOT, lossy_relay, run_in, tls_node

JUNIT = [
    *(f"junit-jupiter-{part}" for part in ("api", "engine")),
    *(f"junit-platform-{part}" for part in ("commons", "console", "engine", "launcher", "reporting")),
    *("opentest4j", "picocli", "open-test-reporting-events", "open-test-reporting-schema"),
]


class Garbage(socketserver.BaseRequestHandler):
    def handle(self):
        self.request.recv(4096)
        self.request.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")


def test_the_junit_tests_pass(lone, redis_server, tmp_path):
    with (
        lossy_relay(lone) as relay,
        serving(Garbage, harness.free_port()) as garbage,
        socket.create_server((harness.HOST, harness.free_port())) as silent,
        tls_node(tmp_path) as (secure, ca),
    ):
        ports = {"node": lone.port, "lossy": relay.port, "redis": redis_server.port, "unused": harness.free_port()}
        properties = [f"-D{name}={value}" for name, value in ports.items()]
        properties += [
            f"-Dgarbage={garbage}",
            f"-Dtls={secure.tls_port}",
            f"-Dca={ca}",
            f"-Dsilent={silent.getsockname()[1]}",
        ]
        path = ":".join([str(JAVA_CLASSES), *(f"/usr/share/java/{jar}.jar" for jar in JUNIT)])
        launcher = ["org.junit.platform.console.ConsoleLauncher", "--select-package", "carousel.coordination"]
        report = run_in(tmp_path, *JAVA, "-cp", path, *properties, *launcher, "--fail-if-no-tests")
    assert " 0 containers skipped" in report and " 0 tests skipped" in report, report


def test_maven_builds_a_jar_offline_that_runs_the_programs_of_the_readme(lone, tmp_path):
    source = shutil.copytree(ROOT / "client/java", tmp_path / "source", ignore=shutil.ignore_patterns("target"))
    # Maven writes into its repository, so it gets a copy.
    repository = tmp_path / "repository"
    (tmp_path / "java").symlink_to("/usr/share/java")
    shutil.copytree("/usr/share/maven-repo", repository, symlinks=True)
    run_in(source, "mvn", "-B", "-q", "--offline", f"-Dmaven.repo.local={repository}", "-Pdebian", "package")
    program, *_, stand_ins = re.findall(r"```java\n(.*?)```", (source / "README.md").read_text(), re.DOTALL)
    (tmp_path / "Report.java").write_text(program.replace("7000", str(lone.port)))
    (jar,) = source.glob("target/*.jar")
    run_in(tmp_path, *JAVA, "-cp", jar, "Report.java")
    assert harness.call(lone.port, "GET", "report:state") == b"$4\r\ndone\r\n"
    (tmp_path / "StandIns.java").write_text(stand_ins)
    assert run_in(tmp_path, *JAVA, "-cp", jar, "StandIns.java") == "lost in a test\n"
