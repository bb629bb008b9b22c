"""The ways to send a generated command: plain, in a transaction, and from a script."""

from dataclasses import dataclass

from test_generated import Request

WAYS = PLAIN, IN_MULTI, IN_SCRIPT = "plain", "in MULTI", "in a script"

#: Each runs the command in ARGV. The text of a script decides where it begins, so some spell out the name.
HIDDEN = b"return redis.pcall(ARGV[1], unpack(ARGV, 2))"
SPELLED = b"return redis.pcall('NAME', unpack(ARGV, 2))"
AFTER_A_WRITE = b"redis.call('APPEND', 'trace', 1) " + SPELLED
AFTER_ANOTHER_DATABASE = (
    b"redis.call('SELECT', 3) redis.call('APPEND', 'trace', 1) redis.call('SELECT', HOME) " + SPELLED
)
CALLERS = [HIDDEN, SPELLED, AFTER_A_WRITE, AFTER_ANOTHER_DATABASE]
#: Commands that end a transaction, or that it does not queue.
NOT_QUEUED = {"MULTI", "EXEC", "DISCARD", "WATCH", "RESET"}


class Command(Request):
    """A request with the arguments of its command. `sent` differs from them if a script calls the command."""

    def __init__(self, connection, args, name=None, options=frozenset()):
        args = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
        super().__init__(connection, args, name or args[0].decode(), options)
        self.sent, self.caller = args, None
        self.words = [arg.upper() for arg in args]

    def call_from(self, caller, database):
        source = caller.replace(b"NAME", self.args[0]).replace(b"HOME", b"%d" % database)
        # A node tracks an undeclared key only after the script, and invalidates it if anything has changed meanwhile.
        keys = self.args[1:] if self.name in ("GET", "MGET") else []
        self.sent, self.caller = [b"EVAL", source, b"%d" % len(keys), *keys, *self.args], caller

    def __repr__(self):
        return repr(Request(self.connection, self.sent, self.name))


@dataclass(eq=False)
class Draw:
    """A drawn command, and the commands of its request, which include it."""

    command: Command
    way: str
    commands: list
    is_transaction: bool
    #: The connections may track keys.
    has_pushes: bool = False
    #: Commands that are sent just before the request.
    before: tuple = ()

    def requests(self):
        """What the client sends."""
        connection = self.command.connection
        if self.is_transaction:
            return [*self.before, Command(connection, ["MULTI"]), *self.commands, Command(connection, ["EXEC"])]
        end = [Command(connection, ["DISCARD"])] if self.command.name == "MULTI" else []
        return [*self.before, *self.commands, *end]


def sequel(command):
    """The commands that bring two correct servers to the same state again."""
    connection, args = command.connection, command.args
    if command.name == "SPOP" and len(args) > 1:
        return [Command(connection, ["DEL", args[1]])]
    if command.name in ("EVAL", "EVAL_RO") and len(args) > 1:
        # A cluster caches the script only on the nodes that have seen it.
        return [Command(connection, ["SCRIPT", "LOAD", args[1]], "SCRIPT|LOAD")]
    if command.is_arbitrary:
        stored = [args[at + 1] for at, word in enumerate(command.words[:-1]) if word == b"STORE"]
        return [Command(connection, ["DEL", key]) for key in stored]
    return []


def draw(family, form, way, connection, database):
    """In a transaction, the command gets up to two neighbours from its family."""
    dice = family.dice

    def command_of(form):
        args, options = family.request(form)
        return Command(connection, args, form.name, frozenset(options))

    command = command_of(form)
    is_transaction = way == IN_MULTI or (way == IN_SCRIPT and form.name not in NOT_QUEUED and dice.random() < 0.25)
    if way == IN_SCRIPT:
        command.call_from(dice.choice(CALLERS), database)
    commands = [command]
    for _ in range(dice.randrange(3) if is_transaction and form.name not in NOT_QUEUED else 0):
        neighbour = dice.choice(family.forms)
        if neighbour.name not in {*NOT_QUEUED, "COMMAND"}:
            commands.insert(dice.randint(0, len(commands)), command_of(neighbour))
    for each in commands:
        # One step of a scan may return any part of the elements.
        if each.mark == "walk" and way != PLAIN:
            each.mark = "shape"
    return Draw(command, way, [each for first in commands for each in (first, *sequel(first))], is_transaction)
