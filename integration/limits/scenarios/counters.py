"""Locks and jobs whose sequence counters are near 2^31, or near the eleventh digit."""

import itertools
import json
import re
import time
from datetime import datetime, timedelta

from launcher import eventually

from .. import backups
from ..contenders import Contender, Curator, Kazoo, Rust
from ..server import SHORT_SESSIONS, Server
from ..shop import JOB, Shop
from ..snapshot_editor import set_counter
from ..testbed import Testbed
from ..zookeeper import Session, create, delete

LOCK = "/locks/old"
CYCLE = 2**30
RUST_LIMIT = 9_999_990_000
LAST_NUMBER = 9_999_999_999
# The name of a holder's node, without its number.
STORED_HOLDER = f"{LOCK}/_c_00000000-0000-4000-8000-000000000000-lock-"


def empty_queue_wraps(bed: Testbed, boundary: int) -> None:
    counter = boundary - 5
    member = _member_with_counter(bed, LOCK, counter)
    relay = _relay(member)
    relay[0].acquire()
    assert min(_numbers(member)) == counter % CYCLE, _numbers(member)
    _pass_along(member, *relay)
    relay[-1].release()
    for contender in relay:
        contender.acquire()
        assert max(_numbers(member)) < CYCLE, _numbers(member)
        contender.release()
    assert LOCK not in member.run("check")
    own_node = member.run("create", "--sequential", f"{LOCK}/item-")
    assert int(own_node.rpartition("-")[2]) > boundary, f"the numbering of a user's own nodes wrapped: {own_node}"


def busy_queue_passes_31_bits(bed: Testbed) -> None:
    member = _member_with_busy_queue(bed, 2**31 - 5)
    relay = _relay(member)
    _succeed_stored_holder(member, relay[0])
    _pass_along(member, *relay)
    assert min(_numbers(member)) > 2**31, _numbers(member)
    relay[-1].release()
    _expect_wrap(member, relay)


def busy_queue_stops_at_ten_digits(bed: Testbed) -> None:
    member = _member_with_busy_queue(bed, RUST_LIMIT - 100)
    relay = _relay(member)
    curator = Curator(member, LOCK)
    kazoo = Kazoo(member, LOCK)
    _succeed_stored_holder(member, relay[0])
    _pass_along(member, *relay)

    _advance_counter(member, RUST_LIMIT)
    Rust(member, LOCK).expect_refusal("sequence counter")
    _advance_counter(member, LAST_NUMBER - 1)
    _pass_along(member, relay[-1], curator, kazoo)
    assert _numbers(member) == [LAST_NUMBER], _numbers(member)
    curator.expect_refusal("BadArguments")
    Kazoo(member, LOCK).expect_refusal("BadArguments")
    Rust(member, LOCK).expect_refusal("sequence")
    assert _numbers(member) == [LAST_NUMBER], _numbers(member)
    # ZooKeeper's errors have no text, so only this report explains them.
    _expect_report(member)

    kazoo.release()
    _expect_wrap(member, relay)


def job_continues(bed: Testbed, boundary: int) -> None:
    member = _member_with_counter(bed, JOB, boundary - 5)
    # A reset takes the job's lock only if there is something to reset.
    tomorrow = datetime.now().astimezone() + timedelta(days=1)
    member.run("set", JOB, json.dumps({"v": 1, "due": tomorrow.isoformat(timespec="seconds"), "schedule": {"every_ms": 1000}}))
    print(member.run("job", "reset", JOB), end="")
    Shop(member).wait_for_runs(5)
    member.run("job", "run", JOB)


def _member_with_busy_queue(bed: Testbed, counter: int) -> Server:
    """The stored queue has never been empty, so its numbers have not wrapped. Its holder is persistent, to survive the restore."""
    return _member_with_counter(bed, LOCK, counter, f"{STORED_HOLDER}{counter - 1}")


def _member_with_counter(bed: Testbed, path: str, counter: int, *children: str) -> Server:
    member = Server(bed, SHORT_SESSIONS).start()
    for node in (path, *children):
        member.run("create", "-p", node)
    backup = backups.save(member)
    set_counter(backup, path.rpartition("/")[2], counter)
    backups.restore(member, backup)
    # This waits until the restored member grants locks.
    member.run("lock", "other", "--", "true")
    return member


def _relay(member: Server) -> list[Contender]:
    """Returns an order in which each kind of client follows every kind that it waits for."""
    rust = [Rust(member, LOCK) for _ in range(2)]
    curator = [Curator(member, LOCK) for _ in range(2)]
    kazoo = [Kazoo(member, LOCK) for _ in range(2)]
    return [rust[0], *curator, *kazoo, *rust, curator[0], rust[0], kazoo[0], rust[0]]


def _pass_along(member: Server, *contenders: Contender) -> None:
    """Passes the lock from the first contender, which holds it, to the last. The queue is never empty."""
    for holder, waiter in itertools.pairwise(contenders):
        _enqueue(member, waiter)
        # A waiter that misjudges the order enters in this time.
        time.sleep(0.5)
        assert not waiter.is_granted(), f"{type(holder).__name__} and {type(waiter).__name__} both hold the lock: {_numbers(member)}"
        holder.release()
        waiter.wait_for_grant()


def _enqueue(member: Server, waiter: Contender) -> None:
    last = max(_numbers(member))
    waiter.request()
    eventually("the waiter is queued after the holder", lambda: max(_numbers(member)) > last)


def _succeed_stored_holder(member: Server, successor: Contender) -> None:
    [number] = _numbers(member)
    _enqueue(member, successor)
    member.run("rm", f"{STORED_HOLDER}{number}")
    successor.wait_for_grant()
    _expect_report(member)


def _expect_report(member: Server) -> None:
    report = member.run("check")
    assert re.search(f"{LOCK} .* sequence numbers", report), report


def _expect_wrap(member: Server, relay: list[Contender]) -> None:
    """The queue is empty. Its new numbering must also survive a restart with a holder."""
    relay[0].acquire()
    assert LOCK not in member.run("check")
    member.restart()
    _pass_along(member, *relay)
    assert max(_numbers(member)) < CYCLE, _numbers(member)
    relay[-1].release()


def _advance_counter(member: Server, next_number: int) -> None:
    probe = member.run("create", "--sequential", f"{LOCK}/item-").strip()
    missing = next_number - int(probe.rpartition("-")[2]) - 1
    session = Session(member)
    session.apply(delete(probe), *[create(f"{LOCK}/item"), delete(f"{LOCK}/item")] * missing)
    session.close()


def _numbers(member: Server) -> list[int]:
    return sorted(int(digits) for digits in re.findall(r"\d+$", member.run("ls", LOCK), re.MULTILINE))
