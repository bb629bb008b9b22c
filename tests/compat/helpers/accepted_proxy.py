"""Where the proxy port of a cluster may differ from one Redis, and why.

The differences in `accepted.py` and `accepted_events.py` apply as well. These others need concurrent clients, or
concern replies of which only the shape is compared:

- The commands of a pipeline keep their order within a slot. Other clients may see those of different slots take effect
  in another order, because each primary gets its share at the same time. Only a push waits for earlier writes of
  data. MULTI makes them atomic.
- A blocked client is told that a key is ready, and then tries again. Until then others can see or take the element,
  and a client that finds nothing goes to the end of the queue. So an element is never lost between two nodes.
- A message that a script publishes reaches the other nodes after the script's reply. A later message or subscription
  may overtake it, so the test waits for it.
- INFO, CLIENT LIST, MONITOR, SLOWLOG and most settings describe the node that the client is connected to.
- MIGRATE is refused, because it works on the keys of one node.
"""

import re
from collections.abc import Sequence
from typing import Any

#: A notification: database, event and key.
Event = tuple[bytes, bytes, bytes]
#: A reply's kind and content, as in `compare.py`.
Reply = tuple[str, Any]

#: Commands of `grammar.py` that are not generated for the proxy port.
LEFT_OUT = {
    "SWAPDB": "refused: it would have to change all slots of all nodes at one moment",
    "WAITAOF": "this Redis has no log and no replicas; in test_replicas.py",
    "FAILOVER": "refused, as on the client port: slots fail over, not servers",
}

#: Commands on all keys. They are not atomic across nodes, so they cannot stand between the commands on keys of a
#: transaction: EXEC refuses that. They are generated as a transaction's last command, and reads also as its first.
READS_OF_ALL_KEYS = {"KEYS", "SCAN", "DBSIZE", "RANDOMKEY"}
FLUSHES = {"FLUSHALL", "FLUSHDB"}

#: Commands without keys run after those on keys. That matters only for this one, which is generated only as a
#: transaction's last command.
AFTER_THE_KEYS = {"SCRIPT|FLUSH"}

#: A script whose declared keys are all in one slot runs at that slot's primary, and cannot be undone there. It can use
#: an undeclared key of another slot only while its transaction has written nothing. The generated scripts use
#: undeclared keys, so those with one declared key are generated only as a transaction's first command.
SCRIPTS = {"EVAL", "EVALSHA", "EVAL_RO", "EVALSHA_RO", "FCALL", "FCALL_RO"}

#: Families whose connections all go to one node. Those of the others go to three.
ON_ONE_NODE = {
    "Scripts": "EVAL caches a script only on the nodes that see it; SCRIPT LOAD caches it on all",
}

#: Command, our reply, theirs, reason.
REPLIES = [
    ("WAIT", ":[12]", ":0", "this Redis has no replicas"),
    (
        r"FUNCTION\|DELETE",
        r"\+OK",
        r"-ERR Library not found",
        "as on the client port, other nodes accept a repeat, because cluster clients send it to every node",
    ),
    (
        r"SORT(_RO)?",
        r"-ERR (BY|GET) option of SORT denied in Cluster mode.*",
        r"-ERR (syntax error|value is not an integer).*",
        "a malformed SORT goes to its key's primary, which refuses the pattern before it comes to the mistake",
    ),
    (
        r"EVAL(SHA)?(_RO)?|FCALL(_RO)?",
        r".*In a sharded database a script cannot run this command on all keys.*",
        r".*",
        "a script holds only the keys that it uses",
    ),
]


def why(name: str, ours: str, theirs: str) -> str | None:
    """The reason for which the difference is accepted, or None."""
    for command, our, their, reason in REPLIES:
        if (
            re.fullmatch(command, name)
            and re.fullmatch(our, ours, re.DOTALL)
            and re.fullmatch(their, theirs, re.DOTALL)
        ):
            return reason
    return None


def without_cached_count(reply: Reply) -> Reply:
    """In a cluster PFCOUNT does not store its result in the value's header, so that it waits for no quorum."""
    kind, content = reply
    is_hyperloglog = kind == "$" and content is not None and content.startswith(b"HYLL")
    return (kind, content[:8] + content[16:]) if is_hyperloglog else reply


def without_negative_zero(reply: Reply) -> Reply:
    """On all ports a stored score of -0 becomes 0. Redis does the same only in small sorted sets."""
    kind, content = reply
    if isinstance(content, list):
        return (kind, [without_negative_zero(item) for item in content])
    return (kind, b"0") if content == b"-0" else reply


def in_order_per_key(events: Sequence[Event]) -> list[Event]:
    """Each primary sends its own notifications, so only those of one key keep their order."""
    return sorted(events, key=lambda event: (event[0], event[2]))
