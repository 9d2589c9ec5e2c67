"""Requests more locks through the Python library than the sidecar holds. No granted lock may be lost."""

import asyncio
from collections import Counter

import quorate

from ..bystander import check_operations, member_with_bystander
from ..http_api import Caller
from ..server import Server
from ..testbed import Testbed
from .http_locks import HOLDERS

TTL = 10
# The bystander is a holder too.
GRANTED = HOLDERS - 1


def growth(bed: Testbed) -> None:
    with member_with_bystander(bed) as member:
        outcomes = asyncio.run(_hold_many(member, steps=[100] * 22))
        assert outcomes["kept"] == GRANTED, "another number of locks was granted than documented"
        assert set(outcomes) == {"kept", "refused (limit)"}, "the excess must be refused with status 429"
        check_operations(member)


def burst(bed: Testbed) -> None:
    with member_with_bystander(bed) as member:
        outcomes = asyncio.run(_hold_many(member, steps=[5_000]))
        assert set(outcomes) == {"kept", "refused (limit)"}, "the excess must be refused with status 429"
        assert outcomes["kept"] == GRANTED, "another number of locks was granted than documented"
        check_operations(member)


async def _hold_many(member: Server, steps: list[int]) -> Counter[str]:
    """Requests the locks of each step concurrently, once those of the previous step are granted or refused."""
    client = quorate.Client(member.address("http"))
    release = asyncio.Event()
    tasks: list[asyncio.Task[str]] = []
    for size in steps:
        decisions = [asyncio.Event() for _ in range(size)]
        for decided in decisions:
            lock = client.lock("orders", len(tasks), wait=10, ttl=TTL)
            tasks.append(asyncio.create_task(_hold(lock, decided, release)))
        await asyncio.gather(*(decided.wait() for decided in decisions))
    # A lock whose renewals starve expires in this time.
    await asyncio.sleep(2 * TTL)
    await asyncio.to_thread(Caller(member).call, "services")
    release.set()
    outcomes = Counter(await asyncio.gather(*tasks))
    print(dict(outcomes))
    assert not outcomes["lost"], "granted locks were lost"
    return outcomes


async def _hold(lock: quorate.Lock, decided: asyncio.Event, release: asyncio.Event) -> str:
    try:
        async with lock:
            decided.set()
            await release.wait()
    except quorate.LockLostError:
        return "lost"
    except quorate.LockUnavailableError as error:
        cause = error.__cause__ if isinstance(error.__cause__, quorate.QuorateError) else error
        return f"refused ({cause.code})"
    finally:
        decided.set()
    return "kept"
