"""Runs a command several times, and stops all its processes at random times, as a host that stalls would.

usage: pauses.py RUNS COMMAND...

The first run has no pauses, and measures how long the command takes.
"""

import contextlib
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

PAUSES = 5
PAUSE_SECONDS = 2.5


def processes() -> Iterator[tuple[int, int, str]]:
    """The id, the parent's id and the state of each process."""
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            state, parent = stat.read_text().rpartition(")")[2].split()[:2]
            yield int(stat.parent.name), int(parent), state


def send(pid: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)


@contextlib.contextmanager
def stopped(root: int) -> Iterator[None]:
    """Stops a process and its descendants. One that a test has already stopped stays so afterwards."""
    send(root, signal.SIGSTOP)
    seen = {root}
    ours = [root]
    try:
        while children := [(pid, state) for pid, parent, state in processes() if parent in seen and pid not in seen]:
            for pid, state in children:
                seen.add(pid)
                if state != "T":
                    send(pid, signal.SIGSTOP)
                    ours.append(pid)
        yield
    finally:
        # Children first, so that no parent sees its child stopped.
        for pid in reversed(ours):
            send(pid, signal.SIGCONT)


def run(command: list[str], offsets: list[float]) -> tuple[int, int]:
    """Pauses the command after each of these running times. Returns its exit code and the number of pauses."""
    process = subprocess.Popen(command)
    for pauses, (before, offset) in enumerate(zip([0.0, *offsets], offsets, strict=False)):
        with contextlib.suppress(subprocess.TimeoutExpired):
            return process.wait(offset - before), pauses
        with stopped(process.pid):
            time.sleep(PAUSE_SECONDS)
    return process.wait(), len(offsets)


def main() -> None:
    if len(sys.argv) < 3 or not sys.argv[1].isdigit():
        sys.exit(__doc__)
    command = sys.argv[2:]
    began = time.monotonic()
    if subprocess.run(command, check=False).returncode != 0:
        sys.exit("pauses.py: the command failed without a pause")
    seconds = time.monotonic() - began
    complete = 0
    while complete < int(sys.argv[1]):
        offsets = sorted(random.uniform(0, seconds) for _ in range(PAUSES))
        code, pauses = run(command, offsets)
        report = f"{pauses} pauses, after {[round(offset, 2) for offset in offsets[:pauses]]} s"
        if code != 0:
            sys.exit(f"pauses.py: the command failed with {report}")
        print(f"pauses.py: passed with {report}", flush=True)
        if pauses == PAUSES:
            complete += 1
        else:
            # The command has finished before this pause, so the run does not count.
            seconds = offsets[pauses]


if __name__ == "__main__":
    main()
