"""Prints the results as one Markdown table."""

import statistics
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from rows import WORKLOADS, Row


class Case(NamedTuple):
    row: Row
    size: int
    system: str


@dataclass(frozen=True)
class Sample:
    """Microseconds per item, and the client's open TCP connections at the end."""

    time: float
    client_cpu: float
    server_cpu: float
    connections: int


# The samples of each case, by round.
type Results = dict[Case, dict[int, Sample]]
type Cost = Callable[[Sample], float]

MEDIANS: list[Cost] = [
    lambda sample: sample.time,
    lambda sample: sample.client_cpu,
    lambda sample: sample.server_cpu,
    lambda sample: sample.connections,
]
RATIOS: list[Cost] = [lambda sample: sample.time, lambda sample: sample.client_cpu + sample.server_cpu]
HEAD = ["Row", "Item", "Size", "System", "Time, µs", "Client CPU, µs", "Server CPU, µs", "Connections"]
HEAD += [f"{cost} ÷ {other}" for other in ("small", "baseline", "peer") for cost in ("Time", "CPU")]
LEGEND = """Times are per item. With several callers, the time is the inverse of the throughput, not a latency.
A ratio is the median of the ratios within a round, and lower is better. Its CPU time is that of the client and the servers."""


def print_table(results: Results, rows: list[Row], builds: list[str]) -> None:
    print(f"{LEGEND}\n")
    print("|", " | ".join(HEAD), "|")
    print("|---" * 4 + "|--:" * (len(HEAD) - 4) + "|")
    for row in rows:
        workload = WORKLOADS[row.workload]
        for size in workload.sizes:
            for system in [*builds, row.peer or ""]:
                case = Case(row, size, system)
                if case in results:
                    cells = [row.name, workload.item, f"{workload.unit}: {size:,}", system, *figures(results, case, builds)]
                    print("|", " | ".join(cells), "|")


def figures(results: Results, case: Case, builds: list[str]) -> list[str]:
    samples = results[case]
    if not samples:
        return ["failed"]
    cells = [number(statistics.median(map(cost, samples.values()))) for cost in MEDIANS]
    small = case._replace(size=WORKLOADS[case.row.workload].sizes[0])
    baseline = case._replace(system=builds[0]) if case.system in builds else case
    peer = case._replace(system=case.row.peer or case.system)
    for other in (small, baseline, peer):
        divisors = results.get(other, {}) if other != case else {}
        for cost in RATIOS:
            ratios = [cost(samples[round]) / cost(divisors[round]) for round in samples.keys() & divisors.keys()]
            cells.append(number(statistics.median(ratios)) if ratios else "")
    return cells


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
