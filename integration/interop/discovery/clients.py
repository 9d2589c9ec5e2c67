"""Checks that unmodified DNS and Consul clients follow a registration, a failing health check and a deregistration.

The clients' configurations are taken from the manual. Run it with .ci/clients.
"""

import contextlib
import http.server
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from launcher import Process, free_port

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
TIMEOUT = 120

# Returns what a client currently sees. For the service `web`, these are the ports of the instances.
Probe = Callable[[], set[str]]


def fetch(port: int, path: str, body: Any = None) -> str:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", data, method="GET" if body is None else "PUT")
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=10) as response:
        return str(response.read().decode().strip())


def through_proxy(port: int, path: str = "/") -> Probe:
    return lambda: {fetch(port, path) for _ in range(8)}


def expect(what: str, probe: Probe, expected: set[str]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            if (seen := str(sorted(probe()))) == str(sorted(expected)):
                return print(f"{what}: {seen}", flush=True)
        except (OSError, subprocess.CalledProcessError) as error:
            seen = str(error)
        if time.monotonic() > deadline:
            raise TimeoutError(f"{what}: expected {sorted(expected)}, but got {seen}")
        time.sleep(0.2)


class Backend(http.server.BaseHTTPRequestHandler):
    """Responds with its port. Only its health check fails, so a client that keeps calling it is noticed."""

    unhealthy: set[int] = set()

    def do_GET(self) -> None:
        port = self.connection.getsockname()[1]
        self.send_response(503 if self.path == "/health" and port in self.unhealthy else 200)
        self.end_headers()
        self.wfile.write(str(port).encode())

    def log_message(self, format: str, *args: Any) -> None:
        pass


class Clients(contextlib.ExitStack):
    """A sidecar, and a method that starts each client."""

    def __init__(self, binary: Path, peers: Path) -> None:
        super().__init__()
        self.binary, self.peers = binary, peers
        self.scratch = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.http, self.dns, self.grpc, self.zookeeper = (free_port() for _ in range(4))

    def start(self, name: str, *command: object, **env: str) -> Path:
        log = self.scratch / f"{name}.log"
        env = {"PATH": os.environ["PATH"], "CONSUL_HTTP_ADDR": f"127.0.0.1:{self.http}", **env}
        process = Process(log, *command, env=env, cwd=self.scratch).child
        self.processes[name] = process
        self.callback(process.wait)
        self.callback(process.terminate)
        return log

    def configure(self, heading: str, port: int, template: str = "{}") -> Path:
        """Writes the configuration that the guide has under this heading."""
        guide = (ROOT / "docs/guides/unmodified-software.md").read_text()
        text = guide.split(f"\n## {heading}\n")[1].split("```")[1].split("\n", 1)[1]
        ports = {"7601": self.http, "7701": self.dns, "8000": port, "5353": port}
        file = self.scratch / f"{heading}.yaml"
        file.write_text(template.replace("{}", re.sub("|".join(ports), lambda found: str(ports[found[0]]), text)))
        return file

    def sidecar(self) -> None:
        ports = {"http": self.http, "dns": self.dns, "client": self.grpc, "zookeeper": self.zookeeper, "admin": free_port()}
        flags = [f"--{name}-addr=127.0.0.1:{port}" for name, port in ports.items()]
        peer = f"127.0.0.1:{free_port()}"
        self.start("quorate", self.binary, "serve", "--id=1", "--data-dir=data", f"--ensemble=1={peer}", f"--peer-addr={peer}", *flags)
        subprocess.run([self.binary, "init", f"--endpoint=127.0.0.1:{self.grpc}"], env={}, check=True)
        expect("the sidecar", lambda: {fetch(self.http, "/v1/status/leader")}, {json.dumps(peer)})

    def dig(self, port: int = 0) -> Probe:
        command = [str(self.peers / "dig/run"), "@127.0.0.1", f"-p{port or self.dns}", "+short", "web.service.quorate.internal", "SRV"]
        return lambda: {line.split()[2] for line in subprocess.check_output(command, text=True).splitlines()}

    def coredns(self) -> Probe:
        port = free_port()
        self.start("coredns", self.peers / "coredns/bin/coredns", "-conf", self.configure("CoreDNS", port))
        return self.dig(port)

    def nginx(self, name: str = "nginx", service: str = "_web._tcp") -> Probe:
        port = free_port()
        paths = "".join(f"{kind}_temp_path {kind};" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
        main = f"daemon off; user root root; pid {name}.pid;"
        file = self.configure("nginx", port, f"{main} events {{ }} http {{ access_log off; {paths} {{}} }}")
        own = self.scratch / f"{name}.conf"
        own.write_text(file.read_text().replace("_web._tcp", service))
        self.start(name, self.peers / "nginx/bin/nginx", "-p", self.scratch, "-e", "stderr", "-c", own)
        return through_proxy(port)

    def leader(self) -> None:
        """nginx follows a leader's tag through a crash and a shutdown. Only the leader responds, with its port."""
        ports = [str(free_port()) for _ in range(3)]
        settings = {
            "SPRING_APPLICATION_NAME": "relays",
            "SERVER_ADDRESS": "127.0.0.1",
            "MANAGEMENT_SERVER_PORT": "-1",
            "QUORATE_ENDPOINT": f"http://127.0.0.1:{self.grpc}",
            "QUORATE_SESSION_TIMEOUT": "4s",
        }
        logs = {port: self.start(port, self.binary.parent / "examples/role_calls", SERVER_PORT=port, **settings) for port in ports}
        self.expect_passing("the replicas register", "relays?stale", 3)
        self.expect_passing("the leader has its tag", "relays?tag=relay", 1)
        proxy = self.nginx("nginx-leader", "_relays._relay")

        def leaders() -> set[str]:
            return {port for port, log in logs.items() if "leads" in log.read_text()}

        for event, stop in [("its start", signal.SIGKILL), ("a crash", signal.SIGTERM), ("a shutdown", signal.SIGKILL)]:
            expect(f"leaders after {event}", lambda: {str(len(leaders()))}, {"1"})
            [port] = leaders()
            expect(f"nginx after {event}", proxy, {port})
            self.processes[port].send_signal(stop)
            del logs[port]

    def haproxy(self) -> Probe:
        port = free_port()
        self.start("haproxy", self.peers / "haproxy/run", "-f", self.configure("HAProxy", port))
        return through_proxy(port)

    def prometheus(self) -> Probe:
        port = free_port()
        flags = [f"--config.file={self.configure('Prometheus', port)}", f"--web.listen-address=127.0.0.1:{port}"]
        self.start("prometheus", self.peers / "consul_sd/bin/prometheus", "--storage.tsdb.path=prometheus", *flags)

        def targets() -> set[str]:
            labels = [target["labels"] for target in json.loads(fetch(port, "/api/v1/targets"))["data"]["activeTargets"]]
            return {target["instance"].split(":")[1] for target in labels if target["job"] == "web"}

        return targets

    def traefik(self) -> Probe:
        port = free_port()
        file = self.configure("Traefik", port, "global: { checkNewVersion: false, sendAnonymousUsage: false }\n{}")
        self.start("traefik", self.peers / "traefik/bin/traefik", f"--configFile={file}")
        return through_proxy(port)

    def template(self) -> Probe:
        (self.scratch / "web.tpl").write_text('{{ range service "web" }}{{ .Port }} {{ end }}\n{{ len nodes }} {{ len services }}')
        self.start("template", self.peers / "consul_template/consul-template", "-template=web.tpl:web.txt", "-kill-signal=SIGTERM")
        return lambda: set((self.scratch / "web.txt").read_text().split("\n")[0].split())

    def expect_passing(self, what: str, query: str, count: int) -> None:
        expect(what, lambda: {str(len(json.loads(fetch(self.http, f"/v1/health/service/{query}&passing"))))}, {str(count)})

    def vault(self) -> None:
        """Vault only registers itself, with a separate check that passes while it is unsealed."""
        port = free_port()
        settings = {
            "storage": {"inmem_ha": {}},
            "listener": {"tcp": {"address": f"127.0.0.1:{port}", "cluster_address": f"127.0.0.1:{free_port()}", "tls_disable": True}},
            "service_registration": {"consul": {"address": f"127.0.0.1:{self.http}"}},
            "api_addr": f"http://127.0.0.1:{port}",
            "disable_mlock": True,
        }
        (self.scratch / "vault.json").write_text(json.dumps(settings))
        self.start("vault", self.peers / "vault/bin/vault", "server", "-config=vault.json")
        expect("sealed vault", lambda: {check["Status"] for check in json.loads(fetch(self.http, "/v1/health/checks/vault"))}, {"critical"})
        [key] = json.loads(fetch(port, "/v1/sys/init", {"secret_shares": 1, "secret_threshold": 1}))["keys"]
        fetch(port, "/v1/sys/unseal", {"key": key})
        self.expect_passing("unsealed vault", "vault?tag=active", 1)

    def cli(self) -> Probe:
        def consul(*arguments: str) -> str:
            command = [str(self.peers / "consul/bin/consul"), *arguments]
            return subprocess.check_output(command, env={"CONSUL_HTTP_ADDR": f"127.0.0.1:{self.http}"}, text=True)

        consul("services", "register", "-name=cli", "-port=1", "-tag=a")
        self.expect_passing("cli registers", "cli?tag=a", 1)
        consul("maint", "-enable", "-service=cli")
        expect("cli lists maintenance", lambda: set(consul("maint").split()) & {"cli"}, {"cli"})
        expect("cli lists nodes", lambda: set(consul("catalog", "nodes").split()) & {"127.0.0.1"}, {"127.0.0.1"})
        consul("services", "deregister", "-id=cli")
        expect("cli deregisters", lambda: set(consul("catalog", "services").split()) & {"cli", "web"}, {"web"})
        watch = ["watch", "-type=service", "-service=web", "-passingonly=true"]
        return lambda: {str(entry["Service"]["Port"]) for entry in json.loads(consul(*watch))}

    def library(self, name: str, *command: object, **env: str) -> Probe:
        log = self.start(name, *command, **env)
        self.expect_passing(f"{name} registers", f"{name}?stale", 1)
        return lambda: set(["", *log.read_text().splitlines()][-1].split())

    def go(self) -> Probe:
        return self.library("go", self.peers / "consul_go/client")

    def python(self) -> Probe:
        return self.library("python", self.peers / "consul_python/bin/python", HERE / "consul_library.py")

    def node(self) -> Probe:
        return self.library("node", "node", HERE / "consul_library.cjs", NODE_PATH=str(self.peers / "consul_node/node_modules"))

    def java(self, name: str, jar: str, *settings: str) -> int:
        port = free_port()
        options = ["-Xmx256m", "-XX:TieredStopAtLevel=1", "-jar", self.peers / jar, "--server.address=127.0.0.1", f"--server.port={port}"]
        self.start(name, "java", *options, "--spring.cloud.loadbalancer.cache.enabled=false", *settings)
        return port

    def spring(self) -> Probe:
        """Also checks that Spring Cloud Consul, Spring Cloud Zookeeper and Rust applications call each other."""
        guide = (ROOT / "docs/reference/consul-migration.md").read_text().replace("7601", str(self.http))
        settings = [f"--{line}" for line in guide.splitlines() if line.startswith("spring.")]
        settings += ["--spring.cloud.consul.discovery.ip-address=127.0.0.1", "--spring.cloud.consul.discovery.health-check-interval=1s"]
        # The examples `orders` and `payments` call each other, so a Consul application joins each of the two services.
        consul, _ = (
            self.java(f"consul-{name}", "consul_spring/caller.jar", f"--spring.application.name={name}", *settings, *more)
            for name, more in [("orders", []), ("payments", ["--spring.cloud.consul.discovery.heartbeat.enabled=true"])]
        )
        orders = self.java("orders", "orders/orders.jar", f"--spring.cloud.zookeeper.connect-string=127.0.0.1:{self.zookeeper}")
        payments = free_port()
        endpoint = f"http://127.0.0.1:{self.grpc}"
        self.start("payments", self.binary.parent / "examples/payments", LISTEN=f"127.0.0.1:{payments}", QUORATE_ENDPOINT=endpoint)
        for caller, port, path, callee in [
            ("Spring Cloud Consul", consul, "/call/orders", "orders"),
            ("Spring Cloud Consul", consul, "/call/payments", "payments"),
            ("Spring Cloud Zookeeper", orders, "/call", "payments"),
            ("Rust", payments, "/call", "orders"),
        ]:
            expect(f"{caller} calls {callee}", through_proxy(port, path), {f"hello from {callee}", "hello from Spring Cloud Consul"})
        return through_proxy(consul, "/call/web")

    def register_backend(self) -> int:
        server = self.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Backend))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)
        port = server.server_port
        tags = ["traefik.enable=true", "traefik.http.routers.web.rule=PathPrefix(`/`)"]
        check = {"HTTP": f"http://127.0.0.1:{port}/health", "Interval": "1s"}
        instance = {"Name": "web", "ID": str(port), "Address": "127.0.0.1", "Port": port, "Tags": tags, "Check": check}
        fetch(self.http, "/v1/agent/service/register", instance)
        return port

    def check(self, names: list[str]) -> None:
        self.sidecar()
        first = self.register_backend()
        probes: dict[str, Probe] = {name: probe for name in names if (probe := getattr(self, name)())}

        def all_see(event: str, *ports: int) -> None:
            for name, probe in probes.items():
                expect(f"{name} after {event}", probe, {str(port) for port in ports})

        all_see("its start", first)
        second = self.register_backend()
        all_see("a registration", first, second)
        Backend.unhealthy.add(second)
        all_see("a failing check", first)
        Backend.unhealthy.clear()
        all_see("a passing check", first, second)
        fetch(self.http, f"/v1/agent/service/deregister/{first}", {})
        all_see("a deregistration", second)


if __name__ == "__main__":
    with Clients(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve()) as clients:
        try:
            clients.check(sys.argv[3:])
        except Exception:
            for log in clients.scratch.glob("*.log"):
                print(f"== {log.name}", *log.read_text().splitlines()[-15:], sep="\n")
            raise
