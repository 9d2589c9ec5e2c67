"""deploy/embedded, with the service `shop` as the application that hosts the members."""

import re

import yaml

from .. import images
from ..installation import Installation
from ..load import SERVICE_SETTINGS, with_variables
from ..tools import eventually, say
from .outages import require_held_back

REPLICAS = "statefulset/orders"
MEMBER_PODS = ["orders-0", "orders-1", "orders-2"]


def embedded(site: Installation) -> None:
    """Embedded members survive a broken image, a bad setting and a lost volume, and further replicas cannot displace them."""
    deploy(site)
    quorate(site, "create /kept original")
    for step in [broken_image, bad_setting, lost_volume, member_down, further_replicas]:
        step(site)
        eventually("all members are ready", lambda: site.members.ready("orders").keys() >= set(MEMBER_PODS), within=240)
        site.members.wait_for(REPLICAS)
        assert "original" in quorate(site, "get /kept")
        say(f"passed: {step.__doc__}")


def deploy(site: Installation) -> None:
    site.create_namespace()
    site.members.restrict()
    site.provide_command()
    file = site.deploy / "embedded/statefulset.yaml"
    text = file.read_text()
    site.sh("\n".join(re.findall(r"^#   (.*)", text, re.MULTILINE)))
    documents = list(yaml.safe_load_all(text.replace("orders:1.0.0", images.rust_programs())))
    template = documents[-1]["spec"]["template"]
    template["spec"] = with_variables(template["spec"], SERVICE_SETTINGS)
    file.write_text(yaml.safe_dump_all(documents))
    site.rename_policy("embedded/rollout-guard.yaml")
    assert "Warning" not in site.sh("kubectl apply -f deploy/embedded")
    eventually("the pods are running", lambda: [pod["status"]["phase"] for pod in site.members.pods("orders").values()] == ["Running"] * 3)
    site.sh(re.findall(r"`(kubectl exec .*?)`", text)[0].replace("/orders", "/shop"))
    site.members.wait_for(REPLICAS)
    site.sh("quorate tls issue operator; export QUORATE_TLS_CA=ca.pem QUORATE_TLS_CERT=operator.pem QUORATE_TLS_KEY=operator-key.pem")


def quorate(site: Installation, arguments: str, pod: str = "orders-0") -> str:
    return site.sh(f"kubectl port-forward pod/{pod} 7101 &\nquorate --endpoint https://localhost:7101 {arguments}")


def broken_image(site: Installation) -> None:
    """a rollout of a broken image, and its rollback"""
    before = site.members.ready("orders")
    site.sh(f"kubectl set image {REPLICAS} orders=busybox:1.37")
    eventually("the new pod crashes", lambda: any(log.has_restarted for log in site.members.logs("orders-2")))
    quorate(site, "create /written-during-the-rollout")
    site.sh(f"kubectl rollout undo {REPLICAS}")
    site.members.wait_for(REPLICAS)
    after = site.members.ready("orders")
    assert all(after[pod] == before[pod] for pod in MEMBER_PODS[:2]), "the rollout has stopped a second member"


def bad_setting(site: Installation) -> None:
    """a live setting that fails the start of every replica"""
    quorate(site, "config set shop price 12,50 --force")
    site.sh(f"kubectl delete pod {' '.join(MEMBER_PODS)}")

    def explains(pod: str) -> bool:
        return "/config/shop/price" in site.members.kubectl("logs", pod)

    eventually("every replica logs the cause", lambda: all(map(explains, MEMBER_PODS)))
    assert not site.members.ready("orders"), "a replica is ready although its application has not started"
    quorate(site, "config set shop price 12")


def lost_volume(site: Installation) -> None:
    """a lost volume"""
    site.sh("kubectl delete pvc data-orders-0 --wait=false; kubectl delete pod orders-0")


def member_down(site: Installation) -> None:
    """a rollout while a member is down"""
    with site.members.keep_down("orders-0"):
        require_held_back(site, lambda: site.sh(f"kubectl rollout restart {REPLICAS}"), "orders")


def further_replicas(site: Installation) -> None:
    """more replicas than nodes"""
    site.sh(f"kubectl scale {REPLICAS} --replicas 5")
    eventually("the further replicas exist", lambda: len(site.members.pods("orders")) == 5)
    site.sh("kubectl delete pod orders-0 orders-1")
    site.members.wait_for(REPLICAS)
    pods = site.members.pods("orders")
    assert len({pods[pod]["spec"]["nodeName"] for pod in MEMBER_PODS}) == 3, "two members share a node"
