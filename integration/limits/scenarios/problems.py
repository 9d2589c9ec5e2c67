"""`quorate_check_problems` stays correct as the data grows.

Every area has two problems, which distinguishes it from an unchecked area, which counts as one.
"""

from launcher import eventually

from .. import nodes
from ..clock import Clock
from ..filling import NumberedRequest, fill_tree, fill_with_sessions
from ..server import GIB, KIB, LONG_SESSIONS, MEMORY_LIMIT, MIB, Server
from ..testbed import Testbed
from ..zookeeper import Session, create

GAUGE = "quorate_check_problems"
AREAS = ("services", "settings", "jobs", "locks", "tasks")
SERVICES = [f"service-{number}" for number in range(500)]
TREE_AND_RESERVE = 64 * MIB
CHECKS_MAX = 3


def fleet(bed: Testbed) -> None:
    member = _member_with_problems(bed)
    for service in SERVICES:
        Session(member).apply(
            *(create(f"{root}/{service}") for root in ("/services", "/config", "/config-status")),
            *(create(f"/config/{service}/key-{number}", b"value") for number in range(30)),
            *(nodes.instance(service, number) for number in range(10)),
            *(nodes.settings_report(service) for _ in range(10)),
        )
    _expect_problems(member)


def largest_fleet(bed: Testbed) -> None:
    """450,000 instances are close to the most that a member with 4 GiB checks."""
    member = _member_with_problems(bed, 4 * GIB)
    for service in SERVICES:
        Session(member).apply(create(f"/services/{service}"), *(nodes.instance(service, number) for number in range(900)))
    member.end_step("filling")
    # On a busy machine, the check can time out before it has the data. The next one would take minutes without a restart.
    for attempt in range(CHECKS_MAX):
        if attempt:
            member.restart()
        eventually(f"the member exports {GAUGE}", lambda: member.samples(GAUGE), within=120, interval=1)
        member.end_step("the check")
        member.check_peak_memory()
        if member.metric(GAUGE, "services") == 2:
            return
    raise AssertionError(f"the member failed to check the services {CHECKS_MAX} times")


def reserve_of_registrations(bed: Testbed) -> None:
    member = _member_with_problems(bed)
    Session(member).apply(*(create(f"/services/{service}") for service in SERVICES))
    _check_with_full_reserve(member, lambda number: nodes.instance(SERVICES[number % len(SERVICES)], number))


def reserve_of_locks(bed: Testbed) -> None:
    member = _member_with_problems(bed)
    locks = [f"/locks/order-{number}" for number in range(60_000)]
    Session(member).apply(*map(create, locks))
    _check_with_full_reserve(member, lambda number: nodes.contender(locks[number % len(locks)]))


def large_area(bed: Testbed) -> None:
    member = _member_with_problems(bed)
    session = Session(member)
    session.apply(create("/services/large"))
    count = MEMORY_LIMIT // 4 // (KIB + 2 * nodes.INSTANCE_BYTES)
    session.apply(*(nodes.instance("large", number) for number in range(count - 10)))
    _expect_problems(member)
    session.apply(*(nodes.instance("large", number) for number in range(count - 10, count + 1)))
    member.restart()
    _expect_problems(member, unchecked="services")


def _member_with_problems(bed: Testbed, memory_limit: int = MEMORY_LIMIT) -> Server:
    # A lock is stuck only after five minutes, so its contenders are created in the past.
    member = Server(bed, LONG_SESSIONS, memory_limit=memory_limit).start(Clock(bed, days=-1).env)
    session = Session(member)
    roots = ("/services", "/config", "/config-status", "/locks", "/tasks-status")
    session.apply(create("/jobs"), *map(create, roots))
    for name in ("broken-a", "broken-b"):
        session.apply(
            *(create(f"{root}/{name}") for root in roots),
            nodes.settings_report(name, {"prefix": "pool", "revision": 2, "applied_revision": 1, "reason": "invalid size"}),
            nodes.overdue_job(name),
            nodes.failing_task(name),
            nodes.contender(f"/locks/{name}"),
            nodes.contender(f"/locks/{name}"),
        )
    member.restart()
    return member


def _check_with_full_reserve(member: Server, request: NumberedRequest) -> None:
    fill_tree(member, KIB)
    print(f"the reserve holds {fill_with_sessions(member, request)} nodes")
    _expect_problems(member)
    assert member.metric("quorate_tree_bytes") >= 0.99 * TREE_AND_RESERVE, "the reserve was not full"


def _expect_problems(member: Server, unchecked: str | None = None) -> None:
    # The first scrape triggers the first check, which therefore covers all the data.
    assert not member.samples(GAUGE), "the member has checked before the data was complete"
    eventually(f"the member exports {GAUGE}", lambda: member.samples(GAUGE), within=120, interval=1)
    found = {area: member.metric(GAUGE, area) for area in AREAS}
    warnings = [line for line in member.log.read_text().splitlines() if "failed to check" in line]
    print(found, *warnings, sep="\n")
    member.check_peak_memory()
    assert found == {area: 1 if area == unchecked else 2 for area in AREAS}
    assert bool(warnings) == bool(unchecked)
