"""The servers and clients of Quorate and etcd, both with TLS, host names and default timeouts."""

import os
import re
import subprocess
import sys
from abc import ABC, abstractmethod
from pathlib import Path

from deploy_checks.tools import PEERS, ROOT, TARGET

from .hosts import APPLICATION, ENV, Hosts

QUORATE = os.path.abspath(os.environ.get("QUORATE") or TARGET / "quick/quorate")
MATRIX_CLIENT = os.path.abspath(os.environ.get("MATRIX_CLIENT") or TARGET / "quick/examples/matrix_client")
ETCD = os.path.abspath(os.environ.get("ETCD") or PEERS / "etcd_conda/bin/etcd")
ETCDCTL = os.path.abspath(os.environ.get("ETCDCTL") or PEERS / "etcd_conda/bin/etcdctl")

PYTHON_ENV = {"PYTHONPATH": f"{ROOT}/integration:{ROOT}/sdk/python/src"}
TLS_ENV = {"QUORATE_TLS_CA": "/run/ca.pem", "QUORATE_TLS_CERT": "/run/operator.pem", "QUORATE_TLS_KEY": "/run/operator-key.pem"}


class System(ABC):
    programs: tuple[str, ...]
    # Whether a cell can fail because of the warnings and the output of `check`.
    must_diagnose = False

    def __init__(self, hosts: Hosts) -> None:
        self.hosts = hosts
        self.server_hosts = hosts.members

    @staticmethod
    @abstractmethod
    def prepare() -> None:
        """Builds or fetches the programs, unless the environment names them."""

    @abstractmethod
    def server_command(self, host: str) -> list[str]: ...

    def initialize(self, within: int) -> None:
        """Creates the ensemble, if the servers do not do so automatically. After a failure, there is no leader."""
        return

    @abstractmethod
    def start_clients(self) -> None: ...

    @abstractmethod
    def leader(self) -> str | None: ...

    def upstream(self) -> str | None:
        """The member from which the observer replicates."""
        return None

    def start_transfer(self) -> None:
        """Starts a client of the kind `bulk`, if the system has one."""
        return

    def check(self) -> str:
        return ""


class Quorate(System):
    programs = (QUORATE, MATRIX_CLIENT, "node")
    must_diagnose = True

    def __init__(self, hosts: Hosts) -> None:
        super().__init__(hosts)
        self.server_hosts = [*hosts.members, APPLICATION]
        for command in ("init", "issue operator", f"issue observer --observer --host {APPLICATION}.test"):
            subprocess.run([QUORATE, "tls", *command.split()], cwd="/run", env=ENV, check=True)

    @staticmethod
    def prepare() -> None:
        if not (os.environ.get("QUORATE") and os.environ.get("MATRIX_CLIENT")):
            targets = ["--bin", "quorate", "--example", "matrix_client"]
            subprocess.run(["cargo", "build", "--workspace", "--locked", "--profile", "quick", *targets], cwd=ROOT, check=True)

    def server_command(self, host: str) -> list[str]:
        common = [f"--data-dir=/run/{host}", f"--client-socket=/run/{host}.sock", "--http-addr=127.0.0.1:7601", "--log-format=human"]
        if host == APPLICATION:
            flags = [
                "--join=" + self.hosts.each_member("{host}.test:7501"),
                "--tls-ca=/run/ca.pem",
                "--tls-cert=/run/observer.pem",
                "--tls-key=/run/observer-key.pem",
            ]
        else:
            flags = [
                f"--id={host[1:]}",
                "--ensemble=" + self.hosts.each_member("{id}={host}.test:7201"),
                "--join=" + self.hosts.each_member("{host}.test:7201"),
                "--peer-addr=0.0.0.0:7201",
                f"--client-addr={self.hosts.network.addresses[host]}:7101",
                "--feed-addr=0.0.0.0:7501",
                "--tls-authority=/run/authority.pem",
            ]
        return [QUORATE, "serve", *common, *flags]

    def initialize(self, within: int) -> None:
        (self.hosts.logs / "init.log").write_text(self._command("init", f"--wait={within}s", within=within + 5))

    def start_clients(self) -> None:
        Path("/run/policy.toml").write_text('mode = "off"\nlocal = { who = ["local"], write = ["/"] }\n')
        if "policy applied" not in (applied := self._command("access", "apply", "/run/policy.toml")):
            raise RuntimeError(f"cannot admit the local clients: {applied}")
        members = self.hosts.each_member("https://{host}.test:7101")
        python = [sys.executable, "-Bm", "gray.clients.holders"]
        node = ["node", str(Path(__file__).parent / "clients/holders.cjs")]
        for host in self.server_hosts:
            local = f"unix:///run/{host}.sock"
            kinds = {
                "pinned": [f"{local}||300", f"{local}||0"],
                "fallback": [f"{local}|{members}|1000", f"{local}|{members}|0"],
            }
            if host == APPLICATION:
                kinds["all"] = [f"{members}||1000"] * 6
                kinds["view"] = [f"{local}|{members}|0"]
            self.hosts.start_clients(host, [MATRIX_CLIENT], TLS_ENV, kinds)
            self.hosts.start_clients(host, python, PYTHON_ENV, {"python": [""] * 4})
            self.hosts.start_clients(host, node, {}, {"node": [""] * 2})

    def start_transfer(self) -> None:
        members = self.hosts.each_member("https://{host}.test:7101")
        self.hosts.start_clients(APPLICATION, [MATRIX_CLIENT], TLS_ENV, {"bulk": [f"{members}||0"]})

    def leader(self) -> str | None:
        found = re.search(r'"leader": ?(\d)', self._command("status", "-o", "json"))
        return f"m{found[1]}" if found else None

    def upstream(self) -> str | None:
        log = (self.hosts.logs / f"server-{APPLICATION}.log").read_text()
        found = re.findall(r"connected to upstream.*?(\d+\.\d+\.\d+\.\d+)", log)
        if not found:
            raise RuntimeError("the observer has not logged the address of its upstream")
        return self.hosts.network.host_at(found[-1])

    def check(self) -> str:
        return self._command("check")

    def _command(self, *arguments: str, within: int = 20) -> str:
        return self.hosts.examine([QUORATE, "--endpoint", self.hosts.each_member("https://{ip}:7101"), *arguments], TLS_ENV, within)


class Etcd(System):
    programs = (ETCD, ETCDCTL)
    LOCAL = "http://127.0.0.1:7601"

    @staticmethod
    def prepare() -> None:
        if not (os.environ.get("ETCD") and os.environ.get("ETCDCTL")):
            subprocess.run([ROOT / ".ci/peers", "etcd_conda"], env=os.environ | {"QUORATE_PEERS": str(PEERS)}, check=True)

    def server_command(self, host: str) -> list[str]:
        return [
            ETCD,
            f"--name={host}",
            f"--data-dir=/run/{host}",
            "--auto-tls",
            "--peer-auto-tls",
            "--listen-peer-urls=https://0.0.0.0:7201",
            f"--listen-client-urls=https://{self.hosts.network.addresses[host]}:7101,{self.LOCAL}",
            f"--advertise-client-urls=https://{host}.test:7101",
            f"--initial-advertise-peer-urls=https://{host}.test:7201",
            "--initial-cluster=" + self.hosts.each_member("{host}=https://{host}.test:7201"),
            # These are the defaults since etcd 3.5.
            "--pre-vote",
            "--logger=zap",
        ]

    def start_clients(self) -> None:
        command = [sys.executable, "-Bm", "gray.clients.etcd"]
        env = PYTHON_ENV | {"ETCDCTL": ETCDCTL}
        for host in self.server_hosts:
            self.hosts.start_clients(host, command, env, {"pinned": [f"{self.LOCAL}|300", f"{self.LOCAL}|0"]})
        members = self.hosts.each_member("https://{host}.test:7101")
        self.hosts.start_clients(APPLICATION, command, env, {"all": [f"{members}|0"] * 6})

    def leader(self) -> str | None:
        flags = ["--endpoints", self.hosts.each_member("https://{ip}:7101"), "--insecure-transport=false", "--insecure-skip-tls-verify"]
        status = self.hosts.examine([ETCDCTL, *flags, "endpoint", "status"], {})
        found = re.search(r"([\d.]+):7101, .*, true, false, ", status)
        return self.hosts.network.host_at(found[1]) if found else None


SYSTEMS: dict[str, type[System]] = {"quorate": Quorate, "etcd": Etcd}
