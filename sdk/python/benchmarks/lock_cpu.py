"""Compares the processor time of an uncontended lock with that of its two requests through `http.client`.

Start `quorate dev`, or set QUORATE_HTTP to the HOST:PORT of a sidecar, and run:

    PYTHONPATH=sdk/python/src python3 sdk/python/benchmarks/lock_cpu.py

The time covers all threads of this process, and not the sidecar. The variants alternate, so that other load affects them alike.
"""

import asyncio
import http.client
import json
import os
import socket
import statistics
import time
import uuid
from collections.abc import Callable

import quorate

ROUNDS = 9
LOCKS_PER_ROUND = 200
ADDRESS = os.environ.get("QUORATE_HTTP", "127.0.0.1:7601")
PATH = "/locks/python-benchmark"

client = quorate.Client(ADDRESS)
connection = http.client.HTTPConnection(ADDRESS)


def post(route: str, **body: object) -> None:
    connection.request("POST", f"/api/v1/{route}", json.dumps(body).encode(), {"Content-Type": "application/json"})
    response = connection.getresponse()
    reply = json.load(response)
    assert response.status == 200, reply


def bare_requests() -> None:
    holder = {"name": "lock_cpu.py", "host": socket.gethostname(), "pid": os.getpid()}
    for _ in range(LOCKS_PER_ROUND):
        lock_id = uuid.uuid4().hex
        post("locks/acquire", id=lock_id, path=PATH, kind="lock", ttl_ms=10_000, wait_ms=3000, holder=holder)
        post("locks/release", id=lock_id)


def blocking_locks() -> None:
    for _ in range(LOCKS_PER_ROUND):
        with client.lock(PATH):
            pass


async def async_locks() -> None:
    for _ in range(LOCKS_PER_ROUND):
        async with client.lock(PATH):
            pass


def milliseconds_per_lock(variant: Callable[[], None]) -> float:
    started = time.process_time()
    variant()
    return (time.process_time() - started) * 1000 / LOCKS_PER_ROUND


def main() -> None:
    variants = {"http.client": bare_requests, "with": blocking_locks, "async with": lambda: asyncio.run(async_locks())}
    rounds = [{name: milliseconds_per_lock(variant) for name, variant in variants.items()} for _ in range(ROUNDS)]
    for name in variants:
        median = statistics.median(times[name] for times in rounds)
        ratios = [times[name] / times["http.client"] for times in rounds]
        print(f"{name:12} {median:.2f} ms per lock, ratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    main()
