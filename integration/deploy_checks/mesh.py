"""A connection that arrives as Istio's proxy delivers it, from 127.0.0.6 to the pod's address, is not local on any port."""

import contextlib
import http.client
import json
import socket
import ssl
import subprocess
import tempfile
from pathlib import Path

from launcher import Process, eventually

from .tools import TIMEOUT, documented_local_policy, output, say

POD = "192.0.2.1"
LOOPBACK = "127.0.0.1"
PROXY = "127.0.0.6"
PORTS = {"client": 17101, "peer": 17201, "admin": 17301, "zookeeper": 17401, "feed": 17501, "http": 17601, "dns": 17701}
DNS_QUERY = b"\0\x11id\0\0\0\1" + bytes(6) + b"\0\0\1\0\1"
# A plaintext request for each port, and a part of the response that only a local caller gets.
REQUESTS = {
    "admin": (b"GET /metrics HTTP/1.0\r\n\r\n", b"200 OK"),
    "http": (b"GET /api/v1/services HTTP/1.0\r\n\r\n", b"200 OK"),
    "zookeeper": (b"srvr", b"version"),
    "dns": (DNS_QUERY, b"id"),
}
HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


def check(binary: Path) -> None:
    output("ip", "address", "add", f"{POD}/32", "dev", "lo")
    with tempfile.TemporaryDirectory() as directory:
        for command in (["init"], ["issue", "web"], ["issue", "operator"]):
            subprocess.run([binary, "tls", *command], cwd=directory, capture_output=True, check=True)
        flags = ["--id=1", f"--ensemble=1={POD}:{PORTS['peer']}", "--data-dir=data", "--tls-authority=authority.pem"]
        flags += [f"--{name}-addr=[::]:{port}" for name, port in PORTS.items()]
        with Process(Path(directory, "member.log"), binary, "serve", *flags, cwd=directory):
            operate(binary, Path(directory), "init")
            eventually("the member is ready", lambda: b"200 OK" in exchange(LOOPBACK, "admin", b"GET /readyz HTTP/1.0\r\n\r\n"))
            admit_local(binary, Path(directory))
            check_plaintext()
            check_registration(Path(directory))
    say("mesh: a proxied caller is not local, and must state its address")


def admit_local(binary: Path, keys: Path) -> None:
    (keys / "policy.toml").write_text(documented_local_policy())
    operate(binary, keys, "access", "apply", keys / "policy.toml")


def operate(binary: Path, keys: Path, *arguments: str | Path) -> None:
    operator = [f"--tls-ca={keys}/ca.pem", f"--tls-cert={keys}/operator.pem", f"--tls-key={keys}/operator-key.pem"]
    output(binary, *arguments, f"--endpoint=https://localhost:{PORTS['client']}", *operator)


def check_plaintext() -> None:
    for port, (request, success) in REQUESTS.items():
        assert success in exchange(LOOPBACK, port, request), f"the {port} port rejects a local caller"
        assert success not in exchange(POD, port, request), f"the {port} port serves a proxied caller"
    for port in ["client", "peer", "feed"]:
        assert b"TLS" in exchange(POD, port, HTTP2_PREFACE), f"the {port} port accepts plaintext from a proxied caller"


def exchange(host: str, port: str, request: bytes) -> bytes:
    """The start of the response, which is empty if the server closes the connection."""
    with socket.create_connection((host, PORTS[port]), TIMEOUT, (PROXY, 0)) as connection, contextlib.suppress(ConnectionError):
        connection.sendall(request)
        return connection.recv(4096)
    return b""


def check_registration(keys: Path) -> None:
    tls = ssl.create_default_context(cafile=keys / "ca.pem")
    tls.load_cert_chain(keys / "web.pem", keys / "web-key.pem")

    def register(**fields: object) -> str:
        body = json.dumps({"service": "web", "port": 8080, "checks": [{"ttl_ms": 30_000}], **fields})
        connection = http.client.HTTPSConnection(POD, PORTS["http"], timeout=TIMEOUT, source_address=(PROXY, 0), context=tls)
        with contextlib.closing(connection):
            connection.request("POST", "/api/v1/services/register", body, {"content-type": "application/json"})
            response = connection.getresponse()
            return f"{response.status} {response.read().decode()}"

    assert "a proxy hides the caller's address" in register()
    assert register(address="192.0.2.2").startswith("200")
