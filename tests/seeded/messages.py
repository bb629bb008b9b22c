"""A workload that checks the order of published messages."""

import asyncio
from contextlib import ExitStack, suppress

from resp import Command, Connection, Error, read_reply
from trials import Trials

SCRIPT = "redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.call('PUBLISH', KEYS[1], ARGV[1])"
LAST = "last"


class Messages(Trials):
    """Writers at all nodes append values to a list, and publish them in the same transaction or script.

    No fault repeats a transaction's message. Between events, the subscribers of a lone node or of an unsharded
    database get the values in the order of the list, and before a message that is published after the replies.
    """

    SILENCE_S = 2

    async def write(self, writer: Connection, key: str) -> bool:
        commands: list[Command] = []
        for kind in self.scene.dice.choices(("exec", "script"), k=3):
            value = f"{kind}:{next(self.scene.numbers)}"
            if kind == "exec":
                commands += [["MULTI"], ["RPUSH", key, value], ["PUBLISH", key, value], ["EXEC"]]
            else:
                commands.append(["EVAL", SCRIPT, 1, key, value])
        await asyncio.sleep(self.scene.dice.uniform(0, 0.002))
        # It stops at the first error, because a refused command also aborts its EXEC.
        return all(map(self.succeeded, await writer.pipeline(commands)))

    async def listen(self, subscriber: Connection) -> list[str]:
        assert subscriber.stream
        values: list[str] = []
        with suppress(OSError, EOFError):
            while LAST not in values:
                push = await asyncio.wait_for(read_reply(subscriber.stream[0]), self.SILENCE_S)
                if isinstance(push, Error):
                    break
                values.append(push[2])
        return values

    async def trial(self) -> bool:
        scene, key = self.scene, self.scene.new_key("announced")
        disturbances, versions = scene.disturbances, await scene.deployment.map_versions()
        with ExitStack() as stack:
            subscribers = [stack.enter_context(endpoint.connection()) for endpoint in scene.endpoints()]
            writers = [stack.enter_context(endpoint.connection()) for endpoint in scene.endpoints()]
            if not self.succeeded(*await asyncio.gather(*(one.call("SUBSCRIBE", key) for one in subscribers))):
                return False
            are_written = all(await asyncio.gather(*(self.write(writer, key) for writer in writers)))
            count, stored = await scene.dice.choice(writers).pipeline([["PUBLISH", key, LAST], ["LRANGE", key, 0, -1]])
            received = await asyncio.gather(*map(self.listen, subscribers))
        for values in received:
            of_execs = [value for value in values if value.startswith("exec")]
            assert len(set(of_execs)) == len(of_execs), f"a message on {key} is repeated: {values}"
        keeps_order = await scene.deployment.has_kept_order(versions)
        is_calm = not scene.is_disturbed and scene.disturbances == disturbances
        # A lower count means that some node still takes another for failed.
        if not (self.succeeded(count, stored) and are_written and is_calm and count == len(subscribers)):
            return False
        for values in received if keeps_order else []:
            assert values == [*stored, LAST], f"the messages on {key} are {values}, but its writes {stored}"
        return True
