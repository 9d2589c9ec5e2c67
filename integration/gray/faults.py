"""The steps from which cells are composed. Network, DNS and quota faults last until a cell's final step returns."""

import random
import signal
import subprocess
import threading
import time
from collections.abc import Callable

from .ensemble import Ensemble, Role
from .hosts import APPLICATION
from .network import PEER_PORT, SPARE_ADDRESS, Packet

Step = Callable[[Ensemble], None]
# A client must keep its lock if its only server is unavailable for up to this many seconds.
SURVIVABLE_OUTAGE = 6


def wait(seconds: float) -> Step:
    """Waits and runs the system's check."""
    return lambda ensemble: ensemble.wait(seconds)


def sleep(seconds: float) -> Step:
    return lambda _: time.sleep(seconds)


def round_trip(ms: int, only: Role | None = None) -> Step:
    def step(ensemble: Ensemble) -> None:
        if only:
            ensemble.network.distant_host = ensemble.roles[only]
            ensemble.excuse(ensemble.roles[only], True)
        ensemble.network.one_way_delay = ms / 2000

    return step


def dns(first: float | None, second: float | None) -> Step:
    """Sets the delays of the two name servers in seconds. With None, a server does not respond."""
    return lambda ensemble: ensemble.network.dns_delays.update(dns1=first, dns2=second)


def drop_at(role: Role, matches: Callable[[Packet, str], bool], *, whole_host: bool) -> Step:
    """Drops the packets that match for the host with this role, and excuses the clients that this leaves without a server."""

    def step(ensemble: Ensemble) -> None:
        host = ensemble.roles[role]
        ensemble.excuse(host, whole_host)
        ensemble.network.drop(lambda packet: matches(packet, host))

    return step


def gone(role: Role) -> Step:
    return drop_at(role, lambda packet, host: host in packet.hosts, whole_host=True)


def drop_from(role: Role) -> Step:
    return drop_at(role, lambda packet, host: packet.source == host, whole_host=True)


def drop_to(role: Role) -> Step:
    return drop_at(role, lambda packet, host: packet.target == host, whole_host=True)


def drop_large_packets(role: Role) -> Step:
    return drop_at(role, lambda packet, host: host in packet.hosts and packet.size > 1400, whole_host=True)


def block_peer_port(role: Role) -> Step:
    return drop_at(role, lambda packet, host: packet.target == host and packet.ports[1] == PEER_PORT, whole_host=False)


def cut_off_from_peers(role: Role) -> Step:
    return drop_at(role, lambda packet, host: host in packet.hosts and PEER_PORT in packet.ports, whole_host=False)


def cut_link(ensemble: Ensemble) -> None:
    link = {ensemble.roles["leader"], ensemble.roles["follower"]}
    ensemble.excuse(ensemble.roles["follower"])
    ensemble.network.drop(lambda packet: set(packet.hosts) == link)


def packet_loss(percent: int) -> Step:
    return lambda ensemble: ensemble.network.drop(lambda _: random.random() < percent / 100)


def blip(ensemble: Ensemble) -> None:
    """The network drops everything for the next two seconds."""
    deadline = time.monotonic() + 2
    ensemble.network.drop(lambda _: time.monotonic() < deadline)


def flap(ensemble: Ensemble) -> None:
    """The leader's host is unreachable for two of every four seconds."""
    began = time.monotonic()
    ensemble.network.drop(lambda packet: ensemble.roles["leader"] in packet.hosts and (time.monotonic() - began) % 4 < 2)


def open_flows() -> Callable[[Packet], bool]:
    """Matches the packets of the connections that are open now."""
    known = set()

    def is_forgotten(packet: Packet) -> bool:
        flow = frozenset(zip(packet.hosts, packet.ports, strict=True))
        if packet.is_syn:
            known.add(flow)
        return flow not in known

    return is_forgotten


def forget_flows(ensemble: Ensemble) -> None:
    """A firewall loses its state: open connections go silent, and new ones work."""
    ensemble.network.drop(open_flows())


def hang_proxy(port: int, role: Role | None = None) -> Step:
    """A proxy in front of this port, of one member or of all, acknowledges the data of open connections but forwards nothing."""

    def step(ensemble: Ensemble) -> None:
        listeners = {(host, port) for host in ([ensemble.roles[role]] if role else ensemble.hosts.members)}
        was_open = open_flows()
        ensemble.network.swallow(lambda packet: not listeners.isdisjoint(zip(packet.hosts, packet.ports, strict=True)) and was_open(packet))

    return step


def slow_transfer(mbit: int) -> Step:
    """Limits the bandwidth between the application's clients and the members, and starts a client that transfers 3 MB each way."""

    def step(ensemble: Ensemble) -> None:
        ensemble.network.bandwidth = (APPLICATION, mbit * 1e6)
        ensemble.system.start_transfer()

    return step


def pause(role: Role, seconds: float) -> Step:
    def step(ensemble: Ensemble) -> None:
        host = ensemble.roles[role]
        if seconds > SURVIVABLE_OUTAGE:
            ensemble.excuse(host)
        ensemble.servers[host].send_signal(signal.SIGSTOP)
        ensemble.wait(seconds)
        ensemble.servers[host].send_signal(signal.SIGCONT)

    return step


def suspend(server: subprocess.Popen[bytes], seconds: float) -> None:
    server.send_signal(signal.SIGSTOP)
    time.sleep(seconds)
    server.send_signal(signal.SIGCONT)


def hiccups(ensemble: Ensemble) -> None:
    """The leader pauses four times, each for less than the election timeout."""
    for _ in range(4):
        suspend(ensemble.servers[ensemble.roles["leader"]], 0.35)
        time.sleep(1.5)


def starve(longest_ms: int, only: Role | None = None) -> Step:
    """For the next 30 seconds, servers run for 20 ms at a time, and then wait for up to `longest_ms`."""

    def starve_server(server: subprocess.Popen[bytes]) -> None:
        deadline = time.monotonic() + 30
        while time.monotonic() < deadline:
            suspend(server, random.uniform(longest_ms / 4, longest_ms) / 1000)
            time.sleep(0.02)

    def step(ensemble: Ensemble) -> None:
        hosts = [ensemble.roles[only]] if only else ensemble.system.server_hosts
        for host in hosts:
            threading.Thread(target=starve_server, args=(ensemble.servers[host],), daemon=True).start()

    return step


def cpu_quota(percent: int) -> Step:
    """Each server shares this percentage of a core with a busy loop, so that it is throttled on a machine of any speed."""

    def step(ensemble: Ensemble) -> None:
        assert ensemble.cgroups, "a cell with a CPU quota must set needs_cgroups"
        for cgroup in ensemble.cgroups.values():
            cgroup.limit(percent)
            process = subprocess.Popen(["sh", "-c", "while :; do :; done"], start_new_session=True)
            cgroup.add(process.pid)
            ensemble.busy_loops.append(process)

    return step


def restart_leader(ensemble: Ensemble) -> None:
    # The preceding step may cause an election.
    time.sleep(3)
    leader = ensemble.system.leader() or ensemble.roles["leader"]
    ensemble.kill(leader)
    time.sleep(1)
    ensemble.start(leader)


def restart_leader_first(ensemble: Ensemble) -> None:
    """All members restart. The leader campaigns first, and may have entries that the others lack."""
    leader = ensemble.roles["leader"]
    ensemble.kill(*ensemble.hosts.members)
    ensemble.start(leader)
    time.sleep(0.4)
    ensemble.start(*(host for host in ensemble.hosts.members if host != leader))


def restart_at(ensemble: Ensemble, addresses: dict[str, str]) -> None:
    ensemble.kill(*addresses)
    time.sleep(1)
    for host, address in addresses.items():
        ensemble.network.move(host, address)
    ensemble.start(*addresses)


def new_address(role: Role) -> Step:
    """A member restarts at a new address, like a pod. Packets to the old address are dropped."""
    return lambda ensemble: restart_at(ensemble, {ensemble.roles[role]: SPARE_ADDRESS})


def swap_addresses(ensemble: Ensemble) -> None:
    """Two followers restart at each other's addresses, so a cached address leads to the wrong member."""
    first = ensemble.roles["follower"]
    second = ensemble.roles["other follower"]
    addresses = ensemble.network.addresses
    restart_at(ensemble, {first: addresses[second], second: addresses[first]})


def members_down(seconds: float) -> Step:
    def step(ensemble: Ensemble) -> None:
        ensemble.kill(*ensemble.hosts.members)
        ensemble.wait(seconds)
        ensemble.start(*ensemble.hosts.members)

    return step


def sidecars_down(seconds: float) -> Step:
    """Kills a follower and the observer, if the system has one."""

    def step(ensemble: Ensemble) -> None:
        hosts = [host for host in (ensemble.roles["follower"], APPLICATION) if host in ensemble.servers]
        if seconds > SURVIVABLE_OUTAGE:
            for host in hosts:
                ensemble.excuse(host)
        ensemble.kill(*hosts)
        ensemble.wait(seconds)
        ensemble.start(*hosts)

    return step
