"""Tokens, TLS and the other variables."""

import logging
import re
import time
from pathlib import Path

import pytest
from processes import Sidecar, cli, eventually, free_port

import quorate
from quorate import Client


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
    ],
)
def test_invalid_variables_fail_at_startup(variables: dict[str, str], message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with pytest.raises((ValueError, quorate.QuorateError), match=message) as error:
        Client()
    assert "secret" not in str(error.value)


def test_lock_outlasts_the_rotation_of_its_token(
    own_sidecar: Sidecar, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    own_sidecar.cli("upgrade", "finish")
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
