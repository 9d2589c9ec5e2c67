"""How services connect."""

import base64
import contextlib
import json
import time

import yaml

from .. import images
from ..installation import Installation
from ..load import SHARED_LOCK, Load, documented_connection, start_load, with_variables
from ..probe import Probe, command_pod, run_command
from ..tools import CommandError, Document, built_in_cluster, eventually, failure_of, say

# Far longer than crash detection takes, so that a test cannot pass because of the timeout.
LONG_SESSION = {"QUORATE_SESSION_TIMEOUT": "40s"}


def accounts(site: Installation) -> None:
    """A listed service account has its own identity and crash detection, and other accounts are rejected."""
    load = start_load(site, apps=[])
    snippet = site.manual.block("Connect a service", "envFrom", "yaml")
    assert len(snippet[snippet.index("envFrom") :].splitlines()) <= 10
    shop = documented_connection(site)
    other = shop | {"serviceAccountName": "default"}
    members = f"--endpoint=https://quorate.{site.members.name}.svc:7101"

    identity = site.localize(site.manual.inline("Connect a service", "jwt:"))
    (site.home / "policy.toml").write_text(f'mode = "on"\n[shop]\nwho = ["{identity}"]\nwrite = ["/locks", "/shop"]\n')
    for route in [[], [members]]:
        say(failure_of(lambda route=route: run_command(site.shop, other, "ls", "/", *route)).strip())  # type: ignore[misc]
    site.operator("quorate access apply ~/policy.toml")
    run_command(site.shop, shop, "create", "/shop")
    run_command(site.shop, shop, "set", "/shop", "written", members)
    assert "permission" in failure_of(lambda: run_command(site.shop, shop, "create", "/other"))
    say(f"the access policy applies to {identity}, on the socket and on the members")

    site.shop.start_pod("crashing", with_variables(load.pod("holder-rust"), LONG_SESSION))
    require_crash_detection(load, "crashing")

    servers = site.members.ready("quorate") | site.members.ready("quorate-observer")
    site.operator(r"""sed -i 's/"on"/"off"/' ~/policy.toml; quorate access apply ~/policy.toml""")
    site.upgrade({"clients": [{"namespace": site.shop.name}]})
    began = time.monotonic()
    eventually("the other account is admitted", lambda: "written" in run_command(site.shop, other, "get", "/shop"), within=150)
    assert site.members.ready("quorate") | site.members.ready("quorate-observer") == servers, "a further entry has restarted a server"
    say(f"an entry for the whole namespace took effect after {time.monotonic() - began:.0f} s")


def require_crash_detection(load: Load, pod: str) -> None:
    load.wait_for_record(pod, "held", f"/locks/{pod}")
    load.start_heir("holder-rust", pod)
    # The command exits with its container, so its result means nothing.
    with contextlib.suppress(CommandError):
        load.shop.kubectl("exec", pod, "--", "/kubernetes_holder", "crash")
    seconds = load.handover_time(pod)
    assert seconds < 10, f"the lock of a crashed holder passed on only after {seconds:.1f} s"
    say(f"the lock of a crashed holder passed on within {seconds:.1f} s")


def restricted(site: Installation) -> None:
    """With the restricted Pod Security level: the chart, a service without the socket, and the sidecar example."""
    site.create_namespace()
    site.members.restrict()
    site.shop.restrict()
    site.install(site.documented_values("Connect a service", "clients:") | site.documented_values("Sidecar", page=site.deploy_readme))
    assert "Succeeded" in site.follow("Install", "helm test")
    site.become_operator()
    load = Load(site, documented_connection(site, socket=False))
    load.start(["holder-rust", "holder-http"], replicas=1)
    say("services connect without the socket")

    preparation, command, rest = site.deploy_readme.block("Sidecar").partition("kubectl -n shop apply")
    site.operator(preparation)
    file = site.home / "web.yaml"
    deployment = yaml.safe_load(file.read_text())
    application = deployment["spec"]["template"]["spec"]["containers"][0]
    application |= {"image": images.rust_programs(), "command": ["/kubernetes_holder", "/locks/$(POD_NAME)", SHARED_LOCK]}
    application["env"] += [{"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}]
    deployment["spec"]["template"]["spec"] = with_variables(deployment["spec"]["template"]["spec"], LONG_SESSION)
    file.write_text(json.dumps(deployment))
    assert "Warning" not in site.sh(command + rest)
    site.shop.wait_for("deployment/web")
    (pod,) = site.shop.pods("web")
    require_crash_detection(load, pod)

    variables = {entry["name"]: entry.get("value") for entry in application["env"]}
    spec = deployment["spec"]["template"]["spec"]
    without_sidecar: Document = spec | {"initContainers": [], "containers": [{**spec["containers"][0], "command": None}]}
    assert "shared" in run_command(site.shop, without_sidecar, "ls", "/locks", f"--endpoint={variables['QUORATE_FALLBACK']}")
    say("the sidecar example and its fallback serve an application")


def key_rotation(site: Installation) -> None:
    """The servers accept tokens that the cluster has signed with a new key."""
    load = start_load(site, apps=["holder-rust", "holder-http"], replicas=1)

    def signing_key() -> str:
        header = site.shop.kubectl("create", "token", "shop").partition(".")[0]
        return str(json.loads(base64.urlsafe_b64decode(f"{header}=="))["kid"])

    before = signing_key()
    built_in_cluster("rotate-key")
    assert signing_key() != before
    # A pod gets its token when it starts. The SDK and the HTTP holders must not notice the new key.
    site.shop.kubectl("rollout", "restart", "deployment")
    load.check()
    for member in [1, 2, 3]:
        command = ["ls", "/", f"--endpoint=https://quorate-{member}.{site.members.name}.svc:7101"]
        try:
            run_command(site.shop, load.connection, *command)
        except CommandError as error:
            # A command does not wait for a server that is not ready, and this member may not have the new key yet.
            assert "cannot verify the token yet" in str(error), error
            run_command(site.shop, load.connection, *command)


def curator_expiry(site: Installation) -> None:
    """Curator adopts the members' names, and reconnects with them from another namespace after its session has expired."""
    load = start_load(site, apps=["holder-java"], replicas=1)
    (log,) = site.shop.logs("holder-java")
    eventually("Curator has the member list", lambda: any("New config event received" in line for line in log.lines))
    site.operator(f"quorate session expire {load.wait_for_record(log.name, 'session').detail}")
    lost = load.wait_for_record(log.name, "lost", f"/locks/{log.name}")
    load.wait_for_record(log.name, "held", f"/locks/{log.name}", after=lost.time, within=60)
    assert load.faults(), "the load's own check has missed a lost lock"


def silent_address(site: Installation) -> None:
    """Clients connect while one address of the Service `quorate` drops packets, as that of a failed node does."""
    load = start_load(site, apps=[])
    Probe(site.members, {"containers": [{}]}, "silent", ("drop_connections", "7101", "7601"))
    address = site.members.get("pod", "silent")["status"]["podIP"]
    site.members.apply(
        {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {"name": "silent", "labels": {"kubernetes.io/service-name": "quorate"}},
            "addressType": "IPv4",
            "endpoints": [{"addresses": [address]}],
            "ports": [{"name": "client", "port": 7101}],
        }
    )
    host = f"quorate.{site.members.name}.svc"
    probe = Probe(site.shop, load.connection)
    eventually("the name has the silent address", lambda: all(address in probe("addresses", host).split() for _ in range(5)))
    assert "timed out" in failure_of(lambda: probe("request", f"https://{address}:7601/"))
    # A client tries the silent address first in one of four runs.
    site.shop.start_pod("terminal", command_pod(load.connection, "watch", "/"))
    for _ in range(16):
        site.shop.kubectl("exec", "terminal", "--", "/quorate", "ls", "/", f"--endpoint=https://{host}:7101")
    probe("read_settings", f"https://{host}:7601", "16")
