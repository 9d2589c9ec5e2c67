"""Operating system threads, and an event that crosses them, also where gevent has replaced the standard library's."""

import _socket
import asyncio
import contextlib
import importlib.util
import inspect
import math
import selectors
import socket
import time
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
            if inspect.isbuiltin(time.sleep):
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
            self._add(lock, lock.release)
            lock.acquire(timeout=timeout)
        finally:
            self._wakers.pop(lock, None)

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
    """Wakes another event loop once for all callbacks of an iteration, because each wake-up passes on the interpreter lock."""

    def __init__(self, selector: selectors.BaseSelector) -> None:
        super().__init__(selector)
        self._outbox: dict[asyncio.AbstractEventLoop, list[Callable[[], object]]] = {}

    def send(self, loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
        if loop not in self._outbox:
            self._outbox[loop] = []
            self.call_soon(lambda: _call_all(loop, self._outbox.pop(loop)))
        self._outbox[loop].append(callback)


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
