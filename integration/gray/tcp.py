"""Builds the acknowledgments of a proxy that accepts data, as whole IP packets."""

import socket
import struct

from .dns import IP_HEADER

TCP_HEADER = 20
ACK = 0x10
WINDOW = 0xFFFF


def acknowledge(packet: bytes) -> bytes:
    sender, receiver, sender_port, receiver_port, sequence, expected, offset = struct.unpack_from("!4s4sHHIIB", packet, 12)
    payload = len(packet) - IP_HEADER - (offset >> 4) * 4
    # A FIN counts as one byte, and a keepalive probe repeats the last one. The sender ignores the reply to a bare ACK.
    received = (sequence + max(payload, 1)) % 2**32
    segment = struct.pack("!HHIIBBH", receiver_port, sender_port, expected, received, TCP_HEADER << 2, ACK, WINDOW)
    pseudo_header = struct.pack("!4s4sHH", receiver, sender, socket.IPPROTO_TCP, TCP_HEADER)
    segment += checksum(pseudo_header + segment) + bytes(2)
    header = struct.pack("!BBHIBB", 0x45, 0, IP_HEADER + TCP_HEADER, 0, 64, socket.IPPROTO_TCP)
    addresses = struct.pack("!4s4s", receiver, sender)
    return header + checksum(header + addresses) + addresses + segment


def checksum(data: bytes) -> bytes:
    return struct.pack("!H", -sum(struct.unpack(f"!{len(data) // 2}H", data)) % 0xFFFF)
