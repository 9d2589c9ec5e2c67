"""Routes IP packets between hosts that are network namespaces with one TUN device each, and delays or drops them.

The caller must have its own network and mount namespaces. The router also acts as two name servers, which only
`dns_delays` affects.
"""

import fcntl
import heapq
import itertools
import math
import os
import select
import socket
import struct
import threading
import time
from collections.abc import Callable
from pathlib import Path

from deploy_checks.containers import enter
from deploy_checks.tools import output

from . import dns, tcp

# The host from which the ensemble is examined. Its packets are never delayed or dropped.
OPERATOR = "ops"
NAME_SERVERS = ("dns1", "dns2")
SPARE_ADDRESS = "10.77.0.100"
CLIENT_PORT = 7101
PEER_PORT = 7201
FEED_PORT = 7501
# A link with limited bandwidth drops a packet that would wait for longer than this many seconds.
QUEUE_SECONDS = 0.1

TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000
IPV4_WITHOUT_OPTIONS = 0x45
TCP_SYN = 0x02


class Packet:
    def __init__(self, data: bytes, source: str, target: str) -> None:
        self.size = len(data)
        self.source = source
        self.target = target
        self.hosts = (source, target)
        self.ports: tuple[int, ...] = struct.unpack_from("!HH", data, dns.IP_HEADER)
        self.is_udp = data[9] == socket.IPPROTO_UDP
        self.is_syn = data[9] == socket.IPPROTO_TCP and bool(data[33] & TCP_SYN)


class Network:
    def __init__(self, hosts: list[str], search_path: bool) -> None:
        hosts = [*hosts, OPERATOR]
        self.addresses = {host: f"10.77.0.{number}" for number, host in enumerate([*hosts, *NAME_SERVERS], 1)}
        # The longest delay that the machine has added to a timer of the router.
        self.lag = 0.0
        self._queue: list[tuple[float, int, str, bytes]] = []
        self._sequence = itertools.count()
        self.heal()
        output("mount", "-t", "tmpfs", "none", "/run")
        self._devices = {host: create_host(host, self.addresses[host]) for host in hosts}
        configure_resolver([self.addresses[server] for server in NAME_SERVERS], search_path)
        threading.Thread(target=self._route, daemon=True).start()

    def heal(self) -> None:
        self._drop_rules: list[Callable[[Packet], bool]] = []
        self._swallow_rules: list[Callable[[Packet], bool]] = []
        # If set, a host, and the bits per second that its connections to client ports share in each direction.
        self.bandwidth: tuple[str, float] | None = None
        self._free_at = {True: 0.0, False: 0.0}
        self.one_way_delay = 0.0
        # If set, only the packets of this host are delayed.
        self.distant_host: str | None = None
        # A name server whose delay is None does not respond.
        self.dns_delays: dict[str, float | None] = dict.fromkeys(NAME_SERVERS, 0.0)

    def drop(self, matches: Callable[[Packet], bool]) -> None:
        self._drop_rules.append(matches)

    def swallow(self, matches: Callable[[Packet], bool]) -> None:
        """Acknowledges the TCP packets that match, instead of forwarding them."""
        self._swallow_rules.append(matches)

    def move(self, host: str, address: str) -> None:
        """Changes a host's address and its DNS record."""
        output(*enter(host), "ip", "-batch", "-", stdin=f"addr flush dev {host}\naddr add {address}/24 dev {host}\n")
        self.addresses[host] = address

    def host_at(self, address: str) -> str | None:
        return next((host for host, current in self.addresses.items() if current == address), None)

    def _route(self) -> None:
        hosts = {device: host for host, device in self._devices.items()}
        while True:
            wake_at = min(self._next_delivery(), time.monotonic() + 0.05)
            readable, _, _ = select.select(hosts, [], [], max(0, wake_at - time.monotonic()))
            for device in readable:
                self._receive(hosts[device], os.read(device, 2048))
            while self._next_delivery() <= time.monotonic():
                _, _, host, data = heapq.heappop(self._queue)
                os.write(self._devices[host], data)
            self.lag = max(self.lag, time.monotonic() - wake_at)

    def _next_delivery(self) -> float:
        return self._queue[0][0] if self._queue else math.inf

    def _receive(self, source: str, data: bytes) -> None:
        target = self.host_at(socket.inet_ntoa(data[16:20]))
        if data[0] != IPV4_WITHOUT_OPTIONS or target is None:
            return
        packet = Packet(data, source, target)
        if target in NAME_SERVERS:
            delay = self.dns_delays[target]
            if packet.is_udp and delay is not None:
                self._schedule(delay, source, dns.respond(data, self.addresses))
        elif OPERATOR in packet.hosts:
            self._schedule(0, target, data)
        elif any(matches(packet) for matches in self._swallow_rules):
            self._schedule(0, source, tcp.acknowledge(data))
        elif not any(matches(packet) for matches in self._drop_rules) and (queued := self._transmit(packet)) is not None:
            self._schedule(queued + (self.one_way_delay if self.distant_host in (None, *packet.hosts) else 0), target, data)

    def _transmit(self, packet: Packet) -> float | None:
        """Returns how long the limited bandwidth delays a packet, or None if the queue is full."""
        # Another thread can heal the network.
        bandwidth = self.bandwidth
        if not bandwidth or CLIENT_PORT not in packet.ports or bandwidth[0] not in packet.hosts:
            return 0
        host, bits_per_second = bandwidth
        is_upload = packet.source == host
        now = time.monotonic()
        delay = max(0, self._free_at[is_upload] - now) + 8 * packet.size / bits_per_second
        if delay > QUEUE_SECONDS:
            return None
        self._free_at[is_upload] = now + delay
        return delay

    def _schedule(self, delay: float, host: str, data: bytes) -> None:
        heapq.heappush(self._queue, (time.monotonic() + delay, next(self._sequence), host, data))


def create_host(host: str, address: str) -> int:
    """Returns the file descriptor of the host's device."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", host.encode(), IFF_TUN | IFF_NO_PI))
    output("ip", "-batch", "-", stdin=f"netns add {host}\nlink set dev {host} netns {host}\n")
    output(*enter(host), "ip", "-batch", "-", stdin=f"addr add {address}/24 dev {host}\nlink set dev {host} up\nlink set lo up\n")
    return device


def configure_resolver(name_servers: list[str], search_path: bool) -> None:
    resolver = "".join(f"nameserver {address}\n" for address in name_servers)
    if search_path:
        resolver += dns.SEARCH_PATH
    files = {"resolv.conf": resolver, "nsswitch.conf": "hosts: files dns\n", "hosts": f"127.0.0.1 localhost {socket.gethostname()}\n"}
    for name, text in files.items():
        source = Path("/run", name)
        source.write_text(text)
        target = Path("/etc", name).resolve()
        # With systemd-resolved, resolv.conf is a link into /run, which is empty in this namespace.
        if target.is_relative_to("/run"):
            target.parent.mkdir(parents=True, exist_ok=True)
            target.touch()
        output("mount", "--bind", source, target)
