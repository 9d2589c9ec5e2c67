"""The sidecar and the applications that the tests start."""

import contextlib
import itertools
import os
import signal
import socket
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx

# Below the ephemeral range, so that no connection takes a port during a restart. Each pytest worker has a hundred.
FIRST_PORT = int(os.environ.get("PORT_BASE", "26000")) + 100 * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:])
PORTS = itertools.cycle(range(FIRST_PORT, FIRST_PORT + 100))


def free_port() -> int:
    for port in itertools.islice(PORTS, 100):
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise AssertionError(f"no free port from {FIRST_PORT}; set PORT_BASE")


def eventually(condition: Callable[[], object]) -> None:
    """Gives up before a lock with the longest TTL, 40 s, would expire."""
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)


class Sidecar:
    def __init__(self, directory: Path, *flags: str) -> None:
        self.directory, self.flags = directory, flags
        self.address, self.endpoint, self.peer, self.admin = (f"127.0.0.1:{free_port()}" for _ in range(4))
        self.http = httpx.Client(base_url=f"http://{self.address}/api/v1", trust_env=False, timeout=30)

    def __enter__(self) -> Sidecar:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop(signal.SIGKILL)
        self.http.close()

    def start(self) -> None:
        addresses = ["--http-addr", self.address, "--client-addr", self.endpoint, "--peer-addr", self.peer, "--admin-addr", self.admin]
        command = [os.environ["QUORATE"], "serve", "--id", "1", "--data-dir", "data", "--session-timeout-min-ms", "1000"]
        environment = {"QUORATE_ADVERTISE": "127.0.0.1", "QUORATE_LOG_LEVEL": "warn"}
        arguments = [*command, *addresses, "--ensemble", f"1={self.peer}", *self.flags]
        is_empty = not (self.directory / "data").exists()
        self.process = subprocess.Popen(arguments, cwd=self.directory, env=environment)
        if is_empty:
            self._initialize()
        eventually(self._is_ready)

    def _initialize(self) -> None:
        if "--tls-authority" in self.flags:
            cli(self.directory, "tls", "issue", "operator")
            operator = ["--tls-ca=ca.pem", "--tls-cert=operator.pem", "--tls-key=operator-key.pem"]
            cli(self.directory, "init", f"--endpoint=https://{self.endpoint}", *operator)
        else:
            self.cli("init")

    def _is_ready(self) -> bool:
        assert self.process.poll() is None, "the sidecar has exited"
        try:
            response = self.http.get("services")
            # A sidecar with TLS returns 503 until it is ready, and then asks for credentials.
            return response.status_code == 401 or bool(response.json().get("stale_ms") == 0)
        except httpx.TransportError:
            return False

    def stop(self, how: signal.Signals) -> None:
        self.process.send_signal(how)
        self.process.wait()

    def cli(self, *arguments: str) -> str:
        return cli(self.directory, "--endpoint", self.endpoint, *arguments)

    def get(self, route: str, at: str) -> Any:
        return self.http.get(route, params={"at": at, "all": "true"} if route == "instances" else {"at": at}).raise_for_status().json()

    def post(self, route: str, **body: object) -> Any:
        return self.http.post(route, json=body).raise_for_status().json()

    def queue(self, path: str) -> list[int]:
        """The tokens of the holder and the waiters."""
        return [entry["token"] for lock in self.get("locks", path)["locks"] for entry in lock["queue"]]

    def wait_for_queue(self, path: str, length: int) -> None:
        eventually(lambda: len(self.queue(path)) == length)

    def evict(self, path: str) -> None:
        eventually(lambda: self.queue(path))
        self.post("locks/evict", path=path, token=self.queue(path)[0])

    def instances(self, service: str) -> list[str]:
        return [instance["id"] for instance in self.get("instances", service)["instances"]]

    def set(self, application: str, settings: dict[str, str | None], **fields: str) -> None:
        self.post("config", application=application, changes=[{"key": key, "value": value} for key, value in settings.items()], **fields)


def cli(directory: Path, *arguments: str) -> str:
    return subprocess.run([os.environ["QUORATE"], *arguments], cwd=directory, env={}, check=True, text=True, stdout=subprocess.PIPE).stdout


class Programs:
    def __init__(self, sidecar: Sidecar) -> None:
        self.sidecar = sidecar
        self.started: list[subprocess.Popen[str]] = []

    def start(self, *command: str | Path, **variables: str) -> subprocess.Popen[str]:
        environment = {**os.environ, "QUORATE_HTTP": self.sidecar.address, **variables}
        pipe = subprocess.PIPE
        self.started.append(subprocess.Popen(command, env=environment, stdin=pipe, stdout=pipe, text=True, start_new_session=True))
        return self.started[-1]

    def python(self, source: str, **variables: str) -> subprocess.Popen[str]:
        # A background job of a shell inherits an ignored SIGINT.
        prelude = "import asyncio, os, signal, sys, time, quorate\nsignal.signal(signal.SIGINT, signal.default_int_handler)\n"
        return self.start(sys.executable, "-uc", f"{prelude}client = quorate.Client()\n{textwrap.dedent(source)}", **variables)

    def kill(self) -> None:
        for program in self.started:
            with program, contextlib.suppress(ProcessLookupError):
                os.killpg(program.pid, signal.SIGKILL)


def line(program: subprocess.Popen[str]) -> str:
    assert program.stdout
    return program.stdout.readline().strip()
