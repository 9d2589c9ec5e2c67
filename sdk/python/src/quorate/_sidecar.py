"""Sends requests to the sidecar, with the credentials of the environment."""

import asyncio
import base64
import contextlib
import functools
import ipaddress
import json
import os
import random
import re
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import anyio
import httpx

from ._errors import QuorateError
from ._runtime import log, now, runtime

IDLE_CONNECTIONS_MAX = 32
# How many requests per route connect and send at once. Renewals are exempt, so that a burst of TLS handshakes cannot starve them.
SENDERS_MAX = 8
WARNING_INTERVAL = 10.0

File = str | os.PathLike[str]


class Sidecar:
    def __init__(self, address: str | None, token: str | None, token_file: File | None, tls: dict[str, File | None]) -> None:
        address = address or variable("QUORATE_HTTP") or "127.0.0.1:7601"
        parsed = re.fullmatch(r"(?:https?://)?(?:[\w.-]+|\[[0-9a-fA-F:.]+\])(?::(\d+))?/?", address)
        if not parsed or int(parsed[1] or 0) > 65535:
            # The value could contain a password.
            raise ValueError("invalid address or QUORATE_HTTP: expected HOST:PORT, http://HOST:PORT or https://HOST:PORT")
        if variable("QUORATE_NAMESPACE"):
            raise ValueError("cannot use QUORATE_NAMESPACE: the HTTP API has no namespaces; unset it, and use absolute lock paths")
        self._url = httpx.URL(address if "://" in address else f"http://{address}")
        self._token = token or variable("QUORATE_TOKEN")
        self._token_file = token_file or (None if token else variable("QUORATE_TOKEN_FILE"))
        self._user = variable("QUORATE_AUTH")
        self._tls: tuple[str, ...] = ()
        if self._url.scheme == "https":
            self._tls = tuple(os.fspath(file or variable(f"QUORATE_TLS_{name}") or "") for name, file in tls.items())
            if bool(self._tls[1]) != bool(self._tls[2]):
                raise ValueError("cannot load the client certificate: set both QUORATE_TLS_CERT and QUORATE_TLS_KEY")
        elif (self._token or self._token_file or self._user) and not is_loopback(self._url.host):
            raise ValueError(f"cannot send credentials to {self._url} in plaintext; use an https:// address")
        self._warned_at: dict[str, float] = {}
        # Reports invalid files and tokens at startup.
        self._ssl_context()
        self._authorization()

    async def request(self, route: str, timeout: float, body: dict[str, Any] | None = None, query: dict[str, Any] | None = None) -> Any:
        """Sends one request. Unless the code of the error is `outcome_unknown`, a failed request has had no effect."""
        headers = {"Content-Type": "application/json", **self._authorization()}
        url = self._url.copy_with(path=f"/api/v1/{route}", params=query)
        method, content = ("POST", json.dumps(without_none(body))) if body else ("GET", None)
        sending = contextlib.AsyncExitStack()

        async def trace(event: str, _: object) -> None:
            if event == "http11.receive_response_headers.started":
                await sending.aclose()

        # Each request has its own transport. A shared pool takes quadratic time in its connections, and has a limit that waiters
        # could exhaust. Unlike httpx's clients, a transport also ignores proxy variables and logs no requests.
        idle, transport = runtime().idle.setdefault((self._url, self._tls), []), None
        try:
            with anyio.fail_after(timeout):
                if route != "locks/renew":
                    await sending.enter_async_context(runtime().senders.setdefault((self._url, route), asyncio.Semaphore(SENDERS_MAX)))
                transport = idle.pop() if idle else httpx.AsyncHTTPTransport(self._ssl_context(), limits=httpx.Limits(keepalive_expiry=60))
                request = httpx.Request(method, url, headers=headers, content=content, extensions={"trace": trace})
                response = await transport.handle_async_request(request)
                await response.aread()
            if len(idle) < IDLE_CONNECTIONS_MAX:
                idle.append(transport)
                transport = None
        except Exception as error:
            # httpx does not wrap all errors of the layers below it.
            code = "unreachable" if not transport or isinstance(error, httpx.ConnectError) else "outcome_unknown"
            raise QuorateError(f"no response to {route} from {self._url}: {str(error) or type(error).__name__}", code) from error
        finally:
            await sending.aclose()
            if transport:
                with anyio.CancelScope(shield=True):
                    await transport.aclose()
        try:
            reply = response.json()
            if response.status_code == 200:
                return reply
            raise QuorateError(reply["error"], reply["code"], reply.get("reason"))
        except (ValueError, LookupError, TypeError):
            code = "outcome_unknown" if response.status_code >= 500 else "invalid"
            message = f"unexpected response {response.status_code} to {route} from {self._url}; check that this is the --http-addr"
            raise QuorateError(message, code) from None

    def is_temporary(self, error: QuorateError) -> bool:
        """Whether the same request may succeed later. A token file can be rotated meanwhile."""
        is_rotating = error.code == "unauthenticated" and bool(self._token_file)
        return is_rotating or error.code in ("unreachable", "outcome_unknown", "unavailable", "limit")

    def warn(self, topic: str, message: str) -> None:
        """Logs at most one warning per topic and interval, because an outage affects all jobs alike."""
        if now() >= self._warned_at.get(topic, -WARNING_INTERVAL) + WARNING_INTERVAL:
            self._warned_at[topic] = now()
            log.warning("%s", message)

    async def pause(self, error: QuorateError, pauses: Iterator[float], until: float) -> None:
        """Waits before a retry."""
        self.warn(error.code, f"retrying: {error}")
        await anyio.sleep(max(0, min(next(pauses), until - now())))

    def _authorization(self) -> dict[str, str]:
        try:
            token = Path(self._token_file).read_text("latin-1") if self._token_file else self._token
        except OSError as error:
            raise QuorateError(f"cannot read the token file: {error}", "unauthenticated") from error
        if token is None:
            return {"Authorization": f"Basic {base64.b64encode(self._user.encode()).decode()}"} if self._user else {}
        # The HTTP client would quote an invalid header in its error.
        if not re.fullmatch("[!-~]+", token.strip()):
            raise QuorateError("invalid token: expected printable ASCII characters without spaces", "unauthenticated")
        return {"Authorization": f"Bearer {token.strip()}"}

    def _ssl_context(self) -> ssl.SSLContext:
        return ssl_context(self._tls, tuple(os.stat(file).st_mtime_ns for file in self._tls if file))


@functools.lru_cache(maxsize=8)
def ssl_context(tls: tuple[str, ...], _modified: tuple[int, ...]) -> ssl.SSLContext:
    """Loads the files again when they have changed, so that new connections use a renewed certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if tls:
        ca, certificate, key = tls
        context.load_verify_locations(ca) if ca else context.load_default_certs()
        if certificate:
            context.load_cert_chain(certificate, key)
    return context


def backoff() -> Iterator[float]:
    """Yields pauses that stay short, because a lock must be renewed soon after its sidecar has restarted."""
    pause = 0.05
    while True:
        yield pause * random.uniform(0.5, 1)
        pause = min(pause * 2, 0.5)


def variable(name: str) -> str | None:
    """Reads a variable without the whitespace and quotes that environment files leave in it."""
    return re.sub(r"""^(["'])(.*)\1$""", r"\2", os.environ.get(name, "").strip()) or None


def without_none(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
