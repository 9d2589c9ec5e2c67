"""Starts each cell in its own network, mount and PID namespaces, so that no packet leaves it and no process outlives it."""

import contextlib
import enum
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from .cells import Cell
from .cgroups import temporary_cgroup

CELL_TIMEOUT = 280


class Outcome(enum.Enum):
    PASSED = "passed"
    FAILED = "FAILED"
    ERROR = "ERROR"
    NOT_RUN = "NOT RUN"


class Runner:
    def __init__(self, system: str, flags: str, logs: Path | None) -> None:
        self.system = system
        self.flags = flags
        self.logs = logs
        self.cancelled = threading.Event()

    def run(self, cell: Cell) -> Outcome:
        outcome, text = self._run(cell)
        # A single write keeps the reports of concurrent cells apart.
        print(f"{outcome.value:8}{cell.name}: {text}\n", end="", flush=True)
        return outcome

    def _run(self, cell: Cell) -> tuple[Outcome, str]:
        with contextlib.ExitStack() as stack:
            # One for each member, and one for the observer.
            count = cell.members + 1 if cell.needs_cgroups else 0
            try:
                cgroups = [str(stack.enter_context(temporary_cgroup()).path) for _ in range(count)]
            except OSError as error:
                return Outcome.NOT_RUN, f"cannot create a cgroup with a CPU quota: {error}"
            logs = Path(tempfile.mkdtemp(prefix=f"{self.system}-{cell.name}.", dir=self.logs))
            problem = self._run_trial([cell.name, self.system, str(logs), self.flags, *cgroups], logs / "trial.log")
        if problem:
            return Outcome.ERROR, f"{problem}\n        logs: {logs}"
        result = json.loads((logs / "result.json").read_text())
        text = "; ".join(result["observations"])
        if result["unmet"]:
            return Outcome.FAILED, f"{text}\n        expected: {'; '.join(result['unmet'])}\n        logs: {logs}"
        if not self.logs:
            shutil.rmtree(logs)
        return Outcome.PASSED, text

    def _run_trial(self, arguments: list[str], log: Path) -> str | None:
        """Returns the problem if the trial produced no result."""
        command = ["setpriv", "--pdeathsig=KILL", "unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
        if os.geteuid() != 0:
            command.append("--map-root-user")
        command += [sys.executable, "-Bm", "gray.trial", *arguments]
        deadline = time.monotonic() + CELL_TIMEOUT
        with log.open("w") as file, subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file) as trial:
            while trial.poll() is None:
                if self.cancelled.wait(0.5) or time.monotonic() > deadline:
                    trial.kill()
                    return "interrupted" if self.cancelled.is_set() else f"timed out after {CELL_TIMEOUT} s"
        if trial.returncode == 0:
            return None
        last_line = log.read_text().strip().rpartition("\n")[2]
        return f"exited with code {trial.returncode}: {last_line}"
