"""The rows of the benchmark. A row is named INTERFACE/WORKLOAD, and the driver of its interface implements it."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True)
class Workload:
    item: str
    """What the times are divided by."""
    unit: str
    """What the sizes count."""
    sizes: tuple[int, ...]
    fixture: Literal["instances", "settings"] | None = None
    """What must exist beforehand: the service `serviceSIZE`, or the application `applicationSIZE`."""
    phase: int = 1
    """Idle locks come first and new keys last, because the members delete the nodes of unused keys in the background."""


@dataclass(frozen=True)
class Row:
    interface: str
    workload: str
    peer: str | None = None

    @property
    def name(self) -> str:
        return f"{self.interface}/{self.workload}"


CALLERS = (1, 32)
VIEW_SIZES = (20, 2_000)
TREE_SIZES = (1_000, 20_000)

WORKLOADS = {
    "get": Workload("read", "callers", CALLERS),
    "set": Workload("write", "callers", CALLERS),
    "children": Workload("listed node", "nodes", VIEW_SIZES),
    "subtree": Workload("created and deleted node", "nodes", (100, 10_000)),
    "locks": Workload("lock on a new key", "callers", CALLERS, phase=2),
    "hot": Workload("lock on one key", "callers", (1, 8)),
    "idle": Workload("second of holding all locks", "locks", (10, 1_000), phase=0),
    "rw-locks": Workload("lock, a tenth for writing", "callers", CALLERS),
    "semaphores": Workload("permit out of 8", "callers", CALLERS),
    "counters": Workload("increment", "callers", (1, 8)),
    "elections": Workload("term", "candidates", (1, 8)),
    "jobs": Workload("job's start, first run and stop", "jobs", (10, 200), phase=2),
    "partitions": Workload("partition's start and stop", "partitions", (16, 1_024)),
    "caches": Workload("loaded node", "nodes", (100, 10_000)),
    "registration": Workload("registration and removal", "callers", CALLERS),
    "view": Workload("change", "instances", VIEW_SIZES, "instances"),
    "instances": Workload("listed instance, on one connection", "instances", VIEW_SIZES, "instances"),
    "lookup": Workload("SRV query", "instances", VIEW_SIZES, "instances"),
    "requests": Workload("served request", "callers", CALLERS),
    "calls": Workload("call by service name", "callers", CALLERS),
    "settings": Workload("change", "keys", VIEW_SIZES, "settings"),
    "export": Workload("listed key", "keys", VIEW_SIZES, "settings"),
    "tree": Workload("listed node", "nodes", TREE_SIZES, "settings"),
    "usage": Workload("report", "nodes", TREE_SIZES, "settings"),
    "check": Workload("report", "nodes", TREE_SIZES, "settings"),
    "snapshots": Workload("saved and verified node", "nodes", TREE_SIZES, "settings"),
    "cold": Workload("debug build of a service", "services", (1,)),
}


def rows(interface: str, workloads: str, peer: str | None = None) -> list[Row]:
    return [Row(interface, workload, peer) for workload in workloads.split()]


ROWS = [
    *rows("rust", "get set subtree locks hot rw-locks semaphores counters elections jobs partitions caches"),
    *rows("rust", "registration view calls settings"),
    *rows("starter", "requests locks calls"),
    *rows("http", "get locks hot elections registration instances view export settings usage check"),
    *rows("python", "locks hot", peer="redis"),
    # Redis's locks are not renewed, so idle ones have no counterpart.
    *rows("python", "idle elections registration view settings"),
    *rows("asyncio", "locks hot", peer="redis"),
    *rows("asyncio", "idle view settings"),
    *rows("node", "locks hot", peer="redis"),
    *rows("node", "idle elections registration view settings"),
    *rows("zookeeper", "get set children locks hot semaphores counters", peer="zookeeper"),
    *rows("dns", "lookup", peer="consul"),
    *rows("consul", "registration instances view", peer="consul"),
    *rows("cli", "get set locks instances export tree usage check snapshots"),
    # The peer is the same service without the starter.
    *rows("build", "cold", peer="axum"),
]
