"""Measures how much CPU time a server's thread uses while a ready task waits. Arguments: PID THREAD_ID CLIENT_PORT.

Tokio notices a due timer and a readable socket in the same step, and queues their tasks behind those that are already ready. An HTTP/2
ping on the client port therefore waits as long as a timer would, both for one long poll and for a long queue.

Prints one line per ping, in seconds. Each figure is a lower bound that a busy machine cannot raise: the thread's clock is read after the
ping was sent, and again before a check finds it unanswered.
"""

import contextlib
import select
import socket
import sys
import time
from pathlib import Path

# Together with the kernel's accounting, these make a figure up to about 15 ms too low.
PING_INTERVAL = 0.008
SAMPLE_INTERVAL = 0.002

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HEADER_BYTES = 9
SETTINGS = 4
PING = 6
ACK = 1


def main(pid: str, thread: str, port: str) -> None:
    statistics = Path(f"/proc/{pid}/task/{thread}/schedstat")
    while statistics.exists():
        # A full port closes the connection.
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", int(port))) as connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
            connection.sendall(PREFACE + _frame(SETTINGS))
            # A server binds its ports before it loads its data, and serves them only afterwards.
            _ping(connection, statistics)
            while True:
                print(_ping(connection, statistics), flush=True)
                time.sleep(PING_INTERVAL)
        time.sleep(PING_INTERVAL)


def _ping(connection: socket.socket, statistics: Path) -> float:
    connection.sendall(_frame(PING, payload=bytes(8)))
    at_start = unanswered_at = _cpu_seconds(statistics)
    while True:
        sample = _cpu_seconds(statistics)
        if not select.select([connection], [], [], SAMPLE_INTERVAL)[0]:
            unanswered_at = sample
            continue
        header = _receive(connection, HEADER_BYTES)
        payload = _receive(connection, int.from_bytes(header[:3], "big"))
        kind, flags = header[3:5]
        if kind == PING and flags == ACK:
            return unanswered_at - at_start
        if kind in (PING, SETTINGS) and flags != ACK:
            connection.sendall(_frame(kind, ACK, payload if kind == PING else b""))


def _cpu_seconds(statistics: Path) -> float:
    return int(statistics.read_bytes().split()[0]) / 1e9


def _frame(kind: int, flags: int = 0, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + bytes(4) + payload


def _receive(connection: socket.socket, count: int) -> bytes:
    data = connection.recv(count, socket.MSG_WAITALL) if count else b""
    if len(data) < count:
        raise ConnectionResetError("the server closed the connection")
    return data


if __name__ == "__main__":
    main(*sys.argv[1:])
