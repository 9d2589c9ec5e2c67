"""Fills the sessions, watches, registrations and tree of a member."""

import ssl
import time

from launcher import eventually

from ..bystander import check_operations, check_operations_of_full_tree, member_with_bystander
from ..certificates import Authority
from ..contenders import Rust
from ..filling import fill_tree, fill_with_sessions
from ..http_api import Caller
from ..server import MIB, Server
from ..testbed import Testbed
from ..zookeeper import NO_NODE, OPERATION_TIMEOUT, Session, create, delete, exists

SESSIONS = 1_365
UNRESERVED_SESSIONS = 1_024
WATCH_BUDGET = 16 * MIB
WATCH_AND_PATH_BYTES = 48 + 160
REGISTRATIONS = 1_024
TREE_BUDGET = 48 * MIB


def sessions(bed: Testbed) -> None:
    authority = Authority(bed)
    operator = authority.issue("operator").context()
    with member_with_bystander(bed, f"--tls-authority={authority.file}") as member:
        # The bystander has one session, and the operations need another.
        opened = [Session(member) for _ in range(UNRESERVED_SESSIONS - 2)]
        check_operations(member)
        opened.append(eventually("the last session opens", lambda: Session(member)))
        _expect_no_session(member)
        error = member.error_of("ls", "/", "--timeout=3s")
        print(f"refused: {error}")
        assert f"{UNRESERVED_SESSIONS} sessions" in error

        opened += [Session(member, operator) for _ in range(SESSIONS - UNRESERVED_SESSIONS)]
        _expect_no_session(member, operator)
        for number, session in enumerate(opened):
            session.apply(create(f"/node-{number}"), exists(f"/node-{number}"))
        for session in opened:
            session.close()
        check_operations(member)


def _expect_no_session(member: Server, tls: ssl.SSLContext | None = None) -> None:
    try:
        Session(member, tls)
    except ConnectionError:
        # The ZooKeeper handshake has no error codes.
        return
    raise AssertionError("the member accepted a session above its limit")


def watches(bed: Testbed) -> None:
    documented = WATCH_BUDGET // (WATCH_AND_PATH_BYTES + len(_watched_path(0)))
    with member_with_bystander(bed) as member:
        # Closing this session later frees just enough for the operations.
        first = Session(member)
        assert set(first.attempt([exists(_watched_path(-number), watch=True) for number in range(1, 101)])) == {NO_NODE}
        accepted = 100 + _fill_watches(member)
        print(f"{accepted} watches; documented: {documented}")
        assert abs(accepted - documented) <= 10
        error = member.error_of("watch", "/excess", "--timeout=3s")
        print(f"refused: {error}")
        assert "watch limit" in error

        # The holders and waiters of locks are notified outside the limit.
        holder = Rust(member, "/locks/contended")
        waiter = Rust(member, "/locks/contended")
        holder.acquire()
        waiter.request()
        eventually("both contenders are queued", lambda: member.run("ls", "/locks/contended").count("__lock__") == 2)
        holder.release()
        waiter.wait_for_grant()
        waiter.release()

        first.apply(create(_watched_path(-1)), exists("/"))
        assert first.events == 1, "a watch did not fire"
        first.close()
        check_operations(member)


def view_without_watches(bed: Testbed) -> None:
    with member_with_bystander(bed) as member:
        _fill_watches(member)
        Caller(member).send("config?at=excess").receive().expect_refusal("watch")

        # The view gives up after 10 s. It must keep the cause even if that time passes during a pause.
        caller = Caller(member).send("config?at=late")
        time.sleep(9)
        member.pause(2)
        caller.receive().expect_refusal("watch")


def _fill_watches(member: Server) -> int:
    return fill_with_sessions(member, lambda number: exists(_watched_path(number), watch=True), NO_NODE, OPERATION_TIMEOUT)


def _watched_path(number: int) -> str:
    return f"/watched-{number:010}"


def registrations(bed: Testbed) -> None:
    with member_with_bystander(bed) as member:
        caller = Caller(member)

        def register(number: int) -> Caller:
            checks = [{"ttl_ms": 600_000}]
            return caller.send("services/register", service="web", id=str(number), address="127.0.0.1", port=1000 + number, checks=checks)

        for number in range(1, REGISTRATIONS):
            register(number).receive().expect_success()
        check_operations(member)
        eventually("the last instance registers", lambda: register(0).receive().status == 200)
        register(REGISTRATIONS).receive().expect_refusal(f"{REGISTRATIONS} instances")
        # A repeated registration is the heartbeat.
        for number in range(REGISTRATIONS):
            register(number).receive().expect_success()
        eventually("all instances are up", lambda: len(caller.call("instances?at=web&limit=10000")["instances"]) == REGISTRATIONS)


def tree(bed: Testbed, node_bytes: int) -> None:
    with member_with_bystander(bed) as member:
        count = fill_tree(member, node_bytes)
        size = member.metric("quorate_tree_bytes")
        print(f"{count} nodes of {node_bytes} bytes take {size / MIB:.1f} MiB")
        assert 0.99 * TREE_BUDGET <= size <= TREE_BUDGET
        assert count * (200 + len(f"/data/{count}") + node_bytes) >= 0.95 * TREE_BUDGET, "the documented estimate is too low"

        value = "x" * 32_768
        assert "full" in member.error_of("create", "/excess", value)
        Caller(member).send("config", application="excess", changes=[{"key": "key", "value": value}]).receive().expect_refusal("full")
        check_operations_of_full_tree(member)
        assert len(member.run("ls", "/data").splitlines()) == count

        Session(member).apply(*(delete(f"/data/{number}") for number in range(count // 100)))
        check_operations(member)
    member.restart()
    check_operations(member)
    member.check_peak_memory()
