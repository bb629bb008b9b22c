"""Locks, elections, watched configuration and service discovery for Carousel, on top of redis-py or valkey-py.

`carousel_coordination.asyncio` has the same `Coordinator`, `Lock` and `Registration` for asyncio.
"""

from ._blocking import Coordinator, Lock, Registration
from ._discovery import Instance
from ._errors import (
    Closed,
    CommandFailed,
    CoordinationError,
    LockLost,
    LockTimeout,
    NotCarousel,
    OutcomeUnknown,
    Unavailable,
    VersionConflict,
)
from ._values import Entry
from ._wire import Command, Holder

__all__ = [
    "Closed",
    "Command",
    "CommandFailed",
    "CoordinationError",
    "Coordinator",
    "Entry",
    "Holder",
    "Instance",
    "Lock",
    "LockLost",
    "LockTimeout",
    "NotCarousel",
    "OutcomeUnknown",
    "Registration",
    "Unavailable",
    "VersionConflict",
]
