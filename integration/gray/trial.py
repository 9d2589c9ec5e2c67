"""Runs one cell as the first process of new namespaces, and writes result.json. `runner` starts it."""

import json
import os
import random
import shlex
import sys
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path

from .cells import CELLS, Cell
from .cgroups import Cgroup
from .ensemble import Ensemble
from .hosts import Hosts
from .systems import SYSTEMS
from .verdict import Verdict

STARTUP_SECONDS = 40


def main() -> None:
    name, system, logs, flags, *cgroups = sys.argv[1:]
    if os.getpid() != 1:
        raise SystemExit("a cell must run in its own namespaces; use .ci/gray")
    # The router is a thread of this process, and must get the CPU promptly.
    os.setsid()
    sys.setswitchinterval(0.001)
    threading.excepthook = abort
    cell = CELLS[name]
    hosts = Hosts(cell.members, cell.search_path, Path(logs))
    ensemble = Ensemble(SYSTEMS[system](hosts), shlex.split(flags), [Cgroup(Path(path)) for path in cgroups])
    verdict = run(cell, ensemble)
    verdict.observations.append(f"lag {hosts.network.lag:.2f} s")
    result = {"observations": verdict.observations, "unmet": verdict.unmet, **verdict.details}
    (hosts.logs / "result.json").write_text(json.dumps(result, indent=2))


def abort(failure: threading.ExceptHookArgs) -> None:
    """A crash of the router or of a fault must not be reported as a result."""
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def run(cell: Cell, ensemble: Ensemble) -> Verdict:
    for step in cell.before:
        step(ensemble)
    problem = start(ensemble)
    if problem is None:
        return measure(cell, ensemble)
    if not cell.before:
        raise SystemExit(problem)
    ensemble.start_check()
    verdict = Verdict(cell, ensemble)
    verdict.observations.append(problem)
    verdict.unmet.append("every client gets its lock")
    verdict.judge_diagnosis(ensemble.hosts.warnings())
    return verdict


def start(ensemble: Ensemble) -> str | None:
    """Starts the servers and clients. Returns the problem if they do not become ready."""
    hosts = ensemble.hosts
    ensemble.start(*ensemble.system.server_hosts)
    deadline = time.monotonic() + STARTUP_SECONDS
    ensemble.system.initialize(STARTUP_SECONDS)
    if not poll(ensemble.system.leader, deadline - time.monotonic()):
        return f"no leader in {STARTUP_SECONDS} s"
    ensemble.system.start_clients()
    if not poll(lambda: not hosts.without_lock(), STARTUP_SECONDS):
        return f"{len(hosts.without_lock())} of {len(hosts.holders)} clients got no lock in {STARTUP_SECONDS} s"
    # Vary the time of the fault relative to the heartbeats.
    time.sleep(random.uniform(2, 4))
    leader = poll(ensemble.system.leader, 10)
    if not leader:
        return "no leader after the clients started"
    ensemble.assign_roles(leader)
    return None


def measure(cell: Cell, ensemble: Ensemble) -> Verdict:
    hosts = ensemble.hosts
    # If the fault precedes the start, so may its diagnosis.
    unrelated_warnings = set() if cell.before else set(hosts.warnings())
    ensemble.network.lag = 0
    began = time.time()
    for step in cell.steps:
        step(ensemble)
    healed = time.time()
    ensemble.heal()
    # Leases can still expire after a short fault.
    time.sleep(max(6, began + 14 - healed))
    poll(lambda: not hosts.without_lock(), 30)

    verdict = Verdict(cell, ensemble)
    verdict.details.update(roles=ensemble.roles, began=began, healed=healed)
    verdict.observations.append(f"fault {healed - began:.0f} s")
    verdict.judge_stalls(began)
    verdict.judge_locks(began)
    verdict.judge_instances(began)
    verdict.judge_transfer(healed)
    verdict.judge_quota()
    verdict.judge_diagnosis([line for line in hosts.warnings() if line not in unrelated_warnings])
    return verdict


def poll[T](probe: Callable[[], T], seconds: float) -> T:
    """Returns the first true value, or the last value at the deadline. A timeout is a measurement here, not an error."""
    deadline = time.monotonic() + seconds
    while not (value := probe()) and time.monotonic() < deadline:
        time.sleep(0.5)
    return value


if __name__ == "__main__":
    main()
