"""The package's errors. A refusal by the server, such as `WRONGTYPE`, is raised as the library's own error."""

from typing import Any

NEEDS_CAROUSEL = "this package needs Carousel 0.7.0 or later: the server lacks a CO.* command or option"


class CoordinationError(Exception):
    """The base of this package's errors."""


class LockLost(CoordinationError):
    """The lock may have another holder. A fenced write that raises this has written nothing."""


class LockTimeout(CoordinationError, TimeoutError):
    """The lock was not granted in time. If the server was unreachable, `__cause__` says why."""


class Unavailable(CoordinationError):
    """No node served the request in time. Its commands did not run."""


class OutcomeUnknown(CoordinationError):
    """The commands ran once or not at all, and the server cannot be asked which."""


class CommandFailed(CoordinationError):
    """A command of a batch failed. As in `MULTI`, the others took effect."""

    #: One reply for each command. That of a failed command is its error.
    replies: list[Any]


class VersionConflict(CoordinationError):
    """The key does not have the version that the write requires. Nothing was written."""


class NotCarousel(CoordinationError):
    """The server is not Carousel 0.7.0 or later."""


class Closed(CoordinationError):
    """The coordinator was closed."""


class Compacted(CoordinationError):
    """Internal: a watch must read its keys again."""


class SessionEnded(CoordinationError):
    """Internal: a request did nothing, because its session has ended."""
