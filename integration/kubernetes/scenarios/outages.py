"""Nodes and members that fail."""

import base64
import json
import re
import time
from collections.abc import Callable

from .. import records
from ..installation import NO_DNS_DELAY, Installation
from ..load import HOLDERS, SHARED_LOCK, documented_connection, start_load
from ..probe import Probe
from ..tools import built_in_cluster, eventually, failure_of, nodes, output, say
from .operations import MEMBERS

PERMISSION_DENIED = 9
INSTANCE = {"service": "orders", "id": "orders-1", "address": "192.0.2.1", "port": 80, "checks": []}


def power_loss(site: Installation) -> None:
    """The leader's node loses power with a holder of each kind on it. No two holders overlap."""
    # The same as the Rust holder's session timeout, so that their times can be compared.
    load = start_load(site, {"http": {"lockTtlSeconds": 10}})
    assert load.http_ttls() == {10}
    leader = json.loads(site.operator("quorate status -o json"))[0]["leader"]
    node = site.members.get("pod", f"quorate-{leader}")["spec"]["nodeName"]
    survivor = next(other for other in nodes() if other != node)
    victims = {app: app.replace("holder", "victim") for app in HOLDERS}
    for app, victim in victims.items():
        site.shop.start_pod(victim, load.pod(app) | {"nodeName": node})
        load.wait_for_record(victim, "held", f"/locks/{victim}")
        load.start_heir(app, victim, survivor)
    load.check()
    doomed = site.shop.kubectl("get", "pods", f"--field-selector=spec.nodeName={node}", "-o", "name")

    built_in_cluster("node-kill", node.removeprefix("node"))
    try:
        for victim in victims.values():
            say(f"the lock of {victim} had its next holder after {load.handover_time(victim):.1f} s")
        recovered = time.time()
        for pod in (pod for app in HOLDERS for pod in site.shop.pods(app) if pod not in doomed):
            load.wait_for_record(pod, "held", SHARED_LOCK, after=recovered)
        faults = [record for record in load.records() if record.event in records.FAULTS]
        say(f"the holders on the other nodes recorded {len(faults)} faults {faults or ''}")
    finally:
        built_in_cluster("node-up", node.removeprefix("node"))
    restarted = time.time()
    eventually("the member has restarted", lambda: any(log.has_restarted for log in site.members.logs(f"quorate-{leader}")))
    site.members.wait_for(MEMBERS)
    load.wait_for_progress()
    say(f"everything worked again {time.time() - restarted:.0f} s after the node had started")
    records.check_exclusion(load.records())


def rollout_guard(site: Installation) -> None:
    """No rollout stops a member while another is down."""
    site.install(NO_DNS_DELAY)
    with site.members.keep_down("quorate-1"):
        assert "quorate-1 is not ready" in failure_of(lambda: site.upgrade(options="--set members.rolloutGuard=helm"))
        require_held_back(site, lambda: site.upgrade({"members": {"podAnnotations": {"revision": "2"}}}))
        assert site.manual.inline("Upgrade and restart", "not ready") in site.sh("kubectl describe statefulset quorate")
        require_held_back(site, lambda: site.sh("kubectl rollout restart statefulset/quorate"))
    site.members.wait_for(MEMBERS)
    say("helm upgrade and kubectl rollout restart wait for a member that is down, and then finish")

    second = site.members.ready("quorate")["quorate-2"]
    with site.members.keep_pending("quorate-1"):
        with site.members.keep_pending("quorate-3"):
            site.sh("kubectl rollout restart statefulset/quorate")
            eventually("the rollout has stopped the third member", lambda: "quorate-3" not in site.members.ready("quorate"))
            # The budget allows no disruption, so this also shows that an operator can insist.
            site.sh("kubectl delete pod quorate-1")
            before = denials(site)
        eventually("the rollout is held back", lambda: denials(site) > before and "quorate-3" in site.members.ready("quorate"))
        assert site.members.ready("quorate").get("quorate-2") == second
    site.members.wait_for(MEMBERS)
    say("a rollout waits for a member that fails in the middle of it")


def denials(site: Installation) -> int:
    """How often the release's admission policy has refused to delete a pod."""
    counter = rf'^apiserver_validating_admission_policy_check_total{{.*"deny".*policy="[^"]*{site.members.name}".*}} (\d+)'
    return sum(map(int, re.findall(counter, output("kubectl", "get", "--raw", "/metrics"), re.MULTILINE)))


def require_held_back(site: Installation, start_rollout: Callable[[], object], app: str = "quorate") -> None:
    running = site.members.ready(app)
    start_rollout()

    def is_observed() -> bool:
        members = site.members.get("statefulset", app)
        return bool(members["status"]["observedGeneration"] == members["metadata"]["generation"])

    eventually("the controller has seen the change", is_observed)
    before = denials(site)
    # The controller retries with a growing delay, and immediately after any change.
    site.members.kubectl("annotate", "--overwrite", "statefulset", app, f"retry={time.time()}")
    eventually("the controller tries to stop a member", lambda: denials(site) > before or site.members.ready(app) != running)
    assert len(running) == 2 and site.members.ready(app) == running, "the rollout has stopped a second member"


def quorum_loss(site: Installation) -> None:
    """Without a quorum, the Services route HTTP reads and DNS queries to the pods that can answer them."""
    start_load(site, NO_DNS_DELAY | {"dns": {"enabled": True, "allow": ["0.0.0.0/0"]}}, apps=[])
    probe = Probe(site.shop, documented_connection(site))
    domain = f"{site.members.name}.svc"
    probe("request", f"https://quorate-local.{domain}:7601/api/v1/services/register", json.dumps(INSTANCE))

    def answers() -> bool:
        lists = [probe("request", f"https://{name}.{domain}:7601/api/v1/instances?at=orders") for name in ["quorate", "quorate-local"]]
        found = [probe("resolve", f"{name}.{domain}", "orders.service.quorate.internal") for name in ["quorate-dns", "quorate-local"]]
        return all(str(INSTANCE["address"]) in response for response in lists + found)

    def routes(service: str) -> list[str]:
        slices = site.members.get("endpointslices", "-l", f"kubernetes.io/service-name={service}")["items"]
        return [end["targetRef"]["name"] for part in slices for end in part["endpoints"] or [] if end["conditions"]["ready"]]

    eventually("every Service has the instance", answers)
    with site.members.keep_down("quorate-2", "quorate-3"):
        eventually("the observers have lost the quorum", lambda: not site.members.ready("quorate-observer"))
        assert routes("quorate") == routes("quorate-dns") == ["quorate-1"]
        eventually("every Service answers without a quorum", answers)
        site.sh("kubectl delete pod -l app.kubernetes.io/name=quorate-observer")
        eventually("new observers answer without a quorum", answers)

        # A member that starts without a quorum cannot answer reads.
        site.sh("kubectl delete pod quorate-1")
        eventually("the member is live", lambda: probe("request", f"https://quorate-1.quorate-members.{domain}:7301/livez"))
        assert routes("quorate") == routes("quorate-dns") == []
    site.members.wait_for(MEMBERS)


def recovery(site: Installation) -> None:
    """The backup CronJob, a recovery from one volume of three, and a restore."""
    site.create_namespace()
    site.members.create_claim("backups")
    site.install({"backup": {"enabled": True, "claimName": "backups"}})
    site.become_operator()
    site.operator("quorate create /kept original")
    (backup,) = back_up(site, run=0)
    # kube-state-metrics exports this field for the alert.
    eventually("the CronJob records its success", lambda: site.members.get("cronjob/quorate-backup")["status"].get("lastSuccessfulTime"))
    require_denied_to_backup(site, "upgrade finish")
    site.operator("quorate set /kept changed")
    eventually("the second member has the write", lambda: "changed" in site.operator("quorate get /kept", member=2))

    assert "last entry" in site.follow("Recover from quorum loss", "recovery()")
    began = time.monotonic()
    assert "absent.snapshot" in failure_of(lambda: site.sh("recovery recovery.member=2,recovery.backupFile=absent.snapshot"))
    assert time.monotonic() - began < 120, "recovery() has waited for a Job that had failed"
    site.follow("Recover from quorum loss", "acceptLoss")
    site.members.wait_for(MEMBERS)
    assert "changed" in site.operator("quorate get /kept")
    say("the recovery Job recovers from one volume of three")

    site.sh(site.manual.block("Recover from quorum loss").partition("recovery()")[0])
    site.sh("kubectl delete pvc data-quorate-1 data-quorate-2 data-quorate-3")
    site.sh(re.sub(r"quorate-backup-\S+\.snapshot", backup, site.manual.block("Restore a backup")))
    site.members.wait_for(MEMBERS)
    assert "original" in site.operator("quorate get /kept", member=3)
    say("the recovery Job restores the CronJob's backup")

    enforce_policy(site)
    site.upgrade({"backup": {"keep": 2}})
    first, second = back_up(site, run=1)
    assert first == backup and back_up(site, run=2)[:-1] == [second]
    require_denied_to_backup(site, "upgrade finish", "access apply ~/policy.toml", "get /kept")
    say("backups continue under a policy that does not name their identity, which is no operator, and old ones are deleted")


def all_volumes_lost(site: Installation) -> None:
    """Without its volumes, no restart, upgrade or reinstall starts an empty ensemble, and a restore brings the data back."""
    site.create_namespace()
    site.members.create_claim("backups")
    site.install(NO_DNS_DELAY | {"backup": {"enabled": True, "claimName": "backups"}})
    site.become_operator()
    site.operator("quorate create /kept original")
    (backup,) = back_up(site, run=0)

    delete_claims = "kubectl delete pvc -l app.kubernetes.io/name=quorate"
    site.sh(f"kubectl scale {MEMBERS} --replicas 0; {delete_claims}; kubectl scale {MEMBERS} --replicas 3")
    require_waiting(site, "the loss of all volumes")
    site.sh("kubectl delete pod -l app.kubernetes.io/name=quorate")
    require_waiting(site, "a restart")
    site.upgrade({"backup": {"keep": 3}})
    require_waiting(site, "an upgrade")
    site.sh(f"helm uninstall quorate --wait; {delete_claims}")
    assert "quorate-initialized" in site.sh("helm install quorate $CHART -f values.yaml"), "the notes do not explain the wait"
    require_waiting(site, "a reinstall")

    def restore() -> None:
        site.sh(site.manual.block("Recover from quorum loss").rpartition("recovery recovery")[0])
        site.sh(delete_claims)
        site.sh(re.sub(r"quorate-backup-\S+\.snapshot", backup, site.manual.block("Restore a backup")))
        site.members.wait_for(MEMBERS)
        wait_for_init(site)
        assert "original" in site.operator("quorate get /kept", member=3)

    restore()
    say("a restore brings the data back")
    site.sh("kubectl delete configmap quorate-initialized")
    restore()
    site.members.get("configmap", "quorate-initialized")
    say("without the ConfigMap, as in a new cluster, the Job finds the restored data and records that")

    site.follow("Start again with an empty ensemble")
    site.operator("quorate create /kept")
    say("the manual's commands start an empty ensemble on purpose")


def wait_for_init(site: Installation) -> None:
    site.sh("kubectl wait --for=condition=complete --timeout=2m job -l app.kubernetes.io/name=quorate-init")


def require_waiting(site: Installation, after: str) -> None:
    def is_waiting(member: int) -> bool:
        return "quorate init" in failure_of(lambda: site.sh(f"kubectl exec quorate-{member} -- /quorate check ready"))

    wait_for_init(site)
    eventually("every member waits", lambda: all(map(is_waiting, [1, 2, 3])))
    # Long enough for the members to find each other and hold several elections.
    time.sleep(15)
    assert all(map(is_waiting, [1, 2, 3])) and not site.members.ready("quorate"), f"an ensemble has started after {after}"
    say(f"the members wait after {after}")


def enforce_policy(site: Installation) -> None:
    """Applies an access policy that grants the chart's own clients nothing."""
    (site.home / "policy.toml").write_text('mode = "on"\n[web]\nwho = ["token:web"]\nread = ["/"]\n')
    # A restored ensemble first waits for the old leases.
    eventually("the policy is applied", lambda: site.operator("quorate access apply ~/policy.toml; echo applied"))


def require_denied_to_backup(site: Installation, *commands: str) -> None:
    secret = site.members.secret("quorate-backup")
    for name in ["backup.pem", "backup-key.pem"]:
        (site.home / name).touch(0o600)
        (site.home / name).write_bytes(base64.b64decode(secret[name]))
    for command in commands:
        printed = site.operator(f"QUORATE_TLS_CERT=~/backup.pem QUORATE_TLS_KEY=~/backup-key.pem quorate {command} || echo code $?")
        assert f"code {PERMISSION_DENIED}" in printed, f"`quorate {command}` was not denied: {printed}"


def back_up(site: Installation, run: int) -> list[str]:
    """Runs the CronJob, and returns the backups that it has kept, in the order of their runs."""
    job = f"quorate-backup-test{run}"
    site.sh(f"{site.manual.inline('Backups', 'kubectl create job')}{run}")
    site.members.wait_for_job(job)
    pod = site.members.get("pods", "-l", f"job-name={job}", "--field-selector=status.phase=Succeeded")["items"][0]["metadata"]["name"]
    files: list[str] = re.findall(r"\S+\.snapshot", site.members.kubectl("logs", pod, "-c", "prune"))
    assert files[-1] == f"{pod}.snapshot", files
    return files
