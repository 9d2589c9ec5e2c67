"""Checks the address that the starter and a sidecar register while interfaces come and go. Needs an empty network namespace.

    addresses.py DIRECTORY    DIRECTORY contains the binaries `quorate` and `orders`, and an application.yml
"""
import contextlib
import json
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator

from launcher import eventually
from service import DIRECTORY, HTTP, running, wait_until_ready

API = "http://127.0.0.1:7601"
LOOPBACK, LAN, VPN = "127.0.0.1", "10.77.0.5", "10.8.0.2"


def ip(command: str) -> str:
    return subprocess.check_output(["ip", *command.split()], text=True)


def add_interface(name: str, address: str) -> None:
    ip(f"link add {name} type veth peer name {name}-peer")
    ip(f"address add {address}/24 dev {name}")
    ip(f"link set {name} up")
    ip(f"link set {name}-peer up")
    eventually(f"the link of {name}", lambda: "state UP" in ip(f"link show {name}"))


@contextlib.contextmanager
def sidecar(host: str) -> Iterator[None]:
    """Runs a member that is not for development, with its peer and client ports on `host`."""
    flags = f"--id 1 --ensemble 1={host}:7201 --peer-addr {host}:7201 --client-addr {host}:7101 --data-dir data-{host} --insecure"
    with running("quorate", "serve", *flags.split(), "--http-addr", "127.0.0.1:7601", "--services-dir", "services"):
        init = f"init --endpoint {host}:7101 --marker initialized-{host}"
        subprocess.run([DIRECTORY / "quorate", *init.split()], cwd=DIRECTORY, check=True)
        wait_until_ready(7301)
        yield


def expect(service: str, *addresses: str) -> None:
    def listed() -> list[str]:
        response = json.load(HTTP.open(f"{API}/api/v1/instances?at={service}&all=true", timeout=30))
        return [instance["address"] for instance in response["instances"]]

    eventually(f"{service} at {addresses}", lambda: sorted(listed()) == sorted(addresses))


def register(service: str, *addresses: str) -> None:
    """Registers or renews without an address through both APIs. The first of `addresses` is the expected choice."""
    for method, path, body in [
        ("POST", "api/v1/services/register", {"service": service, "port": 80, "checks": []}),
        ("PUT", "v1/agent/service/register", {"Name": f"consul-{service}", "Port": 80}),
    ]:
        headers = {"content-type": "application/json"}
        HTTP.open(urllib.request.Request(f"{API}/{path}", json.dumps(body).encode(), headers, method=method), timeout=30)
    expect(f"consul-{service}", addresses[0])
    expect(service, *addresses)


def check_starter(ensemble: str, address: str) -> None:
    with running("orders", QUORATE_MEMBER_DEV="false", QUORATE_ENDPOINT=f"http://{ensemble}:7101", QUORATE_DRAIN="0s") as log:
        wait_until_ready(8081)
        expect("orders", address)
        HTTP.open(f"http://{address}:8080/orders/42/pay", b"", timeout=30)
        eventually("the choice in the log", lambda: "set QUORATE_ADVERTISE to change it" in log())


def only_a_development_ensemble_gets_loopback() -> None:
    with sidecar(LOOPBACK):
        try:
            register("refused", LOOPBACK)
            raise AssertionError("a real ensemble accepted loopback")
        except urllib.error.HTTPError as error:
            assert b"found: none" in error.read()
    with running("quorate", "dev", "--members", "1"):
        wait_until_ready(7301)
        check_starter(LOOPBACK, LOOPBACK)
        register("offline", LOOPBACK)
        add_interface("eth0", LAN)
        register("offline", LOOPBACK)
        register("online", LAN)


def local_ensemble_uses_the_default_route() -> None:
    ip("route add default dev eth0")
    with sidecar(LOOPBACK):
        register("running", LAN)
        add_interface("docker0", "172.17.0.1")
        register("running", LAN)
        register("new", LAN)
        check_starter(LOOPBACK, LAN)


def route_to_the_ensemble_precedes_the_default_route() -> None:
    add_interface("tun0", VPN)
    (DIRECTORY / "services/a.toml").write_text('service = "toml"\nport = 80\nchecks = []')
    (DIRECTORY / "services/b.json").write_text('{"service": {"name": "json", "port": 80}}')
    with sidecar(VPN):
        register("private", VPN)
        check_starter(VPN, VPN)
        expect("toml", VPN)
        expect("json", VPN)


def registration_keeps_its_address_across_a_restart_while_the_host_has_it() -> None:
    ip("route replace default dev tun0")
    with sidecar(LOOPBACK):
        register("running", LAN)
        register("later", VPN)
        ip("link delete eth0")
        register("running", VPN, LAN)


assert not ip("-oneline address"), "run this through .ci/laptop, because it changes the network"
ip("link set lo up")
(DIRECTORY / "services").mkdir()
# Each step continues with the network and the data of the previous ones.
for step in [
    only_a_development_ensemble_gets_loopback,
    local_ensemble_uses_the_default_route,
    route_to_the_ensemble_precedes_the_default_route,
    registration_keeps_its_address_across_a_restart_while_the_host_has_it,
]:
    step()
    print(f"ok: {step.__name__}", flush=True)
