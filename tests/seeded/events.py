"""Faults, and the operations that they interrupt. A fault has ended when its function returns.

No fault exceeds what `docs/develop/consistency.md` promises to survive with the seed's settings.
"""

import asyncio
import itertools
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from clients import Task
from cluster import ask
from deployment import Deployment, Node, tell
from scene import Scene
from scheduler import CONTROLS, CUT, MS, SECOND, elapsed_s
from slots import slot_of
from witnesses import WITNESSES, Stage

# The workloads use the databases below this one.
FIRST_UNUSED_DATABASE = 8
FLUSHING_S_MAX = 15
# After a blackout, a majority waits some seconds for the other members.
BLACKOUT_RECOVERY_S = 6
SLOW_SYNC_NS_MAX = 200 * MS
# More than a journal of the tests takes in one write.
LARGE_BYTES = 9000
LARGE_WRITES_MAX = 50


@dataclass(frozen=True)
class Event:
    run: Callable[[Scene], Task]
    weight: float
    suits: Callable[[Deployment], bool] = lambda _: True


def victims(scene: Scene, what: str, *, may_be_several: bool = False) -> list[Node]:
    running = [node for node in scene.deployment.nodes if node.process]
    count = scene.dice.choice((1, 1, 2, len(running))) if may_be_several else 1
    chosen = scene.dice.sample(running, min(count, len(running)))
    tell(f"{what}: {chosen}")
    return chosen


async def outage(scene: Scene) -> None:
    """Ends before, around or well after a failover."""
    for _ in range(scene.dice.choice((1, 4, 8)) if scene.deployment.is_cluster else 1):
        await asyncio.sleep(scene.dice.uniform(0, 0.5))
        scene.burst(0.02)
    scene.burst()


@contextmanager
def host_field(node: Node, name: str, value: object) -> Iterator[None]:
    before = getattr(node.host, name)
    setattr(node.host, name, value)
    yield
    setattr(node.host, name, before)


async def die(scene: Scene, node: Node) -> None:
    """Kills a node at once, or in the middle of some work."""
    assert node.process
    node.may_end = True
    with host_field(node, "dies_after_stall", True):
        await node.process.ends_within(scene.dice.choice((0, 0.2)))
    node.kill()


async def restart(scene: Scene, nodes: list[Node]) -> None:
    if scene.dice.random() < 0.5:
        await outage(scene)
    for node in nodes:
        if scene.dice.random() < 0.15:
            node.settings["shards"] = scene.dice.randint(*node.shard_counts)
        node.start()
    # Clients knock from the first moment on.
    answers = asyncio.ensure_future(scene.deployment.await_answers(nodes))
    for _ in range(10):
        scene.burst()
        await asyncio.wait([answers], timeout=0.05)
    await answers


async def kill(scene: Scene) -> None:
    nodes = victims(scene, "kill", may_be_several=scene.deployment.is_logged)
    await asyncio.gather(*(die(scene, node) for node in nodes))
    if scene.dice.random() < 0.25:
        nodes[0].start()
        await asyncio.sleep(scene.dice.uniform(0, 0.05))
        tell(f"kill during the start: {nodes[0]}")
        await die(scene, nodes[0])
    await restart(scene, nodes)


async def stop(scene: Scene) -> None:
    nodes = victims(scene, "SIGTERM", may_be_several=scene.deployment.is_logged)
    await asyncio.gather(*(node.stop() for node in nodes))
    await restart(scene, nodes)


async def write_large_values(scene: Scene) -> None:
    """They skip the journal, while the clients' small writes behind them do not."""
    for _ in range(LARGE_WRITES_MAX):
        key = scene.new_key("large")
        with scene.any_endpoint().connection() as connection:
            await connection.pipeline([["SET", key, "." * LARGE_BYTES], ["DEL", key]])


async def cut_power(scene: Scene, nodes: list[Node]) -> None:
    await asyncio.gather(*(die(scene, node) for node in nodes))
    for node in nodes:
        node.disk.lose_power(scene.dice)
        node.host.booted_ns = CONTROLS.now_ns - 5 * SECOND


async def strain_disks(scene: Scene, nodes: list[Node], stack: ExitStack) -> None:
    """Leaves gaps in what is durable, until the stack closes."""
    tell("syncs are slow, and overtake each other")
    for node in nodes:
        stack.enter_context(host_field(node, "sync_ns", SLOW_SYNC_NS_MAX))
    scene.burst(0.6)
    # Large writes have their logs synced, which closes the gaps between batches.
    if scene.dice.random() < 0.5:
        writer = asyncio.create_task(write_large_values(scene))
        stack.callback(writer.cancel)
    await asyncio.sleep(scene.dice.uniform(0.05, 0.4))


async def power_loss(scene: Scene) -> None:
    """Nodes that sync every write may lose power together, again during their start. One may return late."""
    is_durable = scene.deployment.syncs_every_write
    nodes = victims(scene, "power loss", may_be_several=is_durable)
    with ExitStack() as stack:
        if scene.dice.random() < 0.7:
            await strain_disks(scene, nodes, stack)
        await cut_power(scene, nodes)
        if is_durable and scene.dice.random() < 0.5:
            for node in nodes:
                node.start()
            scene.burst()
            await asyncio.sleep(scene.dice.uniform(0, scene.dice.choice((0.05, 0.6, 1.5))))
            tell(f"second power loss: {nodes}")
            await cut_power(scene, nodes)
    if len(nodes) > 1 and scene.dice.random() < 0.4:
        # The clients of a former lone node know no other, and their sessions would expire without it.
        late = next(node for node in reversed(nodes) if scene.deployment.hosts != [node.ip])
        nodes.remove(late)
        tell(f"{late} returns late")
        await restart(scene, nodes)
        await asyncio.sleep(BLACKOUT_RECOVERY_S)
        await outage(scene)
        nodes = [late]
    await restart(scene, nodes)


def for_a_while(field: str, value: object) -> Callable[[Scene], Task]:
    async def fault(scene: Scene) -> None:
        [node] = victims(scene, f"{field} = {value}")
        with host_field(node, field, value):
            await outage(scene)

    return fault


async def disk_full(scene: Scene) -> None:
    [node] = victims(scene, "full disk")
    # A new node refuses to start if it cannot create its files.
    await scene.deployment.await_answers([node])
    with host_field(node, "is_disk_full", True):
        await outage(scene)


async def disk_error(scene: Scene) -> None:
    """The node needs a restart afterwards, and may exit by itself."""
    field = scene.dice.choice(("fails_writes", "fails_syncs"))
    [node] = victims(scene, field)
    node.may_end = True
    with host_field(node, field, True):
        await outage(scene)
    await asyncio.sleep(scene.dice.uniform(0, 0.2))
    node.kill()
    await restart(scene, [node])


@contextmanager
def delayed(scene: Scene, links: list[tuple[Node, Node]], delay_ns: int) -> Iterator[None]:
    tell(f"{'cut' if delay_ns == CUT else f'delay of {delay_ns // MS} ms'} from, to: {links}")
    for source, destination in links:
        source.host.delay_ns[destination.number] = delay_ns
    yield
    for source, destination in links:
        source.host.delay_ns[destination.number] = scene.deployment.latency_ns


async def end_silent_connections(scene: Scene) -> None:
    """What a cut has held up is lost. Otherwise it arrives when the cut ends."""
    tell("the connections across the cut end")
    with ExitStack() as stack:
        for node in scene.deployment.nodes:
            stack.enter_context(host_field(node, "ends_silent_connections", True))
        await asyncio.sleep(0.03)


async def partition(scene: Scene) -> None:
    """Cuts one node off from the others. Its clients still reach it."""
    nodes = scene.deployment.nodes
    victim = scene.dice.choice(nodes)
    with delayed(scene, [link for link in itertools.permutations(nodes, 2) if victim in link], CUT):
        await outage(scene)


async def depose(scene: Scene) -> None:
    """Cuts the primary of the clients' database off while its clients write, read and pop. Then it may die."""
    deployment, dice = scene.deployment, scene.dice
    primaries = await deployment.primaries()
    # A further node may have failed to join, and would then answer the witnesses as a lone node.
    victim = primaries.get(deployment.database) or dice.choice(deployment.nodes[: len(deployment.hosts)])
    unused = [number for number, node in primaries.items() if node is victim and number >= FIRST_UNUSED_DATABASE]
    links = [link for link in itertools.permutations(deployment.nodes, 2) if victim in link]
    # Without its acks, a record is open although a replica has it. A cut in both directions brings a failover.
    acks, records = ([link for link in links if link[end] is victim] for end in (1, 0))
    first, then = dice.choice(((acks, records), (acks, records), (links, []), (links, []), (acks, []), (records, [])))
    with Stage(scene, victim.ip, dice.choice(unused) if unused else None) as stage:
        witnesses = asyncio.gather(*(witness(stage) for witness in WITNESSES))
        await asyncio.sleep(0.3)
        stage.begins.set()
        await asyncio.sleep(dice.choice((0, 0, 0.002)))
        is_killed = dice.random() < 0.25
        with delayed(scene, first, CUT):
            scene.burst()
            await asyncio.sleep(0.05)
            with delayed(scene, then, CUT):
                await asyncio.sleep(dice.uniform(0, 0.25) if is_killed else dice.uniform(0.5, 2.5))
                if is_killed:
                    tell(f"kill: {victim}")
                    victim.kill()
                if dice.random() < 0.7:
                    await end_silent_connections(scene)
        if is_killed:
            await restart(scene, [victim])
        await witnesses


async def bad_links(scene: Scene) -> None:
    """Cuts or slows any links, each in one direction."""
    links = list(itertools.permutations(scene.deployment.nodes, 2))
    chosen = scene.dice.sample(links, scene.dice.randint(1, len(links)))
    with delayed(scene, chosen, scene.dice.choice((CUT, CUT, 5 * MS, 200 * MS))):
        await outage(scene)


async def clock_step(scene: Scene) -> None:
    offset_s = scene.dice.choice((-3600, -2, 2, 3600))
    [node] = victims(scene, f"wall clock off by {offset_s} s")
    node.host.wall_clock_offset_ns = offset_s * SECOND
    await outage(scene)


async def checkpoint(scene: Scene) -> None:
    command = scene.dice.choice(("BGREWRITEAOF", "BGSAVE", "SAVE"))
    await asyncio.gather(*(ask(node.ip, command) for node in victims(scene, command, may_be_several=True)))
    await asyncio.sleep(0.1)


async def move_to(scene: Scene, node: Node) -> None:
    """Moves slots that the clients use, and some neighbours."""
    slots = [slot_of(tag) for tag in scene.dice.sample(scene.tags, 3)]
    if (home := await scene.deployment.home_slot()) is not None:
        slots.append(home)
    ranges = ",".join(f"{max(slot - 20, 0)}-{slot}" for slot in slots)
    await scene.deployment.admin("migrate", "--slots", ranges, "--to", node.address)
    scene.burst(0.2)


async def move(scene: Scene) -> None:
    await move_to(scene, scene.dice.choice(scene.deployment.nodes))


async def start_nodes(scene: Scene, count: int) -> list[Node]:
    nodes = [scene.deployment.add_node() for _ in range(count)]
    scene.renew_stalls()
    for node in nodes:
        node.host.has_journal = scene.deployment.nodes[0].host.has_journal
        node.start()
    await scene.deployment.await_answers(nodes)
    return nodes


async def join_or_leave(scene: Scene) -> None:
    deployment = scene.deployment
    if len(deployment.nodes) > len(deployment.hosts):
        await deployment.admin("remove-node", deployment.nodes[-1].address)
        return
    [node] = await start_nodes(scene, 1)
    if await deployment.admin("add-node", node.address):
        await move_to(scene, node)


async def create(scene: Scene) -> None:
    """Makes a lone node with keys and clients a standalone cluster."""
    deployment = scene.deployment
    if len(deployment.nodes) > 1:
        await checkpoint(scene)
        return
    await start_nodes(scene, 2)
    addresses = [node.address for node in deployment.nodes]
    creation = asyncio.ensure_future(deployment.admin("create", "--standalone", *addresses))
    # Each flush makes a piece begin again, so a client that keeps flushing could prevent the change of mode.
    await asyncio.wait([creation], timeout=FLUSHING_S_MAX)
    scene.allows_flushes = False
    await creation
    scene.allows_flushes = True
    if addresses[0] in str(await ask(deployment.nodes[1].ip, "CAROUSEL", "STATUS")):
        deployment.shape = "standalone"
    else:
        # A session with locks in several slots prevents it.
        for node in deployment.nodes[1:]:
            node.kill()


async def hand_over(scene: Scene) -> None:
    await scene.deployment.admin("failover", scene.dice.choice(scene.deployment.nodes).address)


def any_rule(scene: Scene) -> list[str]:
    """The options of a rule that leaves the locks in the home. Some prefixes part the keys of one hash tag."""
    locks = [f"{{{scene.tags[0]}}}{name}" for name in ("lock", "counter", "watched")]
    others = [f"{{{tag}}}" for tag in scene.tags[1:]] + [f"{{{scene.tags[0]}}}{start}" for start in ("a", "s", "t")]
    others += ["scanned:", "fresh:", "renamed:1", "register:", "once:"]
    chosen = scene.dice.sample(others, scene.dice.randint(1, 7))
    option, prefixes = scene.dice.choice((("--only", chosen), ("--except", chosen + locks)))
    return [word for prefix in prefixes for word in (option, prefix)]


async def change_mode(scene: Scene) -> None:
    deployment = scene.deployment
    layout = await deployment.layout()
    rule = any_rule(scene) if scene.dice.random() < 0.5 else []
    shards = layout == "unsharded" or (layout == "partly sharded" and scene.dice.random() < 0.4)
    action = "shard" if rule or shards else "unshard"
    change = asyncio.ensure_future(deployment.admin("database", action, deployment.database, *rule))
    if scene.dice.random() < 0.2:
        await asyncio.wait([change], timeout=scene.dice.uniform(0, 1))
        await deployment.admin("database", "cancel")
    # Each piece should meet requests. The pieces of a slow change are slow too.
    began_s = elapsed_s()
    while not change.done():
        scene.burst(0.02)
        await asyncio.wait([change], timeout=0.15 + (elapsed_s() - began_s) / 10)
    await change


def repeated(operation: Callable[[Scene], Task]) -> Callable[[Scene], Task]:
    """Some bugs need an operation to follow another closely."""

    async def run(scene: Scene) -> None:
        await operation(scene)
        if scene.dice.random() < 0.5:
            await asyncio.sleep(scene.dice.uniform(0, 0.3))
            scene.burst()
            await operation(scene)

    return run


def is_cluster(deployment: Deployment) -> bool:
    return deployment.is_cluster


FAULTS = {
    "kill": Event(kill, 4),
    "stop": Event(stop, 2),
    "pause": Event(for_a_while("is_paused", True), 1.5, is_cluster),
    "partition": Event(partition, 3, is_cluster),
    "depose": Event(depose, 6, is_cluster),
    "bad-links": Event(bad_links, 2, is_cluster),
    "resets": Event(for_a_while("reset_sends_per_million", 30_000), 1),
    "short-sends": Event(for_a_while("split_sends_per_million", 500_000), 0.5),
    "clock-step": Event(clock_step, 0.5),
    "power-loss": Event(power_loss, 4, lambda deployment: deployment.is_cluster or deployment.syncs_every_write),
    "disk-stall": Event(for_a_while("is_disk_stalled", True), 1),
    "disk-full": Event(disk_full, 0.5),
    "disk-error": Event(disk_error, 1),
}
OPERATIONS = {
    "checkpoint": Event(repeated(checkpoint), 3),
    "create": Event(create, 0.1, lambda deployment: not deployment.is_cluster),
    "move": Event(repeated(move), 3, is_cluster),
    "join": Event(join_or_leave, 1.5, is_cluster),
    "hand-over": Event(hand_over, 0.5, is_cluster),
    "mode": Event(repeated(change_mode), 3, is_cluster),
}
