"""Follows docs/operations/kubernetes.md with real processes."""

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import chart, observers
from .chart import NAMESPACE, find
from .cluster import Cluster
from .containers import HEALTH_CHECK, engine, resolve
from .tools import MANUAL, TIMEOUT, eventually, output, say


def documented(pattern: str) -> list[str]:
    """The arguments of the manual's first `quorate` command that starts with the pattern."""
    line: str = re.findall(rf"^quorate ({pattern}[^#\n]*)", MANUAL, re.MULTILINE)[0]
    return line.replace("$NAMESPACE", NAMESPACE).split()


def create_secrets(cluster: Cluster) -> None:
    """Runs the manual's `quorate tls issue` and `kubectl create secret` commands."""
    for name in ["operator", "observer", "prometheus", "backup", "web"]:
        cluster.issue(*documented(f"tls issue {name}")[2:])
    for name, options in re.findall(r"^kubectl create secret generic (\S+) (.*)", MANUAL, re.MULTILINE):
        cluster.secrets[name] = {file: cluster.keys / file for file in re.findall(r"--from-file=(\S+)", options)}


def check_built_in_ca(image: Path) -> str:
    """Runs in an IPv6-only cluster, and returns the metrics of the members and an observer."""
    with engine(image) as containers:
        cluster = Cluster(containers, chart.render(chart.FEATURES), ipv6=True)
        create_secrets(cluster)
        bootstrap(cluster, "backup")
        metrics = observers.check_daemon_set(cluster) + check_ports(cluster)
        observers.check_sidecar(cluster, chart.FEATURES)
        lose_volume(cluster)
        for _ in range(2):
            scale_up_and_down(cluster)
        say("chart: scales to five members and back under an access policy, also with the volumes that were kept")
        backup = back_up(cluster)
        cluster.operator("quorate-1", "set", "/kept", "after the backup")
        eventually("member 2 has the write", lambda: "after" in cluster.operator("quorate-2", "get", "/kept"))
        recover(cluster, "recovery.acceptLoss=true", lost=[1, 3], expected="after the backup")
        say("chart: the recovery Job recovers from one volume of three")
        recover(cluster, f"recovery.backupFile={backup}", lost=[1, 2, 3], expected="original")
        say("chart: the recovery Job restores the CronJob's backup")
        return metrics


def check_cert_manager(image: Path) -> None:
    with engine(image) as containers:
        cluster = Cluster(containers, chart.render(chart.CERT_MANAGER))
        cluster.issue("operator")
        for certificate in (item for item in cluster.documents if item["kind"] == "Certificate"):
            cluster.secrets[certificate["spec"]["secretName"]] = cluster.fulfill(certificate)
        bootstrap(cluster, "coord-backup")
        observers.check_daemon_set(cluster)
        observers.check_sidecar(cluster, chart.CERT_MANAGER)
        check_ports(cluster)
        back_up(cluster)
        lose_volume(cluster)
        containers.wait_healthy(cluster.pods["coord-1"][0])
        observers.check_quorum_loss(cluster)
        eventually("the health check fails without a quorum", lambda: health_code(cluster, "coord-1") == 5)
        containers.kill("coord-1")
        assert health_code(cluster, "coord-1") == 4
        say("image: the health check follows readiness with --tls-only")


def check_ordered_start(image: Path) -> None:
    with engine(image) as containers:
        cluster = Cluster(containers, chart.ordered_manifests())
        assert cluster.stateful_set["spec"]["podManagementPolicy"] == "OrderedReady"
        create_secrets(cluster)
        for member in [1, 2, 3]:
            cluster.wait(cluster.start_members(member))
        containers.wait_healthy(cluster.pods["quorate-3"][0])
        say("plain manifests: pods that start in order form an ensemble")


def health_code(cluster: Cluster, pod: str) -> int:
    command = cluster.engine.command(cluster.pods[pod][0], HEALTH_CHECK)
    return subprocess.run(command, capture_output=True, timeout=TIMEOUT, check=False).returncode


def bootstrap(cluster: Cluster, backup_identity: str) -> None:
    spec = cluster.stateful_set["spec"]
    first = spec["ordinals"]["start"]
    pods = cluster.start_members(*range(first, first + spec["replicas"]))
    cluster.wait(pods)
    cluster.wait(pods, "livenessProbe")
    eventually("the upgrade is finished", lambda: cluster.operator(pods[0], *documented("upgrade finish")))
    rule = re.findall(r"```toml\n(.*?)```", MANUAL, re.DOTALL)[0].replace("CN=backup", f"CN={backup_identity}")
    policy = cluster.keys / "policy.toml"
    policy.write_text(f'mode = "on"\n{rule}{observers.POLICY}')
    cluster.operator(pods[0], "access", "apply", policy)
    cluster.operator(pods[0], "create", "/kept", "original")
    say(f"chart: the members of {cluster.name} form an ensemble")


def check_ports(cluster: Cluster) -> str:
    pod, monitor = f"{cluster.name}-1", f"{cluster.name}-members"
    for host in [cluster.name, f"{pod}.{monitor}"]:
        for suffix in ["", f".{NAMESPACE}", f".{NAMESPACE}.svc", f".{NAMESPACE}.svc.cluster.local"]:
            cluster.scrape(pod, monitor, host + suffix, path="/version")
    # Some metrics appear only after a watch has fired.
    with ThreadPoolExecutor(1) as pool:
        watch = pool.submit(cluster.operator, pod, "watch", "/kept", "--events=3")
        eventually("the watch fires", lambda: cluster.operator(pod, "set", "/kept", "original") and watch.done())
        assert "original" in watch.result()
    check_gateway(cluster, pod, monitor)
    return "".join(cluster.scrape(f"{cluster.name}-{member}", monitor) for member in [1, 2, 3])


def check_gateway(cluster: Cluster, pod: str, monitor: str) -> None:
    services = (item["spec"]["ports"] for item in cluster.documents if item["kind"] == "Service")
    ports = {port["name"]: port["port"] for service in services for port in service}
    assert "<html" in cluster.scrape(pod, monitor, port=ports["http"], path="/").lower(), "there is no console"
    nxdomain = 3
    eventually(
        "DNS denies an unknown service",
        lambda: resolve(cluster.address(pod), ports["dns"], "absent.service.quorate.internal")[3] & 15 == nxdomain,
    )


def lose_volume(cluster: Cluster) -> None:
    first, second, third = (f"{cluster.name}-{member}" for member in [1, 2, 3])
    cluster.engine.kill(first)
    cluster.engine.erase(f"data-{first}")
    eventually("the other members accept a write", lambda: cluster.operator(second, "set", "/kept", "original"))
    cluster.wait(cluster.start_members(1))
    # The quorum now depends on the vote of the member that lost its volume.
    cluster.engine.kill(third)
    eventually("the new volume has the data", lambda: cluster.operator(first, "get", "/kept").strip() == "original")
    eventually("the member votes again", lambda: cluster.operator(first, "set", "/kept", "original"))
    cluster.wait([first, second, *cluster.start_members(3)], "startupProbe")
    say(f"chart: {cluster.name} survives losing a volume")


def scale_up_and_down(cluster: Cluster) -> None:
    scaled = find(chart.render(f"{chart.FEATURES},members.replicas=5"), "StatefulSet")["spec"]
    assert scaled == cluster.stateful_set["spec"] | {"replicas": 5}, "scaling would restart the running members"
    pods = cluster.start_members(4, 5)
    cluster.operator("quorate-1", *documented("member add"))
    cluster.wait(pods)
    cluster.operator("quorate-1", *documented("member remove"))
    assert [cluster.engine.wait(pod) for pod in pods] == [0, 0], "the removed members failed"


def back_up(cluster: Cluster) -> str:
    """Runs the CronJob three times, keeping two backups. Returns the name of the last one."""
    job = find(cluster.documents, "CronJob")["spec"]["jobTemplate"]
    (prune,) = job["spec"]["template"]["spec"]["containers"]
    backups = cluster.engine.volume("backups")
    pods = [f"{cluster.name}-backup-{run}" for run in range(3)]
    for pod in pods:
        cluster.run_job(pod, job)
        output("env", "-C", backups, *prune["command"])
    kept = sorted(backups.iterdir())
    assert [file.stem for file in kept] == pods[1:], kept
    return kept[-1].name


def recover(cluster: Cluster, values: str, lost: list[int], expected: str) -> None:
    cluster.engine.kill(*cluster.engine.processes)
    for member in lost:
        cluster.engine.erase(f"data-quorate-{member}")
    on_member = f"{chart.FEATURES},recovery.member=2"
    if 2 not in lost:
        assert "last entry" in cluster.run_job("inspect", find(chart.render(on_member), "Job"))
    cluster.run_job("recovery", find(chart.render(f"{on_member},{values}"), "Job"))
    # A StatefulSet cannot start the recovered member first, so this tests the worst order.
    empty = cluster.start_members(1, 3)
    cluster.wait(empty, "livenessProbe")
    cluster.wait(empty + cluster.start_members(2))
    assert cluster.operator("quorate-1", "get", "/kept").strip() == expected
