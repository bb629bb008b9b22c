"""The faults, and the order in which a seed injects them."""

import itertools
import random
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

from cluster import Cluster

# Holds for the duration of a `with` block.
Fault = Callable[[Cluster, str], AbstractContextManager[None]]


@contextmanager
def kill(cluster: Cluster, host: str) -> Iterator[None]:
    cluster.nodes[host].kill()
    yield
    cluster.nodes[host].start()


@contextmanager
def pause(cluster: Cluster, host: str) -> Iterator[None]:
    cluster.nodes[host].pause()
    yield
    cluster.nodes[host].resume()


@contextmanager
def drop_incoming(cluster: Cluster, host: str) -> Iterator[None]:
    cluster.network.drop(senders=cluster.others(host), receivers=[host])
    yield
    cluster.network.heal()


@contextmanager
def drop_outgoing(cluster: Cluster, host: str) -> Iterator[None]:
    cluster.network.drop(senders=[host], receivers=cluster.others(host))
    yield
    cluster.network.heal()


@contextmanager
def partition(cluster: Cluster, host: str) -> Iterator[None]:
    with drop_incoming(cluster, host), drop_outgoing(cluster, host):
        yield


FAULTS: dict[str, Fault] = {
    "kill -9": kill,
    "SIGSTOP": pause,
    "partition": partition,
    "drop incoming": drop_incoming,
    "drop outgoing": drop_outgoing,
}


def schedule(dice: random.Random) -> Iterator[tuple[str, bool]]:
    """Names of faults, each with whether it hits the config leader.

    Every five faults include each kind. Every ten include each kind at the leader and at another node.
    """
    for number in itertools.count():
        batch = [(name, (number + index) % 2 == 0) for index, name in enumerate(FAULTS)]
        dice.shuffle(batch)
        yield from batch
