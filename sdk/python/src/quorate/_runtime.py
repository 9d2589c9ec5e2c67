"""Runs all requests on one background thread per process, which is a real thread also under gevent.

The protocol is written once, on that thread's event loop. Blocking and asyncio callers only differ in how
they wait for a result, and neither can delay a renewal by blocking its own thread.
"""

import abc
import asyncio
import atexit
import collections
import contextlib
import contextvars
import logging
import os
import selectors
import sys
import time
import traceback
from collections.abc import Awaitable, Callable
from typing import Any

from ._http import Pool
from ._threads import BatchingLoop, Event, native, unpatched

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


def log(message: str, level: int = logging.WARNING, error: Exception | None = None) -> None:
    """Logs without letting the application's handlers and filters interrupt the protocol."""
    try:
        logging.getLogger("quorate").log(level, "%s", message, exc_info=error, stacklevel=2)
    except BaseException as failure:
        # On an application's thread, this can be Ctrl-C or the exit of a signal handler.
        if not isinstance(failure, Exception) and not isinstance(asyncio._get_running_loop(), BackgroundLoop):
            raise
        # If stderr fails too, nothing is left to report to.
        with contextlib.suppress(Exception):
            sys.stderr.write(f"quorate: cannot log {message!r}\n{traceback.format_exc()}")


if sys.platform == "win32":
    Selector = selectors.SelectSelector
else:

    class Selector(selectors._PollLikeSelector):
        """`PollSelector` without monkey patches. With epoll, a forked child could remove its parent's sockets from the shared set."""

        _select = unpatched("select")
        _selector_cls = _select.poll
        _EVENT_READ = _select.POLLIN
        _EVENT_WRITE = _select.POLLOUT
        _had_events = False

        def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
            """Lets the tasks that an event has woken run before the next poll, which would give up the interpreter lock."""
            events = [] if self._had_events and timeout == 0 else super().select(timeout)
            self._had_events = bool(events)
            return events


class BackgroundLoop(BatchingLoop):
    def default_exception_handler(self, context: dict[str, Any]) -> None:
        log(context["message"], logging.ERROR, context.get("exception"))


class Runtime:
    """The thread, its jobs and its idle connections."""

    def __init__(self) -> None:
        self.loop = BackgroundLoop(Selector())
        self.jobs: set[Job] = set()
        self.pools: dict[object, Pool] = {}
        self._inbox: collections.deque[Callable[[], object]] = collections.deque()
        self._wake_at = 1
        # Jobs outlive the caller's context, such as the span of a request.
        self._context = contextvars.Context()
        native.start_new_thread(self.loop.run_forever, ())

    def submit(self, callback: Callable[[], None]) -> None:
        """Runs a callback on the background thread. Any thread may call this."""
        self._inbox.append(callback)
        if len(self._inbox) >= self._wake_at:
            self.loop.call_soon_threadsafe(self._drain, context=self._context)

    def collect(self, count: int) -> None:
        """Leaves the thread asleep until that many callbacks wait. Waking it for each would cost more than their work."""
        self._wake_at = count
        if len(self._inbox) >= count:
            self._drain()

    def _drain(self) -> None:
        self.loop.drain(self._inbox)


# By process ID, because servers that fork in C, such as uWSGI, can skip Python's fork hooks.
_runtimes: dict[int, Runtime] = {}
_starting: dict[int, Any] = {}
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
    if pid not in _runtimes:
        with _starting.setdefault(pid, native.allocate_lock()):
            if pid not in _runtimes:
                _runtimes[pid] = Runtime()
    return _runtimes[pid]


class Job(abc.ABC):
    """Runs in the background until it is stopped or fails, and then cleans up, which nothing cancels."""

    def __init__(self) -> None:
        self.ready = Event()
        self.done = Event()
        self.stops_at_exit = True
        # The job continues until this time, even if it is stopped or the process exits earlier.
        self.runs_until = 0.0
        self.is_stopped = False
        self._runtime = runtime()
        self._error: Exception | None = None

    @abc.abstractmethod
    def _on_start(self) -> None: ...

    @abc.abstractmethod
    def _on_stop(self) -> None:
        """Can be called repeatedly, and after the job has failed."""

    @property
    def is_inherited(self) -> bool:
        """Whether the job belongs to the process from which this one was forked."""
        return _runtimes.get(os.getpid()) is not self._runtime

    def start(self) -> None:
        self._runtime.jobs.add(self)
        self._runtime.submit(self._on_start)

    def set_ready(self, error: Exception | None = None) -> None:
        if not self.ready.is_set:
            self._error = error
            self.ready.set()

    def raise_if_failed(self) -> None:
        """Raises the error that kept the job from becoming ready."""
        if self._error:
            raise self._error

    def stop(self, wait: float = 0) -> None:
        """Stops the job, which does not depend on the caller from here on, and waits up to `wait` for its cleanup."""
        if not self.is_inherited:
            self._request_stop()
            # The garbage collector can close an application's generator on any thread, and this one must keep renewing.
            if wait and asyncio._get_running_loop() is not self._runtime.loop:
                self.done.wait(wait)

    async def stop_async(self, wait: float) -> None:
        if not self.is_inherited:
            self._request_stop()
            await self.done.wait_async(wait)

    def _request_stop(self) -> None:
        self.is_stopped = True
        self._runtime.submit(self._stop_when_due)

    def _stop_when_due(self) -> None:
        if (delay := self.runs_until - now()) > 0:
            self._runtime.loop.call_later(delay, self._stop_when_due)
        else:
            self._on_stop()

    def _finish(self) -> None:
        self._runtime.jobs.discard(self)
        self.done.set()


class TaskJob(Job):
    """Runs `run` as a task, and then `cleanup`."""

    def __init__(self, run: Callable[[Job], Awaitable[None]], cleanup: Callable[[], Awaitable[None]] | None = None) -> None:
        super().__init__()
        self._run, self._cleanup = run, cleanup
        self._task: asyncio.Task[None] | None = None
        self._is_cancellable = False

    def _on_start(self) -> None:
        self._task = self._runtime.loop.create_task(self._main())

    def _on_stop(self) -> None:
        if self._task and self._is_cancellable:
            self._is_cancellable = False
            self._task.cancel()

    async def _main(self) -> None:
        self._is_cancellable = True
        try:
            if not self.is_stopped:
                await self._run(self)
        except asyncio.CancelledError:
            # Only `stop` cancels this task.
            pass
        except Exception as error:
            if self.ready.is_set:
                log("a background task failed", logging.ERROR, error)
            self.set_ready(error)
        self._is_cancellable = False
        if self._cleanup:
            try:
                await self._cleanup()
            except Exception as error:
                log(str(error))
        self._finish()


@atexit.register
def _stop_jobs() -> None:
    if current := _runtimes.get(os.getpid()):
        jobs = [job for job in current.jobs.copy() if job.stops_at_exit]
        for job in jobs:
            job.stop()
        until = now() + STOP_WAIT
        for job in jobs:
            job.done.wait(max(until, job.runs_until + STOP_WAIT) - now())
