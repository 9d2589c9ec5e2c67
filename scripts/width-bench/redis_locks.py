"""The driver of redis-py's lock, changed so that each step returns once the primary and one replica have synced it."""

import asyncio
import os
import sys
from typing import Any

import measure
import redis
import redis.asyncio
import redis.asyncio.lock
import redis.lock

URL = f"redis://{os.environ['WIDTH_REDIS']}"
TTL_MS = 10_000
# The default of 100 ms would leave a contended lock unused.
RETRY_INTERVAL = 0.01
# These follow each write in its pipeline, and therefore on its connection. With few writers, WAITAOF alone takes up to a
# second: a replica answers before it has synced, and reports again only once per second. WAIT makes it answer twice.
BARRIER = [("WAIT", 1, 0), ("WAITAOF", 1, 1, 0)]


def durably(client: Any, *command: object) -> Any:
    pipeline = client.pipeline(transaction=False)
    for part in [command, *BARRIER]:
        pipeline.execute_command(*part)
    return pipeline.execute()


class DurableLock(redis.lock.Lock):
    def do_acquire(self, token: str) -> bool:
        return bool(durably(self.redis, "SET", self.name, token, "NX", "PX", TTL_MS)[0])

    def do_release(self, expected_token: str) -> None:
        replies = durably(self.redis, "EVALSHA", RELEASE, 1, self.name, expected_token)
        assert replies[0] == 1, "the lock was lost"


class AsyncDurableLock(redis.asyncio.lock.Lock):
    async def do_acquire(self, token: str | bytes) -> bool:
        return bool((await durably(self.redis, "SET", self.name, token, "NX", "PX", TTL_MS))[0])

    async def do_release(self, expected_token: bytes) -> None:
        replies = await durably(self.redis, "EVALSHA", RELEASE, 1, self.name, expected_token)
        assert replies[0] == 1, "the lock was lost"


def key(number: int) -> str:
    return "hot" if workload == "hot" else f"key{number}"


def with_threads(client: redis.Redis) -> None:
    def step(number: int) -> None:
        with DurableLock(client, key(number), sleep=RETRY_INTERVAL):
            pass

    measure.repeat(int(size), step)


async def with_asyncio() -> None:
    async with redis.asyncio.Redis.from_url(URL) as client:

        async def step(number: int) -> None:
            async with AsyncDurableLock(client, key(number), sleep=RETRY_INTERVAL):
                pass

        await measure.repeat_in_tasks(int(size), step)


if __name__ == "__main__":
    interface, workload, size = sys.argv[1:]
    client = redis.Redis.from_url(URL)
    RELEASE = client.script_load(redis.lock.Lock.LUA_RELEASE_SCRIPT)
    if interface == "asyncio":
        client.close()
        asyncio.run(with_asyncio())
    else:
        with_threads(client)
