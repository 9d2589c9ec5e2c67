"""Local copies of services and elections, which blocking queries keep current."""

import abc
import asyncio
import bisect
import dataclasses
import math
import os
import random
from typing import Any

from ._background import Background
from ._errors import QuorateError
from ._runtime import Job, TaskJob, now
from ._sidecar import Sidecar, backoff, without_none

POLL_WAIT = 20
RESPONSE_WAIT = 10
# How long reads in a forked child wait for the current state.
RESUME_WAIT = 1
# The pause after more than a single change, which limits the processor time that constant changes can take from renewals.
BUSY_PAUSE = 0.05


class View[State](Background):
    """Reads send no request. During an outage, they return the last known state."""

    _route: str
    _field: str
    # The field by which the items are sorted.
    _key: str
    # Whether the route can return only the changes.
    _has_cursor = True
    # Whether all pages must belong to the same state, which a large service may never keep for long enough.
    _is_atomic = False
    # Whether a part of the state comes from a previous ensemble.
    _keeps_old_state = False

    def __init__(self, sidecar: Sidecar, wait: float | None, query: dict[str, Any]) -> None:
        super().__init__(sidecar, wait)
        self._query = without_none(query)
        self._state: State | None = None
        self._keys: list[str] = []
        self._items: list[Any] = []
        self._is_stale = True
        self._successors: dict[tuple[int, Job], Job] = {}
        self._wait_until = 0.0

    @property
    def stale(self) -> bool:
        """Whether the latest request failed or was answered by a sidecar without a quorum, or a new ensemble lacks the settings."""
        self._current()
        return self._is_stale or self._keeps_old_state or not self._job

    def _current(self) -> State:
        if self._state is None:
            raise RuntimeError(f"cannot read this {type(self).__name__} before it is started; use `with`, `async with` or start()")
        job = self._job
        if job and job.is_inherited:
            job = self._resume(job)
        # Every reader waits, because the inherited state can be as old as the parent.
        if job and not job.ready.is_set:
            job.ready.wait(self._wait_until - now())
        return self._state

    def _resume(self, inherited: Job) -> Job:
        """Replaces the job after a fork, which threads do not survive."""
        candidate = TaskJob(lambda job: self._follow(job, give_up_at=None))
        self._wait_until = now() + RESUME_WAIT
        # `setdefault` is atomic, so one thread starts the job, without a mutex that another fork could leave locked.
        job = self._successors.setdefault((os.getpid(), inherited), candidate)
        if job is candidate:
            self._is_stale = True
            self._job = job
            job.start()
        return job

    def _create_job(self) -> Job:
        return TaskJob(lambda job: self._follow(job, now() + self._wait))

    async def _follow(self, job: Job, give_up_at: float | None) -> None:
        position: dict[str, Any] = {}
        pauses = backoff()
        while True:
            try:
                page = await self._refresh(position)
            except QuorateError as error:
                if give_up_at is not None and (now() >= give_up_at or not self._sidecar.is_temporary(error)):
                    raise
                # An index means nothing to a restarted sidecar.
                position, self._is_stale = {}, True
                await self._sidecar.pause(error, pauses, math.inf)
                if error.code == "limit":
                    await asyncio.sleep(1)
                continue
            job.set_ready()
            give_up_at, pauses = None, backoff()
            if position and ("removed" not in page or len(page[self._field]) + len(page["removed"]) > 1):
                await asyncio.sleep(BUSY_PAUSE)
            # If a later page was newer, the next request returns immediately.
            position = without_none({"index": page["index"], "since": page.get("cursor")})

    async def _refresh(self, position: dict[str, Any]) -> Any:
        """Returns the first page."""
        wait = 0 if not position else 1 if self._is_stale else POLL_WAIT
        blocking = position and position | {"wait_ms": wait * 1000}
        first = page = await self._sidecar.request(self._route, wait + RESPONSE_WAIT, query=self._query | blocking)
        if self._has_cursor and "cursor" not in first:
            raise self._sidecar.too_old()
        items = list(first[self._field])
        while page["next"] is not None:
            page = await self._sidecar.request(self._route, RESPONSE_WAIT, query=self._query | {"after": page["next"]})
            items += page[self._field]
            if self._is_atomic and page["index"] != first["index"]:
                first = page = await self._sidecar.request(self._route, RESPONSE_WAIT, query=self._query)
                items = list(first[self._field])
        if "removed" not in first or first["index"] != position["index"]:
            self._apply(items, first.get("removed"))
            self._state = self._merge(self._combine(self._items), first)
        self._is_stale = first["stale_ms"] > 0
        return first

    def _apply(self, items: list[Any], removed: list[str] | None) -> None:
        """Replaces all items, or only the changed ones."""
        keys = [item[self._key] for item in items]
        if removed is None:
            self._keys, self._items = keys, [self._parse(item) for item in items]
            return
        for key, item in [*zip(keys, items, strict=True), *((key, None) for key in removed)]:
            place = slice(bisect.bisect_left(self._keys, key), bisect.bisect_right(self._keys, key))
            self._keys[place], self._items[place] = ([key], [self._parse(item)]) if item else ([], [])

    def _merge(self, state: State, page: dict[str, Any]) -> State:
        """Adds what must be kept of the current state to a new one."""
        return state

    @abc.abstractmethod
    def _parse(self, item: Any) -> Any: ...

    @abc.abstractmethod
    def _combine(self, items: list[Any]) -> State: ...


@dataclasses.dataclass(frozen=True)
class Instance:
    """An instance of a service. `uri` is its base URL, such as `http://10.4.2.11:8080`."""

    service: str
    id: str
    uri: str
    address: str | None
    port: int | None
    tls: bool
    zone: str | None
    weight: int
    tags: list[str]
    metadata: dict[str, str]


class Service(View[tuple[Instance, ...]]):
    """The instances of a service that are up."""

    _route = _field = "instances"
    _key = "id"

    @property
    def instances(self) -> tuple[Instance, ...]:
        """The instances, sorted by id."""
        return self._current()

    def pick(self) -> Instance:
        """Chooses an instance at random, in proportion to its weight. Raises `QuorateError` with the code `no_instance`."""
        if instances := [instance for instance in self.instances if instance.weight > 0]:
            return random.choices(instances, [instance.weight for instance in instances])[0]
        raise QuorateError(f"cannot pick an instance of {self._query['at']}: none is up", "no_instance")

    def _parse(self, item: Any) -> Instance:
        return record(Instance, item)

    def _combine(self, items: list[Instance]) -> tuple[Instance, ...]:
        return tuple(items)


@dataclasses.dataclass(frozen=True)
class Leader:
    """The leader of an election, as it has described itself."""

    token: int
    name: str | None
    address: str | None
    host: str | None
    pid: int | None


class Election(View[list[Leader]]):
    """Observes an election without being a candidate."""

    _route = _field = "locks"
    _key, _has_cursor = "path", False

    @property
    def leader(self) -> Leader | None:
        """The current leader, if any. It can trail a change, so only `Client.lead` proves that this process leads."""
        return next(iter(self._current()), None)

    def _parse(self, item: Any) -> list[Leader]:
        return [record(Leader, entry) for entry in item["queue"] if entry["holds"]]

    def _combine(self, items: list[list[Leader]]) -> list[Leader]:
        return [leader for leaders in items for leader in leaders]


def record[Record: (Instance, Leader)](kind: type[Record], item: dict[str, Any]) -> Record:
    """Ignores the fields that later versions add."""
    return kind(**{field.name: item[field.name] for field in dataclasses.fields(kind)})
