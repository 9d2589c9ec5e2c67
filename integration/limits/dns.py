"""A minimal DNS client."""

import socket
import struct

from deploy_checks.tools import TIMEOUT

from .server import Server

A = 1
SRV = 33
RECURSION_DESIRED = 0x100
INTERNET = 1


def count_answers(server: Server, service: str, record_type: int) -> int:
    """Queries a service over TCP, which allows the largest responses."""
    name = b"".join(bytes([len(label)]) + label.encode() for label in (service, "service", "quorate", "internal", ""))
    query = struct.pack(">6H", 1, RECURSION_DESIRED, 1, 0, 0, 0) + name + struct.pack(">2H", record_type, INTERNET)
    with socket.create_connection(("127.0.0.1", server.ports["dns"]), TIMEOUT) as connection, connection.makefile("rb") as reader:
        connection.sendall(struct.pack(">H", len(query)) + query)
        response = reader.read(int.from_bytes(reader.read(2), "big"))
    return int.from_bytes(response[6:8], "big")
