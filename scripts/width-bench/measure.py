"""Times a workload in a Python driver, and reports it to scripts/width."""

import asyncio
import itertools
import os
import resource
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor

DURATION = int(os.environ["DURATION_MS"]) / 1000
IDLE = int(os.environ["IDLE_MS"]) / 1000
CHANGES = int(os.environ["WIDTH_CHANGES"])
PAUSE = int(os.environ["WIDTH_PAUSE_MS"]) / 1000
POLL_INTERVAL = 0.0001


class Measurement:
    def __init__(self) -> None:
        input("start\n")
        self.cpu_at_start = cpu_time()
        self.started = time.perf_counter()

    def stop(self, items: float, *, seconds: float | None = None, excluded_cpu: float = 0) -> None:
        elapsed = time.perf_counter() - self.started if seconds is None else seconds
        input(f"stop {items} {elapsed} {cpu_time() - self.cpu_at_start - excluded_cpu}\n")


def cpu_time() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


def repeat(callers: int, step: Callable[[int], object], items: int = 1) -> None:
    """Calls `step` from threads, with a new number each time. Each call counts as `items` items."""
    numbers = itertools.count()

    def call_until(end: float) -> int:
        calls = 0
        while calls == 0 or time.perf_counter() < end:
            step(next(numbers))
            calls += 1
        return calls

    with ThreadPoolExecutor(callers) as threads:

        def run_for(seconds: float) -> int:
            return sum(threads.map(call_until, [time.perf_counter() + seconds] * callers))

        run_for(DURATION / 2)
        measurement = Measurement()
        measurement.stop(run_for(DURATION) * items)


async def repeat_in_tasks(callers: int, step: Callable[[int], Awaitable[object]]) -> None:
    numbers = itertools.count()

    async def call_until(end: float) -> int:
        calls = 0
        while calls == 0 or time.perf_counter() < end:
            await step(next(numbers))
            calls += 1
        return calls

    async def run_for(seconds: float) -> int:
        end = time.perf_counter() + seconds
        return sum(await asyncio.gather(*(call_until(end) for _ in range(callers))))

    await run_for(DURATION / 2)
    measurement = Measurement()
    measurement.stop(await run_for(DURATION))


def changes(is_shown: Callable[[int], bool], *, blocks: bool = False) -> None:
    """Requests single changes, and waits until the view has each.

    Unless `is_shown` blocks until a change, it is polled. The CPU time of polls that find nothing is not counted.
    """
    elapsed = 0.0
    polling = 0.0
    time.sleep(PAUSE)
    measurement = Measurement()
    for number in range(1, CHANGES + 1):
        started = time.perf_counter()
        print("change", number, flush=True)
        before_polls = time.thread_time()
        before_last_poll = before_polls
        while not is_shown(number):
            if not blocks:
                time.sleep(POLL_INTERVAL)
                before_last_poll = time.thread_time()
        elapsed += time.perf_counter() - started
        polling += before_last_poll - before_polls
        time.sleep(PAUSE)
    measurement.stop(CHANGES, seconds=elapsed, excluded_cpu=polling)
