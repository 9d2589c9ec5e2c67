"""Runs all requests on one background thread per process.

The protocol is written once, as coroutines on that thread's event loop. Blocking and asyncio callers only differ in how
they wait for a result, and neither can delay a renewal by blocking its own thread.
"""

import asyncio
import atexit
import concurrent.futures
import contextlib
import contextvars
import logging
import os
import selectors
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, InvalidStateError, ThreadPoolExecutor
from typing import Any

import anyio
import httpx

log = logging.getLogger("quorate")

# How long a deregistration is retried, and how long the process waits for it and for releases when it exits.
STOP_WAIT = 5.0


def now() -> float:
    """Reads a monotonic clock that keeps running while the machine is suspended."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    elif sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    else:
        return time.monotonic()


class Resolver(ThreadPoolExecutor):
    """Resolves host names also during the interpreter's shutdown, when executors reject new work."""

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        try:
            return super().submit(function, *args, **kwargs)
        except RuntimeError:
            result: Future[Any] = Future()
            result.set_result(function(*args, **kwargs))
            return result


class Runtime:
    """The thread, its jobs and its idle connections."""

    def __init__(self) -> None:
        # A forked child would share an epoll instance with its parent, and could remove the parent's sockets from it.
        self.loop = asyncio.SelectorEventLoop(getattr(selectors, "PollSelector", selectors.SelectSelector)())
        self.loop.set_default_executor(Resolver())
        self.jobs: set[Job] = set()
        self.idle: dict[object, list[httpx.AsyncHTTPTransport]] = {}
        self.senders: dict[object, asyncio.Semaphore] = {}
        threading.Thread(target=self.loop.run_forever, name="quorate", daemon=True).start()


# By process ID, because servers that fork in C, such as uWSGI, can skip Python's fork hooks.
_runtimes: dict[int, Runtime] = {}
_starting: dict[int, threading.Lock] = {}
# A child must keep these alive, because finalizing them would shut down its parent's connections.
_inherited: list[Runtime] = []


def _forget_parent() -> None:
    """A descendant can get the process ID of an ancestor that has exited."""
    _inherited.extend(_runtimes.values())
    _runtimes.clear()
    _starting.clear()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_forget_parent)


def runtime() -> Runtime:
    pid = os.getpid()
    with _starting.setdefault(pid, threading.Lock()):
        if pid not in _runtimes:
            _runtimes[pid] = Runtime()
        return _runtimes[pid]


class Job:
    """Runs `run` in the background until it is stopped, and then `cleanup`, which nothing cancels."""

    def __init__(self, run: Callable[["Job"], Awaitable[None]], cleanup: Callable[[], Awaitable[None]] | None = None) -> None:
        self.ready: Future[None] = Future()
        self.done: Future[None] = Future()
        self.stops_at_exit = True
        self._run, self._cleanup = run, cleanup
        self._runtime = runtime()
        self.is_stopped = False
        self._scope: anyio.CancelScope | None = None

    @property
    def is_inherited(self) -> bool:
        """Whether the job belongs to the process from which this one was forked."""
        return _runtimes.get(os.getpid()) is not self._runtime

    def start(self) -> None:
        self._runtime.jobs.add(self)
        # The job outlives the caller's context, such as the span of a request.
        contextvars.Context().run(asyncio.run_coroutine_threadsafe, self._main(), self._runtime.loop)

    def set_ready(self, error: Exception | None = None) -> None:
        with contextlib.suppress(InvalidStateError):
            self.ready.set_exception(error) if error else self.ready.set_result(None)

    def stop(self, wait: float = 0) -> None:
        """Stops the job, which does not depend on the caller from here on, and waits up to `wait` for its cleanup."""
        if not self.is_inherited:
            self.is_stopped = True
            self._runtime.loop.call_soon_threadsafe(lambda: self._scope.cancel() if self._scope else None)
            concurrent.futures.wait([self.done], wait)

    async def stop_async(self, wait: float) -> None:
        self.stop()
        if not self.is_inherited:
            await completion(self.done, wait)

    async def _main(self) -> None:
        try:
            # httpx can swallow a `Task.cancel` that coincides with one of its own, but not the cancellation of a scope.
            with anyio.CancelScope() as self._scope:
                if not self.is_stopped:
                    await self._run(self)
        except Exception as error:
            if self.ready.done():
                log.exception("a background task failed")
            self.set_ready(error)
        if self._cleanup:
            try:
                await self._cleanup()
            except Exception as error:
                log.warning("%s", error)
        self._runtime.jobs.discard(self)
        self.done.set_result(None)


async def completion(future: Future[None], timeout: float | None = None) -> None:
    """Waits for a future without ever cancelling it. Always suspends, so that a cancelled scope gets to raise."""
    loop, event = asyncio.get_running_loop(), asyncio.Event()
    future.add_done_callback(lambda _: call_soon(loop, event.set))
    timer = None if timeout is None else loop.call_later(timeout, event.set)
    try:
        await event.wait()
    finally:
        if timer:
            timer.cancel()


def call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    """Schedules a callback on an application's loop, unless that has been closed."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(callback)


@atexit.register
def _stop_jobs() -> None:
    if current := _runtimes.get(os.getpid()):
        jobs = [job for job in current.jobs.copy() if job.stops_at_exit]
        for job in jobs:
            job.stop()
        concurrent.futures.wait([job.done for job in jobs], STOP_WAIT)
