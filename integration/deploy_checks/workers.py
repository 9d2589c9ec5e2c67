"""Replicas of `worker.rs`, which connect with client certificates of a chosen age."""

import json
import time
from dataclasses import dataclass

from launcher import eventually

from .containers import enter
from .hosts import ENDPOINT_NAME, Hosts
from .prometheus import Prometheus
from .tools import TIMEOUT, output

HOUR = 3600
DAY = 24 * HOUR
CA_CONFIG = """\
[ca]
default_ca = own
[own]
database = {directory}/index
new_certs_dir = {directory}
certificate = {root}/ca.pem
private_key = {root}/authority.pem
rand_serial = yes
default_md = sha256
policy = names
x509_extensions = client
[names]
commonName = supplied
[client]
extendedKeyUsage = clientAuth
"""


@dataclass(frozen=True)
class Replica:
    service: str
    host: int
    port: int

    @property
    def name(self) -> str:
        return f"{self.service}-{self.port}"


class Workers:
    def __init__(self, hosts: Hosts, prometheus: Prometheus) -> None:
        self.hosts = hosts
        self.prometheus = prometheus
        self.program = hosts.binary.parent / "examples/operations_worker"
        assert self.program.exists(), f"there is no {self.program}: `.ci/slow operations` builds it"
        self.running: set[Replica] = set()
        self.next_port = 8000

    def issue(self, service: str, lifetime: float, left: float) -> None:
        """Replaces the certificate of a service. `quorate tls issue` cannot backdate one."""
        directory = self.hosts.directory / service
        directory.mkdir(exist_ok=True)
        (directory / "index").write_text("")
        config, key, request, issued = (directory / name for name in ["ca.cnf", "key.pem", "request.pem", "issued.pem"])
        config.write_text(CA_CONFIG.format(directory=directory, root=self.hosts.directory))
        expiry = time.time() + left
        start, end = (time.strftime("%Y%m%d%H%M%SZ", time.gmtime(moment)) for moment in [expiry - lifetime, expiry])
        new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", str(key)]
        output("openssl", "req", "-new", *new_key, "-subj", f"/CN={service}", "-out", request)
        validity = ["-startdate", start, "-enddate", end]
        output("openssl", "ca", "-batch", "-notext", "-config", config, *validity, "-in", request, "-out", issued)
        issued.write_text(issued.read_text() + key.read_text())
        issued.replace(directory / "identity.pem")

    def start(self, service: str, host: int, schedule: dict[str, str]) -> Replica:
        """Starts a replica whose job has this schedule, and waits until Prometheus sees that it is connected."""
        identity = self.hosts.directory / service / "identity.pem"
        if not identity.exists():
            self.issue(service, 365 * DAY, 365 * DAY)
        self.next_port += 2
        replica = Replica(service, host, self.next_port)
        directory = self.hosts.directory / replica.name
        directory.mkdir()
        settings = {
            "spring.application.name": service,
            "server": {"address": self.hosts.addresses[host], "port": replica.port + 1},
            "management.server.port": replica.port,
            "quorate.endpoint": f"https://{ENDPOINT_NAME}:7101",
            "quorate.tls": {"ca": str(self.hosts.directory / "ca.pem"), "cert": str(identity), "key": str(identity)},
            "quorate.jobs.report": schedule,
        }
        (directory / "application.yml").write_text(json.dumps(settings))
        self.hosts.spawn(replica.name, [*enter(self.hosts.addresses[host]), "env", "-C", str(directory), str(self.program)])
        self.running.add(replica)
        self.publish()
        ready = f"http://{self.address(replica)}/readyz"
        eventually(f"{replica.name} is ready", lambda: output("curl", "-sf", "--max-time", "2", ready))
        connected = f'quorate_connected{{instance="{self.address(replica)}"}} == 1'
        eventually(f"Prometheus sees {replica.name}", lambda: self.prometheus.query(connected))
        return replica

    def stop(self, replica: Replica) -> None:
        process = self.hosts.processes[replica.name]
        process.terminate()
        assert process.wait(TIMEOUT) == 0, f"{replica.name} failed to shut down"
        self.running.remove(replica)
        self.publish()

    def kill(self, replica: Replica) -> None:
        self.hosts.processes[replica.name].kill()
        self.running.remove(replica)
        self.publish()

    def cut_off(self, replica: Replica, members: list[int]) -> None:
        """Separates the replica's host from these members, but not from Prometheus."""
        for member in members:
            output(*enter(self.hosts.addresses[replica.host]), "ip", "route", "add", "blackhole", self.hosts.addresses[member])

    def runs(self, replica: Replica) -> int:
        return (self.hosts.directory / f"{replica.name}.log").read_text().count("ran for")

    def address(self, replica: Replica) -> str:
        return f"{self.hosts.addresses[replica.host]}:{replica.port}"

    def publish(self) -> None:
        self.prometheus.set_services({self.address(replica): replica.service for replica in self.running})
