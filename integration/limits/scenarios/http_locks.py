"""Finds the exact limits of HTTP holders and waiters with plain requests."""

import uuid

from launcher import eventually

from ..bystander import check_operations, member_with_bystander
from ..http_api import Caller
from ..server import LONG_TIMEOUT_MS
from ..testbed import Testbed

HOLDERS = 2_048
# The numbers of waiting requests at which an acquisition is refused.
WAITING_LIMIT = 665
TRYING_LIMIT = 716


def holders(bed: Testbed) -> None:
    with member_with_bystander(bed) as member:
        caller = Caller(member)
        # The bystander is a holder too.
        names = [f"lock-{number}" for number in range(HOLDERS - 1)]
        for name in names[:-1]:
            _acquire(caller, name).receive().expect_success()
        check_operations(member)
        _acquire(caller, names[-1]).receive().expect_success()
        _acquire(caller, "excess").receive().expect_refusal(f"{HOLDERS} holders and waiters")
        for name in names:
            caller.call("locks/renew", id=_id(name))
        _release(caller, *names)
        check_operations(member)


def waiters(bed: Testbed) -> None:
    with member_with_bystander(bed) as member:
        caller = Caller(member)
        token = _acquire(caller, "busy").receive().expect_success()["token"]
        names = [f"waiter-{number}" for number in range(WAITING_LIMIT)]
        waiting = {name: _acquire(Caller(member), name, lock="busy", wait_ms=LONG_TIMEOUT_MS) for name in names}
        eventually("all waiters are queued", lambda: member.run("ls", "/locks/busy").count("__lock__") == WAITING_LIMIT + 1)
        _acquire(caller, "excess", lock="busy", wait_ms=1000).receive().expect_refusal(str(WAITING_LIMIT))
        check_operations(member)

        _release(caller, "busy")
        while waiting:
            granted = eventually("the next grant", lambda: [name for name in waiting if waiting[name].has_response()], interval=0.005)
            assert len(granted) == 1, f"several waiters got a response: {granted}"
            grant = waiting.pop(granted[0]).receive().expect_success()
            assert grant["token"] > token
            token = grant["token"]
            _release(caller, granted[0])


def waiting_renewals(bed: Testbed) -> None:
    """After one renewal that waits, a holder counts as a waiting request until its release."""
    with member_with_bystander(bed) as member:
        caller = Caller(member)
        # As in a burst, this holder's first renewal comes after the limit is reached.
        _acquire(caller, "late").receive().expect_success()
        names = [f"lock-{number}" for number in range(TRYING_LIMIT)]
        for name in names[:WAITING_LIMIT]:
            _acquire(caller, name, wait_ms=5000).receive().expect_success()
            assert _renewal_keeps_connection(caller, name)
        _acquire(caller, "excess", wait_ms=5000).receive().expect_refusal(str(WAITING_LIMIT))
        check_operations(member)
        for name in names[WAITING_LIMIT:]:
            _acquire(caller, name).receive().expect_success()
            assert _renewal_keeps_connection(caller, name)
        _acquire(caller, "excess").receive().expect_refusal(str(TRYING_LIMIT))

        assert not _renewal_keeps_connection(caller, "late")
        _release(caller, names.pop())
        eventually("the release frees a connection", lambda: _renewal_keeps_connection(caller, "late"), within=5)
        _release(caller, "late", *names)
        _acquire(caller, "excess", wait_ms=5000).receive().expect_success()


def _id(name: str) -> str:
    return uuid.uuid5(uuid.NAMESPACE_URL, name).hex


def _acquire(caller: Caller, name: str, lock: str | None = None, wait_ms: int = 0) -> Caller:
    return caller.send("locks/acquire", id=_id(name), path=f"/locks/{lock or name}", ttl_ms=LONG_TIMEOUT_MS, wait_ms=wait_ms)


def _renewal_keeps_connection(caller: Caller, name: str) -> bool:
    response = caller.send("locks/renew", id=_id(name), wait_ms=1).receive()
    response.expect_success()
    return response.headers["Connection"] != "close"


def _release(caller: Caller, *names: str) -> None:
    for name in names:
        assert caller.call("locks/release", id=_id(name))["held"], f"{name} lost its lock"
