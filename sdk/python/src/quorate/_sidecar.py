"""Sends requests to the sidecar, with the credentials of the environment."""

import asyncio
import base64
import functools
import ipaddress
import json
import os
import random
import re
import ssl
import urllib.parse
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from ._errors import QuorateError
from ._http import Pool
from ._runtime import log, now, runtime
from ._spelling import reject_misspellings

WARNING_INTERVAL = 10.0
JSON = json.JSONEncoder(separators=(",", ":"))

File = str | os.PathLike[str]


class Sidecar:
    def __init__(self, address: str | None, token: str | None, token_file: File | None, tls: dict[str, File | None]) -> None:
        reject_misspellings("QUORATE_NAMESPACE")
        if not address:
            reject_misspellings("QUORATE_HTTP")
        address = address or variable("QUORATE_HTTP") or "127.0.0.1:7601"
        parsed = re.fullmatch(r"(?:https?://)?(?:[\w.-]+|\[[0-9a-fA-F:.]+\])(?::(\d+))?/?", address)
        if not parsed or int(parsed[1] or 0) > 65535:
            # The value could contain a password.
            raise ValueError("invalid address or QUORATE_HTTP: expected HOST:PORT, http://HOST:PORT or https://HOST:PORT")
        if variable("QUORATE_NAMESPACE"):
            raise ValueError("cannot use QUORATE_NAMESPACE: the HTTP API has no namespaces; unset it, and use absolute lock paths")
        self._url = (address if "://" in address else f"http://{address}").removesuffix("/")
        url = urllib.parse.urlsplit(self._url)
        self._host = url.hostname or ""
        self._port = url.port if url.port is not None else 443 if url.scheme == "https" else 80
        self._authority = url.netloc if url.netloc.isascii() else f"{self._host.encode('idna').decode()}:{self._port}"
        self._token = token or variable("QUORATE_TOKEN")
        self._token_file = token_file or (None if token else variable("QUORATE_TOKEN_FILE"))
        self._user = variable("QUORATE_AUTH")
        self._tls: tuple[str, ...] = ()
        if url.scheme == "https":
            self._tls = tuple(os.fspath(file or variable(f"QUORATE_TLS_{name}") or "") for name, file in tls.items())
            if bool(self._tls[1]) != bool(self._tls[2]):
                raise ValueError("cannot load the client certificate: set both QUORATE_TLS_CERT and QUORATE_TLS_KEY")
        elif (self._token or self._token_file or self._user) and not is_loopback(self._host):
            raise ValueError(f"cannot send credentials to {self._url} in plaintext; use an https:// address")
        self._warned_at: dict[str, float] = {}
        # Reports invalid files and tokens at startup.
        self._ssl_context()
        self._authorization()

    async def request(
        self, route: str, timeout: float, body: dict[str, Any] | None = None, query: dict[str, Any] | None = None, is_renewal: bool = False
    ) -> Any:
        """Sends one request. Unless the code of the error is `outcome_unknown`, a failed request has had no effect."""
        request = self._encode(route, body, query)
        pool = self._pool()
        until = now() + timeout
        connection = None
        try:
            connection = await pool.take(self._ssl_context, timeout, is_renewal)
            status, content = await connection.exchange(request, until - now())
        except Exception as error:
            raise self.no_response(route, error, "outcome_unknown" if connection else "unreachable") from error
        finally:
            if connection:
                pool.put(connection)
        try:
            reply = json.loads(content)
            if status == 200 and connection.is_single_use:
                # Another sidecar at a last known address does not know the locks either.
                reply["failed"] = [failure for failure in reply["failed"] if failure["error"].get("reason") != "unknown"]
            if status == 200:
                return reply
            raise QuorateError(reply["error"], reply["code"], reply.get("reason"))
        except (ValueError, LookupError, TypeError):
            # Without a length, only the unfinished JSON shows that the connection broke.
            is_cut_off = status == 200 and content[:1] in (b"", b"{")
            code = "outcome_unknown" if status >= 500 or is_cut_off else "invalid"
            message = f"unexpected response {status} to {route} from {self._url}; check that this is the --http-addr"
            raise QuorateError(message, code) from None

    def no_response(self, route: str, cause: Exception, code: str) -> QuorateError:
        is_absent = self._host in ("127.0.0.1", "::1", "localhost") and isinstance(cause, ConnectionRefusedError)
        hint = "; for development, start a local ensemble with `quorate dev`" if is_absent else ""
        return QuorateError(f"no response to {route} from {self._url}: {str(cause) or type(cause).__name__}{hint}", code)

    def too_old(self) -> QuorateError:
        return QuorateError(f"the server at {self._url} is not a sidecar of version 0.10.0 or later; upgrade the sidecar first", "invalid")

    def is_temporary(self, error: QuorateError) -> bool:
        """Whether the same request may succeed later. A token file can be rotated meanwhile."""
        is_rotating = error.code == "unauthenticated" and bool(self._token_file)
        return is_rotating or error.code in ("unreachable", "outcome_unknown", "unavailable", "limit")

    def warn(self, topic: str, message: str) -> None:
        """Logs at most one warning per topic and interval, because an outage affects all jobs alike."""
        if now() >= self._warned_at.get(topic, -WARNING_INTERVAL) + WARNING_INTERVAL:
            self._warned_at[topic] = now()
            log(message)

    async def pause(self, error: QuorateError, pauses: Iterator[float], until: float) -> None:
        """Waits before a retry."""
        await asyncio.sleep(self.retry_delay(error, pauses, until))

    def retry_delay(self, error: QuorateError, pauses: Iterator[float], until: float) -> float:
        """Warns of a retry, and returns the time until then."""
        self.warn(error.code, f"retrying: {error}")
        return max(0, min(next(pauses), until - now()))

    def _pool(self) -> Pool:
        pools = runtime().pools
        key = (self._url, self._tls)
        if key not in pools:
            pools[key] = Pool(self._host, self._port)
        return pools[key]

    def _encode(self, route: str, body: dict[str, Any] | None, query: dict[str, Any] | None) -> bytes:
        target = f"/api/v1/{route}?{urllib.parse.urlencode(query)}" if query else f"/api/v1/{route}"
        # The JSON is ASCII, so its length in characters is its length in bytes.
        content = JSON.encode(without_none(body)) if body else ""
        head = f"Host: {self._authority}\r\nContent-Type: application/json\r\nContent-Length: {len(content)}\r\n{self._authorization()}"
        return f"{'POST' if body else 'GET'} {target} HTTP/1.1\r\n{head}\r\n{content}".encode()

    def _authorization(self) -> str:
        """Returns the line of the header, if there are credentials."""
        try:
            token = Path(self._token_file).read_text("utf-8") if self._token_file else self._token
        except OSError as error:
            raise QuorateError(f"cannot read the token file: {error}", "unauthenticated") from error
        except UnicodeDecodeError as error:
            line = error.object.count(b"\n", 0, error.start) + 1
            message = f"cannot read the token file {self._token_file}: line {line} is not valid UTF-8 text"
            # The original error holds the contents of the file.
            raise QuorateError(message, "unauthenticated") from None
        if token is None:
            return f"Authorization: Basic {base64.b64encode(self._user.encode()).decode()}\r\n" if self._user else ""
        # A line break would end the header.
        if not re.fullmatch("[!-~]+", token.strip()):
            raise QuorateError("invalid token: expected printable ASCII characters without spaces", "unauthenticated")
        return f"Authorization: Bearer {token.strip()}\r\n"

    def _ssl_context(self) -> ssl.SSLContext | None:
        if not self._tls:
            return None
        return ssl_context(self._tls, tuple(os.stat(file).st_mtime_ns for file in self._tls if file))


@functools.lru_cache(maxsize=8)
def ssl_context(tls: tuple[str, ...], _modified: tuple[int, ...]) -> ssl.SSLContext:
    """Loads the files again when they have changed, so that new connections use a renewed certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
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
        pause = min(pause * 2, 0.25)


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
