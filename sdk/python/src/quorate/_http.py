"""A minimal HTTP/1.1 client for the background thread.

General-purpose clients take several times the processor time, and applications and their tests instrument or intercept them.
"""

import _socket
import asyncio
import contextlib
import functools
import ssl
from asyncio.staggered import staggered_race
from collections.abc import Callable, Mapping
from typing import Any

from ._threads import Event, native

IDLE_CONNECTIONS_MAX = 32
IDLE_TIME_MAX = 60
READ_BYTES = 32 << 10
# How long one address of a host name may be silent before the next one is tried too.
ATTEMPT_DELAY = 0.25
# The head start of a lookup over the known addresses, so that an outdated address is not dialed while DNS is healthy.
LOOKUP_HEAD_START = 0.05


class Pool:
    """The idle connections to one address. Their total number has no limit, because views could exhaust it."""

    def __init__(self, host: str, port: int) -> None:
        self._host = host
        self._port = port
        self._idle: list[Connection] = []
        self._known: list[Any] = []
        self._lookup: asyncio.Task[list[Any]] | None = None

    async def take(self, tls: Callable[[], ssl.SSLContext | None], timeout: float, is_renewal: bool) -> Connection:
        if connection := self._take_idle():
            return connection
        async with asyncio.timeout(timeout):
            return await self._connect(tls(), is_renewal)

    def put(self, connection: Connection) -> None:
        if connection.is_reusable and len(self._idle) < IDLE_CONNECTIONS_MAX:
            self._idle.append(connection)
        else:
            connection.close()

    def _take_idle(self) -> Connection | None:
        while self._idle:
            connection = self._idle.pop()
            if connection.is_reusable:
                return connection
            connection.close()
        return None

    async def _connect(self, tls: ssl.SSLContext | None, is_renewal: bool) -> Connection:
        """Also dials the last known addresses if DNS is slow or fails.

        They may belong to another server by now. TLS rejects it. Without TLS, they get only a renewal, which no other server grants.
        """
        lookup = self._look_up()
        await asyncio.wait([lookup], timeout=LOOKUP_HEAD_START)
        known = self._known
        if (lookup.done() and not lookup.exception()) or not known or not (tls or is_renewal):
            return await self._race(await asyncio.shield(lookup), tls)
        dialing = asyncio.create_task(self._race(known, tls))
        try:
            await asyncio.wait([dialing, lookup], return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            if not dialing.cancel() and not dialing.exception():
                dialing.result().close()
            raise
        if set(self._known) != set(known) and dialing.cancel():
            return await self._race(self._known, tls)
        connection = await dialing
        connection.is_single_use = not tls
        return connection

    def _look_up(self) -> asyncio.Task[list[Any]]:
        """One lookup runs at a time, and it outlives its callers."""
        if not self._lookup or self._lookup.done():
            self._lookup = asyncio.create_task(resolve(self._host, self._port))
            self._lookup.add_done_callback(self._remember)
        return self._lookup

    def _remember(self, lookup: asyncio.Task[list[Any]]) -> None:
        if not lookup.cancelled() and not lookup.exception():
            self._known = lookup.result()

    async def _race(self, addresses: list[Any], tls: ssl.SSLContext | None) -> Connection:
        """Staggers the attempts as in RFC 8305. `open_connection` can do so too, but it would use an executor and a patched socket."""
        attempts = [functools.partial(self._open, address, tls) for address in addresses]
        connection, _, errors = await staggered_race(attempts, ATTEMPT_DELAY)
        if isinstance(connection, Connection):
            return connection
        # A failed handshake says more than another address that refuses connections.
        raise max(filter(None, errors), key=lambda error: isinstance(error, ssl.SSLError))

    async def _open(self, address: Any, tls: ssl.SSLContext | None) -> Connection:
        sock = await connect(address)
        return Connection(*await asyncio.open_connection(sock=sock, ssl=tls, server_hostname=self._host if tls else None))


class Connection:
    """Carries one request at a time."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.is_single_use = False
        self._reader = reader
        self._writer = writer
        # With its default of 256 KiB, asyncio maps and unmaps memory for each read.
        writer.transport.max_size = READ_BYTES  # type: ignore[attr-defined]
        self._loop = asyncio.get_running_loop()
        self._reusable_until = self._loop.time() + IDLE_TIME_MAX

    @property
    def is_reusable(self) -> bool:
        is_broken = self._reader.at_eof() or self._reader.exception() or self._writer.is_closing()
        return not is_broken and not self.is_single_use and self._loop.time() < self._reusable_until

    async def exchange(self, request: bytes, timeout: float) -> tuple[int, bytes]:
        """Returns the status and the body of the response. After a failure or a cancellation, the connection is not reusable."""
        self._reusable_until = 0
        timer = self._loop.call_later(timeout, lambda: self._reader.set_exception(TimeoutError()))
        try:
            self._writer.write(request)
            status, headers = await self._read_head()
            body = await self._read_body(headers)
        except asyncio.IncompleteReadError:
            raise ConnectionError("the connection was closed") from None
        finally:
            timer.cancel()
        if headers.get(b"connection") != b"close":
            self._reusable_until = self._loop.time() + IDLE_TIME_MAX
        return status, body

    def close(self) -> None:
        self._writer.transport.abort()

    async def _read_head(self) -> tuple[int, Mapping[bytes, bytes]]:
        """Skips interim responses, which a proxy can send without being asked."""
        while True:
            status, headers = parse_head(await self._reader.readuntil(b"\r\n\r\n"))
            if status >= 200:
                return status, headers

    async def _read_body(self, headers: Mapping[bytes, bytes]) -> bytes:
        if headers.get(b"transfer-encoding") == b"chunked":
            return await self._read_chunks()
        if b"content-length" in headers:
            return await self._reader.readexactly(int(headers[b"content-length"]))
        return await self._reader.read()

    async def _read_chunks(self) -> bytes:
        chunks = []
        while size := int((await self._reader.readuntil(b"\r\n")).partition(b";")[0], 16):
            chunks.append((await self._reader.readexactly(size + 2))[:size])
        while await self._reader.readuntil(b"\r\n") != b"\r\n":
            pass
        return b"".join(chunks)


# Most responses repeat an earlier head, because its date has whole seconds.
@functools.lru_cache(maxsize=16)
def parse_head(head: bytes) -> tuple[int, Mapping[bytes, bytes]]:
    if not head.startswith(b"HTTP/1."):
        raise ValueError("the response is not HTTP/1")
    status_line, *lines = head.lower().rstrip().split(b"\r\n")
    fields = (line.partition(b":") for line in lines)
    return int(status_line[9:12]), {name: value.strip() for name, _, value in fields}


async def connect(address: Any) -> Any:
    family, kind, protocol, _, endpoint = address
    # gevent replaces `socket.socket`, but not the C class.
    sock: Any = _socket.socket(family, kind, protocol)
    try:
        sock.setblocking(False)
        await asyncio.get_running_loop().sock_connect(sock, endpoint)
    except BaseException:
        sock.close()
        raise
    return sock


async def resolve(host: str, port: int) -> list[Any]:
    """Resolves a name on its own thread. An executor would use a greenlet under gevent, and reject work at exit."""
    with contextlib.suppress(_socket.gaierror):
        return _socket.getaddrinfo(host, port, 0, _socket.SOCK_STREAM, 0, _socket.AI_NUMERICHOST)
    addresses: list[Any] = []
    errors: list[Exception] = []
    done = Event()

    def look_up() -> None:
        try:
            addresses.extend(_socket.getaddrinfo(host, port, 0, _socket.SOCK_STREAM))
        except Exception as error:
            errors.append(error)
        done.set()

    try:
        native.start_new_thread(look_up, ())
    except RuntimeError:
        # The process has reached its limit of threads.
        look_up()
    await done.wait_async()
    if errors:
        raise errors[0]
    return addresses
