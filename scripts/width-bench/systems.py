"""Starts three local servers of Quorate or of a peer, and creates the data that rows need."""

import base64
import hashlib
import itertools
import json
import os
import secrets
import socket
import struct
import subprocess
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory

from connection import Connection
from launcher import Process, eventually, free_port

ROOT = Path(__file__).resolve().parents[2]
PEERS = ROOT / os.environ.get("QUORATE_PEERS", os.environ.get("CARGO_TARGET_DIR", "target") + "/peers")
# Without the variables that would configure a server or a client, or send its requests through a proxy.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("QUORATE_", "CONSUL_"))} | {
    "NO_PROXY": "*",
    "no_proxy": "*",
}
# Below the ephemeral ports, which a client could take before the server listens.
PORTS = itertools.cycle(range(28_000, 32_000))
IDS = (1, 2, 3)


class Servers(ExitStack):
    """Where a system has followers, the client uses one. A random server would add noise, because the leader saves a hop."""

    def __init__(self) -> None:
        super().__init__()
        self.directory = Path(self.enter_context(TemporaryDirectory(prefix="width-")))
        self.processes: list[Process] = []
        self.variables: dict[str, str] = {}
        """The addresses for the driver."""
        self.fixtures: set[tuple[str, int]] = set()

    def start(self, *command: object) -> None:
        log = self.directory / f"{len(self.processes) + 1}.log"
        self.processes.append(self.enter_context(Process(log, *command, env=ENVIRONMENT)))

    def cpu(self) -> float:
        """Seconds so far, also of threads that have exited: the clock is that of clock_getcpuclockid."""
        return sum(time.clock_gettime(~process.child.pid << 3 | 2) for process in self.processes)

    def connect(self) -> closing[Connection]:
        return closing(Connection(self.variables["QUORATE_HTTP"]))

    def prepare(self, fixture: str, size: int) -> None:
        """Creates a fixture, or undoes the changes that an earlier row has made to it."""
        if (fixture, size) not in self.fixtures:
            self.fixtures.add((fixture, size))
            (self._add_instances if fixture == "instances" else self._add_settings)(size)
        if fixture == "settings":
            with self.connect() as connection:
                change(connection, fixture, size, 0)

    def _add_instances(self, size: int) -> None:
        if zookeeper := self.variables.get("WIDTH_ZOOKEEPER"):
            # A sidecar registers at most 1,024 instances, so these are nodes as Curator writes them.
            name = f"service{size}"
            nodes = {"/services": "", f"/services/{name}": ""}
            for number in range(size):
                instance = {"name": name, "id": str(number), "address": "127.0.0.1", "port": 10_000 + number, "serviceType": "STATIC"}
                nodes[f"/services/{name}/{number}"] = json.dumps(instance)
            create_nodes(zookeeper, nodes)
        else:
            with self.connect() as connection:
                for numbers in itertools.batched(range(size), 50, strict=False):
                    add_to_catalog(connection, size, numbers)
        with self.connect() as connection:
            eventually("the instances", lambda: len(connection.get(f"/v1/health/service/service{size}?passing")) == size)

    def _add_settings(self, size: int) -> None:
        with self.connect() as connection:
            for numbers in itertools.batched(range(1, size), 1_000, strict=False):
                edit(connection, size, {f"group{number % 50}.key{number}": f"value {number}" for number in numbers})


def change(connection: Connection, fixture: str, size: int, number: int) -> None:
    """Sets `changing.number`. In a service, an odd number adds an instance and an even one removes it."""
    if fixture == "settings":
        edit(connection, size, {"changing.number": str(number)})
    elif number % 2:
        # Both systems have Consul's API. Without a health check, nothing connects to the address.
        instance = {"Name": f"service{size}", "ID": f"service{size}-{size}", "Address": "127.0.0.1", "Port": 10_000 + size}
        connection.request("PUT", "/v1/agent/service/register", instance)
    else:
        connection.request("PUT", f"/v1/agent/service/deregister/service{size}-{size}")


def add_to_catalog(connection: Connection, size: int, numbers: Iterable[int]) -> None:
    """Adds instances to Consul in one transaction, on a node that has no agent."""
    operations: list[object] = [{"Node": {"Verb": "set", "Node": {"Node": "external", "Address": "127.0.0.1"}}}]
    for number in numbers:
        instance = {"Service": f"service{size}", "ID": f"service{size}-{number}", "Address": "127.0.0.1", "Port": 10_000 + number}
        operations.append({"Service": {"Verb": "set", "Node": "external", "Service": instance}})
    connection.request("PUT", "/v1/txn", operations)


def create_nodes(address: str, nodes: dict[str, str]) -> None:
    """Creates the nodes that are missing. It speaks the ZooKeeper protocol itself, so that only those rows need kazoo."""

    def with_length(data: bytes) -> bytes:
        return struct.pack(">i", len(data)) + data

    create = 1
    node_exists = -110
    open_acl = struct.pack(">ii", 1, 31) + with_length(b"world") + with_length(b"anyone")
    persistent = struct.pack(">i", 0)
    with socket.create_connection(("127.0.0.1", port(address)), timeout=30) as connection, connection.makefile("rb") as reader:

        def receive() -> bytes:
            return reader.read(int.from_bytes(reader.read(4)))

        # The protocol version, the last zxid, the session timeout, the session id and its password.
        connection.sendall(with_length(struct.pack(">iqiq", 0, 0, 4_000, 0) + with_length(bytes(16))))
        receive()
        for batch in itertools.batched(enumerate(nodes.items(), 1), 200, strict=False):
            for xid, (path, data) in batch:
                request = struct.pack(">ii", xid, create) + with_length(path.encode()) + with_length(data.encode())
                connection.sendall(with_length(request + open_acl + persistent))
            for _, (path, _) in batch:
                _, _, error = struct.unpack_from(">iqi", receive())
                assert error in (0, node_exists), f"cannot create {path}: error {error}"


def edit(connection: Connection, size: int, values: dict[str, str]) -> None:
    changes = [{"key": key, "value": value} for key, value in values.items()]
    connection.request("POST", "/api/v1/config", {"application": f"application{size}", "changes": changes})


def new_address() -> str:
    return f"127.0.0.1:{free_port(PORTS)}"


def new_addresses(*listeners: str) -> dict[int, dict[str, str]]:
    return {id: {listener: new_address() for listener in listeners} for id in IDS}


def port(address: str) -> int:
    return int(address.split(":")[1])


def get(address: str, path: str) -> bytes:
    with closing(Connection(address)) as connection:
        return connection.request("GET", path)


def ask(address: str, request: bytes) -> bytes:
    with socket.create_connection(("127.0.0.1", port(address)), timeout=5) as connection:
        connection.sendall(request)
        return connection.recv(65_536)


def wait_for_all(what: str, is_ready: Callable[[int], object]) -> None:
    eventually(what, lambda: all(map(is_ready, IDS)), interval=0.05)


def start_quorate(servers: Servers, binary: Path) -> None:
    members = new_addresses("client", "peer", "admin", "http", "dns", "zookeeper")
    ensemble = ",".join(f"{id}={member['peer']}" for id, member in members.items())
    # Saving a snapshot needs an operator.
    operator = f"width:{secrets.token_hex()}"
    digest = base64.b64encode(hashlib.sha1(operator.encode()).digest()).decode()
    for id, member in members.items():
        listeners = [f"--{listener}-addr={address}" for listener, address in member.items()]
        flags = [f"--id={id}", f"--ensemble={ensemble}", "--dns-domain=consul", f"--super-digest=width:{digest}"]
        servers.start(binary, "serve", "--data-dir", servers.directory / str(id), *listeners, *flags)

    def run(*arguments: str, check: bool = True) -> bool:
        return subprocess.run([binary, *arguments], env=ENVIRONMENT, capture_output=True, check=check).returncode == 0

    # 0.9.0 has no `init`, and creates the ensemble automatically.
    if run("help", "init", check=False):
        run("init", "--endpoint", members[1]["client"])
    wait_for_all("Quorate", lambda id: get(members[id]["admin"], "/readyz") is not None)
    # In 0.9.0, a member that starts late leaves the new ensemble at feature level 0.
    run("upgrade", "finish", "--auth", operator, "--endpoint", ",".join(member["client"] for member in members.values()))
    follower = next(member for member in members.values() if b"\nquorate_is_leader 0" in get(member["admin"], "/metrics"))
    servers.variables = {
        "QUORATE_ENDPOINT": f"http://{follower['client']}",
        "QUORATE_HTTP": follower["http"],
        "WIDTH_DNS": follower["dns"],
        "WIDTH_ZOOKEEPER": follower["zookeeper"],
        "WIDTH_OPERATOR": operator,
    }


def start_redis(servers: Servers) -> None:
    addresses = {id: new_address() for id in IDS}
    for id, address in addresses.items():
        directory = servers.directory / str(id)
        directory.mkdir()
        durability = ["--save", "", "--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", 0]
        role = [] if id == 1 else ["--replicaof", "127.0.0.1", port(addresses[1])]
        servers.start(PEERS / "redis/bin/redis-server", "--bind", "127.0.0.1", "--port", port(address), "--dir", directory,
                      *durability, *role)
    wait_for_all("Redis", lambda id: id == 1 or b"master_link_status:up" in ask(addresses[id], b"INFO replication\r\n"))
    # The pause lets the replicas rewrite their AOF.
    time.sleep(4)
    servers.variables = {"WIDTH_REDIS": addresses[1]}


def start_zookeeper(servers: Servers) -> None:
    members = new_addresses("client", "peer", "election")
    common = ["tickTime=2000", "initLimit=10", "syncLimit=5", "clientPortAddress=127.0.0.1", "admin.enableServer=false"]
    common += [f"server.{id}={member['peer']}:{port(member['election'])}" for id, member in members.items()]
    for id, member in members.items():
        directory = servers.directory / str(id)
        directory.mkdir()
        (directory / "myid").write_text(str(id))
        (directory / "zoo.cfg").write_text("\n".join([*common, f"dataDir={directory}", f"clientPort={port(member['client'])}"]))
        options = ["-Xmx1g", "-XX:+UseG1GC", "-Djava.net.preferIPv4Stack=true", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
        servers.start("java", *options, "-cp", PEERS / "zookeeper/lib/*", "org.apache.zookeeper.server.quorum.QuorumPeerMain",
                      directory / "zoo.cfg")
    wait_for_all("ZooKeeper", lambda id: b"Mode" in ask(members[id]["client"], b"srvr"))
    follower = next(member for member in members.values() if b"follower" in ask(member["client"], b"srvr"))
    servers.variables = {"WIDTH_ZOOKEEPER": follower["client"]}


def start_consul(servers: Servers) -> None:
    members = new_addresses("http", "dns", "server", "serf_lan")
    for id, member in members.items():
        ports = ", ".join(f"{listener} = {port(address)}" for listener, address in member.items())
        settings = ["disable_update_check = true", "disable_host_node_id = true", "performance { raft_multiplier = 1 }"]
        settings.append(f"ports {{ {ports}, serf_wan = -1 }}")
        cluster = ["-server", "-bootstrap-expect=3", f"-node=server{id}", "-retry-interval=200ms", "-retry-join", members[1]["serf_lan"]]
        servers.start(PEERS / "consul/bin/consul", "agent", *cluster, "-data-dir", servers.directory / str(id), "-bind=127.0.0.1",
                      "-client=127.0.0.1", "-log-level=err", "-hcl", "\n".join(settings))
    wait_for_all("Consul", lambda id: get(members[id]["http"], "/v1/health/service/consul?passing").count(b'"Checks"') == 3)
    leader = get(members[1]["http"], "/v1/status/leader").decode()
    follower = next(member for member in members.values() if member["server"] not in leader)
    servers.variables = {"QUORATE_HTTP": follower["http"], "WIDTH_DNS": follower["dns"]}


START_PEER = {"redis": start_redis, "zookeeper": start_zookeeper, "consul": start_consul}
