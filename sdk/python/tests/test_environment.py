"""Tokens, TLS and the other variables."""

import asyncio
import logging
import re
import signal
import time
from pathlib import Path
from typing import Any

import pytest
from processes import Sidecar, cli, eventually, free_port

import quorate
from quorate import Client, _http


def test_proxy_variables_are_ignored(sidecar: Sidecar, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("http_proxy", "HTTP_PROXY", "ALL_PROXY"):
        monkeypatch.setenv(name, f"http://127.0.0.1:{free_port()}")
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("QUORATE_HTTP", f'"{sidecar.address}" ')
    with Client().lock(path) as lock:
        assert lock.held


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"QUORATE_HTTP": "sidecar.invalid:7601", "QUORATE_TOKEN": "secret"}, "in plaintext"),
        ({"QUORATE_HTTP": "user:secret@localhost:7601"}, "expected HOST:PORT"),
        ({"QUORATE_HTTP": "localhost:76010"}, "expected HOST:PORT"),
        ({"QUORATE_TOKEN": "secret\nvalue"}, "invalid token"),
        ({"QUORATE_HTTP": "https://localhost:7601", "QUORATE_TLS_CERT": "a.pem"}, "set both"),
        ({"QUORATE_NAMESPACE": "shop"}, "no namespaces"),
        ({"QUORATE_NAMESPCE": "secret"}, "QUORATE_NAMESPCE; did you mean QUORATE_NAMESPACE"),
        ({"QOURATE_NAMESPACE": "secret"}, "did you mean QUORATE_NAMESPACE"),
        ({"QUORATE_HTPP": "secret:7601"}, "did you mean QUORATE_HTTP"),
        ({"QUORATE_HTTP": "localhost:7601/secret"}, "expected HOST:PORT"),
    ],
)
def test_invalid_variables_fail_at_startup(variables: dict[str, str], message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with pytest.raises((ValueError, quorate.QuorateError), match=message) as error:
        Client()
    assert "secret" not in str(error.value)


def test_variables_of_other_programs_are_ignored(sidecar: Sidecar, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("QUORATE_HTTP_ADDR", "QUORATE_HTTP_2", "QUORATE_PORT", "QUORATE_SERVICE_PORT_HTTP", "QUOTE_NAMESPACE"):
        monkeypatch.setenv(name, "value")
    monkeypatch.setenv("QUORATE_NAMESPCE", "")
    monkeypatch.setenv("QUORATE_HTTPS", sidecar.address)
    monkeypatch.setenv("QUORATE_HTTP", sidecar.address)
    with Client().lock(path) as lock:
        assert lock.held


@pytest.mark.parametrize(("value", "ttl"), [(None, 10), ("", 10), ("40000", 40), ('"20000" ', 20), ("9" * 15, 40)])
def test_variable_sets_the_default_ttl(value: str | None, ttl: int, sidecar: Sidecar, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if value is not None:
        monkeypatch.setenv("QUORATE_LOCK_TTL_MS", value)
    client = Client(sidecar.address)
    for acquire in (client.lock, client.lead):
        with acquire(path, wait=30) as lock:
            assert lock.ttl == ttl
        with acquire(path, wait=30, ttl=10) as lock:
            assert lock.ttl == 10


@pytest.mark.parametrize("value", ["0", "-1", "40s", "1.5", "4e4", "40_000", "9" * 16])
def test_invalid_default_ttl_fails_at_startup(value: str, sidecar: Sidecar, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_LOCK_TTL_MS", value)
    with pytest.raises(ValueError, match=f'"{value}" for QUORATE_LOCK_TTL_MS'):
        Client(sidecar.address)


def test_lock_outlasts_the_rotation_of_its_token(
    own_sidecar: Sidecar, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    file, old = own_sidecar.directory / "token", own_sidecar.cli("access", "token", "web")
    [old_id] = re.findall(r"token:web\s+(\w+)", own_sidecar.cli("access", "show"))
    file.write_text(old)
    monkeypatch.setenv("QUORATE_TOKEN_FILE", str(file))
    with Client(own_sidecar.address).lock("a", ttl=15) as lock:
        new = own_sidecar.cli("access", "token", "web")
        own_sidecar.cli("access", "revoke", "web", old_id)
        eventually(lambda: "retrying" in caplog.text)
        deadline = time.monotonic() + lock.remaining
        file.write_text(new)
        eventually(lambda: time.monotonic() + lock.remaining > deadline + 0.1)
    with pytest.raises(quorate.LockRejectedError), Client(own_sidecar.address, token=old).lock("a"):
        pass
    assert old.strip() not in caplog.text and new.strip() not in caplog.text


def test_undecodable_token_file_is_named_without_its_contents(sidecar: Sidecar, path: str, tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_bytes(b"hunter2\xe9\n")
    with pytest.raises(quorate.QuorateError) as raised, Client(sidecar.address, token_file=file).lock(path):
        pass
    assert f"{file}: line 1 is not valid UTF-8 text" in str(raised.value)
    assert "hunter2" not in str(raised.value)


def test_tls_uses_the_variables_of_the_rust_sdk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cli(tmp_path, "tls", "init")
    cli(tmp_path, "tls", "issue", "web")
    with Sidecar(tmp_path, "--tls-authority", "authority.pem") as sidecar:
        address = f"https://{sidecar.address}"
        with pytest.raises(quorate.QuorateError, match="CERTIFICATE_VERIFY_FAILED"):
            Client(address).settings("a", wait=0).start()
        monkeypatch.setenv("QUORATE_TLS_CA", str(tmp_path / "ca.pem"))
        with pytest.raises(quorate.QuorateError):
            Client(address).settings("a", wait=0).start()
        monkeypatch.setenv("QUORATE_TLS_CERT", str(tmp_path / "web.pem"))
        monkeypatch.setenv("QUORATE_TLS_KEY", str(tmp_path / "web-key.pem"))
        with Client(address).lock("a") as lock:
            assert lock.held


def test_burst_of_acquisitions_starts_few_handshakes_at_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Simultaneous TLS handshakes take the background thread's time from renewals."""
    cli(tmp_path, "tls", "init")
    cli(tmp_path, "tls", "issue", "web")
    connect, ports, closed_port = _http.connect, [], free_port()

    async def recorded_connect(address: Any) -> Any:
        ports.append(address[4][1])
        return await connect(address)

    async def work(lock: quorate.Lock) -> None:
        async with lock:
            pass

    async def burst(sidecar: Sidecar, client: Client) -> None:
        sidecar.process.send_signal(signal.SIGSTOP)
        tasks = asyncio.gather(*(work(client.lock("burst", key, wait=None, ttl=40)) for key in range(24)))
        await asyncio.sleep(0)
        # This request starts after the burst, and does not wait for a sidecar that hangs.
        with pytest.raises(quorate.QuorateError):
            Client(f"127.0.0.1:{closed_port}").settings("a", wait=0).start()
        handshakes = ports.count(int(sidecar.address.rsplit(":", 1)[1]))
        sidecar.process.send_signal(signal.SIGCONT)
        await tasks
        assert 1 <= handshakes <= 2

    monkeypatch.setattr(_http, "connect", recorded_connect)
    with Sidecar(tmp_path, "--tls-authority", "authority.pem") as sidecar:
        address = f"https://{sidecar.address}"
        client = Client(address, tls_ca=tmp_path / "ca.pem", tls_cert=tmp_path / "web.pem", tls_key=tmp_path / "web-key.pem")
        asyncio.run(burst(sidecar, client))
