"""Registers this process as one worker of an instance."""

import asyncio
import math
import uuid
from typing import Any

from ._background import Background
from ._errors import QuorateError
from ._runtime import STOP_WAIT, Job, TaskJob, log, now
from ._sidecar import Sidecar, backoff
from ._sigterm import stop_on_sigterm


class Registration(Background):
    """Keeps an instance registered. Processes that register the same instance are its workers, and the last to stop removes it.

    `id` is the id of the instance, once it has been registered.
    """

    def __init__(self, sidecar: Sidecar, wait: float | None, definition: dict[str, Any], drain: float | None = None) -> None:
        if drain is not None and not 0 <= drain < math.inf:
            raise ValueError(f"invalid drain={drain} for {definition['service']}: expected a number of seconds, or None")
        super().__init__(sidecar, wait)
        self._definition = definition
        self._drain = drain
        self.id: str | None = None

    def _create_job(self) -> Job:
        worker = uuid.uuid4().hex
        job = TaskJob(lambda job: self._register(job, worker), lambda: self._deregister(worker))
        if self._drain is not None:
            stop_on_sigterm(job, self._drain)
        return job

    async def _register(self, job: Job, worker: str) -> None:
        give_up_at, pauses = now() + self._wait, backoff()
        ttls = [check["ttl_ms"] for check in self._definition["checks"] if "ttl_ms" in check]
        while True:
            try:
                reply = await self._send_to_completion(worker)
            except QuorateError as error:
                if not job.ready.is_set and (now() >= give_up_at or not self._sidecar.is_temporary(error)):
                    raise
                await self._sidecar.pause(error, pauses, math.inf)
                continue
            if "clamped" in reply and not job.ready.is_set:
                log(f"the sidecar changed the checks of {self.id} to {reply['clamped']}")
            job.set_ready()
            pauses = backoff()
            # The repeat also renews TTL checks, and restores the instance in a sidecar that has lost its data.
            await asyncio.sleep(min([reply["worker_ttl_ms"], *ttls]) / 3000)

    async def _send_to_completion(self, worker: str) -> Any:
        """Delays a cancellation, because an abandoned request could be applied after the deregistration."""
        request = asyncio.create_task(self._sidecar.request("services/register", STOP_WAIT, {**self._definition, "worker": worker}))
        try:
            await asyncio.wait([request])
        finally:
            if not request.done():
                await asyncio.wait([request])
            if not request.exception():
                self.id = request.result()["id"]
        return request.result()

    async def _deregister(self, worker: str) -> None:
        service, until, pauses = self._definition["service"], now() + STOP_WAIT - 1, backoff()
        while self.id:
            try:
                await self._sidecar.request("services/deregister", STOP_WAIT, {"service": service, "id": self.id, "worker": worker})
                return
            except QuorateError as error:
                if now() >= until or not self._sidecar.is_temporary(error):
                    raise QuorateError(f"cannot deregister {self.id} of {service}: {error}", error.code) from error
                await self._sidecar.pause(error, pauses, until)
