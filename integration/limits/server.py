"""A member or an observer, by default with 256 MiB, and the commands and metrics with which an operator examines it."""

import base64
import contextlib
import hashlib
import http.client
import os
import re
import signal
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path

from deploy_checks.tools import TIMEOUT, documented_local_policy, output
from launcher import Process, eventually

from .file_calls import traced
from .programs import QUORATE
from .stalls import ON_ONE_THREAD, Probe
from .testbed import Testbed
from .volumes import Volume

KIB = 1 << 10
MIB = 1 << 20
GIB = 1 << 30
MEMORY_LIMIT = 256 * MIB
# Longer than any scenario, so that the sessions that fill a limit need no heartbeats.
LONG_TIMEOUT_MS = 600_000
LONG_SESSIONS = f"--session-timeout-max-ms={LONG_TIMEOUT_MS}"
# After a restore, no lock is granted for the longest session timeout.
SHORT_SESSIONS = "--session-timeout-max-ms=10000"
SUPERUSER = "admin:limits"
SUPER_DIGEST = "admin:" + base64.b64encode(hashlib.sha1(SUPERUSER.encode()).digest()).decode()


class Server:
    """A member, by default the only one of its ensemble, or an observer of `upstream`."""

    def __init__(
        self, bed: Testbed, *flags: str, upstream: Server | None = None, memory_limit: int = MEMORY_LIMIT, volume: Volume | None = None
    ) -> None:
        self.bed = bed
        self.memory_limit = memory_limit
        self.data = volume.path / "data" if volume else bed.new_path("data")
        self._enter = volume.enter if volume else []
        self._needs_init = not upstream
        self.log = bed.new_path("server.log")
        listeners = ("client", "admin") if upstream else ("client", "admin", "peer", "feed", "http", "zookeeper", "dns")
        self.ports = {listener: bed.new_port() for listener in listeners}
        self.membership = [f"--join={upstream.address('feed')}"] if upstream else ["--id=1", f"--ensemble=1={self.address('peer')}"]
        self.endpoint = f"--endpoint=http://{self.address('client')}"
        self._flags = [*flags, f"--super-digest={SUPER_DIGEST}", *(f"--{listener}-addr={self.address(listener)}" for listener in listeners)]

    @classmethod
    def ensemble(cls, bed: Testbed, size: int) -> list[Server]:
        """Starts and initializes several members."""
        members = [cls(bed) for _ in range(size)]
        listed = ",".join(f"{number}={member.address('peer')}" for number, member in enumerate(members, 1))
        for number, member in enumerate(members, 1):
            member.membership = [f"--id={number}", f"--ensemble={listed}"]
            member.launch()
        members[0].run("init")
        return [member.wait_until_ready() for member in members]

    def address(self, listener: str) -> str:
        return f"127.0.0.1:{self.ports[listener]}"

    def start(self, env: Mapping[str, str] = os.environ) -> Server:
        self.launch(env)
        if self._needs_init:
            self.run("init", f"--auth={SUPERUSER}")
        return self.wait_until_ready()

    def launch(self, env: Mapping[str, str] = os.environ) -> None:
        flags = [f"--data-dir={self.data}", f"--memory-limit={self.memory_limit}", "--log-format=human", *self.membership, *self._flags]
        # libfaketime reads a file whenever the server reads its clock.
        self._trace = None if "FAKETIME_TIMESTAMP_FILE" in env else self.bed.new_path("trace")
        tracer = traced(self._trace) if self._trace else []
        self._process = Process(self.log, *self._enter, *ON_ONE_THREAD, *tracer, QUORATE, "serve", *flags, env=env)
        self.bed.callback(self._process.kill)
        pid = self._process.child.pid
        self._probe = Probe(self.bed.stalls, self.bed.new_path("stalls"), pid, pid, self.ports["client"])
        self.bed.callback(self._probe.kill)

    def wait_until_ready(self) -> Server:
        eventually("the server is ready", self.is_ready)
        self._needs_init = False
        if self._trace:
            self._probe.watch_file_calls(self._trace)
        if "peer" in self.ports and any(flag.startswith("--tls-") for flag in self._flags):
            self._admit_local_clients()
        self._probe.wait_until_measuring()
        return self

    def _admit_local_clients(self) -> None:
        policy = self.bed.new_path("policy.toml")
        policy.write_text(documented_local_policy() + 'checks = { who = ["local"], ensemble = ["sessions", "members"] }\n')
        self.run("access", "apply", policy, f"--auth={SUPERUSER}")

    def end_step(self, step: str) -> None:
        """Reports the stalls since the previous step under their own name."""
        self._probe.wait_for_ping()
        self._probe.record(step)

    def kill(self) -> None:
        self._probe.kill()
        self._process.kill()

    def pause(self, seconds: float) -> None:
        self._process.child.send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        self._process.child.send_signal(signal.SIGCONT)

    def restart(self) -> None:
        self.kill()
        self.start()

    def is_ready(self) -> bool:
        assert self._process.child.poll() is None, f"the server has exited: {self.log.read_text()[-1000:]}"
        return self.get("admin", "/readyz")[0] == 200

    def run(self, *arguments: str | Path) -> str:
        return output(QUORATE, self.endpoint, *arguments)

    def error_of(self, *arguments: str) -> str:
        """Returns the message of a command that must fail."""
        result = subprocess.run([QUORATE, self.endpoint, *arguments], capture_output=True, text=True, timeout=TIMEOUT, check=False)
        assert result.returncode, f"`quorate {' '.join(arguments)}` succeeded"
        return result.stderr.strip()

    def samples(self, name: str, label: str = "") -> list[float]:
        """Returns the values of a metric, or only of the series that have this label value."""
        series = re.findall(rf"^{name}({{.*}})? (\S+)$", self.get("admin", "/metrics")[1], re.MULTILINE)
        return [float(value) for labels, value in series if not label or f'"{label}"' in labels]

    def metric(self, name: str, label: str = "") -> int:
        values = self.samples(name, label)
        assert values, f"the server does not export {name} {label}"
        return int(sum(values))

    def memory(self, field: str) -> int:
        """Returns a field of /proc/PID/status in bytes."""
        words = Path(f"/proc/{self._process.child.pid}/status").read_text().split()
        return int(words[words.index(f"{field}:") + 1]) * KIB

    def check_peak_memory(self) -> None:
        peak = self.memory("VmHWM")
        print(f"peak resident memory: {peak / MIB:.0f} MiB")
        assert peak <= self.memory_limit, "the server exceeded its memory limit"

    def get(self, listener: str, path: str, within: float = TIMEOUT) -> tuple[int, str]:
        """Returns the status and the body."""
        with contextlib.closing(http.client.HTTPConnection(self.address(listener), timeout=within)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
