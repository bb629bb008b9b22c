"""Generators of requests, one for each family of commands that is compared by itself. `base.py` says what they have."""

from families.core import CoreWrites
from families.fields import FieldExpiry, ValkeyFieldExpiry
from families.geo import Geo
from families.hyperloglog import HyperLogLog
from families.pubsub import PubSub
from families.scripts import Functions, Lua, Scripts
from families.streams import Streams
from families.strings import ConditionalStrings, Counters, ValkeyStrings

#: Families in which each request has one reply.
REQUEST_REPLY = [
    Streams,
    FieldExpiry,
    ValkeyFieldExpiry,
    HyperLogLog,
    Geo,
    ConditionalStrings,
    Counters,
    ValkeyStrings,
    Scripts,
    Lua,
    Functions,
    CoreWrites,
]
ALL = [*REQUEST_REPLY, PubSub]
