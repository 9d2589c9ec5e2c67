"""Sends requests until the server refuses them."""

import itertools
from collections.abc import Callable

from .server import Server
from .zookeeper import LIMIT_EXCEEDED, OK, Endpoint, Session, create

BATCH = 200
# Ends a scenario whose limit is not enforced.
REQUESTS_MAX = 500_000

NumberedRequest = Callable[[int], bytes]


def fill(session: Session, request: NumberedRequest, success: int = OK, refusal: int = LIMIT_EXCEEDED) -> int:
    """Returns how many requests the server accepted before it refused a whole batch."""
    accepted = 0
    for first in range(0, REQUESTS_MAX, BATCH):
        codes = session.attempt([request(number) for number in range(first, first + BATCH)])
        assert set(codes) <= {success, refusal}, f"unexpected error codes: {set(codes)}"
        if success not in codes:
            return accepted
        accepted += codes.count(success)
    raise AssertionError(f"the server accepted {accepted} requests without reaching a limit")


def fill_with_sessions(member: Server, request: NumberedRequest, success: int = OK, refusal: int = LIMIT_EXCEEDED) -> int:
    """Fills a limit of which each session gets a share, until a new session gets nothing. Returns the accepted requests."""
    numbers = itertools.count()
    total = 0
    while accepted := fill(Session(member), lambda _: request(next(numbers)), success, refusal):
        total += accepted
    return total


def fill_tree(member: Endpoint, node_bytes: int) -> int:
    """Fills the tree's budget with the nodes /data/NUMBER, and returns their count."""
    session = Session(member)
    session.apply(create("/data"))
    return fill(session, lambda number: create(f"/data/{number}", bytes(node_bytes)))
