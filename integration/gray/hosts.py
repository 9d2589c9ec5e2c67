"""Runs programs on the hosts of a cell, and collects their output in a directory."""

import os
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

from deploy_checks.containers import enter

from .network import OPERATOR, Network

# The host of the observer, and of the clients that connect to all members.
APPLICATION = "app"
# The caller's settings must not change the defaults under test.
ENV = {name: value for name, value in os.environ.items() if not re.search("^QUORATE|^ETCD|_PROXY$", name.upper())}


@dataclass(frozen=True, order=True)
class Client:
    kind: str
    host: str
    number: int

    def __str__(self) -> str:
        return f"{self.kind}.{self.host}.{self.number}"

    @property
    def has_other_endpoint(self) -> bool:
        return self.kind in ("fallback", "all")


@dataclass(frozen=True)
class Event:
    time: float
    client: Client
    kind: str


class Hosts:
    def __init__(self, members: int, search_path: bool, logs: Path) -> None:
        self.members = [f"m{number}" for number in range(1, members + 1)]
        self.network = Network([*self.members, APPLICATION], search_path)
        self.logs = logs
        self.holders: set[Client] = set()

    def each_member(self, template: str) -> str:
        """Expands `{id}`, `{host}` and `{ip}` for each member, and joins the results with commas."""
        return ",".join(template.format(id=host[1:], host=host, ip=self.network.addresses[host]) for host in self.members)

    def start_server(self, host: str, command: list[str]) -> subprocess.Popen[bytes]:
        return self._spawn(host, command, {}, f"server-{host}.log", f"server-{host}.log")

    def start_clients(self, host: str, command: list[str], env: dict[str, str], kinds: dict[str, list[str]]) -> None:
        """Starts one process. For each client, `kinds` has the fields of its argument that follow its name."""
        arguments = []
        for kind, clients in kinds.items():
            for number, fields in enumerate(clients):
                client = Client(kind, host, number)
                arguments.append(f"{client}|{fields}" if fields else str(client))
                if kind != "view":
                    self.holders.add(client)
        self._spawn(host, command + arguments, env, "events", f"clients-{host}.log")

    def _spawn(self, host: str, command: list[str], env: dict[str, str], out: str, err: str) -> subprocess.Popen[bytes]:
        with (self.logs / out).open("a") as stdout, (self.logs / err).open("a") as stderr:
            # Linux shares the CPU among sessions, so a client that is starting does not delay the router or a server.
            return subprocess.Popen([*enter(host), *command], env=ENV | env, stdout=stdout, stderr=stderr, start_new_session=True)

    def examine(self, command: list[str], env: dict[str, str], within: int = 20) -> str:
        """Returns the output of a command on the operator's host, even if it fails."""
        command = [*enter(OPERATOR), "timeout", str(within), *command]
        result = subprocess.run(command, env=ENV | env, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, start_new_session=True)
        return result.stdout

    def events(self, *kinds: str, since: float = 0) -> list[Event]:
        clients = {str(client): client for client in self.holders}
        complete_lines = (self.logs / "events").read_text().split("\n")[:-1]
        events = []
        for line in complete_lines:
            time, name, kind, *_ = line.split()
            if kind in kinds and float(time) >= since:
                events.append(Event(float(time), clients[name], kind))
        return sorted(events, key=lambda event: event.time)

    def clients_with(self, kind: str, since: float = 0) -> set[Client]:
        return {event.client for event in self.events(kind, since=since)}

    def without_lock(self) -> set[Client]:
        latest = {event.client: event.kind for event in self.events("held", "lost")}
        return {client for client in self.holders if latest.get(client) != "held"}

    def warnings(self) -> list[str]:
        lines = (f"{file.stem} {line}" for file in sorted(self.logs.glob("server-*.log")) for line in file.read_text().splitlines())
        return [line for line in lines if re.search(r'WARN|ERROR|"level":"(warn|error)"', line)]
