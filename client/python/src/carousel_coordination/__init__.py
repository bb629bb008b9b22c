"""Locks, elections, fenced writes and exactly-once requests for Carousel, on top of redis-py.

`carousel_coordination.asyncio` has the same `Coordinator` and `Lock` for asyncio.
"""

from ._blocking import Coordinator, Lock
from ._errors import (
    Closed,
    CommandFailed,
    CoordinationError,
    LockLost,
    LockTimeout,
    NotCarousel,
    OutcomeUnknown,
    Unavailable,
)
from ._wire import Command, Holder

__all__ = [
    "Closed",
    "Command",
    "CommandFailed",
    "CoordinationError",
    "Coordinator",
    "Holder",
    "Lock",
    "LockLost",
    "LockTimeout",
    "NotCarousel",
    "OutcomeUnknown",
    "Unavailable",
]
