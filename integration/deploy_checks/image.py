"""Runs the image where the cluster of .ci/kubernetes cannot: on an IPv6-only network, and with its own health check."""

import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from launcher import eventually

from .containers import HEALTH_CHECK, IMAGE_COMMAND, Container, Engine, engine, get, new_address, resolve
from .package import check_notices
from .tools import TIMEOUT, output, say

MEMBERS = ["q1", "q2", "q3"]
SETTINGS = {
    "QUORATE_TLS_ONLY": "true",
    "QUORATE_ZOOKEEPER_ADDR": "[::]:2181",
    "QUORATE_HTTP_ADDR": "[::]:7601",
    "QUORATE_DNS_ADDR": "[::]:7701",
    "QUORATE_DNS_ALLOW": "fd00::/64",
    "QUORATE_FEED_ADDR": "[::]:7501",
}


def check(image: Path) -> str:
    """Returns the metrics of the members and an observer."""
    assert (image / "tmp").stat().st_mode & 0o7777 == 0o1777, "`quorate lock` and `quorate dev` need a writable /tmp"
    check_notices(image)
    assert (image / "usr/share/doc/libc6/copyright").exists(), "the image lacks the license of its C library"
    with engine(image) as host:
        keys = create_keys(host)
        servers = start_servers(host, keys)
        metrics = use_ports(host, keys, servers)
        say("image: members and an observer serve on an IPv6-only network")

        def health_code() -> int:
            command = host.command(servers["q1"], HEALTH_CHECK)
            return subprocess.run(command, capture_output=True, timeout=TIMEOUT, check=False).returncode

        host.kill("q2", "q3")
        eventually("the health check fails without a quorum", lambda: health_code() == 5)
        host.kill("q1")
        assert health_code() == 4
        say("image: the health check follows readiness with --tls-only")
        return metrics


def create_keys(host: Engine) -> Path:
    keys = host.volume("keys")
    output(host.binary, "tls", "init", "--dir", keys)
    for arguments in [["operator"], ["observer", "--observer", "--host=localhost"]]:
        output(host.binary, "tls", "issue", *arguments, "--authority", keys / "authority.pem", "--dir", keys)
    owner = keys.stat()
    output("chown", "-R", f"{owner.st_uid}:{owner.st_gid}", keys)
    return keys


def start_servers(host: Engine, keys: Path) -> dict[str, Container]:
    ensemble = ",".join(f"{name[1]}={name}:7201" for name in MEMBERS)
    member = {"QUORATE_ENSEMBLE": ensemble, "QUORATE_TLS_AUTHORITY": "/keys/authority.pem"}
    settings = {name: member | {"QUORATE_ID": name[1]} for name in MEMBERS}
    settings["observer"] = {
        "QUORATE_JOIN": "q1:7501",
        "QUORATE_SERVE_TLS_CA": "/keys/ca.pem",
        "QUORATE_SERVE_TLS_CERT": "/keys/observer.pem",
        "QUORATE_SERVE_TLS_KEY": "/keys/observer-key.pem",
    }
    servers = {}
    for name, own in settings.items():
        mounts = {"/keys": keys, "/var/lib/quorate": host.volume(name)}
        servers[name] = Container(new_address(ipv6=True), IMAGE_COMMAND, SETTINGS | own, mounts)
        host.publish(servers[name].address, [name])
    for name, server in servers.items():
        host.start(name, server)
    credentials = ["--tls-ca=/keys/ca.pem", "--tls-cert=/keys/operator.pem", "--tls-key=/keys/operator-key.pem"]
    host.run(servers["q1"], ["/quorate", "init", "--endpoint=https://q1:7101", *credentials])
    for server in servers.values():
        host.wait_healthy(server)
    return servers


def use_ports(host: Engine, keys: Path, servers: dict[str, Container]) -> str:
    """Returns the metrics, some of which appear only after a watch has fired or a query was answered."""
    files = {"CA": "ca.pem", "CERT": "operator.pem", "KEY": "operator-key.pem"}
    env = {f"QUORATE_TLS_{name}": f"/keys/{file}" for name, file in files.items()} | {"QUORATE_ENDPOINT": "https://q1:7101"}
    operator = Container(new_address(ipv6=True), [], env, {"/keys": keys})
    host.run(operator, ["/quorate", "create", "/watched"])
    with ThreadPoolExecutor(1) as pool:
        watch = pool.submit(host.run, operator, ["/quorate", "watch", "/watched", "--events=3"])
        eventually("the watch fires", lambda: host.run(operator, ["/quorate", "set", "/watched", "written"]) and watch.done())
        assert "written" in watch.result()

    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(keys / "ca.pem")
    tls.load_cert_chain(keys / "operator.pem", keys / "operator-key.pem")
    address = servers["q1"].address
    assert "<html" in get(address, 7601, "/", tls, "localhost").lower(), "there is no console"
    nxdomain = 3
    eventually("DNS denies an unknown service", lambda: resolve(address, 7701, "absent.service.quorate.internal")[3] & 15 == nxdomain)
    return "".join(get(server.address, 7301, "/metrics", tls, "localhost") for server in servers.values())
