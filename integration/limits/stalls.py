"""Fails a scenario in which a thread that keeps sessions or runs Raft is too busy to serve its timers, or calls a file system."""

import os
import sys
from pathlib import Path

from launcher import Process, eventually

from .file_calls import FileCalls

# The CPU time, in seconds, that such a thread may use while a due timer waits.
STALL_MAX = 0.1
# With at most three cores, a server runs Raft and its sessions on one thread. That is the worst case, and the one that can be measured.
ON_ONE_THREAD = ("env", "--unset=TOKIO_WORKER_THREADS", "taskset", "--cpu-list", ",".join(map(str, sorted(os.sched_getaffinity(0))[:3])))


class Stalls:
    """The longest stall of each step of one scenario, and the first step of each file system call."""

    def __init__(self) -> None:
        self._longest: dict[str, float] = {}
        self._file_calls: dict[str, str] = {}

    def record(self, step: str, seconds: float) -> None:
        self._longest[step] = max(seconds, self._longest.get(step, 0))

    def record_file_calls(self, step: str, calls: set[str]) -> None:
        for call in sorted(calls):
            self._file_calls.setdefault(call, step)

    def print(self) -> None:
        for step, seconds in self._longest.items():
            print(f"longest stall: {seconds * 1000:4.0f} ms of CPU time ({step})")
        for call, step in self._file_calls.items():
            print(f"file system call: {call} ({step})")

    def check(self) -> None:
        excessive = [step for step, seconds in self._longest.items() if seconds > STALL_MAX]
        assert not excessive, f"a due timer waited for more than {STALL_MAX * 1000:.0f} ms of CPU time: {', '.join(excessive)}"
        assert not self._file_calls, "the thread of Raft and the sessions called a file system after startup"


class Probe:
    """Runs `stall_probe` against one thread of a server. It is a process, so that a busy scenario does not delay its samples."""

    def __init__(self, stalls: Stalls, log: Path, pid: int, thread: int, client_port: int) -> None:
        self._stalls = stalls
        self._process = Process(log, sys.executable, "-B", "-m", f"{__package__}.stall_probe", pid, thread, client_port)
        self._statistics = Path(f"/proc/{pid}/task/{thread}/schedstat")
        self._thread = thread
        self._recorded = 0
        self._file_calls: FileCalls | None = None

    def wait_until_measuring(self) -> None:
        """Also fails if another thread answers the pings, in which case no stall would ever be seen."""
        self.wait_for_ping()
        before = self._statistics.read_text()
        self.wait_for_ping()
        assert self._statistics.read_text() != before, "the measured thread does not serve the client port"

    def watch_file_calls(self, trace: Path, ignored: Path | None = None) -> None:
        """Ends the startup of a server that is `traced` into this directory."""
        self._file_calls = FileCalls(trace, self._thread, ignored)

    def wait_for_ping(self) -> None:
        """Waits until a ping that was sent after this call has been answered."""
        expected = len(self._figures()) + 2
        eventually("the server answers the probe", lambda: len(self._figures()) >= expected, interval=0.02)

    def record(self, step: str) -> None:
        """Attributes the stalls and file system calls since the previous call to `step`."""
        figures = self._figures()
        self._stalls.record(step, max(map(float, figures[self._recorded :]), default=0))
        self._recorded = len(figures)
        if self._file_calls:
            self._stalls.record_file_calls(step, self._file_calls.take())

    def kill(self) -> None:
        """Call this before the server is killed, because strace can then report a call that the thread has not made."""
        self.record("a server")
        self._file_calls = None
        self._process.kill()

    def _figures(self) -> list[str]:
        # The last line is incomplete or empty.
        return self._process.log.read_text().split("\n")[:-1]
