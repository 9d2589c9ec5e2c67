"""Shares requests among the locks of a client. Everything here runs on the background thread."""

import abc
import asyncio
import dataclasses
import itertools
import math
import uuid
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from ._errors import QuorateError
from ._runtime import now, runtime
from ._sidecar import Sidecar, backoff

# The second request makes the sidecar respond to the first.
REQUESTS_MAX = 2
# How long a request waits for results, and how long it may take.
WAIT_MS = 5000
TIMEOUT = 15.0
# How long new operations may wait for an expected response, in order to share the next request and its commit.
HOLD_BACK_MAX = 0.01
# This many acquisitions with the longest paths fit into a request.
OPERATIONS_MAX = 48
# This many operations are not worth splitting between two requests.
GROUP_MIN = 8
# This many renewals are below 16 KiB, which a sidecar accepts even while it is short of memory.
RENEWALS_MAX = 256
# Short work needs no renewal.
FIRST_RENEWAL_AFTER = 0.1
# Each timer visits all locks, so it runs at most this often.
TIMER_MIN = 0.05


class Channel(abc.ABC):
    """A sequence of `locks/batch` requests, each of which can carry the results of earlier ones."""

    def __init__(self, sidecar: Sidecar) -> None:
        self._sidecar, self._loop = sidecar, runtime().loop
        self._name = uuid.uuid4().hex
        self._requests: set[asyncio.Task[None]] = set()
        self._is_flush_due = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = math.inf

    @abc.abstractmethod
    def _next_request(self) -> Coroutine[None, None, None] | None: ...

    @abc.abstractmethod
    def _on_timer(self, time: float) -> float:
        """Returns when it must run again."""

    def _flush_soon(self) -> None:
        if not self._is_flush_due:
            self._is_flush_due = True
            self._loop.defer(self._flush)

    def _flush(self) -> None:
        self._is_flush_due = False
        while len(self._requests) < REQUESTS_MAX and (request := self._next_request()):
            self._loop.create_task(self._run(request), eager_start=True)

    async def _run(self, request: Coroutine[None, None, None]) -> None:
        task = asyncio.current_task()
        assert task
        self._requests.add(task)
        try:
            await request
        finally:
            self._requests.discard(task)
            self._flush_soon()

    def _restart(self) -> None:
        """Abandons the channel after a failed request, whose response may have had the results of any other."""
        self._name = uuid.uuid4().hex
        for request in self._requests - {asyncio.current_task()}:
            request.cancel()

    def _set_timer(self, time: float) -> None:
        if time < self._timer_at:
            if self._timer:
                self._timer.cancel()
            self._timer, self._timer_at = self._loop.call_later(time - now(), self._run_timer), time

    def _run_timer(self) -> None:
        time, self._timer_at = now(), math.inf
        self._set_timer(max(self._on_timer(time), time + TIMER_MIN))

    async def _send(self, body: dict[str, Any], timeout: float, is_renewal: bool = False) -> Any:
        try:
            return await self._sidecar.request("locks/batch", timeout, {"channel": self._name, **body}, is_renewal=is_renewal)
        except QuorateError as error:
            raise self._sidecar.too_old() if error.code == "not_found" else error from error.__cause__


@dataclasses.dataclass(slots=True)
class Operation:
    kind: str
    id: str
    item: object
    until: float
    # Receives the time from which the result's deadline counts. What it raises goes to `on_error`.
    on_result: Callable[[float, Any], None]
    on_error: Callable[[QuorateError], None]
    # Whether it needs a request of its own, because it may have made another invalid.
    is_alone: bool = False
    # Whether the request that carried it has succeeded.
    is_accepted: bool = False


class Operations(Channel):
    """Acquires and releases."""

    def __init__(self, sidecar: Sidecar) -> None:
        super().__init__(sidecar)
        self._queued: dict[tuple[str, str], Operation] = {}
        self._sent: dict[tuple[str, str], Operation] = {}
        self._runtime = runtime()
        self._generation = ""
        self._held_back: asyncio.TimerHandle | None = None
        self._previous_batch_size = 1
        self._id_prefix, self._ids = uuid.uuid4().hex[:20], itertools.count()

    def new_id(self) -> str:
        """Has the form of a UUID. A system call for each would pass the interpreter lock to another thread."""
        return f"{self._id_prefix}{next(self._ids):012x}"

    def start(self, operation: Operation) -> None:
        """Calls one of the operation's callbacks later, unless it is abandoned. It fails like a single request."""
        self._queued[operation.kind, operation.id] = operation
        self._set_timer(operation.until)
        self._flush_soon()

    def abandon(self, kind: str, id: str) -> None:
        self._queued.pop((kind, id), None)
        self._sent.pop((kind, id), None)

    def _next_request(self) -> Coroutine[None, None, None] | None:
        if not self._queued and (self._requests or not self._sent):
            return None
        if self._held_back and len(self._queued) < OPERATIONS_MAX:
            return None
        batch = list(itertools.islice(self._queued.values(), self._batch_size_max()))
        batch = [operation for operation in batch if operation.is_alone][:1] or batch
        for operation in batch:
            key = operation.kind, operation.id
            self._sent[key] = self._queued.pop(key)
        return self._exchange(batch)

    def _batch_size_max(self) -> int:
        """Keeps the two groups of busy callers equal. The sidecar would otherwise be idle while the larger one is woken."""
        if not self._requests:
            return OPERATIONS_MAX
        half = math.ceil((len(self._queued) + self._previous_batch_size) / 2)
        return min(max(half, GROUP_MIN), OPERATIONS_MAX)

    async def _exchange(self, batch: list[Operation]) -> None:
        sent = now()
        body: dict[str, Any] = {"wait_ms": WAIT_MS}
        for operation in batch:
            body.setdefault(operation.kind, []).append(operation.item)
        if batch:
            self._hold_back(len(batch))
        try:
            reply = await self._send(body, TIMEOUT)
            if batch and self._held_back:
                # The sidecar can work on the next request while the callers are woken.
                self._resume()
            self._settle(reply, sent)
            self._accept(batch, reply["generation"])
        except Exception as error:
            self._fail(batch, as_quorate_error(error))

    def _hold_back(self, batch_size: int) -> None:
        """Busy callers form two groups that take turns. The operations of the other group are prepared once it is complete."""
        # With few callers, waiting costs more than another request.
        if batch_size > 1 and not self._held_back:
            self._held_back = self._loop.call_later(HOLD_BACK_MAX, self._resume)
            self._runtime.collect(self._previous_batch_size)
        self._previous_batch_size = batch_size

    def _resume(self) -> None:
        if self._held_back:
            self._held_back.cancel()
        self._held_back = None
        self._runtime.collect(1)
        self._flush()

    def _settle(self, reply: Any, sent: float) -> None:
        for kind, results in ("acquire", reply["acquired"]), ("release", reply["released"]):
            for result in results:
                if operation := self._sent.pop((kind, result["id"]), None):
                    try:
                        operation.on_result(sent, result)
                    except Exception as error:
                        operation.on_error(as_quorate_error(error))
        for failure in reply["failed"]:
            if operation := self._sent.get((failure["operation"], failure["id"])):
                self._fail_operation(operation, error_of(failure))

    def _accept(self, batch: list[Operation], generation: str) -> None:
        if generation != self._generation:
            self._generation = generation
            error = QuorateError("the sidecar has dropped a request during a pause or a restart", "outcome_unknown")
            for operation in list(self._sent.values()):
                if operation.is_accepted:
                    self._fail_operation(operation, error)
        for operation in batch:
            operation.is_accepted = True

    def _fail(self, batch: list[Operation], error: QuorateError) -> None:
        is_rejected = error.code in ("invalid", "too_large")
        for operation in batch:
            key = operation.kind, operation.id
            if is_rejected and len(batch) > 1 and self._sent.get(key) is operation:
                operation.is_alone = True
                self._queued[key] = self._sent.pop(key)
            else:
                self._fail_operation(operation, error)
        # Operations that the sidecar cannot parse do not reach the channel.
        if is_rejected and batch:
            return
        # If this request was not sent, the other one reports its own outcome.
        was_sent = error.code != "unreachable"
        if was_sent:
            self._restart()
        for operation in list(self._sent.values()):
            if was_sent or operation.is_accepted:
                self._fail_operation(operation, error, None if error.code == "unauthenticated" else "outcome_unknown")

    def _fail_operation(self, operation: Operation, error: QuorateError, code: str | None = None) -> None:
        key = operation.kind, operation.id
        if (self._sent.get(key) or self._queued.get(key)) is operation:
            self.abandon(*key)
            own = QuorateError(str(error), code or error.code, error.reason)
            own.__cause__ = error.__cause__
            operation.on_error(own)

    def _on_timer(self, time: float) -> float:
        for operations, code in (self._queued, "unreachable"), (self._sent, "outcome_unknown"):
            for operation in [operation for operation in operations.values() if operation.until <= time]:
                self._fail_operation(operation, self._sidecar.no_response("locks/batch", TimeoutError(), code))
        pending = itertools.chain(self._queued.values(), self._sent.values())
        return min((operation.until for operation in pending if operation.until > time), default=math.inf)


class Renewable(Protocol):
    id: str
    ttl: float
    deadline: float
    renew_at: float
    # How much earlier it is renewed, in order to share a request.
    leeway: float

    def remaining(self) -> float: ...
    def extend(self, grant: Any, sent: float) -> None: ...
    def lose(self, reason: str) -> None: ...


class Renewals(Channel):
    """Renews, and waits for losses. It has its own requests, so that no burst of acquisitions delays it."""

    def __init__(self, sidecar: Sidecar) -> None:
        super().__init__(sidecar)
        self._leases: dict[str, Renewable] = {}
        self._due: dict[str, Renewable] = {}
        self._is_watching = False
        self._pauses = backoff()

    def add(self, lease: Renewable) -> None:
        self._leases[lease.id] = lease
        lease.renew_at = now() + min(FIRST_RENEWAL_AFTER, lease.remaining() / 4)
        self._set_timer(lease.renew_at)

    def remove(self, lease: Renewable) -> None:
        self._leases.pop(lease.id, None)
        self._due.pop(lease.id, None)

    def renew_now(self, lease: Renewable) -> None:
        if lease.id in self._leases:
            self._due[lease.id] = lease
            self._flush_soon()

    def _on_timer(self, time: float) -> float:
        for lease in [lease for lease in self._leases.values() if lease.renew_at - lease.leeway <= time]:
            if remaining := lease.remaining():
                # A longer period would leave less of the TTL for an outage.
                period = min(lease.ttl / 10, remaining / 3)
                lease.renew_at, lease.leeway = time + period, period / 2
                self.renew_now(lease)
            else:
                self.remove(lease)
        return min((lease.renew_at for lease in self._leases.values()), default=math.inf)

    def _next_request(self) -> Coroutine[None, None, None] | None:
        if ids := list(itertools.islice(self._due, RENEWALS_MAX)):
            remaining = min(self._due.pop(id).deadline for id in ids) - now()
            # The timeout leaves time for a retry on a new connection.
            return self._exchange({"renew": ids}, max(remaining * 0.8, 1))
        if self._is_watching and self._leases and not self._requests:
            return self._exchange({"wait_ms": WAIT_MS}, TIMEOUT)
        return None

    async def _exchange(self, body: dict[str, Any], timeout: float) -> None:
        sent = now()
        try:
            self._settle(await self._send(body, timeout, is_renewal=True), sent)
        except Exception as error:
            self._retry(as_quorate_error(error))
        else:
            self._is_watching, self._pauses = True, backoff()

    def _settle(self, reply: Any, sent: float) -> None:
        for grant in reply["renewed"]:
            if lease := self._leases.get(grant["id"]):
                lease.extend(grant, sent)
        for failure in reply["failed"]:
            if lease := self._leases.get(failure["id"]):
                error = error_of(failure)
                if error.code == "lock_lost":
                    lease.lose(error.reason or "unknown")
                    self.remove(lease)
                else:
                    self._sidecar.warn(error.code, f"retrying: {error}")

    def _retry(self, error: QuorateError) -> None:
        self._restart()
        self._is_watching = False
        self._due.clear()
        if self._leases:
            self._sidecar.warn(error.code, f"retrying: {error}")
            retry_at = now() + next(self._pauses)
            for lease in self._leases.values():
                lease.renew_at, lease.leeway = retry_at, TIMER_MIN
            self._set_timer(retry_at)


def error_of(failure: Any) -> QuorateError:
    error = failure["error"]
    return QuorateError(error["error"], error["code"], error.get("reason"))


def as_quorate_error(error: Exception) -> QuorateError:
    return error if isinstance(error, QuorateError) else QuorateError(f"cannot exchange a batch of locks: {error!r}", "invalid")


class Channels:
    """The channels of one client. A forked child gets its own, because it has another background thread."""

    def __init__(self, sidecar: Sidecar) -> None:
        self.sidecar = sidecar
        self._by_loop: dict[asyncio.AbstractEventLoop, tuple[Operations, Renewals]] = {}

    def current(self) -> tuple[Operations, Renewals]:
        loop = asyncio.get_running_loop()
        if loop not in self._by_loop:
            self._by_loop[loop] = Operations(self.sidecar), Renewals(self.sidecar)
        return self._by_loop[loop]
