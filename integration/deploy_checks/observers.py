"""Runs the DaemonSet and the sidecar example as real processes, and checks which pods the Services route to."""

import json
import os
import re
import signal
import socket
import ssl
import subprocess
import uuid
from pathlib import Path
from typing import Any

from . import chart
from .chart import NAMESPACE, find
from .cluster import Cluster
from .containers import HAS_USERS, Container, get, resolve
from .tools import BIN, MANUAL, Document, eventually, output, say

APPLICATION_NAMESPACE = "shop"
INSTANCE = {"service": "orders", "id": "orders-1", "address": "10.9.9.9", "port": 80, "checks": []}
POLICY = '[web]\nwho = ["token:web"]\nwrite = ["/web"]\n'


def call(cluster: Cluster, pod: str, route: str, body: Document | None = None) -> Any:
    """Calls a pod's HTTP API as the operator."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(cluster.keys / "ca.pem")
    tls.load_cert_chain(cluster.keys / "operator.pem", cluster.keys / "operator-key.pem")
    return json.loads(get(cluster.address(pod), 7601, f"/api/v1/{route}", tls, "localhost", json.dumps(body) if body else None))


def answers(cluster: Cluster, pod: str) -> bool:
    """Whether both the HTTP API and DNS return the instance."""
    listed = [instance["id"] for instance in call(cluster, pod, "instances?at=orders")["instances"]]
    response = resolve(cluster.address(pod), 7701, "orders.service.quorate.internal")
    return listed == [INSTANCE["id"]] and socket.inet_aton(str(INSTANCE["address"])) in response


def check_daemon_set(cluster: Cluster) -> str:
    """Returns an observer's metrics."""
    daemon_set, monitor = find(cluster.documents, "DaemonSet"), f"{cluster.name}-local"
    cluster.start("observer-old", daemon_set)
    cluster.wait(["observer-old"])
    call(cluster, "observer-old", "services/register", INSTANCE)
    lock = {"id": str(uuid.uuid4())}
    token = call(cluster, "observer-old", "locks/acquire", lock | {"path": "/locks/orders", "ttl_ms": 40000})["token"]
    cluster.engine.stop("observer-old")

    cluster.start("observer", daemon_set)
    cluster.wait(["observer"])
    cluster.engine.wait_healthy(cluster.pods["observer"][0])
    eventually("the new pod has the lock", lambda: call(cluster, "observer", "locks/renew", lock)["token"] == token)
    assert call(cluster, "observer", "locks/release", lock)["held"]
    eventually("the new pod lists the instance", lambda: answers(cluster, "observer"))
    # Only the observer that has the registration accepts this. Another one returns 409 until the session expires.
    call(cluster, "observer", "services/deregister", {key: INSTANCE[key] for key in ["service", "id"]})
    data = cluster.pods["observer"][0].mounts["/var/lib/quorate"]
    assert NAMESPACE in data.parts, "releases in different namespaces share a directory"
    assert not HAS_USERS or data.stat().st_mode & 0o777 == 0o700, "other users of the node can read the data"

    cluster.scrape("observer", monitor, f"{monitor}.{NAMESPACE}.svc")
    metrics = cluster.scrape("observer", monitor)
    cluster.engine.kill("observer")
    say(f"chart: an HTTP registration and a lock outlive a pod of the DaemonSet of {cluster.name}")
    return metrics


def admits(policy: Document, namespace: str, port: int) -> bool:
    """Whether a NetworkPolicy admits all pods of another namespace."""
    peer = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}}}
    return any({"port": port} in rule["ports"] and peer in rule.get("from", [peer]) for rule in policy["spec"]["ingress"])


def check_network_policies() -> None:
    values = chart.parse(re.findall(r"```yaml\n(networkPolicy:.*?)```", MANUAL, re.DOTALL)[0])[0]
    options = ["--set=observers.enabled=true", f"--set-json={json.dumps(values)}"]
    documents = chart.parse(output(BIN / "helm", "template", "quorate", chart.CHART, *options))
    for name in ["quorate", "quorate-observer"]:
        policy = find(documents, "NetworkPolicy", name)
        assert all(admits(policy, APPLICATION_NAMESPACE, port) and not admits(policy, "other", port) for port in [7101, 7501])
    say("the manual's NetworkPolicy values admit a sidecar from another namespace")


def check_sidecar(cluster: Cluster, values: str) -> None:
    """Runs the example in a namespace that has its own Secrets, and does not resolve the ensemble's short names."""
    example = chart.parse(chart.template(values, only="observers/sidecar.yaml"))
    deployment = find(example, "Deployment")
    token = cluster.keys / "token"
    token.write_text(cluster.operator(f"{cluster.name}-1", "access", "token", "web"))
    secrets = {"web-token": {"token": token}}
    if len(example) == 1:
        secrets["quorate-observer"] = cluster.secrets["quorate-observer"]
    else:
        certificate = find(example, "Certificate")
        secrets[certificate["spec"]["secretName"]] = cluster.fulfill(certificate)
    cluster.namespaces[APPLICATION_NAMESPACE] = secrets

    spec = deployment["spec"]["template"]["spec"]
    # For `check_crash_detection`, which must not pass because of a timeout.
    spec["initContainers"][0]["env"].append({"name": "QUORATE_SESSION_TIMEOUT_MIN_MS", "value": "40000"})
    cluster.start("web", deployment, APPLICATION_NAMESPACE)
    cluster.wait(["web"], "startupProbe")
    cluster.engine.wait_healthy(cluster.pods["web"][0])
    application = cluster.container("web", spec, spec["containers"][0], cluster.address("web"), APPLICATION_NAMESPACE)
    assert not any("key" in file.name for mount in application.mounts.values() for file in mount.iterdir())

    cluster.engine.run(application, ["/quorate", "create", "/web", "written"])
    if "tls.only=true" not in values:
        check_crash_detection(cluster, application)
    cluster.engine.stop("web")
    # The SDK reads QUORATE_FALLBACK, but the command line does not.
    fallback = f"--endpoint={application.env['QUORATE_FALLBACK']}"
    assert cluster.engine.run(application, ["/quorate", "get", "/web", fallback]).strip() == "written"
    say(f"chart: the sidecar of {cluster.name} and its fallback serve an application in another namespace")


def check_crash_detection(cluster: Cluster, application: Container) -> None:
    """Containers have separate PID namespaces. The session outlives the test unless the sidecar detects the crash."""
    command = cluster.engine.command(application, ["/quorate", "create", "--ephemeral", "/web/held"])
    unshare = subprocess.Popen(["unshare", "--pid", "--fork", *command], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def is_held() -> bool:
        return "held" in cluster.operator("web", "ls", "/web")

    eventually("the application owns a node", is_held)
    # `unshare --kill-child` would not work, because the kernel clears the parent-death signal when the user changes.
    os.kill(int(Path(f"/proc/{unshare.pid}/task/{unshare.pid}/children").read_text()), signal.SIGKILL)
    unshare.wait()
    eventually("the session expires", lambda: not is_held(), within=20)


def check_quorum_loss(cluster: Cluster) -> None:
    """Leaves the first member running, and the others stopped."""
    first, second, third = (f"{cluster.name}-{member}" for member in [1, 2, 3])
    daemon_set = find(cluster.documents, "DaemonSet")
    routes = {cluster.name: first, f"{cluster.name}-dns": first, f"{cluster.name}-local": "observer"}
    cluster.start("observer", daemon_set)
    cluster.wait([first, "observer"])
    call(cluster, "observer", "services/register", INSTANCE)
    eventually("the instance is visible", lambda: answers(cluster, first) and answers(cluster, "observer"))

    def check_routes() -> None:
        for service, pod in routes.items():
            assert cluster.endpoints(service) == [pod], f"{service} routes to {cluster.endpoints(service)}"
            eventually(f"{service} answers without a quorum", lambda pod=pod: answers(cluster, pod))  # type: ignore[misc]

    cluster.engine.kill(second, third)
    eventually("a rollout of the DaemonSet would wait", lambda: not cluster.is_ready("observer"))
    eventually("the member has lost the quorum", lambda: not cluster.passes(first, {"path": "/readyz"}))
    check_routes()
    cluster.engine.stop("observer")
    cluster.start("observer", daemon_set)
    check_routes()

    # A member that starts without a quorum cannot answer reads.
    cluster.engine.kill(first, "observer")
    cluster.wait(cluster.start_members(1), "livenessProbe")
    assert not cluster.is_ready(first), "a rollout would not wait for the member"
    assert cluster.endpoints(cluster.name) == cluster.endpoints(f"{cluster.name}-dns") == []
    assert cluster.endpoints(f"{cluster.name}-members") == [first]
    say("chart: without a quorum, the Services route reads and DNS to the pods that can answer them")
