"""Locks that share their requests."""

import asyncio
import itertools
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from processes import Programs, Sidecar, eventually, line

import quorate
from quorate import Client, _http, _runtime, _sidecar, _threads

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


async def token_of(lock: quorate.Lock) -> int:
    async with lock:
        return lock.token


async def hold(lock: quorate.Lock, until: asyncio.Event) -> None:
    async with lock:
        await until.wait()


async def soon(condition: Callable[[], object]) -> None:
    await asyncio.to_thread(eventually, condition)


async def test_holders_and_waiters_share_four_connections(own_sidecar: Sidecar, monkeypatch: pytest.MonkeyPatch) -> None:
    connect, ports, finish = _http.connect, [], asyncio.Event()

    async def recorded_connect(address: Any) -> Any:
        ports.append(address[4][1])
        return await connect(address)

    monkeypatch.setattr(_http, "connect", recorded_connect)
    client = Client(own_sidecar.address)
    locks = [client.lock("many", key, wait=None, ttl=40) for key in range(450)]
    holders = [asyncio.create_task(hold(lock, finish)) for lock in locks]
    await soon(lambda: all(lock.held for lock in locks))
    waiters = [asyncio.create_task(token_of(client.lock("many", 0, wait=None))) for _ in range(50)]
    await soon(lambda: len(own_sidecar.queue("/locks/many/0")) == 51)
    deadline = max(time.monotonic() + lock.remaining for lock in locks)
    await soon(lambda: all(time.monotonic() + lock.remaining > deadline for lock in locks))

    own_sidecar.evict(locks[-1].path)
    with pytest.raises(quorate.LockLostError, match="evicted"):
        await holders.pop()
    finish.set()
    await asyncio.gather(*holders, *waiters)
    assert ports.count(int(own_sidecar.address.rpartition(":")[2])) <= 4


async def test_loss_is_reported_without_another_renewal(client: Client, sidecar: Sidecar, path: str) -> None:
    with pytest.raises(quorate.LockLostError, match="evicted"):
        async with client.lock(path, ttl=40) as lock:
            await soon(lambda: lock._lease.leeway)
            lock._lease.renew_at = float("inf")
            sidecar.evict(path)
            await asyncio.sleep(20)
            pytest.fail("the loss was not reported")


async def test_invalid_request_fails_only_its_own_lock(
    client: Client, sidecar: Sidecar, path: str, caplog: pytest.LogCaptureFixture
) -> None:
    earlier = sidecar.post("locks/acquire", path=f"{path}-busy", ttl_ms=40_000)
    waiter = asyncio.create_task(token_of(client.lock(f"{path}-busy", wait=30)))
    await soon(lambda: len(sidecar.queue(f"{path}-busy")) == 2)
    invalid = [client.lock("/a//b"), client.lock("/" + "a" * 70_000), client.lock("/\ud83d"), client.lock(path, ttl=1e30)]
    valid = [client.lock(path, key, wait=30) for key in range(4)]
    results = await asyncio.gather(*map(token_of, itertools.chain(*zip(invalid, valid, strict=True))), return_exceptions=True)
    assert [type(result) for result in results] == [quorate.LockRejectedError, int] * 4
    sidecar.post("locks/release", id=earlier["id"])
    await waiter
    assert "retrying" not in caplog.text


async def test_no_result_is_missed_when_responses_are_lost(
    client: Client, sidecar: Sidecar, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    request, count, holders = _sidecar.Sidecar.request, itertools.count(), set()

    async def lose_some(*arguments: Any, **options: Any) -> Any:
        reply = await request(*arguments, **options)
        if next(count) % 5 == 0:
            await asyncio.sleep(0.01)
            raise quorate.QuorateError("lost", "outcome_unknown")
        return reply

    async def work(key: int) -> None:
        for _ in range(5):
            async with client.lock(path, key, wait=None, ttl=40):
                assert key not in holders
                holders.add(key)
                await asyncio.sleep(0.002)
                holders.remove(key)

    monkeypatch.setattr(_sidecar.Sidecar, "request", lose_some)
    # A queue entry that was left behind would stay for longer than this.
    async with asyncio.timeout(35):
        await asyncio.gather(*(work(caller % 3) for caller in range(9)))
    await soon(lambda: not any(sidecar.queue(f"{path}/{key}") for key in range(3)))


def test_waiter_is_granted_after_a_pause_that_outlasts_its_channel(sidecar: Sidecar, programs: Programs, path: str) -> None:
    earlier = sidecar.post("locks/acquire", path=path, ttl_ms=40_000)
    program = programs.python(f"""
        quorate._channel.WAIT_MS = 100
        with client.lock({path!r}, wait=None, ttl=40) as lock:
            print(lock.token)
    """)
    sidecar.wait_for_queue(path, 2)
    token = sidecar.queue(path)[1]
    program.send_signal(signal.SIGSTOP)
    time.sleep(3)
    program.send_signal(signal.SIGCONT)
    sidecar.post("locks/release", id=earlier["id"])
    assert line(program) == str(token)


async def test_burst_beyond_the_limit_loses_no_granted_lock(tmp_path: Path) -> None:
    limit, finish = 256, asyncio.Event()
    with Sidecar(tmp_path, "--memory-limit", "32MiB") as sidecar:
        client = Client(sidecar.address)
        locks = [client.lock("burst", key, wait=8, ttl=20) for key in range(2 * limit)]
        tasks = [asyncio.create_task(hold(lock, finish)) for lock in locks]
        await soon(lambda: sum(task.done() for task in tasks) == limit)
        assert sum(lock.held for lock in locks) == limit
        finish.set()
        results = await asyncio.gather(*tasks, return_exceptions=True)
    assert sorted(type(result).__name__ for result in results) == ["LockUnavailableError"] * limit + ["NoneType"] * limit


def test_failing_callback_delays_no_other(caplog: pytest.LogCaptureFixture) -> None:
    background, event = _runtime.runtime(), _threads.Event()

    def submit_both() -> None:
        background._inbox.extend([lambda: print(1 / 0), event.set])

    background.submit(submit_both)
    event.wait(5)
    assert event.is_set and "ZeroDivisionError" in caplog.text


def test_thread_in_a_signal_handler_delays_no_thread_that_is_woken_with_it(programs: Programs) -> None:
    program = programs.python("""
        import threading
        from quorate._runtime import runtime
        from quorate._threads import Event

        event = Event()
        others = [threading.Thread(target=event.wait, daemon=True) for _ in range(3)]

        def handle(*_):
            # The main thread is the first waiter, and cannot pass its wake-up on from here.
            for thread in others:
                thread.start()
            while len(event._wakers) <= len(others):
                time.sleep(0.01)
            runtime().submit(event.set)
            for thread in others:
                thread.join(10)
            print([thread.is_alive() for thread in others])

        def interrupt():
            while not event._wakers:
                time.sleep(0.01)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

        signal.signal(signal.SIGUSR1, handle)
        threading.Thread(target=interrupt).start()
        event.wait(20)
    """)
    assert line(program) == "[False, False, False]"
