"""Follows docs/operations/deploying.md on five machines that run systemd, and checks the result.

Every code block of the page is run, or written to the file that its first line names. The test differs from a reader in these ways:

- The package is installed once, on the image from which all machines start.
- /etc/hosts stands in for DNS.
- Where the page says to copy files, or that `id` differs, the test does that.
- `orders.service` is a stand-in that runs the `quorate` command, which uses the Rust SDK.
- Prometheus is Debian's binary, in a unit of the test's own.
"""

import json
import re
import shutil
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path

from launcher import eventually

from . import snippets
from .hosts import ENDPOINT_NAME, documented
from .machines import Machine, Network, network
from .tools import DEPLOY, PEERS, ROOT, Document, say

PAGE = ROOT / "docs/operations/deploying.md"
MEMBERS = {"q1": "10.0.0.1", "q2": "10.0.0.2", "q3": "10.0.0.3"}
ADDRESSES = MEMBERS | {"app-1": "10.0.0.11", "admin": "10.0.0.20"}
SOCKET = "--endpoint unix:///run/quorate/client.sock"
NOT_PERMITTED = 9
ORDERS_UNIT = """\
[Service]
User=orders
ExecStartPre=quorate lock orders/service -- quorate create /orders started
ExecStart=quorate watch /orders
"""
PROMETHEUS_UNIT = """\
[Service]
User=nobody
StateDirectory=samples
ExecStart=/usr/local/bin/prometheus --config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/var/lib/samples
"""


class Recipe:
    """The code blocks of the page, by heading."""

    def __init__(self) -> None:
        sections = re.split(r"(?m)^##+ (.*)\n", PAGE.read_text())
        self.blocks = {
            heading: re.findall(r"```(\w*)\n(.*?)```", text, re.DOTALL)
            for heading, text in zip(["", *sections[1::2]], sections[::2], strict=True)
        }
        self.followed: list[str] = []

    def follow(self, heading: str, machine: Machine, member: int = 1) -> str:
        """Returns the output of the section's last commands."""
        assert self.blocks[heading], f"`{heading}` has no code block"
        printed = ""
        for language, code in self.blocks[heading]:
            if language == "sh":
                printed = machine.run(code)
            else:
                machine.write(snippets.file_name(code), code.replace("\nid = 1\n", f"\nid = {member}\n"))
        self.followed.append(heading)
        return printed

    def check_complete(self) -> None:
        printed = [heading for heading, blocks in self.blocks.items() if blocks]
        assert list(dict.fromkeys(self.followed)) == printed, f"the page has the steps {printed}, but the test followed {self.followed}"


@dataclass
class Deployment:
    members: list[Machine]
    app: Machine
    admin: Machine


def copy(source: Machine, target: Machine, *names: str, directory: str = ".") -> None:
    for name in names:
        shutil.copy(source.path(name), target.path(directory))


def install(recipe: Recipe, hosts: Network, package: Path) -> Deployment:
    image = hosts.boot("image", "10.0.0.99")
    shutil.copy(package, image.path("."))
    recipe.follow("Install the package", image)
    image.power_off()

    names = ["127.0.0.1 localhost", *(f"{address} {name}" for name, address in ADDRESSES.items())]
    names += [f"{address} {ENDPOINT_NAME}" for address in MEMBERS.values()]
    machines = {name: hosts.boot(name, address, image) for name, address in ADDRESSES.items()}
    for machine in machines.values():
        machine.write("/etc/hosts", "\n".join(names) + "\n")
        machine.write("/etc/host.conf", "multi on\n")
    return Deployment([machines[name] for name in MEMBERS], machines["app-1"], machines["admin"])


def start_servers(recipe: Recipe, site: Deployment) -> None:
    recipe.follow("Create the certificates", site.admin)
    copy(site.admin, site.app, "ca.pem", "observer.pem", "observer-key.pem")
    for number, member in enumerate(site.members, start=1):
        copy(site.admin, member, "authority.pem")
        recipe.follow("Start three members", member, number)
    recipe.follow("Connect as an operator", site.admin)
    recipe.follow("Enforce an access policy", site.admin)
    copy(site.admin, site.app, "orders.token")
    recipe.follow("Start a sidecar", site.app)

    wait_active(*site.members, site.app)
    packaged: Document = tomllib.loads((DEPLOY / "quorate.toml").read_text()) | {"ensemble": {}}
    edited: Document = tomllib.loads(site.members[0].path("/etc/quorate/quorate.toml").read_text()) | {"ensemble": {}}
    assert packaged.items() <= edited.items(), "the page omits or changes a setting of the package's file"
    say("production: three members and a sidecar are ready under systemd")


def wait_active(*servers: Machine) -> None:
    def is_active(server: Machine) -> bool:
        return server.attempt("systemctl is-active quorate").returncode == 0

    eventually("every server has told systemd that it is ready", lambda: all(map(is_active, servers)))


def connect_service(recipe: Recipe, site: Deployment) -> None:
    site.app.run("useradd --system orders")
    site.app.write("/etc/systemd/system/orders.service", ORDERS_UNIT)
    socket_token, http_response = recipe.follow("Connect a service", site.app).split("\n", 1)
    assert int(socket_token) > 0 and json.loads(http_response)["token"] > int(socket_token)
    assert site.admin.run("quorate get /orders").strip() == "started"
    say("production: the service takes locks through the socket and over HTTP")


def check_crash_detection(site: Deployment) -> None:
    """The unit hides other users' processes from the server, which must not prevent this."""
    pid = site.app.run("systemctl show --property=MainPID --value orders").strip()
    eventually("the service has a session", lambda: f"quorate[{pid}]" in site.admin.run("quorate session list"))
    site.app.run("systemctl kill --signal=KILL orders")
    eventually("the sidecar detects the crash", lambda: "client process exited" in site.app.journal("quorate"))
    say("production: the sidecar detects the service's crash")


def start_prometheus(recipe: Recipe, site: Deployment) -> None:
    recipe.follow("Monitor the servers", site.admin)
    for name in ["alerts.yaml", "service-alerts.yaml"]:
        shutil.copy(DEPLOY / "monitoring" / name, site.admin.path("/etc/prometheus"))
    site.admin.run("install -o nobody -m 600 ca.pem prometheus.pem prometheus-key.pem /etc/prometheus/")
    shutil.copy(PEERS / "prometheus/prometheus", site.admin.path("/usr/local/bin"))
    site.admin.write("/etc/systemd/system/prometheus.service", PROMETHEUS_UNIT)
    site.admin.run("systemctl start prometheus")


def check_metrics(site: Deployment) -> None:
    def get(path: str) -> Document:
        response: Document = json.loads(site.admin.run(f"curl --fail 'http://127.0.0.1:9090/api/v1/{path}'"))["data"]
        return response

    def ready() -> set[str]:
        return {series["metric"]["instance"] for series in get("query?query=quorate_ready==1")["result"]}

    expected = {f"{host}:7301" for host in [*MEMBERS.values(), "app-1"]}
    eventually("Prometheus scrapes every server", lambda: ready() == expected, interval=0.5)
    rules = {rule["name"] for group in get("rules")["groups"] for rule in group["rules"]}
    assert {"QuorateUnavailable", "QuorateLockLost"} <= rules, rules
    site.admin.run("quorate access can x509:CN=prometheus ensemble sessions")
    say("production: Prometheus scrapes every server, and has loaded the alerts")


def schedule_backups(recipe: Recipe, site: Deployment) -> None:
    site.admin.run("quorate create /precious kept")
    recipe.follow("Schedule backups", site.admin)
    # On a busy test machine, the servers can warn that they are slow.
    eventually("`quorate check` has no finding", lambda: "the ensemble is healthy" in site.admin.run("quorate check"), 120, interval=1)
    assert "quorate-backup.service" in site.admin.run("systemctl list-timers")
    (backup,) = site.admin.path("/var/lib/quorate-backup").iterdir()
    assert backup.stat().st_mode & 0o077 == 0, "other users can read the backup"


def acquire_over_http(machine: Machine, path: str, token_file: str | None) -> int:
    """Returns the status of the response."""
    header = f'-H "authorization: Bearer $(cat {token_file})"' if token_file else ""
    request = f"http://127.0.0.1:7601/api/v1/locks/acquire --json '{json.dumps({'path': path})}'"
    return int(machine.run(f"curl --output /dev/null --write-out '%{{http_code}}' {header} {request}"))


def check_denials(site: Deployment) -> None:
    def expect_denied(who: str, options: str) -> None:
        result = site.app.attempt(f"quorate lock {options} orders/private -- echo locked")
        assert (result.returncode, result.stdout) == (NOT_PERMITTED, ""), f"{who} was not denied: {result}"

    site.admin.run("quorate access token billing > billing.token")
    copy(site.admin, site.app, "billing.token", "operator.pem", "operator-key.pem")
    own_lock = f"quorate lock {SOCKET} --token-file billing.token billing/own -- true"
    eventually("the other team takes its own lock", lambda: site.app.attempt(own_lock).returncode == 0)
    assert acquire_over_http(site.app, "/locks/billing/own", "billing.token") == 200

    members = f"--endpoint https://{ENDPOINT_NAME}:7101 --tls-ca ca.pem"
    for route in [SOCKET, members]:
        expect_denied("another team", f"{route} --token-file billing.token")
        expect_denied("a caller without credentials", route)
    expect_denied("a certificate on the socket", f"{SOCKET} --tls-cert operator.pem --tls-key operator-key.pem")
    assert acquire_over_http(site.app, "/locks/orders/private", "billing.token") == 403
    assert acquire_over_http(site.app, "/locks/orders/private", None) == 401

    outsider = site.app.attempt(f"cd /; runuser -u nobody -- quorate ls / {SOCKET} --timeout 1s")
    assert "ermission denied" in outsider.stderr, f"a user outside the group can connect: {outsider}"
    for secret in ["orders.token", "observer-key.pem"]:
        readable = site.app.attempt(f"runuser -u nobody -g quorate -- cat /etc/quorate/{secret}")
        assert "Permission denied" in readable.stderr, f"another service in the socket's group can read {secret}"
    say("production: another team, a certificate on the socket and a caller without credentials are denied")


def check_fallback(site: Deployment) -> None:
    """The command has no fallback, so this passes the service's fallback as its endpoint."""
    variables = site.app.run("systemctl show --property=Environment --value orders").strip()
    command = """sh -c 'quorate lock --endpoint "$QUORATE_FALLBACK" orders/fallback -- true'"""
    site.app.run(f"cd /; runuser -u orders -- env {variables} {command}")
    say("production: the service's credentials also work at the members")


def restore(site: Deployment) -> None:
    """Follows docs/operations/backup-and-recovery.md after the loss of all data."""
    for member in site.members:
        member.run("systemctl kill --signal=KILL quorate; systemctl stop quorate; find /var/lib/quorate -mindepth 1 -delete")
    first = site.members[0]
    (backup,) = site.admin.path("/var/lib/quorate-backup").iterdir()
    first.run("mkdir /backup")
    shutil.copy(backup, first.path("/backup/latest"))
    first.run("chown quorate /backup/latest")
    for start in ["quorate snapshot verify", "quorate snapshot restore"]:
        command = documented("backup-and-recovery.md", start).replace("quorate-$(date +%F)", "latest")
        first.run(f"cd /; runuser -u quorate -- {command}")
    for member in site.members:
        member.run("systemctl start --no-block quorate")
    wait_active(*site.members)

    assert site.admin.run("quorate get /precious").strip() == "kept"
    site.admin.run("quorate set /orders restored")
    read = f"quorate get /orders {SOCKET} --token-file /etc/quorate/orders.token --timeout 2s"
    eventually("the sidecar follows the restored ensemble", lambda: site.app.run(read).strip() == "restored")
    assert site.app.attempt(f"quorate get /precious {SOCKET}").returncode == NOT_PERMITTED
    say("production: the backup restores the data, the policy and the service's token")


def main(package: Path) -> None:
    recipe = Recipe()
    with network() as hosts:
        site = install(recipe, hosts, package)
        for step in [start_servers, connect_service, start_prometheus, schedule_backups]:
            step(recipe, site)
        recipe.check_complete()
        check_denials(site)
        check_fallback(site)
        check_crash_detection(site)
        check_metrics(site)
        restore(site)
        snippets.check(site.app, tested=[PAGE])


if __name__ == "__main__":
    main(Path(sys.argv[1]))
