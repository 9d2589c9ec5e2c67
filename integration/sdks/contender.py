"""The Python contenders of contention.mjs, which describes their arguments and output. The first argument is `blocking` or `asyncio`."""

import asyncio
import ctypes
import sys
import time
from pathlib import Path

import quorate

style, key, commands, ttl_ms = sys.argv[1:]
client = quorate.Client()


def step(lock: quorate.Lock) -> bool:
    """Returns whether the work is finished."""
    file = Path(commands, str(lock.token))
    command = file.read_text() if file.exists() else ""
    if command == "block":
        print(f"blocked {lock.token}", flush=True)
        # A call through PyDLL keeps the interpreter lock, like a busy extension module, so the renewals stop too.
        ctypes.PyDLL(None).read(0, ctypes.create_string_buffer(1), 1)
    before, is_held, after = time.monotonic_ns() // 1000, lock.held, time.monotonic_ns() // 1000
    print(f"{'held' if is_held else 'unheld'} {lock.token} {before} {after}", flush=True)
    return bool(command)


def run_blocking(acquisition: quorate.Lock) -> None:
    with acquisition as lock:
        while not step(lock):
            lock.sleep(0.02)


async def run_async(acquisition: quorate.Lock) -> None:
    async with acquisition as lock:
        while not step(lock):
            await asyncio.sleep(0.02)


while True:
    try:
        acquisition = client.lock("mixed", key, wait=None, ttl=int(ttl_ms) / 1000)
        if style == "blocking":
            run_blocking(acquisition)
        else:
            asyncio.run(run_async(acquisition))
        print("returned", flush=True)
    except quorate.LockLostError:
        print("interrupted", flush=True)
    except quorate.LockUnavailableError:
        pass
