"""A workload of requests on several databases."""

from resp import Command, Error
from scene import Scene
from trials import Trials


class Databases(Trials):
    """Counters of two databases grow together, and a key that moves between them is in exactly one."""

    OTHER = 4
    #: Needs the other database only after it has written.
    MOVE_IN_SCRIPT = (
        "local value = redis.call('GETDEL', KEYS[1]) redis.call('SELECT', ARGV[1]) "
        "return value and redis.call('SET', KEYS[1], value)"
    )
    successes_min = 5

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self.counter = scene.new_key("shared")
        self.increments = 0

    def on_both(self, command: Command) -> list[Command]:
        return [("MULTI",), command, ("SELECT", self.OTHER), command, ("EXEC",)]

    async def execute(self, commands: list[Command]) -> object:
        """The last reply, or `None` after a fault."""
        with self.scene.any_endpoint().connection() as connection:
            replies = await connection.pipeline(commands)
        reply = next((reply for reply in replies if isinstance(reply, Error)), replies[-1])
        return reply if self.succeeded(reply) else None

    async def count(self) -> bool:
        if await self.execute(self.on_both(("INCR", self.counter))):
            self.increments += 1
        least = self.increments
        if not isinstance(reply := await self.execute(self.on_both(("GET", self.counter))), list):
            return False
        assert reply[0] == reply[2] and int(reply[0] or 0) >= least, f"after {least} increments, both are {reply}"
        return True

    async def move(self) -> bool:
        key = self.scene.new_key("moved")
        if not await self.execute([("SET", key, 1)]):
            return False
        ways: list[Command] = [("MOVE", key, self.OTHER), ("EVAL", self.MOVE_IN_SCRIPT, 1, key, self.OTHER)]
        moved = await self.execute([self.scene.dice.choice(ways)])
        if not isinstance(reply := await self.execute(self.on_both(("EXISTS", key))), list):
            return False
        assert reply[::2] == [0, 1] or (moved is None and reply[::2] == [1, 0]), f"MOVE {key} gives {moved} and {reply}"
        return True

    async def trial(self) -> bool:
        return await self.scene.dice.choice((self.count, self.move))()
