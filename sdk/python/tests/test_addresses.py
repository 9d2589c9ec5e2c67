"""A sidecar whose host name has further addresses, as after its pod was replaced."""

import asyncio
import contextlib
import signal
import socket
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from processes import Sidecar, cli, eventually, free_port

from quorate import Client, LockUnavailableError, QuorateError, _http
from quorate._threads import Event


@contextlib.contextmanager
def silent_port(accepts: bool) -> Iterator[int]:
    """Never responds. Unless it `accepts`, its backlog is full, so that the kernel drops connection attempts."""
    with socket.create_server(("127.0.0.1", 0), backlog=64 if accepts else 0) as server, socket.create_connection(server.getsockname()):
        yield server.getsockname()[1]


def resolve_to(ports: list[int], monkeypatch: pytest.MonkeyPatch) -> None:
    async def resolve(host: str, port: int) -> list[Any]:
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", other)) for other in ports]

    monkeypatch.setattr(_http, "resolve", resolve)


def port_of(sidecar: Sidecar) -> int:
    return int(sidecar.address.rpartition(":")[2])


def test_addresses_that_drop_packets_are_skipped(own_sidecar: Sidecar, monkeypatch: pytest.MonkeyPatch) -> None:
    client = Client(f"localhost:{port_of(own_sidecar)}")

    async def hold() -> None:
        async with client.lock("b", wait=20) as lock:
            assert lock.held

    with silent_port(accepts=False) as silent:
        resolve_to([silent, silent, port_of(own_sidecar)], monkeypatch)
        with client.lock("a", wait=20) as lock:
            asyncio.run(hold())
            assert lock.held


def test_addresses_that_ignore_the_tls_handshake_are_skipped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cli(tmp_path, "tls", "init")
    cli(tmp_path, "tls", "issue", "web")
    with Sidecar(tmp_path, "--tls-authority", "authority.pem") as sidecar, silent_port(accepts=True) as silent:
        address = f"https://{sidecar.address}"
        resolve_to([free_port(), port_of(sidecar), free_port()], monkeypatch)
        with pytest.raises(QuorateError, match="CERTIFICATE_VERIFY_FAILED"):
            Client(address).settings("a", wait=0).start()

        for name, file in {"CA": "ca.pem", "CERT": "web.pem", "KEY": "web-key.pem"}.items():
            monkeypatch.setenv(f"QUORATE_TLS_{name}", str(tmp_path / file))
        resolve_to([silent, silent, port_of(sidecar)], monkeypatch)
        with Client(address).lock("a", wait=20) as lock:
            assert lock.held


@pytest.mark.parametrize("delay", [0, 3600])
def test_without_dns_and_tls_only_renewals_use_known_addresses(own_sidecar: Sidecar, monkeypatch: pytest.MonkeyPatch, delay: int) -> None:
    over = Event()

    async def fail(host: str, port: int) -> list[Any]:
        await over.wait_async(delay)
        raise socket.gaierror("no name server")

    client = Client(f"localhost:{port_of(own_sidecar)}")
    resolve_to([port_of(own_sidecar)], monkeypatch)
    with client.lock("/locks/a", wait=20, ttl=20) as lock:
        monkeypatch.setattr(_http, "resolve", fail)
        own_sidecar.stop(signal.SIGKILL)
        deadline = time.monotonic() + lock.remaining
        own_sidecar.start()
        eventually(lambda: time.monotonic() + lock.remaining > deadline + 1)

        with pytest.raises(LockUnavailableError), client.lock("b", wait=0.1):
            pass
        monkeypatch.undo()
        over.set()


def test_another_sidecar_at_a_known_address_cannot_revoke_a_lock(own_sidecar: Sidecar, monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(host: str, port: int) -> list[Any]:
        raise socket.gaierror("no name server")

    sidecar = Client(f"localhost:{port_of(own_sidecar)}")._sidecar
    monkeypatch.setattr(_http, "IDLE_CONNECTIONS_MAX", 0)
    resolve_to([port_of(own_sidecar)], monkeypatch)

    async def renew_before_and_after_dns_fails() -> None:
        for losses in ["held-elsewhere"], []:
            reply = await sidecar.request("locks/batch", 20, {"channel": "c", "renew": ["held-elsewhere"]}, is_renewal=True)
            assert [failure["id"] for failure in reply["failed"]] == losses
            monkeypatch.setattr(_http, "resolve", fail)

    asyncio.run(renew_before_and_after_dns_fails())


def test_without_dns_tls_requests_use_known_addresses(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    over = Event()
    lookups: list[int] = []

    async def hang(host: str, port: int) -> list[Any]:
        lookups.append(port)
        await over.wait_async()
        raise socket.gaierror("no name server")

    cli(tmp_path, "tls", "init")
    cli(tmp_path, "tls", "issue", "web")
    for name, file in {"CA": "ca.pem", "CERT": "web.pem", "KEY": "web-key.pem"}.items():
        monkeypatch.setenv(f"QUORATE_TLS_{name}", str(tmp_path / file))
    monkeypatch.setattr(_http, "IDLE_CONNECTIONS_MAX", 0)
    with Sidecar(tmp_path, "--tls-authority", "authority.pem") as sidecar:
        client = Client(f"https://{sidecar.address}")
        with client.lock("a", wait=20):
            monkeypatch.setattr(_http, "resolve", hang)
        with client.lock("a", wait=20):
            assert lookups.count(port_of(sidecar)) == 1
    over.set()
