"""The service of server_checks.py, for WSGI and ASGI. Each worker is a candidate for leadership, and records what it does."""

import asyncio
import os
import threading
import time
import uuid
from collections.abc import Awaitable, Callable
from typing import Any

import quorate

SERVICE = os.environ["SERVICE"]
ELECTION = f"/{SERVICE}/leader"
TTL = 4

client = quorate.Client()
settings = client.settings(SERVICE).start()
registration = client.register(SERVICE, int(os.environ["PORT"]))
if os.environ["REGISTER"] == "import":
    registration.start()


def record(event: str, token: int = 0, at: float | None = None) -> None:
    with open(os.environ["EVENTS"], "a") as events:
        events.write(f"{event} {token} {os.getpid()} {at or time.time()}\n")


class Candidate:
    def __init__(self) -> None:
        self._is_stopping = False
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()
        record("started")

    def stop(self) -> None:
        self._is_stopping = True
        self._thread.join()

    def _run(self) -> None:
        while not self._is_stopping:
            leadership = client.lead(ELECTION, ttl=TTL, wait=1)
            try:
                with leadership:
                    self._work(leadership)
            except quorate.LockError as error:
                record(error.kind, leadership.token)

    def _work(self, leadership: quorate.Lock) -> None:
        while not self._is_stopping:
            # The time is read first, because the process can be paused after the check.
            at = time.time()
            leadership.check()
            record("worked", leadership.token, at)
            leadership.sleep(0.05)


def wsgi(_: object, start_response: Callable[..., object]) -> list[bytes]:
    with client.lock(SERVICE, uuid.uuid4()):
        time.sleep(0.05)
    start_response("200 OK", [])
    return [settings.get("greeting", "hello").encode()]


async def lead() -> None:
    while True:
        leadership = client.lead(ELECTION, ttl=TTL)
        try:
            async with leadership:
                while True:
                    record("worked", leadership.token)
                    await asyncio.sleep(0.05)
        except quorate.LockError as error:
            record(error.kind, leadership.token)


async def asgi(scope: dict[str, Any], receive: Callable[[], Awaitable[object]], send: Callable[[object], Awaitable[None]]) -> None:
    if scope["type"] == "http":
        async with client.lock(SERVICE, uuid.uuid4()):
            await asyncio.sleep(0.05)
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": settings.get("greeting", "hello").encode()})
        return
    await receive()
    async with registration:
        candidate = asyncio.create_task(lead())
        record("started")
        await send({"type": "lifespan.startup.complete"})
        await receive()
        candidate.cancel()
        await asyncio.wait([candidate])
    await send({"type": "lifespan.shutdown.complete"})
