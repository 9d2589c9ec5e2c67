"""Builds the responses of a name server for `HOST.test`, as whole IP packets."""

import socket
import struct

# The second zone is the first one, followed by the last entry of the search path.
ZONES = ("test", "test.cluster.test")
SEARCH_PATH = "search a.test b.test cluster.test\noptions ndots:5\n"
IP_HEADER = 20
UDP_HEADER = 8
DNS_HEADER = 12
NOERROR = 0x8580
NXDOMAIN = 0x8583
TYPE_A = 1
CLASS_IN = 1
POINTER_TO_QUERY_NAME = 0xC00C
TTL = 30


def respond(packet: bytes, addresses: dict[str, str]) -> bytes:
    query = packet[IP_HEADER + UDP_HEADER :]
    labels = []
    offset = DNS_HEADER
    while length := query[offset]:
        labels.append(query[offset + 1 : offset + 1 + length].decode().lower())
        offset += 1 + length
    host, _, zone = ".".join(labels).partition(".")
    (record_type,) = struct.unpack_from("!H", query, offset + 1)
    exists = zone in ZONES and host in addresses
    record = b""
    if exists and record_type == TYPE_A:
        record = struct.pack("!HHHIH4s", POINTER_TO_QUERY_NAME, TYPE_A, CLASS_IN, TTL, 4, socket.inet_aton(addresses[host]))
    header = query[:2] + struct.pack("!5H", NOERROR if exists else NXDOMAIN, 1, bool(record), 0, 0)
    return udp_reply(packet, header + query[DNS_HEADER : offset + 5] + record)


def udp_reply(request: bytes, payload: bytes) -> bytes:
    client, server, client_port, server_port = struct.unpack_from("!4s4sHH", request, 12)
    datagram = struct.pack("!4H", server_port, client_port, UDP_HEADER + len(payload), 0) + payload
    header = struct.pack("!BBHIBBH4s4s", 0x45, 0, IP_HEADER + len(datagram), 0, 64, socket.IPPROTO_UDP, 0, server, client)
    checksum = -sum(struct.unpack("!10H", header)) % 0xFFFF
    return header[:10] + struct.pack("!H", checksum) + header[12:] + datagram
