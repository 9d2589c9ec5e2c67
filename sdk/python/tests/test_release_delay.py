"""Work that did not return keeps its lock for the release delay."""

import asyncio
import concurrent.futures
import contextlib
import math
import signal
import subprocess
import threading
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Iterator

import anyio
import pytest
from processes import Programs, Sidecar, eventually, line

import quorate
from quorate import Client

DELAY = 0.5
# A test that waits for this delay times out.
FOREVER = 600


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


class Successor:
    """Waits for a lock on another thread of this process."""

    def __init__(self, client: Client, path: str, pool: concurrent.futures.Executor) -> None:
        self._lock, self._pool = client.lock(path, wait=20), pool

    def start(self) -> None:
        """Call this as the last step of the work."""
        self._stopped_at = time.monotonic()
        self._granted_at = self._pool.submit(self._acquire)

    def waited(self) -> float:
        return self._granted_at.result() - self._stopped_at

    def _acquire(self) -> float:
        with self._lock:
            return time.monotonic()


@pytest.fixture
def successor(client: Client, path: str) -> Iterator[Successor]:
    with concurrent.futures.ThreadPoolExecutor() as pool:
        yield Successor(client, path, pool)


def chained(*, cause: BaseException | None = None, context: BaseException | None = None) -> Exception:
    error = RuntimeError()
    error.__cause__, error.__context__ = cause, context
    return error


INTERRUPTIONS = {
    "exit": SystemExit(),
    "ctrl-c": KeyboardInterrupt(),
    "timeout": TimeoutError(),
    "future-cancelled": concurrent.futures.CancelledError(),
    "subprocess": subprocess.TimeoutExpired("psql", 1),
    "other-lock": quorate.LockLostError("lost", "/other"),
    "cause": chained(cause=chained(cause=TimeoutError())),
    "context": chained(cause=KeyError(), context=asyncio.CancelledError()),
}


@pytest.mark.parametrize("name", INTERRUPTIONS)
def test_interrupted_body_keeps_its_lock(client: Client, path: str, successor: Successor, name: str) -> None:
    with pytest.raises(BaseException) as raised, client.lock(path, ttl=40):
        successor.start()
        raise INTERRUPTIONS[name]
    assert raised.value is INTERRUPTIONS[name]
    assert successor.waited() >= DELAY


def test_result_or_ordinary_error_is_not_delayed(client: Client, path: str) -> None:
    cyclic = chained(cause=KeyError())
    cyclic.__context__ = cyclic
    with client.lock(path, release_delay=FOREVER):
        pass
    with pytest.raises(RuntimeError), client.lock(path, wait=20, release_delay=FOREVER):
        raise cyclic
    try:
        raise TimeoutError
    except TimeoutError:
        # This timeout becomes the context of the error, although it precedes the work.
        with pytest.raises(KeyError), client.lock(path, wait=20, release_delay=FOREVER):
            raise KeyError from None
    with client.lock(path, wait=20):
        pass


def test_delay_of_zero_releases_immediately(client: Client, path: str) -> None:
    # A nested statement would not wait for a delayed release.
    with client.lock(f"{path}-outer"):
        for call in (client.lock, client.lead):
            with pytest.raises(TimeoutError), call(path, wait=0, release_delay=0):
                raise TimeoutError
    with client.lock(path, wait=0):
        pass


@pytest.mark.parametrize("delay", [-1, math.inf, math.nan])
def test_invalid_delay_is_rejected(client: Client, delay: float) -> None:
    for call in (client.lock, client.lead):
        with pytest.raises(ValueError, match=f"invalid release_delay={delay}"):
            call("/a", release_delay=delay)


def test_lock_is_renewed_during_the_delay(client: Client, path: str, successor: Successor) -> None:
    with pytest.raises(TimeoutError), client.lock(path, ttl=2, release_delay=3):
        successor.start()
        raise TimeoutError
    assert successor.waited() >= 3


def test_closed_generator_keeps_its_lock(client: Client, path: str, successor: Successor) -> None:
    def steps() -> Generator[None]:
        with client.lock(path, ttl=40):
            yield

    with contextlib.closing(steps()) as generator:
        next(generator)
        successor.start()
    assert successor.waited() >= DELAY


def test_enclosing_lock_is_kept_although_its_body_returns(client: Client, path: str, successor: Successor) -> None:
    with client.lock(path, ttl=40), contextlib.suppress(TimeoutError), client.lock(f"{path}-inner"):
        successor.start()
        raise TimeoutError
    assert successor.waited() >= DELAY


def test_loss_during_the_delay_is_not_reported(client: Client, sidecar: Sidecar, path: str) -> None:
    eviction = threading.Timer(1.5, sidecar.evict, [path])
    with client.lock(path, ttl=40) as lock:
        with contextlib.suppress(TimeoutError), client.lock(f"{path}-inner", release_delay=3):
            raise TimeoutError
        eviction.start()
    eviction.join()
    assert lock.lost_reason == "evicted"


def test_loss_just_before_the_delay_is_reported(client: Client, sidecar: Sidecar, path: str) -> None:
    with pytest.raises(quorate.LockLostError), client.lock(path, ttl=40):
        sidecar.evict(path)
        raise TimeoutError


def test_eviction_directly_after_the_grant_is_reported(client: Client, sidecar: Sidecar, path: str) -> None:
    for key in range(5):
        with pytest.raises(quorate.LockLostError), client.lock(path, key, ttl=40) as lock:
            sidecar.post("locks/evict", path=lock.path, token=lock.token)
            raise TimeoutError


def test_loss_is_reported_without_the_delay(own_sidecar: Sidecar, programs: Programs) -> None:
    source = f"""
        try:
            with client.lock("outer", release_delay={FOREVER}) as outer, client.lock("inner", release_delay={FOREVER}):
                print("holding")
                outer.sleep(600)
        except quorate.LockLostError as error:
            print(error.reason)
    """
    program = programs.python(source, QUORATE_HTTP=own_sidecar.address)
    assert line(program) == "holding"
    own_sidecar.evict("/locks/outer")
    assert line(program) == "evicted"
    assert own_sidecar.queue("/locks/inner")


async def cancel_once() -> None:
    task = asyncio.current_task()
    assert task
    task.cancel()
    await asyncio.sleep(60)


async def cancel_twice() -> None:
    task = asyncio.current_task()
    assert task
    asyncio.get_running_loop().call_later(0.1, task.cancel)
    await cancel_once()


async def time_out() -> None:
    await asyncio.wait_for(asyncio.sleep(60), 0.001)


async def fail_in_a_task_group() -> None:
    async with anyio.create_task_group() as group:
        group.start_soon(asyncio.sleep, 60)
        raise KeyError


async def suppress_a_cancellation() -> None:
    with contextlib.suppress(asyncio.CancelledError):
        await cancel_once()


@pytest.mark.anyio
@pytest.mark.parametrize("stop", [cancel_once, cancel_twice, time_out, fail_in_a_task_group, suppress_a_cancellation])
async def test_interrupted_task_keeps_its_lock(
    client: Client, path: str, successor: Successor, stop: Callable[[], Awaitable[None]]
) -> None:
    async def work() -> None:
        async with client.lock(path, ttl=40):
            successor.start()
            await stop()

    [result] = await asyncio.gather(work(), return_exceptions=True)
    assert isinstance(result, asyncio.CancelledError) == (stop in (cancel_once, cancel_twice))
    assert successor.waited() >= DELAY


@pytest.mark.anyio
async def test_closed_async_generator_keeps_its_lock(client: Client, path: str, successor: Successor) -> None:
    async def steps() -> AsyncGenerator[None]:
        async with client.lock(path, ttl=40):
            yield

    async with contextlib.aclosing(steps()) as generator:
        await anext(generator)
        successor.start()
    assert successor.waited() >= DELAY


@pytest.mark.anyio
async def test_cancelled_scope_waits_for_the_delay_without_spinning(client: Client, path: str, successor: Successor) -> None:
    cancellations = 0

    class CountingTask(asyncio.Task[None]):
        def cancel(self, msg: object = None) -> bool:
            nonlocal cancellations
            cancellations += 1
            return super().cancel(msg)

    async def work() -> None:
        with anyio.CancelScope() as scope:
            async with client.lock(path, ttl=40):
                successor.start()
                scope.cancel()
                await asyncio.sleep(60)
        assert scope.cancelled_caught

    await CountingTask(work())
    assert successor.waited() >= DELAY
    assert cancellations == 1


# Each program leads at ELECTION, and stops its work when it reads a line.
EXITS = {
    "two-signals": """
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        signal.signal(signal.SIGALRM, lambda *_: sys.exit())
        with client.lead(os.environ["ELECTION"], ttl=40):
            input("leading\\n")
            signal.setitimer(signal.ITIMER_REAL, 0.1)
            signal.raise_signal(signal.SIGTERM)
    """,
    # Like a worker of Uvicorn, these two run no exit handlers.
    "two-cancellations": """
        async def main():
            try:
                async with client.lead(os.environ["ELECTION"], ttl=40), client.lock("exits"):
                    input("leading\\n")
                    for delay in (0, 0.1):
                        asyncio.get_running_loop().call_later(delay, asyncio.current_task().cancel)
                    await asyncio.sleep(60)
            finally:
                os._exit(0)
        asyncio.run(main())
    """,
    "cancel-scope": """
        import anyio
        async def main():
            with anyio.CancelScope() as scope:
                async with client.lead(os.environ["ELECTION"], ttl=40):
                    input("leading\\n")
                    scope.cancel()
                    await asyncio.sleep(60)
            os._exit(0)
        asyncio.run(main())
    """,
    "gevent-timeout": """
        import gevent.monkey; gevent.monkey.patch_all()
        with gevent.Timeout(None, False) as timeout, client.lead(os.environ["ELECTION"], ttl=40):
            input("leading\\n")
            gevent.get_hub().loop.run_callback(gevent.getcurrent().throw, timeout)
            time.sleep(60)
    """,
    "gevent-two-kills": """
        import gevent.monkey; gevent.monkey.patch_all()
        def work():
            with client.lead(os.environ["ELECTION"], ttl=40):
                input("leading\\n")
                for delay in (0, 0.1):
                    gevent.spawn_later(delay, gevent.getcurrent().kill)
                time.sleep(60)
        gevent.spawn(work).join()
    """,
}


@pytest.mark.parametrize("name", EXITS)
def test_exiting_leader_resigns_after_the_delay(programs: Programs, path: str, successor: Successor, name: str) -> None:
    program = programs.python(EXITS[name], ELECTION=path)
    assert line(program) == "leading"
    successor.start()
    program.communicate("\n")
    assert program.returncode == 0
    # The successor gives up before the TTL has passed.
    assert successor.waited() >= DELAY


def test_exit_waits_for_a_delay_that_is_longer_than_its_own_limit(programs: Programs, path: str, successor: Successor) -> None:
    program = programs.python(f"""
        quorate._runtime.STOP_WAIT = 1
        signal.signal(signal.SIGALRM, lambda *_: sys.exit())
        with client.lock({path!r}, ttl=40, release_delay=1.5):
            input("holding\\n")
            signal.setitimer(signal.ITIMER_REAL, 0.1)
            sys.exit()
    """)
    assert line(program) == "holding"
    successor.start()
    program.communicate("\n")
    assert successor.waited() >= 1.5


def test_waiter_that_is_interrupted_leaves_the_queue_without_the_delay(
    client: Client, sidecar: Sidecar, programs: Programs, path: str
) -> None:
    with client.lock(path):
        program = programs.python(f"client.lock({path!r}, wait=None, ttl=40, release_delay={FOREVER}).__enter__()")
        sidecar.wait_for_queue(path, 2)
        program.send_signal(signal.SIGINT)
        eventually(lambda: program.poll() is not None)
        sidecar.wait_for_queue(path, 1)
