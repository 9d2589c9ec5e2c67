"""The driver of the interfaces that have no library of ours. Its client is in Python, so the servers' CPU time says most."""

import os
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import uuid
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

import measure
from connection import Connection

# Each entry prepares a workload, and measures it.
type Workloads = dict[str, Callable[[], object]]

THREAD = threading.local()


def connection() -> Connection:
    if not hasattr(THREAD, "connection"):
        THREAD.connection = Connection(os.environ["QUORATE_HTTP"])
    result: Connection = THREAD.connection
    return result


def repeat_read(path: str, *, callers: int = 1, items: int = 1) -> None:
    measure.repeat(callers, lambda _: connection().request("GET", path), items)


def http(name: str, size: int) -> Workloads:
    instances = f"/api/v1/instances?at=service{size}&limit=10000"
    settings = f"/api/v1/config?at=application{size}&limit=10000"

    def post(route: str, **body: object) -> None:
        connection().request("POST", f"/api/v1/{route}", body)

    def lock(path: str, kind: str = "lock") -> None:
        id = uuid.uuid4().hex
        post("locks/acquire", id=id, path=path, kind=kind, wait_ms=60_000)
        post("locks/release", id=id)

    def register(number: int) -> None:
        post("services/register", service=name, id=str(number), address="127.0.0.1", port=1, checks=[{"ttl_ms": 60_000}])
        post("services/deregister", service=name, id=str(number))

    def follow(path: str, field: str, is_shown: Callable[[list[dict[str, str]], int], bool]) -> None:
        index = connection().get(path)["index"]

        def wait(number: int) -> bool:
            nonlocal index
            page = connection().get(f"{path}&index={index}")
            index = page["index"]
            return is_shown(page[field], number)

        measure.changes(wait, blocks=True)

    return {
        "get": lambda: repeat_read("/api/v1/nodes?at=/", callers=size),
        "locks": lambda: measure.repeat(size, lambda key: lock(f"/locks/{name}/{key}")),
        "hot": lambda: measure.repeat(size, lambda _: lock(f"/locks/{name}")),
        "elections": lambda: measure.repeat(size, lambda _: lock(f"/width/{name}", "election")),
        "registration": lambda: measure.repeat(size, register),
        "instances": lambda: repeat_read(instances, items=size),
        "view": lambda: follow(instances, "instances", lambda items, number: len(items) == size + number % 2),
        "export": lambda: repeat_read(settings, items=size),
        # The changing key sorts first.
        "settings": lambda: follow(settings, "settings", lambda items, number: items[0]["value"] == str(number)),
        "usage": lambda: repeat_read("/api/v1/usage/space?at=/"),
        "check": lambda: repeat_read("/api/v1/overview"),
    }


def consul(name: str, size: int) -> Workloads:
    instances = f"/v1/health/service/service{size}?passing"

    def register(number: int) -> None:
        connection().request("PUT", "/v1/agent/service/register", {"Name": name, "ID": f"{name}-{number}", "Port": 1})
        connection().request("PUT", f"/v1/agent/service/deregister/{name}-{number}")

    def wait(number: int) -> bool:
        index = int(connection().headers[b"x-consul-index"])
        return len(connection().get(f"{instances}&index={index}")) == size + number % 2

    def follow() -> None:
        connection().get(instances)
        measure.changes(wait, blocks=True)

    return {
        "registration": lambda: measure.repeat(size, register),
        "instances": lambda: repeat_read(instances, items=size),
        "view": follow,
    }


def dns(name: str, size: int) -> Workloads:
    host, port = os.environ["WIDTH_DNS"].split(":")
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.connect((host, int(port)))
    labels = b"".join(bytes([len(label)]) + label.encode() for label in [f"service{size}", "service", "consul", ""])
    srv_in_internet = struct.pack(">HH", 33, 1)
    query = struct.pack(">6H", 1, 0, 1, 0, 0, 0) + labels + srv_in_internet

    def look_up(_: int) -> None:
        server.send(query)
        (answers,) = struct.unpack_from(">H", server.recv(4096), 6)
        assert answers > 0, "the response has no records"

    return {"lookup": lambda: measure.repeat(1, look_up)}


def zookeeper(name: str, size: int) -> Workloads:
    from kazoo.client import KazooClient  # type: ignore[import-not-found]

    client = KazooClient(os.environ["WIDTH_ZOOKEEPER"])
    client.start()
    path = f"/width/{name}"
    client.ensure_path(path)

    def enter(recipe: AbstractContextManager[object]) -> None:
        with recipe:
            pass

    def list_children() -> None:
        for creation in [client.create_async(f"{path}/{child}") for child in range(size)]:
            creation.get()
        measure.repeat(1, lambda _: client.get_children(path), size)

    return {
        "get": lambda: measure.repeat(size, lambda _: client.get(path)),
        "set": lambda: measure.repeat(size, lambda _: client.set(path, b"1")),
        "children": list_children,
        "locks": lambda: measure.repeat(size, lambda key: enter(client.Lock(f"{path}/{key}"))),
        "hot": lambda: measure.repeat(size, lambda _: enter(client.Lock(path))),
        "semaphores": lambda: measure.repeat(size, lambda _: enter(client.Semaphore(f"{path}/permits", max_leases=8))),
        "counters": lambda: measure.repeat(size, lambda _: client.Counter(path) + 1),
    }


def cli(name: str, size: int) -> Workloads:
    def run(*arguments: str) -> None:
        result = subprocess.run([os.environ["WIDTH_BINARY"], *arguments], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
        assert result.returncode == 0, f"{arguments} exited with code {result.returncode}: {result.stderr}"

    def repeat_on_node(command: str, *arguments: str) -> None:
        run("create", f"/{name}", "1")
        measure.repeat(size, lambda _: run(command, f"/{name}", *arguments))

    def back_up(_: int) -> None:
        with tempfile.TemporaryDirectory() as directory:
            run("snapshot", "save", f"{directory}/backup", "--auth", os.environ["WIDTH_OPERATOR"])
            run("snapshot", "verify", f"{directory}/backup")

    return {
        "get": lambda: repeat_on_node("get"),
        "set": lambda: repeat_on_node("set", "2"),
        "locks": lambda: measure.repeat(size, lambda key: run("lock", f"/locks/{name}/{key}", "--", "true")),
        "instances": lambda: measure.repeat(1, lambda _: run("service", "show", f"service{size}"), size),
        "export": lambda: measure.repeat(1, lambda _: run("config", "export", f"application{size}"), size),
        "tree": lambda: measure.repeat(1, lambda _: run("tree", f"/config/application{size}"), size),
        "usage": lambda: measure.repeat(1, lambda _: run("du", "/")),
        "check": lambda: measure.repeat(1, lambda _: run("check")),
        "snapshots": lambda: measure.repeat(1, back_up, size),
    }


def build(name: str, size: int) -> Workloads:
    checkout = Path(os.environ["WIDTH_CHECKOUT"])
    if os.environ["WIDTH_SYSTEM"] == "axum":
        dependencies = 'axum = "0.8"\ntokio = { version = "1", features = ["full"] }'
        source = "axum_service.rs"
    else:
        dependencies = f'quorate-starter.path = "{checkout}/recipes/starter"'
        source = "starter_service.rs"

    def cold() -> None:
        with tempfile.TemporaryDirectory() as directory:
            project = Path(directory)
            (project / "Cargo.toml").write_text(f'[package]\nname = "service"\nedition = "2024"\n[dependencies]\n{dependencies}\n')
            (project / "src").mkdir()
            (Path(__file__).parent / "rust" / source).copy(project / "src/main.rs")
            (checkout / "Cargo.lock").copy_into(project)
            subprocess.run(["cargo", "fetch"], cwd=project, check=True)
            measurement = measure.Measurement()
            # A wrapper such as sccache would make the build warm.
            subprocess.run(["cargo", "build", "--target-dir", "target"], cwd=project, env=os.environ | {"RUSTC_WRAPPER": ""}, check=True)
            measurement.stop(1)

    return {"cold": cold}


INTERFACES = {"http": http, "consul": consul, "dns": dns, "zookeeper": zookeeper, "cli": cli, "build": build}

if __name__ == "__main__":
    interface, workload, size = sys.argv[1:]
    INTERFACES[interface](workload + size, int(size))[workload]()
