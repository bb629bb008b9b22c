"""Registers an instance of a service, and prints all instances whenever they change. Stop one to see it go.

python discovery.py --url redis://127.0.0.1:7000 --cluster web-1 10.0.0.1:8080
"""

import json
from collections.abc import Iterator

import redis

from session import Session, call, connect, options

PREFIX = "{web}instances/"


def instances(session: Session) -> Iterator[dict[str, str]]:
    """Gives the addresses by name, now and after each change, until the session ends."""
    while not session.ended.is_set():
        cursor, rows = call(session.client, "CO.GET", PREFIX, "PREFIX")
        known = {key.removeprefix(PREFIX): value for key, _version, _created, _owner, value in rows}
        yield known
        try:
            while not session.ended.is_set():
                cursor, events = call(session.client, "CO.WATCH", PREFIX, cursor, "PREFIX", "BLOCK", 1000)
                for _revision, kind, key, value in events:
                    if kind == "put":
                        known[key.removeprefix(PREFIX)] = value
                    else:
                        del known[key.removeprefix(PREFIX)]
                if events:
                    yield known
        except redis.ResponseError as error:
            # The history no longer reaches back to the cursor, so read everything again.
            if not str(error).startswith("COMPACTED"):
                raise


if __name__ == "__main__":
    parser = options()
    parser.add_argument("name")
    parser.add_argument("address")
    arguments = parser.parse_args()
    with Session(connect(arguments.url, arguments.cluster), PREFIX, arguments.ttl_ms) as session:
        call(session.client, "CO.PUT", PREFIX + arguments.name, "VALUE", arguments.address, "SESSION", session.id)
        for known in instances(session):
            print(json.dumps(known), flush=True)
    raise SystemExit("the session was lost")
