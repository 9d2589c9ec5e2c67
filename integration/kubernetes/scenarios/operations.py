"""Routine work under load: no lock is lost, no session expires and no request fails."""

import contextlib
import json
import time
from collections.abc import Iterator
from datetime import datetime

from .. import images
from ..installation import Installation
from ..load import (
    APPLICATIONS,
    CERTIFICATE,
    HOLDERS,
    Load,
    documented_connection,
    documented_zookeeper,
    issue_certificate,
    start_load,
    with_variables,
)
from ..manual import Manual
from ..tools import PREVIOUS, ROOT, Document, eventually, failure_of, nodes, output, say

MEMBERS = "statefulset/quorate"
OBSERVERS = "daemonset/quorate-observer"


@contextlib.contextmanager
def harmless(load: Load, what: str) -> Iterator[None]:
    began = time.time()
    yield
    took = time.time() - began
    load.check()
    say(f"{what} took {took:.0f} s; {load.summary(since=began)}")


@contextlib.contextmanager
def replacing(site: Installation, *apps: str) -> Iterator[None]:
    """Requires that the block replaces every pod of the applications."""

    def pods() -> set[str]:
        return {uid for app in apps for uid in (site.shop if app in APPLICATIONS else site.members).ready(app).values()}

    before = pods()
    yield
    after = pods()
    assert before and len(after) == len(before) and not before & after, f"not every pod of {apps} was replaced"


def rollouts(site: Installation) -> None:
    """A rollout of the members, of the observers and of the application, under load."""
    load = start_load(site)
    with harmless(load, "a rollout of the members"), replacing(site, "quorate"):
        site.set_values({"members": {"podAnnotations": {"revision": "2"}}})
        site.sh(site.manual.block("Upgrade and restart").partition("quorate upgrade finish")[0])
    for name, pod in site.members.pods("quorate").items():
        assert startup_seconds(pod) < 20, f"{name} needed {startup_seconds(pod)} s to rejoin, as if a DNS cache had hidden it"
    with harmless(load, "a rollout of the observers"), replacing(site, "quorate-observer"):
        site.members.kubectl("rollout", "restart", OBSERVERS)
        site.members.wait_for(OBSERVERS)
        say(f"the observers were down for {observer_outages(site)} s, and HTTP locks have a TTL of {load.http_ttl} s")
    with harmless(load, "a rollout of the application"), replacing(site, *APPLICATIONS):
        site.shop.kubectl("rollout", "restart", "deployment")
        wait_for_application(site)


def observer_outages(site: Installation) -> list[float]:
    """The seconds from each observer's shutdown until its successor was ready. A rollout replaces one at a time."""

    def times(text: str) -> list[datetime]:
        lines = (next((line for line in log.lines if text in line), None) for log in site.members.logs("quorate-observer"))
        return sorted(datetime.fromisoformat(json.loads(line)["timestamp"]) for line in lines if line)

    stops = times('"shutting down"')
    eventually("the logs of the new observers have arrived", lambda: len(times('"ready":true')) == 2 * len(stops))
    return [round((ready - stop).total_seconds(), 1) for stop, ready in zip(stops, times('"ready":true')[len(stops) :], strict=True)]


def wait_for_application(site: Installation) -> None:
    site.shop.wait_for(*(f"deployment/{app}" for app in APPLICATIONS))
    eventually("the old pods have stopped", lambda: "Terminating" not in site.shop.kubectl("get", "pods"))


def startup_seconds(pod: Document) -> float:
    started = pod["status"]["containerStatuses"][0]["state"]["running"]["startedAt"]
    (ready,) = (condition["lastTransitionTime"] for condition in pod["status"]["conditions"] if condition["type"] == "Ready")
    return (datetime.fromisoformat(ready) - datetime.fromisoformat(started)).total_seconds()


def drain(site: Installation) -> None:
    """A drain of each node, under load. `Load.check` requires that each evicted holder has released its locks."""
    load = start_load(site)
    with replacing(site, "quorate", *HOLDERS):
        for node in nodes():
            with harmless(load, f"a drain of {node}"):
                try:
                    output("kubectl", "drain", node, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=5m")
                    load.check()
                finally:
                    output("kubectl", "uncordon", node)
                site.members.wait_for(MEMBERS)


def scale(site: Installation) -> None:
    """Scaling from three members to five and back, under load, and again with the volumes that were kept."""
    load = start_load(site, {"members": {"antiAffinity": "preferred"}})
    first_three = site.members.ready("quorate")
    for _ in range(2):
        with harmless(load, "scaling to five members"):
            site.upgrade({"members": {"replicas": 5}})
            site.operator(site.manual.block("Scale", "member add"))
            site.members.wait_for(MEMBERS)
            assert list(site.voters()) == [1, 2, 3, 4, 5]
        with harmless(load, "scaling to three members"):
            site.operator(site.manual.block("Scale", "member remove"))
            site.upgrade({"members": {"replicas": 3}})
            eventually("the removed pods have stopped", lambda: len(site.members.pods("quorate")) == 3)
            assert list(site.voters()) == [1, 2, 3]
    assert site.members.ready("quorate") == first_three, "scaling has restarted a member"


def lost_volume(site: Installation) -> None:
    """A member loses its volume under load, and the quorum then depends on that member."""
    load = start_load(site)
    site.operator("quorate create /kept original")
    volume = site.members.get("pvc", "data-quorate-2")["spec"]["volumeName"]
    with harmless(load, "replacing a volume"):
        site.follow("Replace a lost volume")
        eventually("the member is ready", lambda: "quorate-2" in site.members.ready("quorate"))
    assert site.members.get("pvc", "data-quorate-2")["spec"]["volumeName"] != volume
    with harmless(load, "stopping another member"), site.members.keep_down("quorate-3"):
        assert "original" in site.operator("quorate get /kept; quorate set /kept changed", member=2)
        load.check()


def upgrade(site: Installation) -> None:
    """An installation of the previous chart and binary upgrades in place, under load."""
    load = start_previous_installation(site)
    authority = site.members.secret("quorate-authority")
    site.check_out(ROOT)
    site.provide_command()
    site.set_values({"image": {"tag": images.VERSION}} | site.documented_values("Connect a service", "clients:"))

    with harmless(load, "a refused upgrade"):
        with site.members.keep_down("quorate-1"):
            assert "quorate-1 is not ready" in failure_of(site.upgrade)
        site.members.wait_for(MEMBERS)
    with harmless(load, "the upgrade"), replacing(site, "quorate", "quorate-observer"):
        site.sh(site.manual.block("Upgrade and restart").partition("quorate upgrade finish")[0])
        site.members.wait_for(OBSERVERS)
        say(f"the observers were down for {observer_outages(site)} s, and HTTP locks have a TTL of {load.http_ttl} s")
        site.operator("quorate upgrade finish")
    with harmless(load, "moving the members to their new names"):
        site.operator(Manual(ROOT, "upgrading.md").block("On Kubernetes", "member move"))
        assert site.voters() == {member: f"quorate-{member}.{site.members.name}.svc:7201" for member in [1, 2, 3]}
    with harmless(load, "switching the application to its service account"), replacing(site, *APPLICATIONS):
        load.connection = documented_connection(site)
        load.java_settings = documented_zookeeper(site)
        load.deploy(APPLICATIONS)
        wait_for_application(site)
    assert site.members.secret("quorate-authority") == authority


def start_previous_installation(site: Installation) -> Load:
    """Follows the manual of that version."""
    images.previous_server()
    site.check_out(images.previous_source())
    site.provide_command(images.previous_binary())
    site.install({"image": {"tag": PREVIOUS}})
    site.follow("Connect as an operator")
    site.follow("Observers")
    site.upgrade({"observers": {"enabled": True}} | site.documented_values("Sidecar"))
    site.members.wait_for(OBSERVERS)
    issue_certificate(site, site.manual.block("Connect applications"))
    domain = f"{site.members.name}.svc"
    settings = {
        "QUORATE_ENDPOINT": f"https://quorate-local.{domain}:7101",
        "QUORATE_FALLBACK": f"https://quorate.{domain}:7101",
        "QUORATE_HTTP": f"https://quorate-local.{domain}:7601",
        "QUORATE_TLS_CA": "/etc/web/ca.pem",
        "QUORATE_TLS_CERT": "/etc/web/web.pem",
        "QUORATE_TLS_KEY": "/etc/web/web-key.pem",
    }
    # At the address `quorate:2181` of that manual, any rollout of that chart expires sessions. From another namespace,
    # Curator also adopts member names that do not resolve, and then loses its session at the first reconnect.
    zookeeper = ",".join(f"quorate-{member}.quorate-members.{domain}:2181" for member in [1, 2, 3])
    load = Load(site, with_variables(CERTIFICATE, settings), {"ZOOKEEPER": zookeeper, "ENSEMBLE_TRACKER": "false"})
    # The manual's advice for an upgrade. Helm starts a member, an observer and a Job at once, which is slow on shared cores.
    load.http_ttl = "40"
    load.start()
    return load
