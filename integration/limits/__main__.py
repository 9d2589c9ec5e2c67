"""Tests real processes at their documented limits, with old counters, wrong clocks and revoked certificates."""

import argparse
import fnmatch
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path

from deploy_checks.tools import say

from . import programs
from .scenarios import SCENARIOS
from .testbed import Testbed


def main() -> int:
    parser = argparse.ArgumentParser(prog=".ci/limits", description=__doc__)
    parser.add_argument("scenarios", nargs="*", type=matching_names, help="names or patterns, such as 'views-*' (default: all)")
    parser.add_argument("--list", action="store_true", help="print the names of the scenarios")
    parser.add_argument("--first-port", type=int, default=21000, help="the first of 100 ports for the servers (default: 21000)")
    options = parser.parse_intermixed_args()
    names = [name for matches in options.scenarios for name in matches] or list(SCENARIOS)
    if options.list:
        print(*names, sep="\n")
        return 0
    programs.prepare()
    # The caller's own settings must not reach the servers and clients.
    for variable in fnmatch.filter(os.environ, "QUORATE_*"):
        del os.environ[variable]
    # Exit through the `with` blocks, which kill the child processes.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    failed = [name for name in names if not passes(name, options.first_port)]
    say(f"{len(names) - len(failed)} passed; failed: {', '.join(failed) or 'none'}")
    return 1 if failed else 0


def matching_names(pattern: str) -> list[str]:
    names = fnmatch.filter(SCENARIOS, pattern)
    if not names:
        raise argparse.ArgumentTypeError(f"no scenario matches {pattern}; see --list")
    return names


def passes(name: str, first_port: int) -> bool:
    say(name)
    directory = Path(tempfile.mkdtemp(prefix=f"limits-{name}."))
    started = time.monotonic()
    try:
        with Testbed(directory, first_port) as bed:
            SCENARIOS[name](bed)
        bed.stalls.check()
    except Exception:
        print(f"{traceback.format_exc()}FAILED; logs: {directory}")
        return False
    print(f"passed in {time.monotonic() - started:.0f} s")
    shutil.rmtree(directory)
    return True


sys.exit(main())
