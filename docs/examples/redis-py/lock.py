"""Books seats by reading and then writing a number, under a lock. Run several at once: no seat is booked twice.

python lock.py --url redis://127.0.0.1:7000 --cluster --seats 10
"""

from collections.abc import Iterator
from contextlib import contextmanager

from session import Session, call, connect, options

LOCK, SEATS = "{concert}lock", "{concert}seats"


@contextmanager
def locked(session: Session, name: str) -> Iterator[int]:
    """Holds the lock during the block, and gives its fencing token."""
    number = next(session.numbers)
    try:
        # 0 means "still waiting". The same request number keeps the place in the queue.
        while (token := call(session.client, "CO.LOCK", name, session.id, number, "BLOCK", 1000)) == 0:
            pass
        yield token
    finally:
        call(session.client, "CO.UNLOCK", name, session.id, number)


def book(session: Session) -> None:
    with locked(session, LOCK) as token:
        seat = int(call(session.client, "GET", SEATS) or 0) + 1
        # HELD refuses the write if the lock has passed on. ONCE makes the request safe to repeat.
        number = next(session.numbers)
        once: list[str | int] = ["ONCE", session.id, number, "ACK", number - 1]
        reply = call(session.client, "CO.EXEC", LOCK, *once, "IF", LOCK, "HELD", token, "DO", 3, "SET", SEATS, seat)
        if reply[0] == 0:
            raise SystemExit("the lock was lost")
        print(f"seat {seat} with token {token}")


if __name__ == "__main__":
    parser = options()
    parser.add_argument("--seats", type=int, default=10)
    arguments = parser.parse_args()
    with Session(connect(arguments.url, arguments.cluster), LOCK, arguments.ttl_ms) as session:
        for _ in range(arguments.seats):
            book(session)
