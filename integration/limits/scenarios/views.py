"""Fills the gateway's cache of views, and compares what they are charged with the memory that they take."""

from launcher import eventually

from ..bystander import check_operations, member_with_bystander
from ..http_api import Caller
from ..server import KIB, LONG_TIMEOUT_MS, MIB, Server
from ..testbed import Testbed
from ..zookeeper import Session, create

CACHE_BYTES = 12 * MIB
INPUT_BYTES = 9 * MIB
EMPTY_VIEW_BYTES = 21 * KIB
BLOCKING_QUERIES = 614
CHARGED = "quorate_gateway_view_bytes"


def cache(bed: Testbed, route: str) -> None:
    with member_with_bystander(bed) as member:
        caller = Caller(member)
        caller.call(f"{route}at=app-0")
        capacity = CACHE_BYTES // member.metric(CHARGED)
        before = member.memory("RssAnon")
        # The second half evicts the first.
        for number in range(2 * capacity):
            caller.call(f"{route}at=app-{number}")
        growth = member.memory("RssAnon") - before
        charged = member.metric(CHARGED)
        print(f"{capacity} views are charged {charged / MIB:.1f} MiB and take {growth / MIB:.1f} MiB: {growth / charged:.2f} times")
        assert 0.9 * CACHE_BYTES <= charged <= CACHE_BYTES
        assert growth <= 2 * charged, "the views take more than twice what they are charged"
        check_operations(member)
        _exceed_with_views_in_use(member, route, capacity)


def _exceed_with_views_in_use(member: Server, route: str, capacity: int) -> None:
    """A view with a blocking query cannot be evicted. Small views reach the limit of those queries first."""
    queries = [_block(member, f"{route}at=followed-{number}") for number in range(min(capacity, BLOCKING_QUERIES))]
    Caller(member).call("status")
    assert not any(query.has_response() for query in queries), "a blocking query below the limit did not wait"
    excess = f"{route}at=excess"
    if capacity > BLOCKING_QUERIES:
        _block(member, excess).receive().expect_refusal(str(BLOCKING_QUERIES))
    else:
        Caller(member).send(excess).receive().expect_refusal("view")
    for query in queries:
        query.close()
    caller = Caller(member)
    eventually("a new view opens", lambda: caller.send(excess).receive().status == 200)


def _block(member: Server, view: str) -> Caller:
    caller = Caller(member)
    index = caller.call(view)["index"]
    return caller.send(f"{view}&index={index}&wait_ms={LONG_TIMEOUT_MS}")


def input_size(bed: Testbed) -> None:
    value = b"x" * 32
    # The application's own node counts too.
    count = (INPUT_BYTES - EMPTY_VIEW_BYTES - KIB) // (KIB + 2 * len(value))
    with member_with_bystander(bed) as member:
        session = Session(member)
        session.apply(create("/config"))
        for name, size in (("largest", count), ("excess", count + 1)):
            session.apply(create(f"/config/{name}"), *(create(f"/config/{name}/key-{number}", value) for number in range(size)))
        caller = Caller(member)
        assert len(caller.call("config?at=largest&limit=10000")["settings"]) == count
        caller.send("config?at=excess").receive().expect_refusal("for one view")
        check_operations(member)
