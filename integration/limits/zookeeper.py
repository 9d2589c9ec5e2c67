"""A minimal ZooKeeper client. Unlike kazoo, it needs no threads and never reconnects, so a scenario can open thousands."""

import enum
import socket
import ssl
import struct
from collections.abc import Sequence
from typing import Protocol

from deploy_checks.tools import TIMEOUT

from .server import LONG_TIMEOUT_MS
from .testbed import Testbed

OK = 0
OPERATION_TIMEOUT = -7
NO_NODE = -101
LIMIT_EXCEEDED = -125
EVENT_XID = -1
ALL_PERMISSIONS = 31
PIPELINE_DEPTH = 200


class Opcode(enum.IntEnum):
    CREATE = 1
    DELETE = 2
    EXISTS = 3
    CLOSE = -11


class Mode(enum.IntEnum):
    PERSISTENT = 0
    EPHEMERAL = 1
    EPHEMERAL_SEQUENTIAL = 3


class Endpoint(Protocol):
    """A server, or a service with an embedded member."""

    bed: Testbed
    ports: dict[str, int]


class Session:
    def __init__(self, server: Endpoint, tls: ssl.SSLContext | None = None, timeout_ms: int = LONG_TIMEOUT_MS) -> None:
        self.events = 0
        self._xid = 0
        connection = socket.create_connection(("127.0.0.1", server.ports["zookeeper"]), TIMEOUT)
        self._socket = server.bed.enter_context(tls.wrap_socket(connection, server_hostname="127.0.0.1") if tls else connection)
        self._reader = server.bed.enter_context(self._socket.makefile("rb"))
        # The protocol version, the last zxid, the timeout, the session id and its password.
        self._socket.sendall(_buffer(struct.pack(">iqiq", 0, 0, timeout_ms, 0) + _buffer(bytes(16))))
        self._read_frame()

    def close(self) -> None:
        self.apply(_integer(Opcode.CLOSE))
        self._reader.close()
        self._socket.close()

    def apply(self, *requests: bytes) -> None:
        errors = set(self.attempt(requests)) - {OK}
        assert not errors, f"requests failed with the codes {errors}"

    def attempt(self, requests: Sequence[bytes]) -> list[int]:
        """Returns the error code of each request."""
        codes = []
        for start in range(0, len(requests), PIPELINE_DEPTH):
            batch = requests[start : start + PIPELINE_DEPTH]
            self._socket.sendall(b"".join(map(self._frame, batch)))
            codes += [self._read_code() for _ in batch]
        return codes

    def _frame(self, request: bytes) -> bytes:
        self._xid += 1
        return _buffer(_integer(self._xid) + request)

    def _read_code(self) -> int:
        while True:
            xid, _zxid, code = struct.unpack_from(">iqi", self._read_frame())
            if xid != EVENT_XID:
                return int(code)
            self.events += 1

    def _read_frame(self) -> bytes:
        length = self._reader.read(4)
        if not length:
            raise ConnectionResetError("the server closed the ZooKeeper connection")
        return self._reader.read(int.from_bytes(length, "big"))


def create(path: str, data: bytes = b"", mode: Mode = Mode.PERSISTENT) -> bytes:
    acl = _integer(1) + _integer(ALL_PERMISSIONS) + _buffer(b"world") + _buffer(b"anyone")
    return _integer(Opcode.CREATE) + _buffer(path.encode()) + _buffer(data) + acl + _integer(mode)


def delete(path: str) -> bytes:
    return _integer(Opcode.DELETE) + _buffer(path.encode()) + _integer(-1)


def exists(path: str, watch: bool = False) -> bytes:
    return _integer(Opcode.EXISTS) + _buffer(path.encode()) + bytes([watch])


def _integer(value: int) -> bytes:
    return struct.pack(">i", value)


def _buffer(data: bytes) -> bytes:
    return _integer(len(data)) + data
