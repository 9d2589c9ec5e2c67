"""Measures availability under gray failures. integration/README.md describes the cells and their results."""

import argparse
import fnmatch
import shutil
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from deploy_checks.tools import say

from .cells import CELLS, Cell
from .runner import Outcome, Runner
from .systems import SYSTEMS


def main() -> int:
    parser = argument_parser()
    options = parser.parse_intermixed_args()
    cells = [cell for matches in options.cells for cell in matches] or list(CELLS.values())
    if options.list:
        for cell in cells:
            print(f"{cell.name:30}{cell.limits()}")
        return 0
    system = SYSTEMS[options.system]
    system.prepare()
    for program in (*system.programs, "ip", "nsenter", "setpriv", "unshare"):
        if not shutil.which(program):
            parser.error(f"cannot find the program {program}")
    if options.logs:
        options.logs.mkdir(parents=True, exist_ok=True)
    runner = Runner(options.system, options.flags, options.logs)
    return summarize(run_all(runner, cells * options.repeat, options.jobs))


def argument_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=".ci/gray", description=__doc__)
    parser.add_argument("cells", nargs="*", type=matching_cells, help="names or patterns, such as 'dns-*' (default: all cells)")
    parser.add_argument("--list", action="store_true", help="print the cells and their limits")
    parser.add_argument("--system", choices=SYSTEMS, default="quorate", help="the system to measure (default: quorate)")
    parser.add_argument("--jobs", type=positive_integer, default=1, help="how many cells run at the same time")
    parser.add_argument("--repeat", type=positive_integer, default=1, help="how often each cell runs")
    parser.add_argument("--flags", default="", help="flags for every server, as in --flags=--election-timeout-ms=2000")
    parser.add_argument("--logs", type=Path, help="a directory that keeps the logs of all cells, including those that pass")
    return parser


def matching_cells(pattern: str) -> list[Cell]:
    names = fnmatch.filter(CELLS, pattern)
    if not names:
        raise argparse.ArgumentTypeError(f"no cell matches {pattern}; see --list")
    return [CELLS[name] for name in names]


def positive_integer(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"expected a positive integer, not {text}")
    return int(text)


def run_all(runner: Runner, cells: list[Cell], jobs: int) -> list[Outcome]:
    # Exit through the `finally` block, so that the running cells remove their cgroups.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    pool = ThreadPoolExecutor(jobs)
    try:
        return list(pool.map(runner.run, cells))
    finally:
        runner.cancelled.set()
        pool.shutdown(cancel_futures=True)


def summarize(outcomes: list[Outcome]) -> int:
    """Prints the totals, and returns the exit code."""
    say(", ".join(f"{outcomes.count(outcome)} {outcome.value}" for outcome in Outcome if outcome in outcomes))
    if Outcome.FAILED in outcomes:
        return 1
    if Outcome.ERROR in outcomes or Outcome.PASSED not in outcomes:
        return 2
    return 0


sys.exit(main())
