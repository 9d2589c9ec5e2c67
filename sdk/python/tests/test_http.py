"""The HTTP client, against servers that respond in other ways than the sidecar."""

import contextlib
import socket
import threading
from collections.abc import Iterator

import httpx
import pytest
from processes import Sidecar, eventually

from quorate import Client, LockRejectedError, QuorateError

OLD_BODY = b'{"index": 1, "next": null, "stale_ms": 0, "settings": [{"key": "a", "value": "b"}]}'
BODY = b'{"cursor": "c", "ensemble_id": "1", "contexts": [], ' + OLD_BODY[1:]
OK = b"HTTP/1.1 200 OK\r\n"
CHUNKS = b"5;name=value\r\n%s\r\n%x\r\n%s\r\n0\r\n\r\n" % (BODY[:5], len(BODY) - 5, BODY[5:])


@contextlib.contextmanager
def responding_once(response: bytes) -> Iterator[Client]:
    def respond() -> None:
        with server.accept()[0] as connection:
            connection.recv(65536)
            connection.sendall(response)

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=respond, daemon=True).start()
        yield Client(f"127.0.0.1:{server.getsockname()[1]}")


@pytest.mark.parametrize(
    "response",
    [OK + b"CONTENT-LENGTH: %d\r\n\r\n" % len(BODY) + BODY, OK + b"Transfer-Encoding: chunked\r\n\r\n" + CHUNKS, OK + b"\r\n" + BODY],
    ids=["length", "chunks", "close"],
)
def test_each_framing_is_read(response: bytes) -> None:
    with responding_once(response) as client, client.settings("a", wait=0) as settings:
        assert settings.get("a") == "b"


def test_interim_response_is_skipped() -> None:
    with responding_once(b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"\r\n" + BODY) as client, client.settings("a", wait=0) as settings:
        assert settings.get("a") == "b"


@pytest.mark.parametrize("response", [b"", b"SSH-2.0\r\n\r\n", OK + b"Content-Length: 999\r\n\r\n" + BODY], ids=["empty", "ssh", "short"])
def test_broken_response_has_an_unknown_outcome(response: bytes) -> None:
    with responding_once(response) as client, pytest.raises(QuorateError) as error:
        client.settings("a", wait=0).start()
    assert error.value.code == "outcome_unknown"


@pytest.mark.parametrize(("body", "code"), [(b"", "outcome_unknown"), (b'{"id": "a', "outcome_unknown"), (b"<html></html>", "invalid")])
def test_write_whose_response_is_cut_off_has_an_unknown_outcome(body: bytes, code: str) -> None:
    with responding_once(OK + b"\r\n" + body) as client, pytest.raises(QuorateError) as error:
        client.register("a", 80, wait=0, drain=None).start()
    assert error.value.code == code


def test_intercepting_httpx_has_no_effect(client: Client, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(httpx.AsyncHTTPTransport, "handle_async_request", None)
    with client.lock(path) as lock:
        assert lock.held


def test_older_sidecar_is_named() -> None:
    unknown_path = b'HTTP/1.1 404 Not Found\r\n\r\n{"error": "unknown path", "code": "not_found"}'
    with responding_once(unknown_path) as client, pytest.raises(LockRejectedError, match="upgrade the sidecar"), client.lock("a"):
        pass
    with responding_once(OK + b"\r\n" + OLD_BODY) as client, pytest.raises(QuorateError, match="upgrade the sidecar"):
        client.settings("a").start()


def test_waiter_keeps_its_position_when_it_repeats_its_request(
    client: Client, sidecar: Sidecar, path: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("quorate._channel.WAIT_MS", 200)
    earlier = sidecar.post("locks/acquire", path=path, ttl_ms=40_000)
    queue: list[int] = []

    def release_after_repeats() -> None:
        sidecar.wait_for_queue(path, 2)
        queue.extend(sidecar.queue(path))
        threading.Timer(1.5, lambda: sidecar.post("locks/release", id=earlier["id"])).start()

    eventually(lambda: sidecar.queue(path))
    threading.Thread(target=release_after_repeats).start()
    with client.lock(path, wait=30) as lock:
        assert lock.token == queue[1]
    assert "retrying" not in caplog.text
