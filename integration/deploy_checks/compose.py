"""Starts the services of the Compose file as processes. Python's HTTP server stands in for the nginx image."""

import functools
import json
import shutil
import socket
import subprocess
import sys
from pathlib import Path

from launcher import eventually

from .containers import IMAGE_COMMAND, Container, Engine, disable_ipv6, engine, enter, get, new_address, resolve
from .tools import BIN, DEPLOY, Document, output, say

MEMBERS = ["quorate-1", "quorate-2", "quorate-3"]


class Project:
    def __init__(self, containers: Engine) -> None:
        self.engine = containers
        config = output(BIN / "docker-compose", "-f", DEPLOY / "compose/compose.yaml", "config", "--format=json")
        self.services: dict[str, Document] = json.loads(config)["services"]
        self.addresses = {name: new_address() for name in self.services}
        for name, service in self.services.items():
            # Some engines do this on an IPv4 network.
            disable_ipv6(self.addresses[name])
            containers.publish(self.addresses[name], [name, *(service["networks"]["default"] or {}).get("aliases", [])])

    def container(self, name: str) -> Container:
        service, mounts = self.services[name], {}
        for volume in service["volumes"]:
            mounts[volume["target"]] = path = self.engine.volume(Path(volume["source"]).name)
            if volume["type"] == "bind":
                shutil.copytree(volume["source"], path, dirs_exist_ok=True)
        return Container(self.addresses[name], service.get("command") or IMAGE_COMMAND, service.get("environment", {}), mounts)

    def up(self, *names: str) -> None:
        for name in names:
            self.engine.start(name, self.container(name))
        for name in names:
            if name == "init":
                assert self.engine.wait(name) == 0, "the service init has failed"
            else:
                self.engine.wait_healthy(self.container(name))

    def published(self, port: int) -> tuple[str, int]:
        """Where a port of the host leads."""
        for name, service in self.services.items():
            for mapping in service.get("ports", []):
                if mapping["published"] == str(port):
                    return self.addresses[name], mapping["target"]
        raise AssertionError(f"port {port} is not published")

    def quorate(self, port: int, *args: str) -> str:
        address, target = self.published(port)
        return output(self.engine.binary, *args, f"--endpoint=http://{address}:{target}")


def check(image: Path) -> None:
    with engine(image) as containers:
        project = Project(containers)
        ports = [port for service in project.services.values() for port in service.get("ports", [])]
        assert all(port["host_ip"] == "127.0.0.1" for port in ports), "an unauthenticated port is public"
        waits_for_init = project.services["web-sidecar"]["depends_on"]["init"]["condition"] == "service_completed_successfully"
        assert waits_for_init and project.services["init"]["restart"] == "no", "`up --wait` fails when init exits"
        project.up("init", *MEMBERS)
        project.up("web-sidecar")
        project.quorate(7101, "create", "/kept", "original")
        say("Compose: the members form an ensemble")
        check_example(project)

        containers.kill("quorate-1")
        containers.erase("data-1")
        eventually("the other members accept a write", lambda: project.quorate(7102, "create", "/later"))
        project.up("quorate-1")
        containers.kill("quorate-3")
        eventually("the new volume has the data", lambda: project.quorate(7101, "get", "/kept").strip() == "original")
        eventually("the member votes again", lambda: project.quorate(7101, "set", "/later", "written"))
        say("Compose: the ensemble survives losing a volume")
        check_lost_volumes(project)


def check_lost_volumes(project: Project) -> None:
    containers = project.engine
    containers.kill("quorate-1", "quorate-2", "web-sidecar")
    for name in MEMBERS:
        containers.erase(name.replace("quorate", "data"))
        containers.start(name, project.container(name))
    for name in MEMBERS:
        eventually(f"{name} is live", functools.partial(get, project.addresses[name], 7301, "/livez"))
    project.up("init")
    for name in MEMBERS:
        readiness = output("curl", "--silent", "--noproxy", "*", f"http://{project.addresses[name]}:7301/readyz")
        assert "quorate init" in readiness, f"{name} does not wait: {readiness}"
    say("Compose: after a loss of the members' volumes, init creates no empty ensemble")

    containers.erase("init")
    project.up("init")
    project.quorate(7101, "create", "/kept")
    say("Compose: without any volume, it starts again")


def check_example(project: Project) -> None:
    http, dns, web = project.published(7601), project.published(7701), project.addresses["web"]
    assert "<html" in get(*http, "/").lower(), "there is no console"

    def instances() -> int:
        return len(json.loads(get(*http, "/api/v1/instances?at=web"))["instances"])

    server = [*enter(web), sys.executable, "-m", "http.server", "80"]
    project.engine.processes["web"] = subprocess.Popen(
        server, cwd=project.engine.volume("html"), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    eventually("the example is registered", lambda: instances() == 1)
    eventually("DNS has its address", lambda: socket.inet_aton(web) in resolve(*dns, "web.service.quorate.internal"))
    project.engine.kill("web")
    eventually("the health check takes it out", lambda: instances() == 0)
    say("Compose: the console is served, and discovery follows the example's health")
