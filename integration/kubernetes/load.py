"""examples/shop and lock holders in three languages, in the namespace `shop`."""

import copy
import itertools
import re
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import yaml

from . import images, overload, records
from .installation import Installation
from .namespace import RESTRICTED_CONTAINER, RESTRICTED_POD
from .records import Record
from .tools import BUSY_LOOPS, SLOWDOWN, Document, eventually, say

SHARED_LOCK = "/locks/shared"
# The end of the name of Curator's node, and of ours.
CONTENDER = re.compile(r"(?:-lock-|__lock__)\d{10}")
HOLDERS = ["holder-rust", "holder-java", "holder-http"]
SERVICES = ["stock", "shop"]
# Each starts after the services that it calls.
APPLICATIONS = [*HOLDERS, *SERVICES, "customer"]
POD_FIELDS = {"POD_NAME": "metadata.name", "POD_IP": "status.podIP"}
SERVICE_SETTINGS = {"SERVER_ADDRESS": "0.0.0.0", "SERVER_PORT": "8080", "MANAGEMENT_SERVER_PORT": "8081", "NO_COLOR": "1"}
JAVA_OPTIONS = (
    "-Dzookeeper.client.secure=true -Dzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty "
    "-Dzookeeper.ssl.keyStore.location=/etc/web/store.pem -Dzookeeper.ssl.trustStore.location=/etc/web/ca.pem"
)
CERTIFICATE: Document = {
    "containers": [{"volumeMounts": [{"name": "certificate", "mountPath": "/etc/web"}]}],
    "volumes": [{"name": "certificate", "secret": {"secretName": "web-certificate"}}],
}


def variables(values: dict[str, str]) -> list[Document]:
    return [{"name": name, "value": value} for name, value in values.items()]


def with_variables(spec: Document, values: dict[str, str]) -> Document:
    spec = copy.deepcopy(spec)
    spec["containers"][0].setdefault("env", []).extend(variables(values))
    return spec


def documented_connection(site: Installation, socket: bool = True) -> Document:
    """The part of a pod's specification that the manual gives to a service."""
    lines = site.localize(site.manual.block("Connect a service", "envFrom", "yaml")).splitlines()
    spec: Document = yaml.safe_load("\n".join(line for line in lines if socket or "quorate-socket" not in line))["spec"]
    return spec


def documented_zookeeper(site: Installation) -> dict[str, str]:
    return {"ZOOKEEPER": site.manual.inline("Other clients", ":2181").replace(":", f".{site.members.name}.svc:")}


def start_load(
    site: Installation,
    values: Document | None = None,
    apps: list[str] = APPLICATIONS,
    replicas: int = 2,
) -> Load:
    """Installs the chart, and connects the applications as the manual describes."""
    site.install(site.documented_values("Connect a service", "clients:") | (values or {}))
    site.become_operator()
    issue_certificate(site, site.manual.block("Other clients", "tls issue web"))
    load = Load(site, documented_connection(site), documented_zookeeper(site))
    load.start(apps, replicas)
    return load


def issue_certificate(site: Installation, commands: str) -> None:
    """Creates the Secret that `CERTIFICATE` mounts. Java needs the key and the certificate in one file."""
    create = "cat web-key.pem web.pem > store.pem; kubectl -n shop create secret"
    site.sh(f"{commands.replace('kubectl create secret', create).rstrip()} --from-file=store.pem")


class Load:
    def __init__(self, site: Installation, connection: Document, java_settings: dict[str, str] | None = None) -> None:
        """`connection` is the part of a pod's specification that connects it. Java uses a certificate instead."""
        self.site = site
        self.shop = site.shop
        self.connection = connection
        self.java_settings = java_settings or {}
        self.is_overloaded = False
        self.reported: set[str] = set()
        self.started: list[str] = []
        self.shop.apply({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "shop"}})

    def pod(self, app: str, lock: str = "/locks/$(POD_NAME)") -> Document:
        """The specification of an application's pod, which meets the restricted Pod Security level if its connection does."""
        java = with_variables(CERTIFICATE, self.java_settings | {"JAVA_TOOL_OPTIONS": JAVA_OPTIONS})
        spec = java if app == "holder-java" else copy.deepcopy(self.connection)
        container = spec["containers"][0]
        container |= program(app, lock, self.site.source) | {
            "name": app,
            "resources": {"requests": {"cpu": "50m"}},
            "securityContext": RESTRICTED_CONTAINER,
        }
        container.setdefault("env", []).extend(
            {"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}} for name, path in POD_FIELDS.items()
        )
        spread = {"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway"}
        return {
            "serviceAccountName": "shop",
            "enableServiceLinks": False,
            "securityContext": RESTRICTED_POD,
            # The customer does not handle SIGTERM.
            "terminationGracePeriodSeconds": 1 if app == "customer" else 60 * SLOWDOWN,
            "topologySpreadConstraints": [spread | {"labelSelector": {"matchLabels": labels(app)}}],
        } | with_variables(spec, SERVICE_SETTINGS if app in SERVICES else {})

    def start(self, apps: list[str] = APPLICATIONS, replicas: int = 2) -> None:
        self.deploy(apps, replicas)
        self.started = apps
        self.check()

    def deploy(self, apps: list[str], replicas: int = 2) -> None:
        for app in apps:
            selector = {"selector": {"matchLabels": labels(app)}}
            template = {"metadata": {"labels": labels(app)}, "spec": self.pod(app)}
            spec = selector | {"replicas": replicas, "progressDeadlineSeconds": 600 * SLOWDOWN, "template": template}
            budget = selector | {"maxUnavailable": 1}
            self.shop.apply(
                {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": app}, "spec": spec},
                {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": app}, "spec": budget},
            )
            if app in SERVICES:
                self.shop.wait_for(f"deployment/{app}")

    def add_busy_loops(self) -> None:
        """Starts the loops of QUORATE_KUBE_BUSY_LOOPS, if any. Only the locks and sessions of Rust clients must survive them."""
        overload.start_busy_loops(self.site.members)
        self.is_overloaded = BUSY_LOOPS > 0

    def is_judged(self, pod: str) -> bool:
        return not self.is_overloaded or pod.startswith("holder-rust")

    def http_ttls(self) -> set[float]:
        """The TTLs that the current HTTP holders were granted."""
        return {float(self.wait_for_record(pod, "ttl").detail) for pod in self.shop.ready("holder-http")}

    def start_heir(self, app: str, holder: str, node: str | None = None) -> str:
        """Starts a pod that waits for the own lock of another, and returns its name."""
        name, lock = f"heir-of-{holder}", f"/locks/{holder}"
        self.shop.start_pod(name, self.pod(app, lock) | {"nodeName": node})
        eventually(f"{name} is waiting", lambda: len(CONTENDER.findall(self.site.operator(f"quorate ls {lock}"))) == 2)
        return name

    def handover_time(self, holder: str) -> float:
        """Waits until the heir has the lock, and returns the time since the holder last had it."""
        self.wait_for_record(f"heir-of-{holder}", "held", f"/locks/{holder}")
        before, after = records.holds(self.records(), f"/locks/{holder}")[:2]
        return after.first - before.last

    def records(self, prefix: str = "") -> list[Record]:
        return records.parse(*self.shop.logs(prefix))

    def wait_for_record(self, pod: str, event: str, lock: str = "", after: float = 0, within: float = 120) -> Record:
        def find() -> Record | None:
            return next((item for item in self.records(pod) if item.event == event and item.time > after and lock in ("", item.lock)), None)

        return eventually(f"{pod} records `{event} {lock}`", find, within)

    def faults(self) -> list[str]:
        return [fault for fault, is_fatal in self.all_faults() if is_fatal]

    def all_faults(self) -> Iterator[tuple[str, bool]]:
        """Each fault, and whether it fails the scenario."""
        yield from ((str(record), self.is_judged(record.pod)) for record in self.records() if record.event in records.FAULTS)
        for log in self.shop.logs():
            if log.has_restarted:
                yield f"{log.name} has restarted", self.is_judged(log.name)
            if log.name.startswith("holder-"):
                continue
            for line in log.lines:
                is_loss = "session lost" in line or "lock or leadership lost" in line
                if is_loss or re.search(r"ERROR|^Error", line):
                    yield f"{log.name}: {line}", is_loss or self.is_judged(log.name)

    def check(self) -> None:
        """Requires that everything works now, and that nothing has gone wrong since the start."""
        self.wait_for_progress(unless=self.faults)
        for log in self.shop.logs("holder-"):
            if not log.is_running and self.is_judged(log.name):
                eventually(f"the log of {log.name} is complete", lambda log=log: log.is_complete)  # type: ignore[misc]
                last = {record.lock: record.event for record in records.parse(log) if record.lock != "-"}
                assert set(last.values()) == {"released"}, f"{log.name} has stopped without releasing its locks: {last}"
        faults = self.faults()
        assert not faults, f"{len(faults)} faults:\n" + "\n".join(faults[:20])
        # Curator has no lease, so a starved holder can learn too late that it has lost its lock.
        records.check_exclusion([item for item in self.records() if self.is_judged(item.pod) or item.pod.startswith("holder-http")])
        self.report_tolerated_faults()

    def report_tolerated_faults(self) -> None:
        new = [fault for fault, is_fatal in self.all_faults() if not is_fatal and fault not in self.reported]
        self.reported.update(new)
        if new:
            say(f"{len(new)} faults are tolerated next to busy loops:\n" + "\n".join(new[:20]))

    def wait_for_progress(self, unless: Callable[[], object] = lambda: False) -> None:
        """Waits until every holder has had both locks from now on, every session is connected, and orders are booked."""
        self.shop.wait_for(*(f"deployment/{app}" for app in self.started))
        pods = [pod for app in HOLDERS for pod in self.shop.ready(app) if self.is_judged(pod)]
        now, parcels = time.time(), self.parcel_counts()

        def missing() -> list[str]:
            found = self.records()
            held = {(record.pod, record.lock) for record in found if record.event == "held" and record.time > now}
            idle = {(record.pod, record.detail): record.event for record in found if record.detail.startswith("idle-")}
            return [
                *(f"{pod} has not held {lock}" for pod in pods for lock in [f"/locks/{pod}", SHARED_LOCK] if (pod, lock) not in held),
                *(f"{name} of {pod} is {state}" for (pod, name), state in idle.items() if pod in pods and state == "disconnected"),
                *(["no order was booked"] if "customer" in self.started and len(self.parcel_counts() - parcels) < 2 else []),
            ]

        try:
            eventually("the load makes progress", lambda: unless() or not missing())
        except AssertionError as error:
            raise AssertionError(f"{error}: {missing()}") from None

    def parcel_counts(self) -> set[tuple[str, str]]:
        """What the inventory job has reported."""
        return {(log.name, line) for log in self.shop.logs("shop-") for line in log.lines if line.startswith("inventory:")}

    def summary(self, since: float) -> str:
        turns = [hold for hold in records.holds(self.records(), SHARED_LOCK) if hold.last > since]
        pause = max(later.first - earlier.last for earlier, later in itertools.pairwise(turns))
        return f"the shared lock changed hands {len(turns)} times, and was free for at most {pause:.1f} s"


def labels(app: str) -> dict[str, str]:
    return {"app.kubernetes.io/name": app}


def program(app: str, lock: str, source: Path) -> Document:
    match app:
        case "holder-java":
            return {"image": images.java_holder(), "args": [lock, SHARED_LOCK]}
        case "holder-http":
            return {"image": images.python_programs(source), "args": ["/holder.py", lock, SHARED_LOCK]}
        case "holder-rust":
            return {"image": images.rust_programs(), "command": ["/kubernetes_holder", lock, SHARED_LOCK]}
        case "customer":
            return {"image": images.rust_programs(), "command": ["/customer", "400"]}
    probe = {"httpGet": {"path": "/readyz", "port": 8081}, "periodSeconds": 2, "timeoutSeconds": 5}
    return {"image": images.rust_programs(), "command": [f"/{app}"], "readinessProbe": probe}
