"""BullMQ and redis-py's Lock through a rebalance and a failover: no job is lost, and no lock has two holders."""

from contextlib import ExitStack, contextmanager

from redis.crc import key_slot

import harness
import locks
from load import connect
from test_javascript import start_script

#: Each tag has a queue, a lock that changes hands all the time, and a lock that is held throughout.
TAGS = ["red", "green", "blue"]
BUSY = [f"{{{tag}}}:busy" for tag in TAGS]
HELD = [f"{{{tag}}}:held" for tag in TAGS]
#: A busy lock stays taken for this long if the reply that granted it is lost.
BUSY_TTL_SECONDS = 2


@contextmanager
def bullmq(cluster):
    with start_script("bullmq_load.mjs", *TAGS, cluster=cluster) as process:
        try:
            yield process
        finally:
            process.kill()


def primaries(cluster):
    """The primary of each tag's slot."""
    with connect(cluster.nodes) as client:
        ports = {tag: client.get_node_from_key(tag).port for tag in TAGS}
    return {tag: next(node for node in cluster.nodes if node.port == port) for tag, port in ports.items()}


def test_jobs_and_locks_survive_a_rebalance_and_a_failover(cluster):
    with ExitStack() as stack:
        owner = stack.enter_context(connect(cluster.nodes))
        held = [owner.lock(name, timeout=3_600) for name in HELD]
        assert all(lock.acquire(blocking=False) for lock in held)
        jobs = stack.enter_context(bullmq(cluster))
        contenders = [
            stack.enter_context(locks.Contender(cluster.nodes, BUSY + HELD, BUSY_TTL_SECONDS)) for _ in range(3)
        ]

        def await_progress(phase):
            print(phase, file=jobs.stdin, flush=True)
            assert jobs.stdout.readline() == "progress\n", f"BullMQ stopped {phase}"
            locks.await_tenures(contenders, BUSY)
            for contender in contenders:
                contender.await_attempts()

        await_progress("at the start")

        before, newcomer = primaries(cluster), cluster.add()
        # The limit makes the rebalance last a few seconds.
        harness.admin(cluster.nodes[0], "rebalance", "--max-bandwidth", "150kb", "--wait")
        cluster.settled()
        # A rebalance moves a quarter of the primaries. Move the other tags too.
        if slots := [str(key_slot(tag.encode())) for tag, node in primaries(cluster).items() if node is before[tag]]:
            harness.admin(cluster.nodes[0], "migrate", "--slots", ",".join(slots), "--to", newcomer.address, "--wait")
            cluster.settled()
        assert all(node is not before[tag] for tag, node in primaries(cluster).items())
        await_progress("after the rebalance")

        primaries(cluster)[TAGS[0]].kill()
        await_progress("after the failover")

        output, _ = jobs.communicate(timeout=200)
        assert jobs.returncode == 0 and output.startswith("jobs "), output

        for contender in contenders:
            contender.__exit__()
        tenures = [tenure for contender in contenders for tenure in contender.tenures]
        errors = [error for contender in contenders for error in contender.errors]
        print(f"{output.strip()}; {len(tenures)} tenures of locks, {len(errors)} errors: {errors[:5]}")
        assert [tenure for tenure in tenures if tenure.lock in HELD] == []
        assert locks.overlaps(tenures) == []
        # This raises unless the lock still has its owner's token.
        for lock in held:
            lock.release()


def test_two_holders_are_noticed():
    first, second, third = locks.Tenure("a", 0, 2), locks.Tenure("a", 1, 3), locks.Tenure("a", 3, 4)
    assert locks.overlaps([third, second, first]) == [(first, second)]
    assert locks.overlaps([first, third, locks.Tenure("b", 1, 3)]) == []
