"""Files are flipped, truncated or deleted. Members repair them, and nobody serves or spreads the damage.

A test's id is its seed, so running it again repeats its choices.
"""

import hashlib
import itertools
import os
import random
import re
import shutil

import pytest

import harness
import healing
from harness import Process, eventually
from healing import REFILLED, REFUSED_TO_START, assert_healed, assert_served, dataset, form, log, marker, prepare, write
from ports import SHARDS, Error, ask, tags_at

pytestmark = pytest.mark.usefixtures("remove_nodes")

#: These tests write less than this to a segment. The rest of it is zeros.
USED_BYTES_MAX = 8 << 20
SEGMENT_MIB = 64
ANSWER = "the answer of the library"
LIBRARY = f"#!lua name=library\nredis.register_function('answer', function() return '{ANSWER}' end)"

#: The files of each kind, and bytes in them that the node needs after `populate`.
DATA_FILES = {
    "segment": ("log-*/shard-*/*.log", marker("logged")),
    "checkpoint": ("log-*/shard-*/*.checkpoint", marker("saved")),
    "config": ("config/raft.redb", ANSWER.encode()),
}
VITAL_FILES = ["VERSION", "node-id", "layout", "users"]
DISPENSABLE_FILES = ["run", "registration", "hash-seed", "log-*/shard-*/synced", "config/commits"]
HARMS = ["flip", "truncate", "delete"]
ENDINGS = {"stop": Process.stop, "kill": Process.kill}


def combinations(*axes, quick):
    """All combinations. Those whose ids are not in `quick` are long."""
    cases = itertools.product(*axes)
    return [pytest.param(*case, marks=[] if "-".join(case) in quick else pytest.mark.long) for case in cases]


@pytest.fixture
def rng(request):
    return random.Random(f"{harness.SEED} {request.node.name}")


def used_bytes(path):
    with path.open("rb") as file:
        return file.read(USED_BYTES_MAX).rstrip(b"\0")


def apply_harm(harm, path, offsets, rng):
    print(f"{harm} {path} at {offsets}")
    if harm == "delete":
        path.unlink()
    elif harm == "truncate":
        os.truncate(path, offsets[0])
    else:
        bit = 1 << rng.randrange(8)
        with path.open("r+b") as file:
            for offset in offsets:
                os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ bit]), offset)


def data_files(node, kind):
    pattern, needed = DATA_FILES[kind]
    return [path for path in sorted(node.directory.glob(pattern)) if needed in used_bytes(path)]


def damage(node, kind, harm, rng):
    """Destroys bytes that the node needs, and returns their file."""
    # It would repair the latest writes.
    for journal in node.directory.glob("log-*/journal*"):
        journal.unlink()
    path = rng.choice(data_files(node, kind))
    offsets = [found.start() for found in re.finditer(DATA_FILES[kind][1], used_bytes(path))]
    # The database also has outdated pages, and any of the matches may be the current one.
    apply_harm(harm, path, offsets if kind == "config" else [rng.choice(offsets)], rng)
    return path


def damage_anywhere(path, harm, rng):
    apply_harm(harm, path, [rng.randrange(max(1, len(used_bytes(path))))], rng)


def digest(path):
    return path.stat().st_size, hashlib.sha256(used_bytes(path)).hexdigest()


def digests(directory):
    files = (path for path in directory.rglob("*") if path.is_file() and path.name != "carousel.lock")
    return {str(path.relative_to(directory)): digest(path) for path in files}


def outgrow_first_segments(nodes):
    """A log that still has its first segment can do without its checkpoint."""
    for key in tags_at(nodes[0]):
        for _ in range(SEGMENT_MIB):
            write(nodes[0], {key: "." * (1 << 20)})
        write(nodes[0], {key: ""})

    def check():
        for node in nodes:
            assert ask(node.port, "CONFIG", "SET", "log-retention", 0) == "OK"
            assert ask(node.port, "SAVE") == "OK"
            assert not list(node.directory.glob("log-*/shard-*/0000000001.log"))

    healing.until_passes("the first segments are removed", check)


def populate(nodes):
    """Gives every node a library, a user, keys in its checkpoints and keys in its logs."""

    def write_to_all(name):
        data = write(nodes[0], dataset(name))
        if len(nodes) > 1:
            assert_healed(nodes, data)
        return data

    assert ask(nodes[0].port, "FUNCTION", "LOAD", LIBRARY) == "library"
    assert ask(nodes[0].port, "ACL", "SETUSER", "reader", "on", ">secret", "+get") == "OK"
    data = write_to_all("saved")
    for node in nodes:
        eventually("the library has arrived", lambda node=node: ask(node.port, "FCALL", "answer", 0) == ANSWER)
        eventually("a checkpoint is taken", lambda node=node: ask(node.port, "SAVE") == "OK")
        eventually(
            "older checkpoints are removed",
            lambda node=node: len(list(node.directory.glob(DATA_FILES["checkpoint"][0]))) == SHARDS,
        )
    # Damage in the last write of a log could pass for a torn write.
    return data | write_to_all("logged") | write_to_all("last")


def assert_recovers(nodes, victim, data):
    assert_served(victim, data)
    assert_healed(nodes, data)
    assert ask(victim.port, "FCALL", "answer", 0) == ANSWER
    assert "reader" in ask(victim.port, "ACL", "USERS")
    eventually("the damaged files are removed", lambda: not list(victim.directory.glob("damaged/*")))


def assert_refuses_to_start(node, path):
    before = digests(node.directory)
    code, said = node.refuses_to_start()
    assert code == REFUSED_TO_START, said
    assert not path.exists() or path.name in said, said
    after = digests(node.directory)
    # Opening the config database writes to it.
    changed = {name for name in before | after if before.get(name) != after.get(name)}
    assert changed <= {"config/raft.redb", "config/commits"}


QUICK_REPAIRS = [
    "segment-flip-stop",
    "checkpoint-truncate-kill",
    "config-flip-stop",
]


@pytest.mark.parametrize(("kind", "harm", "ending"), combinations(DATA_FILES, HARMS, ENDINGS, quick=QUICK_REPAIRS))
def test_a_damaged_member_is_refilled(tmp_path, rng, kind, harm, ending):
    nodes = form(prepare(tmp_path))
    if (kind, harm) == ("checkpoint", "delete"):
        outgrow_first_segments(nodes)
    data = populate(nodes)
    victim = rng.choice(nodes)
    ENDINGS[ending](victim)
    damage(victim, kind, harm, rng)
    victim.start()
    assert_recovers(nodes, victim, data)
    # A deleted database leaves nothing to move aside.
    assert REFILLED in log(victim) or (kind, harm) == ("config", "delete")


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_damage_at_any_offset_loses_nothing(tmp_path, rng, seed):
    nodes = form(prepare(tmp_path))
    data = populate(nodes)
    for victim, kind in zip(nodes, rng.sample(list(DATA_FILES), 3), strict=True):
        data |= write(victim, dataset(kind))
        rng.choice(list(ENDINGS.values()))(victim)
        path = rng.choice(sorted(victim.directory.glob(DATA_FILES[kind][0])))
        damage_anywhere(path, rng.choice(["flip", "truncate"]), rng)
        victim.start()
        assert_recovers(nodes, victim, data)


@pytest.mark.parametrize(("harm", "ending"), combinations(HARMS, ENDINGS, quick=[]))
def test_a_damaged_small_file_is_harmless_or_stops_the_start(tmp_path, rng, harm, ending):
    nodes = form(prepare(tmp_path))
    data = populate(nodes)
    victim = rng.choice(nodes)
    for pattern in VITAL_FILES + DISPENSABLE_FILES:
        if victim.child:
            data |= write(victim, dataset(pattern))
            ENDINGS[ending](victim)
        path = rng.choice(sorted(victim.directory.glob(pattern)))
        original = path.read_bytes()
        damage_anywhere(path, harm, rng)
        try:
            victim.start()
        except SystemExit:
            assert victim.child.returncode == REFUSED_TO_START and pattern in VITAL_FILES, pattern
            victim.kill()
            path.write_bytes(original)
        else:
            assert_recovers(nodes, victim, data)


def test_a_truncated_log_and_an_outdated_copy_do_not_replace_the_intact_copy(tmp_path, rng):
    intact, outdated, truncated = nodes = form(prepare(tmp_path))
    outdated.stop()
    data = write(intact, dataset("logged"))
    healing.kill([intact, truncated])
    damage(truncated, "segment", "truncate", rng)
    harness.start_all([outdated, truncated])
    healing.await_problem(outdated, truncated, "repairing")

    def waits_for_the_intact_copy():
        return "--accept-data-loss" in harness.try_admin(outdated, "status").stdout

    eventually("the recovery has too few copies", waits_for_the_intact_copy)
    assert list(truncated.directory.glob("damaged/*.repairing"))
    intact.start()
    assert_healed(nodes, data)


@pytest.mark.parametrize("count", [2, pytest.param(3, marks=pytest.mark.long)])
def test_damage_on_too_many_members_waits_for_the_operator(tmp_path, rng, count):
    nodes = form(prepare(tmp_path))
    data = populate(nodes)
    healing.kill(nodes)
    damaged = {node: digest(damage(node, "segment", "flip", rng)) for node in nodes[:count]}
    harness.start_all(nodes)
    observer = nodes[-1]

    def check_advice():
        assert healing.problems(observer) == {(node.id, "repairing") for node in damaged}
        assert healing.status(observer)["slots_served"] == 0
        done = harness.try_admin(observer, "status")
        assert done.returncode == healing.FOUND_A_PROBLEM and "failover --accept-data-loss" in done.stdout, done.stdout
        below_the_table = done.stdout.partition("U up, D unreachable")[2]
        assert all(node.address in below_the_table for node in damaged), done.stdout

    def check_files(suffix):
        for node, content in damaged.items():
            (directory,) = node.directory.glob("damaged/*")
            assert directory.suffix == suffix and content in digests(directory).values()

    healing.until_passes("status names the nodes and the way out", check_advice)
    assert all(isinstance(ask(node.port, "GET", "logged:0"), Error) for node in nodes)
    check_files(".repairing")

    harness.admin(observer, "failover", "--accept-data-loss")
    surviving = data if count < len(nodes) else {}
    assert_healed(nodes, surviving | write(observer, dataset("afterwards")))
    healing.until_passes("the damaged files are kept", lambda: check_files(""))


def test_members_without_a_log_remember_their_damage_across_restarts(tmp_path):
    nodes = form(prepare(tmp_path, "--appendonly", "no"))
    for node in nodes:
        assert ask(node.port, "SAVE") == "OK"
    healing.kill(nodes)
    for node in nodes:
        next(node.directory.glob("log-*/*/*.checkpoint")).write_bytes(b"")
    for start in (2, 3):
        harness.start_all(nodes)
        registered = f"registered with the config group incarnation={start}"
        eventually("all register", lambda line=registered: all(line in healing.log(node) for node in nodes))
        version = healing.status(nodes[0])["config_version"]
        eventually("recoveries are tried", lambda last=version + 3: healing.status(nodes[0])["config_version"] >= last)
        assert healing.status(nodes[0])["slots_served"] == 0
        healing.kill(nodes)


@pytest.mark.long
def test_an_operator_can_cut_damaged_logs_instead_of_giving_them_up(tmp_path, rng):
    nodes = form(prepare(tmp_path))
    populate(nodes)
    healing.kill(nodes)
    segments = [damage(node, "segment", "flip", rng) for node in nodes]
    harness.start_all(nodes)
    healing.kill(nodes)
    for node, segment in zip(nodes, segments, strict=True):
        assert str(segment.with_suffix(".cut")) in healing.log(node)
        shutil.rmtree(next(node.directory.glob("log-*")))
        shutil.copytree(node.directory / "damaged/1.repairing", node.directory, dirs_exist_ok=True)
        segment.with_suffix(".cut").touch()
    harness.start_all(nodes)
    harness.settled(nodes, balanced=True)
    assert ask(nodes[0].proxy_port, "DBSIZE") > 0


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize("kind", ["segment", "checkpoint"])
def test_a_damaged_lone_node_refuses_to_start(tmp_path, rng, kind, harm, ending):
    node = healing.lone(tmp_path).start()
    if (kind, harm) == ("checkpoint", "delete"):
        outgrow_first_segments([node])
    populate([node])
    ENDINGS[ending](node)
    assert_refuses_to_start(node, damage(node, kind, harm, rng))


def test_a_lone_node_refuses_a_changed_index_definition(tmp_path):
    node = healing.lone(tmp_path).start()
    assert ask(node.port, "FT.CREATE", "products", "SCHEMA", "price", "NUMERIC") == "OK"
    node.stop()
    path = node.directory / "indexes"
    assert b"price" in path.read_bytes()
    path.write_bytes(path.read_bytes().replace(b"price", b"prica"))
    code, said = node.refuses_to_start()
    assert code == REFUSED_TO_START and "indexes" in said, said


def test_a_damaged_member_with_the_only_copy_refuses_to_start(tmp_path, rng):
    nodes = form(prepare(tmp_path), "--replicas", 1, "--write-quorum", 1)
    populate(nodes)
    victim = nodes[-1]
    victim.kill()
    assert_refuses_to_start(victim, damage(victim, "segment", "flip", rng))


@pytest.mark.parametrize(
    ("role", "kind"),
    combinations(["lone", "member"], ["segment", "checkpoint"], quick=["lone-segment", "member-checkpoint"]),
)
def test_a_running_node_finds_and_replaces_a_damaged_file(tmp_path, rng, role, kind):
    nodes = form(prepare(tmp_path)) if role == "member" else [healing.lone(tmp_path).start()]
    data = populate(nodes)
    victim, *others = nodes
    damage(victim, kind, "flip", rng)
    eventually("the file is replaced", lambda: healing.metric(victim, "carousel_damaged_files_total") == 1)
    assert "replacing it with a new checkpoint" in log(victim)
    assert all(healing.metric(node, "carousel_damaged_files_total") == 0 for node in others)
    victim.kill()
    victim.start()
    assert_served(victim, data)
    assert REFILLED not in log(victim)
