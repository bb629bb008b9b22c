"""cluster-admin loses nothing when it reads from a pipe, or writes to one."""

import subprocess

import pytest

import harness
from ports import ask


def cli(node, *lines, login=()):
    argv = harness.admin_argv(node, *login, "cli")
    return subprocess.run(argv, input="\r\n".join(lines), capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize(
    "rest, cause",
    [
        (["SET o'neil 1", "EXEC", "SET later 1"], "line 3"),
        (["SET credit 1"], "ended inside a transaction"),
    ],
)
def test_a_transaction_that_is_not_sent_whole_changes_nothing_and_fails(lone, rest, cause):
    ask(lone.port, "FLUSHALL")
    ran = cli(lone, "MULTI", "SET debit 1", *rest)
    assert ran.returncode == 1 and cause in ran.stderr
    assert ask(lone.port, "DBSIZE") == 0


def test_the_commands_of_a_refused_transaction_are_not_sent(lone):
    ask(lone.port, "FLUSHALL")
    ask(lone.port, "ACL", "SETUSER", "plain", "on", ">word", "~*", "+@all", "-multi")
    ran = cli(lone, "MULTI", "SET debit 1", "EXEC", login=["--user", "plain", "--password", "word"])
    assert ran.returncode == 1 and "no transaction has begun" in ran.stderr
    assert ask(lone.port, "DBSIZE") == 0


def test_outside_a_transaction_only_the_bad_line_is_skipped(lone):
    ask(lone.port, "FLUSHALL")
    assert cli(lone, "MULTI", "SET a 1", "EXEC", "SET o'neil 1", "SET b 1").returncode == 1
    assert ask(lone.port, "DBSIZE") == 2


def test_no_cursor_is_stored_for_the_lines_in_a_pipe(lone, tmp_path):
    ran = harness.try_admin(lone, "changes", "--cursor-file", tmp_path / "cursor")
    assert ran.returncode == 1 and "cannot be used with a pipe" in ran.stderr
    assert not (tmp_path / "cursor").exists()
