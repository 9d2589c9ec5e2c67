"""Routine work under load: no lock is lost, no session expires and no request fails."""

import contextlib
import json
import time
from collections.abc import Iterator
from datetime import datetime

from .. import images, overload
from ..installation import Installation
from ..load import APPLICATIONS, HOLDERS, Load, start_load
from ..tools import PREVIOUS, ROOT, Document, eventually, nodes, output, say

MEMBERS = "statefulset/quorate"
OBSERVERS = "daemonset/quorate-observer"


@contextlib.contextmanager
def harmless(load: Load, what: str) -> Iterator[None]:
    began = time.time()
    yield
    took = time.time() - began
    load.check()
    if load.is_overloaded:
        overload.check_quorum(load.site.members, since=began)
    say(f"{what} took {took:.0f} s; {load.summary(since=began)}")


@contextlib.contextmanager
def replacing(site: Installation, *apps: str) -> Iterator[None]:
    """Requires that the block replaces every pod of the applications."""

    def pods() -> set[str]:
        found = (pod for app in apps for pod in (site.shop if app in APPLICATIONS else site.members).pods(app).values())
        return {pod["metadata"]["uid"] for pod in found if "deletionTimestamp" not in pod["metadata"]}

    before = pods()
    yield
    after = pods()
    assert before and len(after) == len(before) and not before & after, f"not every pod of {apps} was replaced"


def rollouts(site: Installation) -> None:
    """A rollout of the members, of the observers and of the application, under load."""
    load = start_load(site)
    assert load.http_ttls() == {40}
    load.add_busy_loops()
    with harmless(load, "a rollout of the members"), replacing(site, "quorate"):
        site.set_values({"members": {"podAnnotations": {"revision": "2"}}})
        site.sh(site.manual.block("Upgrade and restart").partition("quorate upgrade finish")[0])
    for name, pod in site.members.pods("quorate").items():
        seconds = startup_seconds(pod)
        assert load.is_overloaded or seconds < 20, f"{name} needed {seconds} s to rejoin, as if a DNS cache had hidden it"
    with harmless(load, "a rollout of the observers"), replacing_observers(site):
        site.members.kubectl("rollout", "restart", OBSERVERS)
    with harmless(load, "a rollout of the application"), replacing(site, *APPLICATIONS):
        site.shop.kubectl("rollout", "restart", "deployment")
        wait_for_application(site)


@contextlib.contextmanager
def replacing_observers(site: Installation) -> Iterator[None]:
    """Waits for the rollout that the block starts, and prints the time from each shutdown until the successor was ready."""
    began = time.time()

    def times(text: str) -> list[float]:
        lines = (next((line for line in log.lines if text in line), None) for log in site.members.logs("quorate-observer"))
        return sorted(at for line in lines if line and (at := overload.timestamp(line)) > began)

    with replacing(site, "quorate-observer"):
        yield
        site.members.wait_for(OBSERVERS)
    count = len(site.members.pods("quorate-observer"))
    eventually("the logs of the new observers have arrived", lambda: len(times('"ready":true')) >= count)
    # A rollout replaces one observer at a time.
    outages = [round(min(at for at in times('"ready":true') if at > stop) - stop, 1) for stop in times('"shutting down"')]
    say(f"the observers were down for {outages} s")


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
    load.add_busy_loops()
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
    eventually("the first three members are ready in their original pods", lambda: site.members.ready("quorate") == first_three)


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
    """The last release upgrades in place under load, and a further upgrade needs nothing but the defaults."""
    next_tag = f"{images.VERSION}-next"
    images.server_image(next_tag, images.binary("quorate"), ROOT)
    images.previous_server()
    site.check_out(images.previous_source())
    site.binary = images.previous_binary()
    # The Rust programs have the current SDK. The Python library must not be newer than its sidecar.
    load = start_load(site, {"image": {"tag": PREVIOUS}})
    authority = site.members.secret("quorate-authority")
    assert load.http_ttls() == {40}

    site.check_out(ROOT)
    site.provide_command(images.binary("quorate"))
    upgrade_to(load, images.VERSION)
    site.members.get("configmap", "quorate-initialized")
    with harmless(load, "the upgrade of the Python library"), replacing(site, "holder-http"):
        load.deploy(["holder-http"])
        wait_for_application(site)
    assert finish_upgrade(load) == (9, 10)

    upgrade_to(load, next_tag)
    assert finish_upgrade(load) == (10, 10)
    assert site.members.secret("quorate-authority") == authority


def upgrade_to(load: Load, tag: str) -> None:
    """Helm replaces the members and the observers and runs a Job, all at the same time."""
    site = load.site
    site.set_values({"image": {"tag": tag}})
    with harmless(load, f"the upgrade to {tag}"):
        with replacing(site, "quorate"), replacing_observers(site):
            site.sh(site.manual.block("Upgrade and restart").partition("quorate upgrade finish")[0])
        site.sh("kubectl wait --for=condition=complete job --all --timeout=2m")


def finish_upgrade(load: Load) -> tuple[int, int]:
    """Returns the feature level before and after."""
    site = load.site
    with harmless(load, "finishing the upgrade"):
        # The terminal also shows warnings, which are not JSON.
        site.operator("quorate upgrade finish -o json > ~/finished.json")
    finished = json.loads((site.home / "finished.json").read_text())
    return finished["level_before"], finished["level"]
