"""Configuration files of Redis and Valkey, and text files as editors save them."""

import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
import redis

import harness
from harness import Raw
from test_tls import Certificates

OK = b"+OK\r\n"
#: How an editor may save a text that has LF line ends and ordinary spaces.
FORMS = {
    "utf-8 with a mark and crlf": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "utf-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "utf-16 big-endian": lambda text: ("\ufeff" + text).encode("utf-16-be"),
    "no-break spaces": lambda text: text.replace(" ", "\u00a0").encode(),
}


def node_with(directory, *first, last=()):
    """The harness' port, address and directory override those of `first`."""
    node = harness.carousel(directory)
    node.argv = [node.argv[0], *map(str, first), *node.argv[1:], *map(str, last)]
    node.answers = lambda: answers(node)
    return node


def answers(node):
    if node.child.poll() is not None:
        raise SystemExit(node.log_tail())
    with Raw(node.port) as raw:
        raw.call("AUTH", "pw")
        return raw.call("PING") == b"+PONG\r\n"


@contextmanager
def running(node):
    with node:
        node.start()
        with Raw(node.port) as raw:
            yield raw


def setting(raw, name):
    return raw.call("CONFIG", "GET", name).split(b"\r\n")[4].decode()


def cli(node, commands, *flags):
    argv = harness.admin_argv(node, *flags, "cli")
    return subprocess.run(argv, input=commands, capture_output=True, timeout=60)


@pytest.mark.parametrize(
    "program", ["redis-server", harness.REDIS_8, harness.VALKEY], ids=["redis 7", "redis 8", "valkey 9"]
)
def test_every_setting_of_a_real_server_and_its_rewritten_file_start_a_node(program, tmp_path):
    rewritten, everything = tmp_path / "rewritten.conf", tmp_path / "everything.conf"
    rewritten.write_text("")
    server = harness.reference(tmp_path, program)
    server.argv.insert(1, str(rewritten))
    with server.start(), redis.Redis(harness.HOST, server.port, decode_responses=True) as client:
        values = client.config_get("*")
        client.config_rewrite()
    assert len(values) > 150
    everything.write_text("".join(f'{name} "{value}"\n' for name, value in values.items()))
    with running(node_with(tmp_path, everything, "--include", rewritten)) as raw:
        assert [name for name in values if raw.call("CONFIG", "GET", name) == b"*0\r\n"] == []
        assert raw.call("CONFIG", "REWRITE") == OK
    with running(node_with(tmp_path, everything)) as raw:
        assert setting(raw, "hz") == "200"


def test_a_chart_starts_a_node_that_says_what_it_ignores(tmp_path):
    common, primary = tmp_path / "common.conf", tmp_path / "primary.conf"
    common.write_text("replica-priority 100\nloadmodule /opt/modules/rejson.so\nsearch-timeout 100\n")
    primary.write_text(f'rename-command FLUSHDB ""\nreplica-priority 1\ninclude {tmp_path}/conf.d/*.conf\n')
    node = node_with(
        tmp_path, "--requirepass", "pw", "--primaryauth", "other", "--include", common, "--include", primary
    )
    with running(node) as raw:
        assert raw.call("AUTH", "pw") == OK
        assert setting(raw, "masterauth") == "other"
        assert raw.call("FLUSHDB").startswith(b"-ERR unknown command")
    log = node.log_tail()
    for said in (
        "loadmodule /opt/modules/rejson.so: has no effect",
        "search-timeout: has no effect",
        "replica-priority 1: has no effect",
        "conf.d/*.conf: has no effect",
    ):
        assert said in log


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"loadmodule /opt/libvalkey_ldap.so\n", "modules are not supported"),
        (b"replicaof 127.0.0.1 1\n", "cluster-admin import --from"),
        (b"user app on >hunter2 ~* db=one +@all\n", "rule 'db=one': Syntax error"),
        ("timeout 5\n".encode("utf-32"), "NUL bytes"),
        ("timeout 5\n".encode("utf-16-be"), "NUL bytes"),
        (b"timeout 5\n" + "requirepass hunter2\n".encode("utf-16-le"), "line 2: the line contains NUL bytes"),
        (b"timeout 5\rrequirepass\xa0hunter2\r", "line 2: 'requirepass ...' is not in UTF-8"),
        (b'logfile "caf\\xe9"\n', "escapes are not valid UTF-8"),
        ("maxmemory 100\u00a0mb\n".encode(), "a no-break space (U+00A0)"),
        ("rename-command FLUSHALL \u201c\u201d\n".encode(), "a curly quote"),
        (b"rename-command CONFIG hunter2 x\n", "give a command and its new name"),
    ],
)
def test_a_file_that_cannot_be_used_stops_the_start_with_the_cause(content, cause, tmp_path):
    (tmp_path / "bad.conf").write_bytes(content)
    code, said = node_with(tmp_path, tmp_path / "bad.conf").refuses_to_start()
    assert code == 78 and cause in said and "hunter2" not in said.replace("\0", "")


@pytest.mark.parametrize("form", FORMS)
def test_settings_users_and_certificates_are_read_and_rewritten_in_any_form(form, tmp_path):
    save, path, included, users = FORMS[form], tmp_path / "main.conf", tmp_path / "more.conf", tmp_path / "users.acl"
    path.write_bytes(save(f'maxmemory 100mb\n# caf\u00e9\ninclude {included}\nrename-command KEYS ""\ntimeout 5\n'))
    included.write_bytes(save(f"# users\naclfile {users}\n"))
    users.write_bytes(save("user app on >secret ~app:* +@all -flushall\n# next\nuser other on nopass\n"))
    certificates = Certificates(tmp_path)
    for pem in [*tmp_path.glob("*.crt"), *tmp_path.glob("*.key")]:
        pem.write_bytes(save(pem.read_text()))
    (tls_port,) = harness.free_ports(1)
    node = node_with(tmp_path, path, last=["--tls-port", tls_port, *certificates.settings])
    with running(node) as raw:
        assert setting(raw, "maxmemory") == "104857600"
        argv = [harness.BIN_DIR / "cluster-admin", "--node", f"{harness.HOST}:{tls_port}", *certificates.flags]
        assert harness.run_tool([*argv, "cli", "PING"]).strip() == "PONG"
        assert raw.call("CONFIG", "SET", "maxmemory", "7000000", "masterauth", "a\u00a0b") == OK
        assert raw.call("CONFIG", "REWRITE") == OK
    # Lines that are written anew have ordinary spaces.
    end = {"cr": "\r", "utf-16": "\r\n", "utf-8 with a mark and crlf": "\r\n"}.get(form, "\n")
    kept = f'# caf\u00e9\ninclude {included}\nrename-command KEYS ""\n'
    kept = kept.replace(" ", "\u00a0") if form == "no-break spaces" else kept
    assert path.read_bytes().startswith(f"maxmemory 7000000\n{kept}".replace("\n", end).encode())
    with running(node) as raw:
        assert [setting(raw, name) for name in ("maxmemory", "timeout", "masterauth")] == ["7000000", "5", "a\u00a0b"]
        assert raw.call("KEYS", "*").startswith(b"-ERR unknown command")
        assert raw.call("AUTH", "other", "any") == OK
        assert raw.call("AUTH", "app", "secret") == OK
        assert raw.call("SET", "app:1", "v") == OK and raw.call("FLUSHALL").startswith(b"-NOPERM")
    assert "is taken as" not in node.log_tail()


def test_a_character_that_may_belong_to_a_secret_is_kept_with_a_warning(tmp_path):
    path, users, secret = tmp_path / "main.conf", tmp_path / "users.acl", tmp_path / "secret"
    path.write_bytes("masterauth a\u00a0b\nmasteruser \u201cu\u201d\n".encode())
    users.write_bytes("user app on nopass ~a\u00a0allkeys +@all\n".encode())
    secret.write_bytes("the secret\r\n".encode("utf-8-sig"))
    node = node_with(tmp_path, path, "--aclfile", users, "--cluster-secret-file", secret)
    with running(node) as raw:
        assert setting(raw, "masterauth") == "a\u00a0b"
        assert raw.call("AUTH", "app", "any") == OK and raw.call("GET", "b").startswith(b"-NOPERM")
    log = node.log_tail()
    for said in (
        "main.conf line 1: a no-break space (U+00A0) is taken as a part",
        "main.conf line 2: a curly quote",
        "users.acl:1: a no-break space",
        "secret contains a byte order mark",
    ):
        assert said in log


def test_piped_commands_are_read_in_any_form_and_values_stay_unchanged(tmp_path):
    node = node_with(tmp_path)
    with running(node) as raw:
        for number, (form, save) in enumerate(FORMS.items()):
            done = cli(node, save(f"SET k{number} \u00e9\n\nGET k{number}\n"))
            if form == "no-break spaces":
                assert done.returncode == 1 and b"line 3: the command's name contains a no-break space" in done.stderr
            else:
                assert (done.returncode, done.stdout.decode(), done.stderr) == (0, "OK\n\u00e9\n", b""), form
        done = cli(node, b'SET a x\xc2\xa0y\n\xef\xbb\xbfSET b caf\xe9\nSET c "x\ry"\n')
        assert b"line 1: a no-break space" in done.stderr and b"line 2: bytes that are not UTF-8" in done.stderr
        assert raw.call("MGET", "a", "b", "c") == b"*3\r\n$4\r\nx\xc2\xa0y\r\n$4\r\ncaf\xe9\r\n$3\r\nx\ry\r\n"
        assert b"UTF-32" in cli(node, "PING\n".encode("utf-32")).stderr
        assert raw.call("CONFIG", "SET", "requirepass", "pw") == OK
        assert b"carriage return" in cli(node, b"PING\n", "--password", "pw\r").stderr


def test_config_set_warns_about_settings_without_effect(tmp_path):
    node = node_with(tmp_path)
    with running(node) as raw:
        assert raw.call("CONFIG", "SET", "activedefrag", "no", "maxmemory-clients", "1gb", "hz", 10) == OK
        for change, shown in (
            (["slave-priority", 1], "replica-priority 1"),
            (["oom-score-adj", "yes", "appendonly", "no"], "oom-score-adj yes"),
            (["replica-ignore-maxmemory", "yes"], "replica-ignore-maxmemory yes"),
            (["maxmemory-clients", "lots"], "maxmemory-clients lots"),
        ):
            assert raw.call("CONFIG", "SET", *change) == OK
            harness.eventually(shown, lambda shown=shown: f"{shown}: has no effect" in node.log_tail(), 10)
        assert node.log_path.read_text().count(": has no ") == 4


def test_transparent_huge_pages_are_off_by_default(tmp_path):
    node = node_with(tmp_path)
    with running(node):
        assert "THP_enabled:\t0" in Path(f"/proc/{node.child.pid}/status").read_text()
