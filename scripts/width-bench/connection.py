"""A minimal HTTP client. `http.client` takes several times as long as the server for a cached read, and would hide changes."""

import json
import socket
from typing import Any


class Connection:
    def __init__(self, address: str) -> None:
        host, port = address.split(":")
        self.address = address
        self.socket = socket.create_connection((host, int(port)))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        self.reader = self.socket.makefile("rb")
        self.headers: dict[bytes, bytes] = {}
        """Those of the latest response, in lower case."""

    def close(self) -> None:
        self.reader.close()
        self.socket.close()

    def get(self, path: str) -> Any:
        return json.loads(self.request("GET", path))

    def request(self, method: str, path: str, body: object = None) -> bytes:
        text = "" if body is None else json.dumps(body)
        headers = f"Host: {self.address}\r\nContent-Type: application/json\r\nContent-Length: {len(text)}"
        self.socket.sendall(f"{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{text}".encode())
        status = self.reader.readline()
        self.headers = {}
        while line := self.reader.readline().strip():
            name, _, value = line.lower().partition(b": ")
            self.headers[name] = value
        content = self._read_body()
        if not status.startswith(b"HTTP/1.1 2"):
            raise ConnectionError(f"{method} {path} failed with {status!r}: {content!r}")
        return content

    def _read_body(self) -> bytes:
        if b"transfer-encoding" not in self.headers:
            return self.reader.read(int(self.headers.get(b"content-length", 0)))
        chunks = []
        while length := int(self.reader.readline(), 16):
            chunks.append(self.reader.read(length))
            self.reader.readline()
        self.reader.readline()
        return b"".join(chunks)
