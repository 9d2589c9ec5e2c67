"""The driver of the Python library, with threads and with asyncio."""

import asyncio
import contextlib
import sys
import time

import measure
import quorate

WAIT = 60
# Lets the requests that follow an acquisition finish.
SETTLE = 0.5


def with_threads(client: quorate.Client, workload: str, size: int) -> None:
    name = f"{workload}{size}"

    def enter(manager: contextlib.AbstractContextManager[object]) -> None:
        with manager:
            pass

    match workload:
        case "locks":
            measure.repeat(size, lambda key: enter(client.lock(name, key, wait=WAIT)))
        case "hot":
            measure.repeat(size, lambda _: enter(client.lock(name, wait=WAIT)))
        case "elections":
            measure.repeat(size, lambda _: enter(client.lead(f"/width/{name}")))
        case "registration":
            checks = [{"ttl_ms": 60_000}]
            measure.repeat(
                size, lambda number: enter(client.register(name, 1, id=str(number), address="127.0.0.1", checks=checks, drain=None))
            )
        case "idle":
            with contextlib.ExitStack() as held:
                for key in range(size):
                    held.enter_context(client.lock(name, key, wait=WAIT))
                time.sleep(SETTLE)
                measurement = measure.Measurement()
                time.sleep(measure.IDLE)
                measurement.stop(measure.IDLE)
        case "view":
            with client.service(f"service{size}") as service:
                follow_service(service, size)
        case "settings":
            with client.settings(f"application{size}") as settings:
                follow_settings(settings)
        case _:
            raise ValueError(f"unknown workload {workload!r}")


async def with_asyncio(client: quorate.Client, workload: str, size: int) -> None:
    name = f"{workload}{size}"

    async def enter(lock: quorate.Lock) -> None:
        async with lock:
            pass

    match workload:
        case "locks":
            await measure.repeat_in_tasks(size, lambda key: enter(client.lock(name, key, wait=WAIT)))
        case "hot":
            await measure.repeat_in_tasks(size, lambda _: enter(client.lock(name, wait=WAIT)))
        case "idle":
            async with contextlib.AsyncExitStack() as held:
                for key in range(size):
                    await held.enter_async_context(client.lock(name, key, wait=WAIT))
                await asyncio.sleep(SETTLE)
                measurement = measure.Measurement()
                await asyncio.sleep(measure.IDLE)
                measurement.stop(measure.IDLE)
        # A view has no asynchronous reads, and the event loop's timers are too coarse for polling it.
        case "view":
            async with client.service(f"service{size}") as service:
                await asyncio.to_thread(follow_service, service, size)
        case "settings":
            async with client.settings(f"application{size}") as settings:
                await asyncio.to_thread(follow_settings, settings)
        case _:
            raise ValueError(f"unknown workload {workload!r}")


def follow_service(service: quorate.Service, size: int) -> None:
    measure.changes(lambda number: len(service.instances) == size + number % 2)


def follow_settings(settings: quorate.Settings) -> None:
    measure.changes(lambda number: settings.get_int("changing.number") == number)


if __name__ == "__main__":
    interface, workload, size = sys.argv[1:]
    if interface == "asyncio":
        asyncio.run(with_asyncio(quorate.Client(), workload, int(size)))
    else:
        with_threads(quorate.Client(), workload, int(size))
