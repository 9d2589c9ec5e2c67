"""Prints the table of scripts/locks.

Each line of the input has a round, a workload, a system, a rate, and then in microseconds
the median time, the longest time and the CPU time per operation.
"""

import math
import sys
from collections import defaultdict
from statistics import median
from typing import NamedTuple

REFERENCES = ("quorate-1", "redis")


class Figures(NamedTuple):
    rate: float
    p50: float
    slowest: float
    cpu: float


Rounds = dict[str, Figures]


def cell(value: float, decimals: int) -> str:
    return "" if math.isnan(value) else f"{value:,.{decimals}f}"


def ratios(rounds: Rounds, reference: Rounds | None) -> list[str]:
    if reference is None or reference is rounds:
        return ["", ""]
    rates = [figures.rate / reference[number].rate for number, figures in rounds.items()]
    cpus = [figures.cpu / (reference[number].cpu or math.nan) for number, figures in rounds.items()]
    return [f"{median(rates):.2f} ({min(rates):.2f} to {max(rates):.2f})", cell(median(cpus), 2)]


def main() -> None:
    results: dict[str, dict[str, Rounds]] = defaultdict(lambda: defaultdict(dict))
    for number, workload, system, *figures in map(str.split, sys.stdin):
        results[workload][system][number] = Figures(*map(float, figures))
    head = ["Workload", "System", "Per second", "p50, ms", "Slowest, ms", "CPU, µs"]
    head += [f"{figure} / {reference}" for reference in REFERENCES for figure in ("Rate", "CPU")]
    print("|", " | ".join(head), "|")
    print("|---|---|" + "--:|" * (len(head) - 2))
    for workload, systems in results.items():
        for system, rounds in systems.items():
            rate, p50, slowest, cpu = map(median, zip(*rounds.values(), strict=True))
            row = [workload, system, cell(rate, 0), cell(p50 / 1000, 2), cell(slowest / 1000, 1), cell(cpu, 0)]
            for reference in REFERENCES:
                row += ratios(rounds, systems.get(reference))
            print("|", " | ".join(row), "|")
    print("\nMedians of the rounds. Ratios are taken within each round, and have their range in parentheses.")


main()
