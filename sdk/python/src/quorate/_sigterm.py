"""Withdraws registrations when SIGTERM arrives, and passes the signal on to the server once callers have noticed.

Gunicorn and Uvicorn stop accepting requests as soon as they handle the signal, and run their shutdown hooks only after the last
response. Other handlers run without a delay, because code such as `signal.pause()` relies on that.
"""

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Callable
from types import FrameType

from ._runtime import STOP_WAIT, Job, TaskJob

# The registrations that SIGTERM stops, with their drain times.
_drains: dict[Job, float] = {}


class Handler:
    """Wraps the process's handler. It never blocks, because the main thread must keep serving."""

    def __init__(self, wrapped: Callable[[int, FrameType | None], object]) -> None:
        self._wrapped = wrapped
        self._is_delaying = False

    def __call__(self, number: int, frame: FrameType | None) -> None:
        drains = _running()
        for job in drains:
            job.stop()
            # The caller may still be waiting for the first registration.
            job.set_ready()
        # A registration that started during the drain must not delay the signal again, or the process might never exit.
        if drains and not self._is_delaying and self._can_delay():
            self._is_delaying = True
            TaskJob(lambda _: _repeat_signal_after(drains)).start()
        else:
            self._is_delaying = False
            self._wrapped(number, frame)

    def _can_delay(self) -> bool:
        # Applications subclass the servers and replace their methods, so the handler's own module can be any.
        classes = type(getattr(self._wrapped, "__self__", None)).__mro__
        is_server = any(base.__module__.startswith(("gunicorn.", "uvicorn.")) for base in classes)
        # A later handler that has called this one would take the repeat for a second signal.
        return is_server and signal.getsignal(signal.SIGTERM) is self


def stop_on_sigterm(job: Job, drain: float) -> None:
    for finished in [known for known in _drains.copy() if known.done.is_set]:
        _drains.pop(finished, None)
    _drains[job] = drain
    _wrap_handler()


def _running() -> dict[Job, float]:
    return {job: drain for job, drain in _drains.copy().items() if not job.is_inherited and not job.is_stopped}


def _wrap_handler() -> None:
    current = signal.getsignal(signal.SIGTERM)
    # Where Python reports the default action, C code can have installed a handler that must not be replaced.
    if sys.platform != "win32" and callable(current) and not isinstance(current, Handler) and _running():
        # Only the main thread can install a handler. Without one, the registration lasts until it is stopped.
        with contextlib.suppress(ValueError):
            _install(Handler(current))


def _install(handler: Handler) -> None:
    # `signal.signal` also replaces the kernel's action, which holds the `siginterrupt` flag and any handler that C code has put
    # in front of Python's. That action already leads to Python's handler, so restore it. Only C can read it.
    try:
        import ctypes

        sigaction = ctypes.CDLL(None).sigaction
    except (ImportError, OSError):
        # Some builds of Python cannot call C.
        signal.signal(signal.SIGTERM, handler)
        return
    # Larger than `struct sigaction` on any system, so its layout does not matter.
    action = ctypes.create_string_buffer(1024)
    is_saved = sigaction(signal.SIGTERM, None, action) == 0
    signal.signal(signal.SIGTERM, handler)
    if is_saved:
        sigaction(signal.SIGTERM, action, None)


async def _repeat_signal_after(drains: dict[Job, float]) -> None:
    await asyncio.gather(*(job.done.wait_async(STOP_WAIT) for job in drains))
    await asyncio.sleep(max(drains.values()))
    os.kill(os.getpid(), signal.SIGTERM)


if sys.platform != "win32":
    # With `--preload`, Gunicorn installs its handler after it has loaded the application, and before it forks the workers.
    os.register_at_fork(before=_wrap_handler)
