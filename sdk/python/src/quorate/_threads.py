"""Operating system threads, and an event that crosses them, also where gevent has replaced the standard library's."""

import _socket
import asyncio
import collections
import contextlib
import importlib.util
import math
import selectors
import socket
import time
import types
from collections.abc import Callable
from typing import Any


def unpatched(name: str) -> Any:
    """Returns a private instance of a C module, which no monkey patch has changed or will change."""
    spec = importlib.import_module(name).__spec__
    assert spec and spec.loader
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


native = unpatched("_thread")

# How long threads wait for one that does not pass the wake-up on, as when it runs a signal handler.
RELAY_TIMEOUT = 0.005
# Each thread that is woken wakes the next. If all were woken together, all but one would sleep again for the interpreter lock.
_relay: collections.deque[Any] = collections.deque()


class Event:
    """Any thread or signal handler can set it. Waiting blocks only the calling thread, greenlet or task."""

    def __init__(self) -> None:
        self.is_set = False
        # Removing a waker is atomic, so each runs exactly once, without a mutex that a fork could leave locked.
        self._wakers: dict[object, Callable[[], object]] = {}

    def set(self) -> None:
        self.is_set = True
        for key in self._wakers.copy():
            self._wake(key)

    def wait(self, timeout: float = math.inf) -> None:
        until = time.monotonic() + timeout
        while not self.is_set and (remaining := min(until - time.monotonic(), 3600)) > 0:
            if isinstance(time.sleep, types.BuiltinFunctionType):
                self._block_thread(remaining)
            else:
                self._block_greenlet(remaining)

    async def wait_async(self, timeout: float | None = None) -> None:
        """Always suspends, so that a cancelled scope gets to raise."""
        loop = asyncio.get_running_loop()
        woken = loop.create_future()

        def wake() -> None:
            if not woken.done():
                woken.set_result(None)

        timer = None if timeout is None else loop.call_later(timeout, wake)
        try:
            self._add(woken, lambda: call_soon(loop, wake))
            await woken
        finally:
            self._wakers.pop(woken, None)
            if timer:
                timer.cancel()

    def _block_thread(self, timeout: float) -> None:
        lock = native.allocate_lock()
        lock.acquire()
        try:
            self._add(lock, lambda: _wake_thread(lock))
            lock.acquire(timeout=timeout)
        finally:
            self._wakers.pop(lock, None)
            _wake_next_thread()

    def _block_greenlet(self, timeout: float) -> None:
        """A patched selector yields to other greenlets, and unlike a patched lock, another thread can wake it reliably."""
        reader, patched_writer = socket.socketpair()
        writer = _socket.socket(fileno=patched_writer.detach())

        def wake() -> None:
            # Closing is not enough, because a forked child can have a copy. The call fails if the reader is closed already.
            with contextlib.suppress(OSError):
                writer.shutdown(socket.SHUT_WR)
            writer.close()

        with reader, selectors.DefaultSelector() as selector:
            try:
                self._add(reader, wake)
                selector.register(reader, selectors.EVENT_READ)
                selector.select(timeout)
            finally:
                self._wake(reader)

    def _add(self, key: object, waker: Callable[[], object]) -> None:
        self._wakers[key] = waker
        if self.is_set:
            self._wake(key)

    def _wake(self, key: object) -> None:
        if waker := self._wakers.pop(key, None):
            waker()


class BatchingLoop(asyncio.SelectorEventLoop):
    """Wakes other threads and event loops after each iteration, and as rarely as possible."""

    def __init__(self, selector: selectors.BaseSelector) -> None:
        super().__init__(selector)
        self._deferred: collections.deque[Callable[[], object]] = collections.deque()
        self._outbox: dict[asyncio.AbstractEventLoop, list[Callable[[], object]]] = {}
        # The locks on which threads sleep: those of the next relay, and those of the latest.
        self._next_relay: list[Any] = []
        self._latest_relay: list[Any] = []
        self._relay_timer: asyncio.TimerHandle | None = None

    def defer(self, callback: Callable[[], object]) -> None:
        """Runs a callback at the end of this iteration. `call_soon` would poll the sockets first."""
        self._deferred.append(callback)

    def drain(self, callbacks: collections.deque[Callable[[], object]]) -> None:
        """Runs callbacks until none is left. One that fails affects neither the others nor the caller."""
        while callbacks:
            try:
                callbacks.popleft()()
            except Exception as error:
                self.call_exception_handler({"message": "a background callback failed", "exception": error})

    def _run_once(self) -> None:
        super()._run_once()  # type: ignore[misc]
        self.drain(self._deferred)

    def relay(self, lock: Any) -> None:
        if not self._next_relay:
            self.defer(self._start_relay)
        self._next_relay.append(lock)

    def send(self, loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
        if loop not in self._outbox:
            self._outbox[loop] = []
            self.defer(lambda: _call_all(loop, self._outbox.pop(loop)))
        self._outbox[loop].append(callback)

    def _start_relay(self) -> None:
        self._finish_relay()
        self._latest_relay, self._next_relay = self._next_relay, []
        first, *others = self._latest_relay
        if others:
            _relay.extend(others)
            self._relay_timer = self.call_later(RELAY_TIMEOUT, self._finish_relay)
        _release(first)

    def _finish_relay(self) -> None:
        """Releases every lock, because Ctrl-C can interrupt a thread after it has taken one from the relay."""
        if self._relay_timer:
            self._relay_timer.cancel()
        _relay.clear()
        while self._latest_relay:
            _release(self._latest_relay.pop())


def _wake_thread(lock: Any) -> None:
    running = asyncio._get_running_loop()
    if isinstance(running, BatchingLoop):
        running.relay(lock)
    else:
        lock.release()


def _wake_next_thread() -> None:
    try:
        lock = _relay.popleft()
    except IndexError:
        return
    _release(lock)


def _release(lock: Any) -> None:
    try:
        lock.release()
    except RuntimeError:
        # Both the relay and its end have released it.
        return


def call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    """Schedules a callback on an application's loop, unless that has been closed."""
    running = asyncio._get_running_loop()
    if isinstance(running, BatchingLoop):
        running.send(loop, callback)
    else:
        _call_all(loop, [callback])


def _call_all(loop: asyncio.AbstractEventLoop, callbacks: list[Callable[[], object]]) -> None:
    def run() -> None:
        for callback in callbacks:
            callback()

    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(run)
