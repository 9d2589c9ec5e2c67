"""Ties the lease of a lock or a leadership to the body of a `with` statement."""

import asyncio
import contextlib
import contextvars
import hashlib
import math
import os
import re
import sys
import threading
import uuid
import weakref
from typing import Any

from ._errors import LockLostError, LockNestedError, LockUnavailableError
from ._interruption import is_interruption
from ._lease import Lease, LeaseJob
from ._runtime import Job, log, now
from ._threads import call_soon

# How long a lock is kept by default after a body that was interrupted.
RELEASE_DELAY = 0.5
# How long the end of the body waits for the release once it is due, which then continues in the background.
RELEASE_WAIT = 1.0
# Timers stop while the machine is suspended, so none waits longer than this before it checks the deadline.
TIMER_MAX = 0.25
# How long a cancelled body may clean up, and how often it is cancelled after that.
CLEANUP_WAIT = 1.0
CANCEL_INTERVAL = 0.1
CANCELLATIONS_PER_WARNING = 100
ESCAPED = re.compile(rb"[^A-Za-z0-9_-]")

_enclosing: contextvars.ContextVar[tuple[Lock, ...]] = contextvars.ContextVar("quorate_locks", default=())
# The locks of `async with` statements, which share one timer per event loop.
_watched: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, set[Lock]] = weakref.WeakKeyDictionary()


class Lock:
    """One acquisition of a lock or of leadership, for `with` or `async with`. It is renewed until the body ends.

    If it is lost, the body of `async with` is cancelled, and after a second for cleanup, cancelled repeatedly until it ends.
    Blocking code calls `check` or `sleep` between its steps.
    In both cases, the statement then raises `LockLostError`, also if the body has finished or raised another exception.

    Only Ctrl-C and a cancellation from outside propagate instead, and the loss is then logged.
    A loss during the release delay is not reported once a renewal has shown that the lock has outlasted the body.

    An `async with` body has one second to clean up after a loss. The library then cancels it every 0.1 s and warns
    every 10 s until it stops, because code that catches `CancelledError` can absorb a cancellation.
    This cannot stop a loop that suppresses `CancelledError` at every `await`, or a `TaskGroup` task that has absorbed
    its cancellation. Call `lock.check()` in such loops, or they run alongside the next holder.

    A body that was interrupted may still have a request in flight, so its lock is kept and renewed for `release_delay`.
    The locks of enclosing statements are kept at least as long. A body counts as interrupted if it raises one of these,
    also as the `__cause__` or `__context__` of another exception:

    - An exception that does not derive from `Exception`: `CancelledError`, `SystemExit`, `KeyboardInterrupt`,
      `GeneratorExit`, or gevent's `Timeout` and `GreenletExit`.
    - `TimeoutError`, `subprocess.TimeoutExpired`, `concurrent.futures.CancelledError` or `LockLostError`.
    - An exception group, because a task group cancels its other tasks when one fails.

    So does an `async with` body that suppresses the cancellation of its task. The library cannot detect:

    - A timeout that the body handles itself, as with `anyio.move_on_after`. Put the limit around the `with` statement, or
      let its exception propagate.
    - A driver's own timeout or connection error that is not caused by a `TimeoutError`. Raise one from it.
    - Threads and tasks that outlive the body, such as the other tasks of a failed `asyncio.gather`. Wait for them in the body.

    The outermost statement waits for the delay, unless its lock is lost. `async with` raises a further cancellation only
    after that. Another exception, such as a second Ctrl-C, ends the wait but not the delay, for which a normal exit waits.
    After `os._exit` or a fatal signal, the lock expires after its `ttl`.
    """

    def __init__(self, lease: Lease, release_delay: float) -> None:
        if not 0 <= release_delay < math.inf:
            raise ValueError(f"invalid release_delay={release_delay} for {lease.path}: expected zero or a positive number of seconds")
        self._lease = lease
        self._release_delay = release_delay
        self._earlier_error: BaseException | None = None
        self._job: LeaseJob | None = None
        self._task: asyncio.Task[Any] | None = None
        self._owner: object = None
        self._timer: asyncio.TimerHandle | None = None
        self._peers: set[Lock] | None = None
        self._cancelling = 0
        self._cancellations = 0
        self._has_ended = False
        self._was_held_at_end = False

    @property
    def path(self) -> str:
        """The path of the lock's node."""
        return self._lease.path

    @property
    def token(self) -> int:
        """The fencing token, which is larger than that of every earlier holder."""
        return self._lease.token

    @property
    def ttl(self) -> float:
        """The TTL in seconds that the sidecar has granted, which can differ from the requested one."""
        return self._lease.ttl

    @property
    def remaining(self) -> float:
        """The seconds for which the lock is guaranteed without another renewal, or 0 if it is not held."""
        is_running = self._job and not self._job.is_inherited and not self._job.is_stopped
        return self._lease.remaining() if is_running and not self._has_ended else 0

    @property
    def held(self) -> bool:
        """Whether the lock is held now. It reads the clock, and sends no request. A lost lock stays lost."""
        return self.remaining > 0

    @property
    def lost_reason(self) -> str | None:
        """`expired`, `evicted`, `session_lost`, `permission_denied` or `unknown`, or `None` if the lock has not been lost."""
        return None if self.held else self._lease.lost_reason

    def check(self) -> None:
        """Raises `LockLostError` unless the lock is held."""
        if not self.held:
            raise self._lost_error()

    def sleep(self, seconds: float) -> None:
        """Blocks like `time.sleep`, but raises `LockLostError` as soon as the lock is lost."""
        until = now() + seconds
        while self.held and now() < until:
            self._lease.lost.wait(min(until - now(), self.remaining, TIMER_MAX))
        self.check()

    def __enter__(self) -> Lock:
        job = self._prepare(None)
        try:
            job.start()
            job.ready.wait()
            return self._begin(job)
        except BaseException as error:
            self._has_ended = True
            job.stop(0 if isinstance(error, Exception) else RELEASE_WAIT)
            raise

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        is_interrupted = is_interruption(error, self._earlier_error)
        job = self._end(is_interrupted)
        job.stop(self._release_wait(job, is_interrupted))
        self._report(error, is_own_cancellation=False)

    async def __aenter__(self) -> Lock:
        task = asyncio.current_task()
        job = self._prepare(task)
        try:
            job.start()
            await job.ready.wait_async()
            self._begin(job)
        except BaseException as error:
            self._has_ended = True
            job.stop()
            # Uvicorn's workers exit without running exit handlers, and an abandoned waiter would become an idle holder.
            if isinstance(error, asyncio.CancelledError):
                await job.stop_async(RELEASE_WAIT)
            raise
        if task:
            self._cancelling = task.cancelling()
        loop = asyncio.get_running_loop()
        self._lease.on_loss = lambda: call_soon(loop, self._watch)
        if loop not in _watched:
            _watched[loop] = set()
            loop.call_later(TIMER_MAX, _check_deadlines, os.getpid(), context=contextvars.Context())
        self._peers = _watched[loop]
        self._peers.add(self)
        if self._lease.remaining() <= TIMER_MAX:
            loop.call_soon(self._watch)
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        is_interrupted = is_interruption(error, self._earlier_error)
        if self._task:
            is_interrupted |= self._task.cancelling() > self._cancelling
        job, is_own = self._end(is_interrupted), False
        if self._cancellations and self._task:
            for _ in range(self._cancellations):
                self._task.uncancel()
            is_own = self._task.cancelling() <= self._cancelling and isinstance(error, asyncio.CancelledError)
        try:
            await stop_after_delay(job, self._release_wait(job, is_interrupted))
        except BaseException as cancellation:
            self._report(cancellation, is_own_cancellation=False)
            raise
        self._report(error, is_own)

    def _prepare(self, task: asyncio.Task[Any] | None) -> Job:
        if self._job:
            raise RuntimeError(f"cannot use this Lock for {self.path} twice; call the client for each `with` statement")
        # Another task or thread can inherit the context, but can also wait for this one.
        self._owner = (asyncio._get_running_loop() and asyncio.current_task()) or threading.current_thread()
        if any(outer.path == self.path and outer._owner is self._owner and outer.held for outer in _enclosing.get()):
            raise LockNestedError(f"cannot acquire {self.path}: the caller holds it already, and it is not reentrant", self.path)
        self._task, self._job = task, LeaseJob(self._lease)
        return self._job

    def _begin(self, job: Job) -> Lock:
        job.raise_if_failed()
        # A daemon thread can still be working when the process exits, so its lock must expire instead.
        job.stops_at_exit = False
        if not self.held:
            raise LockUnavailableError(f"cannot acquire {self.path}: it was lost before the work started; retry", self.path)
        self._earlier_error = sys.exc_info()[1]
        _enclosing.set((*(outer for outer in _enclosing.get() if not outer._has_ended), self))
        return self

    def _watch(self) -> None:
        """Runs on the body's loop, so that after a pause of the process, the body is cancelled before it resumes."""
        if not self._task or self._has_ended or self._cancellations:
            return
        if self._timer:
            self._timer.cancel()
        if not (remaining := self.remaining):
            self._cancel_body()
        elif remaining <= TIMER_MAX:
            self._timer = self._task.get_loop().call_later(remaining, self._watch)

    def _cancel_body(self) -> None:
        """Repeats until the body ends, because code that catches `CancelledError` can absorb a cancellation."""
        if not self._task or not self._task.cancel(f"lost the lock {self.path}"):
            return
        self._cancellations += 1
        pause = CLEANUP_WAIT if self._cancellations == 1 else CANCEL_INTERVAL
        self._timer = self._task.get_loop().call_later(pause, self._cancel_body)
        if self._cancellations % CANCELLATIONS_PER_WARNING == 2:
            log(f"the work under {self.path} still runs after the lock was lost; call lock.check() in loops that suppress cancellation")

    def _end(self, is_interrupted: bool) -> Job:
        assert self._job
        if is_interrupted:
            until = now() + self._release_delay
            for job in (self._job, *self._enclosing_jobs()):
                job.runs_until = max(job.runs_until, until)
        self._earlier_error = None
        self._was_held_at_end = self._lease.remaining() > 0
        if self._was_held_at_end and self._job.runs_until > now() and not self._job.is_inherited:
            self._job.confirm()
        self._has_ended = self._job.stops_at_exit = True
        if self._timer:
            self._timer.cancel()
        if self._peers:
            self._peers.discard(self)
        # A cycle would have to wait for the garbage collector.
        self._lease.on_loss = None
        return self._job

    def _enclosing_jobs(self) -> list[Job]:
        jobs = (outer._job for outer in _enclosing.get() if not outer._has_ended)
        return [job for job in jobs if job and not job.is_inherited]

    def _release_wait(self, job: Job, is_interrupted: bool) -> float:
        """Returns how long the end of the statement waits for the release."""
        delay = job.runs_until - now()
        if delay <= 0:
            return RELEASE_WAIT
        # A loss must be reported promptly. An enclosing statement waits instead, so that the delays of several locks overlap.
        if self._lease.lost_reason or (is_interrupted and self._enclosing_jobs()):
            return 0
        return delay + RELEASE_WAIT

    def _report(self, error: BaseException | None, is_own_cancellation: bool) -> None:
        if not self._lease.lost_reason or (self._job and self._job.is_inherited):
            return
        # A loss after the body does not affect it.
        if self._was_held_at_end and (self._lease.has_outlasted_work or self._lease.lost_reason == "expired"):
            return
        if isinstance(error, LockLostError) and error.path == self.path:
            return
        if error is None or isinstance(error, Exception) or is_own_cancellation:
            raise self._lost_error() from error
        # Ctrl-C, an exit and the caller's own cancellation must propagate.
        log(str(self._lost_error()))

    def _lost_error(self) -> LockLostError:
        reason = self._lease.lost_reason or ("forked" if self._job and self._job.is_inherited else "released")
        message = f"the work under {self.path} was interrupted: the lock was lost ({reason}); check its outcome before you retry"
        return LockLostError(message, self.path, reason)


def _check_deadlines(pid: int) -> None:
    loop = asyncio.get_running_loop()
    if not _watched[loop]:
        del _watched[loop]
        return
    loop.call_later(TIMER_MAX, _check_deadlines, pid)
    # A forked child does not hold its parent's locks.
    soon = now() + TIMER_MAX if os.getpid() == pid else math.inf
    for lock in [lock for lock in _watched[loop].copy() if lock._lease.deadline <= soon]:
        lock._watch()


async def stop_after_delay(job: Job, wait: float) -> None:
    """Like `job.stop_async`, but postpones cancellations until the end of the wait if the release is delayed.

    Uvicorn's workers exit without running exit handlers once their tasks have ended, which would leave the lock to expire.
    """
    if not wait or job.runs_until <= now() or job.is_inherited:
        return await job.stop_async(wait)
    job.stop()
    until = now() + wait
    cancellation = None
    # Without a shield, a cancelled scope of AnyIO would cancel the task again in every iteration of the event loop.
    anyio = sys.modules.get("anyio")
    with anyio.CancelScope(shield=True) if anyio else contextlib.nullcontext():
        while not job.done.is_set and now() < until:
            try:
                await job.done.wait_async(until - now())
            except asyncio.CancelledError as error:
                cancellation = error
    if cancellation:
        raise cancellation


def node_name(key: str | int | uuid.UUID) -> str:
    """Escapes a key like Rust's `Locks`. This is a stored format: programs that disagree would not exclude each other."""
    if isinstance(key, bool) or not isinstance(key, (str, int, uuid.UUID)):
        raise TypeError(f"invalid lock key of type {type(key).__name__}: expected str, int or UUID")
    data = (key if isinstance(key, str) else str(int(key) if isinstance(key, int) else key)).encode()
    if len(data) > 255:
        return f"%sha256-{hashlib.sha256(data).hexdigest()}"
    return ESCAPED.sub(lambda byte: b"%%%02X" % ord(byte[0]), data).decode() or "%"
