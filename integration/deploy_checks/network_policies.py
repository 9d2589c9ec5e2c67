"""Checks the rendered NetworkPolicies, which the cluster of .ci/kubernetes does not enforce."""

import json
import re

from . import chart
from .tools import BIN, DEPLOY, Document, output, say

APPLICATION_NAMESPACE = "shop"


def admits(policy: Document, namespace: str, port: int) -> bool:
    """Whether a NetworkPolicy admits all pods of another namespace."""
    peer = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}}}
    return any({"port": port} in rule["ports"] and peer in rule.get("from", [peer]) for rule in policy["spec"]["ingress"])


def check() -> None:
    values = chart.parse(re.findall(r"```yaml\n(networkPolicy:.*?)```", (DEPLOY / "README.md").read_text(), re.DOTALL)[0])[0]
    options = ["--set=observers.enabled=true", f"--set-json={json.dumps(values)}"]
    documents = chart.parse(output(BIN / "helm", "template", "quorate", chart.CHART, *options))
    for name in ["quorate", "quorate-observer"]:
        policy = chart.find(documents, "NetworkPolicy", name)
        assert all(admits(policy, APPLICATION_NAMESPACE, port) and not admits(policy, "other", port) for port in [7101, 7501])
    say("the manual's NetworkPolicy values admit a sidecar from another namespace")
