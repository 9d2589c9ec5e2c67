"""Acquires, renews and releases a lock or a leadership on the background thread.

It uses callbacks, because a task for each lock would take more processor time than its requests.
"""

import asyncio
import enum
import math
from collections.abc import Callable, Iterator
from typing import Any

from ._channel import Channels, Operation, Operations, Renewals
from ._errors import LockBusyError, LockRejectedError, LockUnavailableError, QuorateError
from ._runtime import Job, log, now
from ._sidecar import backoff
from ._threads import Event

# Stands for a wait without a limit.
WAIT_MAX = 1e9


class Lease:
    """What was requested, and what the sidecar has guaranteed. Any thread may call `remaining`."""

    def __init__(self, channels: Channels, path: str, kind: str, wait: float | None, ttl: float, holder: dict[str, Any]) -> None:
        if not 0 < ttl < math.inf or not (wait is None or wait >= 0):
            raise ValueError(f"invalid ttl={ttl} or wait={wait} for {path}: expected a positive number of seconds")
        self.path, self.ttl, self.token = path, float(ttl), 0
        self.channels = channels
        self.wait = math.inf if wait is None else float(wait)
        self.request = {"path": path, "kind": kind, "ttl_ms": math.ceil(ttl * 1000), "holder": holder}
        self.id = ""
        self.deadline = self.renew_at = self.leeway = 0.0
        self.lost_reason: str | None = None
        self.lost = Event()
        self.on_loss: Callable[[], None] | None = None
        self.work_ended_at = math.inf
        self.has_outlasted_work = False
        self.is_renewed = False

    def remaining(self) -> float:
        # The token is read first, because the grant can arrive in between.
        is_granted, remaining = self.token, self.deadline - now()
        if remaining <= 0 and is_granted:
            self.lose("expired")
        return 0 if self.lost_reason else max(remaining, 0)

    def begin(self, grant: Any, sent: float) -> None:
        deadline, ttl = sent + grant["valid_for_ms"] / 1000, grant["ttl_ms"] / 1000
        # A repeat of the request extends the deadline, whereas work that starts now could be interrupted.
        if deadline - now() < ttl / 3:
            raise QuorateError("the grant arrived too late to be used")
        if ttl < self.ttl:
            self.channels.sidecar.warn("ttl", f"the sidecar shortened the TTL of {self.path} from {self.ttl:g} s to {ttl:g} s")
        # The token comes last, because `remaining` takes it as the start of the lease.
        self.deadline, self.ttl, self.token = deadline, ttl, grant["token"]

    def extend(self, grant: Any, sent: float) -> None:
        if grant["token"] == self.token:
            self.is_renewed = True
            self.has_outlasted_work |= sent >= self.work_ended_at
            if self.remaining():
                self.deadline = max(self.deadline, sent + grant["valid_for_ms"] / 1000)

    def lose(self, reason: str) -> None:
        if not self.lost_reason:
            self.lost_reason = reason
            self.lost.set()
            if on_loss := self.on_loss:
                on_loss()


class Phase(enum.Enum):
    NEW = enum.auto()
    ACQUIRING = enum.auto()
    # Even after a loss, the work may not have stopped yet, so this lasts until the job is stopped.
    HOLDING = enum.auto()
    RELEASING = enum.auto()


class LeaseJob(Job):
    """Is ready once the lease is granted, and done once it is released."""

    _operations: Operations
    _renewals: Renewals
    _pauses: Iterator[float]

    def __init__(self, lease: Lease) -> None:
        super().__init__()
        self._lease = lease
        self._sidecar = lease.channels.sidecar
        self._phase = Phase.NEW
        self._retry: asyncio.TimerHandle | None = None
        # When the wait for another holder ends, and when the retries of the current phase do.
        self._waits_until = self._give_up_at = 0.0
        # Whether a request that has ended may have left an entry in the queue.
        self._may_be_queued = False
        self._may_be_released = False

    def confirm(self) -> None:
        """Checks that the lock has outlasted the work, as an immediate release would.

        Without this proof, a loss that is reported during the release delay may have happened during the work.
        """

        def renew() -> None:
            self._lease.work_ended_at = now()
            # A sidecar notices no eviction directly after the grant, so the first renewal is not brought forward.
            if self._lease.is_renewed:
                self._renewals.renew_now(self._lease)

        self._runtime.submit(renew)

    def _on_start(self) -> None:
        if self.is_stopped:
            self._finish()
            return
        self._operations, self._renewals = self._lease.channels.current()
        self._enter(Phase.ACQUIRING, self._lease.wait or 3)
        self._waits_until = self._give_up_at if self._lease.wait else 0
        self._lease.id = self._operations.new_id()
        self._request_grant()

    def _on_stop(self) -> None:
        match self._phase:
            case Phase.ACQUIRING if self._retry:
                self._retry.cancel()
            case Phase.ACQUIRING:
                self._operations.abandon("acquire", self._lease.id)
                self._may_be_queued = True
            case Phase.HOLDING:
                self._renewals.remove(self._lease)
            case Phase.NEW | Phase.RELEASING:
                return
        self._release()

    def _enter(self, phase: Phase, retry_for: float) -> None:
        self._phase = phase
        self._give_up_at = now() + retry_for
        self._pauses = backoff()

    def _retry_later(self, request: Callable[[], None], error: QuorateError) -> None:
        self._retry = self._runtime.loop.call_later(self._sidecar.retry_delay(error, self._pauses, self._give_up_at), request)

    def _request_grant(self) -> None:
        self._retry = None
        lease, time = self._lease, now()
        wait = min(max(self._waits_until - time, 0), WAIT_MAX)
        body = {**lease.request, "id": lease.id, "wait_ms": math.ceil(wait * 1000)}
        until = max(self._give_up_at, time) + 2
        self._operations.start(Operation("acquire", lease.id, body, until, self._on_grant, self._on_refusal))

    def _on_grant(self, sent: float, grant: Any) -> None:
        self._may_be_queued = True
        self._lease.begin(grant, sent)
        self._phase = Phase.HOLDING
        self._renewals.add(self._lease)
        self.set_ready()

    def _on_refusal(self, error: QuorateError) -> None:
        # A request that waits can also fail with 401, when its token is revoked.
        if error.code in ("outcome_unknown", "unauthenticated"):
            self._may_be_queued = True
        elif error.code in ("lock_busy", "lock_lost"):
            self._may_be_queued = False
        if error.code == "lock_lost":
            self._lease.id = self._operations.new_id()
        if failure := self._final_error(error):
            self.set_ready(failure)
            self._release()
        else:
            self._retry_later(self._request_grant, error)

    def _final_error(self, error: QuorateError) -> Exception | None:
        """Returns the error for the caller, unless the acquisition is to be retried."""
        path = self._lease.path
        if error.code == "lock_busy" and now() >= self._waits_until:
            message = f"cannot acquire {path}: another holder still has it after {self._lease.wait:g} s; retry, or wait longer"
            return LockBusyError(message, path)
        is_temporary = error.code in ("lock_busy", "lock_lost") or self._sidecar.is_temporary(error)
        if is_temporary and now() < self._give_up_at:
            return None
        kind = LockUnavailableError if is_temporary and error.code != "unauthenticated" else LockRejectedError
        failure = kind(str(error) if str(error).startswith("cannot acquire") else f"cannot acquire {path}: {error}", path)
        failure.__cause__ = error
        return failure

    def _release(self) -> None:
        self._enter(Phase.RELEASING, self._lease.ttl)
        if self._may_be_queued:
            self._request_release()
        else:
            self._finish()

    def _request_release(self) -> None:
        id, until = self._lease.id, now() + self._lease.ttl / 2
        self._operations.start(Operation("release", id, id, until, self._on_release, self._on_failed_release))

    def _on_release(self, _sent: float, reply: Any) -> None:
        # Within the deadline, this is a loss that no renewal has reported yet, such as an eviction.
        if not reply["held"] and not self._may_be_released and now() < self._lease.deadline:
            self._lease.lose("unknown")
        self._finish()

    def _on_failed_release(self, error: QuorateError) -> None:
        if now() >= self._give_up_at or not self._sidecar.is_temporary(error):
            log(f"cannot release {self._lease.path}, which is left to expire: {error}")
            self._finish()
        else:
            self._may_be_released |= error.code == "outcome_unknown"
            self._retry_later(self._request_release, error)
