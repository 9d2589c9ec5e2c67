"""The running servers of a cell, on which faults act."""

import subprocess
import time
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from typing import Literal

from .cgroups import Cgroup
from .hosts import Client
from .systems import System

# The roles before the fault. `follower` is the observer's upstream, unless that is the leader.
Role = Literal["leader", "follower", "other follower"]


@dataclass(frozen=True)
class Check:
    output: str
    all_members_ran: bool


class Ensemble:
    def __init__(self, system: System, flags: list[str], cgroups: list[Cgroup]) -> None:
        self.system = system
        self.hosts = system.hosts
        self.network = system.hosts.network
        self.flags = flags
        self.cgroups = dict(zip(system.server_hosts, cgroups, strict=False))
        self.servers: dict[str, subprocess.Popen[bytes]] = {}
        self.busy_loops: list[subprocess.Popen[bytes]] = []
        self.roles: dict[Role, str] = {}
        self.excused: set[Client] = set()
        self.checks: list[Future[Check]] = []
        self._executor = ThreadPoolExecutor()

    def start(self, *hosts: str) -> None:
        for host in hosts:
            self.servers[host] = self.hosts.start_server(host, self.system.server_command(host) + self.flags)
            if host in self.cgroups:
                self.cgroups[host].add(self.servers[host].pid)

    def kill(self, *hosts: str) -> None:
        for host in hosts:
            self.servers[host].kill()
            self.servers[host].wait()

    def assign_roles(self, leader: str) -> None:
        upstream = self.system.upstream()
        followers = [host for host in self.hosts.members if host != leader]
        followers.sort(key=lambda host: host != upstream)
        self.roles = {"leader": leader, "follower": followers[0], "other follower": followers[1]}

    def excuse(self, host: str, whole_host: bool = False) -> None:
        """Allows the clients that depend on this host's server, or all clients on the host, to stall and to lose their locks."""
        for client in self.hosts.holders:
            if client.host == host and (whole_host or not client.has_other_endpoint):
                self.excused.add(client)

    def wait(self, seconds: float) -> None:
        """Lets the fault last, and runs the system's check meanwhile."""
        time.sleep(seconds * 0.6)
        self.start_check()
        time.sleep(seconds * 0.4)

    def start_check(self) -> None:
        self.checks.append(self._executor.submit(self._check))

    def _check(self) -> Check:
        members = [self.servers[host] for host in self.hosts.members]
        output = self.system.check()
        return Check(output, all_members_ran=all(member.poll() is None for member in members))

    def heal(self) -> None:
        self.network.heal()
        for process in self.busy_loops:
            process.kill()
        for cgroup in self.cgroups.values():
            cgroup.limit(None)
