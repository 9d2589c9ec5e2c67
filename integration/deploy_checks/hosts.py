"""Runs the manual's commands on hosts that are network namespaces. See `containers` for what the caller must provide."""

import os
import re
import shlex
import subprocess
import tomllib
from pathlib import Path

from launcher import eventually

from .containers import create_bridge, enter, new_address
from .tools import ROOT, TIMEOUT, output

ENDPOINT_NAME = "quorate.example.com"
# Small enough to fill the tree quickly.
MEMORY_LIMIT = "--memory-limit=32MiB"


def documented(page: str, start: str) -> str:
    """The first command of an operations page that has this start."""
    text = (ROOT / "docs/operations" / page).read_text().replace("\\\n", "")
    commands: list[str] = re.findall(rf"^{re.escape(start)}[^#\n]*", text, re.MULTILINE)
    assert commands, f"{page} has no command `{start}`"
    return commands[0]


def member_command(member: int) -> str:
    """Starts a member without the package: the settings of the deployment guide become flags, except for those of the socket."""
    page = (ROOT / "docs/operations/deploying.md").read_text()
    settings = tomllib.loads(re.findall(r"```toml\n(.*?)```", page, re.DOTALL)[0])
    settings["id"] = member
    settings["ensemble"] = ",".join(f"{id}={address}" for id, address in settings["ensemble"].items())
    settings["tls_names"] = ",".join(settings["tls_names"])
    settings["tls_authority"] = Path(settings["tls_authority"]).name
    flags = (f"--{key.replace('_', '-')} {value}" for key, value in settings.items() if not key.startswith("client_socket"))
    return " ".join(["quorate serve", *flags])


class Hosts:
    """Host N has the manual's address 10.0.0.N, translated to the test network, and the name qN."""

    def __init__(self, binary: Path, directory: Path, count: int) -> None:
        self.binary = binary
        self.directory = directory
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.commands: dict[int, list[str]] = {}
        self.env = dict(os.environ)
        output("ip", "link", "set", "lo", "up")
        create_bridge()
        self.addresses = {host: new_address() for host in range(1, count + 1)}
        for host in self.addresses:
            self.disk(host).mkdir()
            output("mount", "-t", "tmpfs", "-o", "size=4G", "none", self.disk(host))
        self.publish([])
        output("mount", "--bind", directory / "hosts", "/etc/hosts")

    def disk(self, host: int) -> Path:
        return self.directory / f"disk-{host}"

    def publish(self, members: list[int]) -> None:
        """Points the endpoint's name at these members."""
        lines = ["127.0.0.1 localhost", *(f"{address} q{host}" for host, address in self.addresses.items())]
        lines += [f"{self.addresses[member]} {ENDPOINT_NAME}" for member in members]
        (self.directory / "hosts").write_text("\n".join(lines) + "\n")

    def translate(self, command: str) -> list[str]:
        command = re.sub(r"10\.0\.0\.(\d+)", lambda match: self.addresses[int(match[1])], command)
        return [str(self.binary), *shlex.split(command)[1:]]

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        """Runs a `quorate` command on the operator's machine."""
        return subprocess.run(
            self.translate(command), cwd=self.directory, env=self.env, text=True, timeout=TIMEOUT, check=False,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )

    def run(self, command: str) -> str:
        result = self.attempt(command)
        if result.returncode:
            raise ChildProcessError(f"`{command}` exited with code {result.returncode}:\n{result.stdout}")
        return result.stdout

    def spawn(self, name: str, command: list[str]) -> None:
        with (self.directory / f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)

    def serve(self, host: int, command: str) -> None:
        command = command.replace("/var/lib/quorate", str(self.disk(host)))
        self.commands[host] = [*enter(self.addresses[host]), *self.translate(command), MEMORY_LIMIT]
        self.start(host)

    def start(self, host: int) -> None:
        self.spawn(f"q{host}", self.commands[host])

    def process(self, host: int) -> subprocess.Popen[bytes]:
        return self.processes[f"q{host}"]

    def stop(self, host: int) -> None:
        self.process(host).terminate()
        assert self.process(host).wait(TIMEOUT) == 0, f"q{host} failed to shut down"

    def kill(self, host: int) -> None:
        self.process(host).kill()
        self.process(host).wait(TIMEOUT)

    def wait_ready(self, *hosts: int) -> None:
        urls = [f"https://{self.addresses[host]}:7301/readyz" for host in hosts]
        eventually(f"the hosts {hosts} are ready", lambda: output("curl", "-ksf", "--fail-early", "--max-time", "2", *urls))
