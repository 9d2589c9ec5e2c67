"""Renders the chart, generates the files that derive from it, and checks both without starting a server."""

import json
import re
import tempfile
from pathlib import Path

import yaml

from .containers import IMAGE_ENV
from .tools import BIN, DEPLOY, ROOT, Document, output, say

CHART = DEPLOY / "helm/quorate"
PLAIN = DEPLOY / "kubernetes"
ALERTS = DEPLOY / "monitoring/alerts.yaml"
NAMESPACE = "prod"
# The namespace that the manual uses, which the plain sidecar example connects to.
MANUAL_NAMESPACE = "quorate"
KUBERNETES_VERSIONS = ["1.33", "1.37"]

FEATURES = (
    "observers.enabled=true,observers.sidecarExample=true,monitoring.enabled=true,backup.enabled=true,"
    "backup.claimName=backups,backup.keep=2,dns.enabled=true,dns.allow={10.0.0.0/8,fd00::/64}"
)
CERT_MANAGER = f"{FEATURES},tls.source=cert-manager,tls.issuerRef.name=ca,tls.only=true,nameOverride=coord"
CLIENTS = "clients[0].namespace=shop,clients[0].serviceAccount=web,clients[1].namespace=billing,clients[1].socket=false"
VALUE_SETS = [
    CLIENTS,
    f"{CLIENTS},{CERT_MANAGER},members.rolloutGuard=helm,members.dnsCacheSeconds=0",
    "",
    f"{CLIENTS},{FEATURES},openShift=true",
    FEATURES,
    CERT_MANAGER,
    "members.initial=1,members.antiAffinity=preferred,http.enabled=false,networkPolicy.enabled=false,recovery.member=1",
    (
        f"{FEATURES},members.initial=5,members.replicas=7,members.zoneSpread=DoNotSchedule,"
        "members.storage.className=ssd,members.nodeSelector.pool=a,members.priorityClassName=high,"
        "observers.tolerations[0].operator=Exists,image.pullSecrets[0].name=registry,dns.tokenSecret=token,"
        "tls.extraNames={q.example.com},http.checkNetworks={10.0.0.0/8},monitoring.labels.release=prometheus,"
        "networkPolicy.extraClients[0].namespaceSelector.matchLabels.team=a,extraEnv[0].name=QUORATE_AUDIT,"
        "extraEnv[0].value=all,extraVolumes[0].name=keys,extraVolumes[0].configMap.name=keys,"
        "extraVolumeMounts[0].name=keys,extraVolumeMounts[0].mountPath=/keys,recovery.member=7,recovery.backupFile=a"
    ),
]
REJECTED = {
    "members.initial=2": "initial",
    "members.replicas=2": "quorate member remove",
    "member.replicas=5": "member",
    "dns.enabled=true": "dns.allow is empty",
    "backup.enabled=true": "backup.claimName is empty",
    "tls.source=cert-manager": "tls.issuerRef.name is empty",
    "recovery.member=4": "not in the new ensemble",
    "http.lockTtlSeconds=40s": "lockTtlSeconds",
    "backup.maxAgeHours=0": "maxAgeHours",
    "listenHost=::": "listenHost",
    "nameOverride=a.b": "invalid name",
    r"members.podLabels.app\.kubernetes\.io/name=a": "which the selectors use",
    "backup.podAnnotations.inject=false": "inject",
    "observers.podLabel.team=a": "podLabel",
    "observers.hostPath=relative": "hostPath",
    "members.rolloutGuard=off": "rolloutGuard",
    # A missing key must not silently turn a feature off.
    "listenHost=null": "listenHost",
    "members.rolloutGuard=null": "rolloutGuard",
    "members.dnsCacheSeconds=null": "dnsCacheSeconds",
    "observers.initImage=null": "initImage",
    "tls.createSecrets=null": "createSecrets",
    "http.lockTtlSeconds=null": "lockTtlSeconds",
    "backup.maxAgeHours=null": "maxAgeHours",
    "jobs=null": "jobs",
    "clients[0].serviceAccount=web": "namespace",
    "clients[0].namespace=shop:*": "namespace",
    "clients[0].namespace=shop,clients[0].socket=true,tls.only=true": "the observers have no socket",
    "clients[0].namespace=a,clients[0].socket=true,clients[1].namespace=a,clients[1].socket=false": "disagree",
}
CUSTOM_KINDS = {"Certificate", "ServiceMonitor", "PrometheusRule"}


def template(values: str, namespace: str = NAMESPACE, only: str | None = None) -> str:
    options = [f"--namespace={namespace}", f"--set={values}", *([f"--show-only=templates/{only}"] if only else [])]
    return output(BIN / "helm", "template", "quorate", CHART, "--skip-tests", *options)


def parse(text: str) -> list[Document]:
    return [document for document in yaml.load_all(text, yaml.CSafeLoader) if document]


def render(values: str) -> list[Document]:
    return parse(template(values))


def find(documents: list[Document], kind: str, name: str | None = None) -> Document:
    (found,) = (item for item in documents if item["kind"] == kind and name in (None, item["metadata"]["name"]))
    return found


def kustomize(directory: Path) -> list[Document]:
    return parse(output(BIN / "kubectl", "kustomize", "--load-restrictor=LoadRestrictionsNone", directory))


def generated_files() -> dict[Path, str]:
    header = "# Generated from {} by `.ci/deploy --generate`.\n"
    files = {CHART / "files/alerts.yaml": header.format(ALERTS.relative_to(ROOT)) + ALERTS.read_text()}
    rendered = template("observers.enabled=true,observers.sidecarExample=true,tls.createSecrets=false", MANUAL_NAMESPACE)
    parts = re.split(r"^---\n# Source: quorate/templates/(.*)\n", rendered, flags=re.MULTILINE)
    for name, text in zip(parts[1::2], parts[2::2], strict=True):
        before = files[PLAIN / name] + "---\n" if PLAIN / name in files else header.format(CHART.relative_to(ROOT))
        files[PLAIN / name] = before + text.strip() + "\n"
    guard = template("nameOverride=orders", "example", "rollout-guard.yaml")
    guard = re.sub(r"^# Source: .*\n", "", guard, flags=re.MULTILINE).removeprefix("---\n")
    files[DEPLOY / "embedded/rollout-guard.yaml"] = header.format(CHART.relative_to(ROOT)) + guard
    return files


def generate() -> None:
    for path, text in generated_files().items():
        path.write_text(text)


def check() -> None:
    check_generated_files()
    check_released_fields(kustomize(PLAIN) + parse((PLAIN / "observers/daemonset.yaml").read_text()))
    documents = kustomize(PLAIN) + ordered_manifests()
    documents += [document for file in (DEPLOY / "embedded").iterdir() for document in parse(file.read_text())]
    documents += parse(output(BIN / "helm", "template", "quorate", CHART, "--show-only=templates/tests/lock.yaml"))
    for values in VALUE_SETS:
        output(BIN / "helm", "lint", "--strict", CHART, f"--set={values}")
        documents += render(values)
    say(f"helm lint passes for {len(VALUE_SETS)} sets of values")
    check_schemas(documents)
    check_port_protocols(documents)
    check_rejected_values()
    check_listen_host()
    check_authority_is_never_rendered()
    check_clients()
    check_lock_ttl()
    check_lock_warnings()
    check_notes_name_what_is_off()
    check_backup_identity()
    check_init()
    check_trusted_clock()
    check_separate_restore()
    check_scraper()
    check_older_kubernetes()
    check_alert_tests()
    check_scoped_rules()
    check_cron_job_alerts()


def check_generated_files() -> None:
    for path, text in generated_files().items():
        assert path.read_text() == text, f"{path} is stale: run `.ci/deploy --generate`"
    version = re.findall(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[0]
    for file, line in {
        "helm/quorate/Chart.yaml": "appVersion: ",
        "kubernetes/kustomization.yaml": "newTag: ",
        "compose/compose.yaml": "image: quorate:",
    }.items():
        assert f"{line}{version}\n" in (DEPLOY / file).read_text(), f"{file} does not name version {version}"
    say("the generated files are current")


def check_released_fields(documents: list[Document]) -> None:
    """Kubernetes rejects a change of these fields, or clients depend on them."""
    members, observers = ({"app.kubernetes.io/name": name} for name in ["quorate", "quorate-observer"])
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
    released: dict[tuple[str, str], Document] = {
        ("StatefulSet", "quorate"): {
            "selector": {"matchLabels": members},
            "serviceName": "quorate-members",
            "podManagementPolicy": "Parallel",
            "ordinals": {"start": 1},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        },
        ("DaemonSet", "quorate-observer"): {"selector": {"matchLabels": observers}},
        ("PodDisruptionBudget", "quorate"): {"selector": {"matchLabels": members}},
        ("NetworkPolicy", "quorate"): {"podSelector": {"matchLabels": members}},
        ("Service", "quorate"): {"selector": members, "clusterIP": "None"},
        ("Service", "quorate-members"): {"selector": members, "clusterIP": "None"},
        ("Service", "quorate-local"): {"selector": observers, "clusterIP": None},
    }
    for (kind, name), fields in released.items():
        spec = find(documents, kind, name)["spec"]
        assert {key: spec.get(key) for key in fields} == fields, f"{kind} {name} differs from the released one"
    say("the manifests keep the released names, selectors and volume claims")


def ordered_manifests() -> list[Document]:
    """The plain manifests with the patch that kustomization.yaml offers."""
    text = re.sub(r"^#(?=patches|  )", "", (PLAIN / "kustomization.yaml").read_text(), flags=re.MULTILINE)
    text = re.sub(r"(?<= )(?=\S+\.yaml$)", f"{PLAIN}/", text, flags=re.MULTILINE)
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "kustomization.yaml").write_text(text)
        return kustomize(Path(directory))


def check_schemas(documents: list[Document]) -> None:
    import kubernetes_validate  # type: ignore[import-not-found]  # Slow to import, and only fetched by .ci/peers.

    distinct = {json.dumps(item, sort_keys=True): item for item in documents if item["kind"] not in CUSTOM_KINDS}
    for version in KUBERNETES_VERSIONS:
        for document in distinct.values():
            kubernetes_validate.validate(document, version, strict=True)
    say(f"{len(distinct)} resources match the schemas of Kubernetes {' and '.join(KUBERNETES_VERSIONS)}")


def check_port_protocols(documents: list[Document]) -> None:
    protocols = {"http": "https", "admin": "https", "dns": "udp", "dns-tcp": "tcp"}
    for service in (item for item in documents if item["kind"] == "Service"):
        for port in service["spec"]["ports"]:
            assert port.get("appProtocol") == protocols.get(port["name"], "tls"), service
    say("every Service port declares its protocol")


def check_rejected_values() -> None:
    for values, message in REJECTED.items():
        try:
            template(values)
        except ChildProcessError as error:
            assert message in str(error).partition("\n")[2], error
        else:
            raise AssertionError(f"the chart accepts {values}")
    say("the chart rejects invalid values")


def check_listen_host() -> None:
    """On nodes without IPv6, no listener may keep the default of the chart or the image."""
    documents = render(f"{FEATURES},listenHost=0.0.0.0")
    for kind in ["StatefulSet", "DaemonSet", "Deployment"]:
        spec = find(documents, kind)["spec"]["template"]["spec"]
        (server,) = (item for item in spec.get("initContainers", []) + spec["containers"] if item["name"] == "quorate")
        env = {entry["name"]: entry.get("value", "") for entry in server["env"]}
        assert len(env) == len(server["env"]), f"the {kind} sets a variable twice"
        assert not any("[::]" in value for value in (IMAGE_ENV | env).values()), f"the {kind} listens on IPv6"
    say("listenHost applies to every listener")


def check_authority_is_never_rendered() -> None:
    for values in VALUE_SETS:
        documents = render(values)
        assert documents == render(values), f"two renderings differ with {values}"
        assert not any(document["kind"] == "Secret" for document in documents)
        for role in (document for document in documents if document["kind"] == "Role"):
            for rule in role["rules"]:
                may_change = set(rule["verbs"]) - {"create", "get", "list"}
                assert not may_change or not any("authority" in name for name in rule["resourceNames"]), role
    say("the chart renders no key, and no role may change the authority")


def check_clients() -> None:
    def endpoints(values: str) -> dict[str, str]:
        maps = (item for item in render(f"{CLIENTS},{values}") if item["metadata"]["name"] == "quorate-client")
        return {item["metadata"]["namespace"]: item["data"]["QUORATE_ENDPOINT"] for item in maps}

    observer, members = (f"https://{name}.{NAMESPACE}.svc:7101" for name in ["quorate-local", "quorate"])
    assert endpoints("tls.only=false") == {"shop": "unix:///run/quorate/client.sock", "billing": observer}
    assert endpoints("tls.only=true") == endpoints("observers.hostPath=") == {"shop": observer, "billing": observer}
    assert endpoints("observers.enabled=false") == {"shop": members, "billing": members}
    one, two = render("clients[0].namespace=shop"), render(CLIENTS)
    for kind in ["StatefulSet", "DaemonSet"]:
        assert find(one, kind) == find(two, kind), f"a further client restarts the {kind}"
    say("each client gets the best endpoint that it can use, and restarts no server")


def check_init() -> None:
    def jobs(values: str) -> list[Document]:
        return [item for item in render(values) if item["kind"] == "Job" and "-init-" in item["metadata"]["name"]]

    (job,) = jobs("")
    assert "annotations" not in job["metadata"], "a hook would deadlock with --wait"
    assert job["metadata"]["name"] != jobs("image.tag=next")[0]["metadata"]["name"], "`kubectl apply` cannot change a Job"
    assert not jobs("members.replicas=0") and not jobs("recovery.member=1"), "the Job runs during a restore or recovery"
    assert all(item["metadata"]["name"] != "quorate-initialized" for item in render("")), "an uninstall deletes the marker"
    say("an ordinary Job creates the ensemble, except during a restore or recovery")


def check_separate_restore() -> None:
    for is_separate in [False, True]:
        values = f"backup.claimName=backups,recovery.member=1,recovery.backupFile=a,recovery.separate={json.dumps(is_separate)}"
        job = find(parse(template(values, only="recovery.yaml")), "Job")
        assert ("--separate" in job["spec"]["template"]["spec"]["containers"][0]["args"]) == is_separate
    say("the recovery Job restores a separate copy only on request")


def check_trusted_clock() -> None:
    for values, expected in {
        "recovery.acceptLoss=true": False,
        "recovery.backupFile=a": False,
        "recovery.trustClock=true,recovery.acceptLoss=true": True,
        "recovery.trustClock=true,recovery.backupFile=a": True,
        # This Job only prints what the volume contains.
        "recovery.trustClock=true": False,
    }.items():
        job = find(parse(template(f"backup.claimName=backups,recovery.member=1,{values}", only="recovery.yaml")), "Job")
        assert ("--trust-clock" in job["spec"]["template"]["spec"]["containers"][0]["args"]) == expected, values
    say("the recovery Job trusts its clock only on request")


def check_lock_ttl() -> None:
    for values, expected in {
        "": "40000",
        "http.lockTtlSeconds=15": "15000",
        # A lock outlasts a paused or restarted container even without a host path.
        "observers.hostPath=": "40000",
        "openShift=true": "40000",
    }.items():
        settings = find(render(f"clients[0].namespace=shop,{values}"), "ConfigMap", "quorate-client")["data"]
        assert settings["QUORATE_LOCK_TTL_MS"] == expected, values
    say("clients get a default TTL")


def check_lock_warnings() -> None:
    loss = "Observers lose their HTTP locks"
    long_ttl = "blocks the next holder for up to 40 s"
    for values, expected in {
        "http.lockTtlSeconds=40": [],
        "observers.enabled=false,openShift=true": [],
        "observers.hostPath=,http.lockTtlSeconds=10": [loss],
        "openShift=true": [loss, long_ttl],
    }.items():
        printed = output(BIN / "helm", "install", "quorate", CHART, "--dry-run=client", f"--set=clients[0].namespace=shop,{values}")
        notes = printed.partition("\nNOTES:\n")[2]
        assert [warning for warning in [loss, long_ttl] if warning in notes] == expected, values
    say("the notes warn if an upgrade loses HTTP locks")


def check_notes_name_what_is_off() -> None:
    monitoring, backups, policy = "Monitoring is off", "Backups are off", "The access policy is off"
    for values, expected in {
        "backup.enabled=false": [monitoring, backups, policy],
        "backup.enabled=true,backup.claimName=backups": [monitoring, policy],
        "monitoring.enabled=true": [backups, policy],
    }.items():
        notes = output(BIN / "helm", "install", "quorate", CHART, "--dry-run=client", f"--set={values}").partition("\nNOTES:\n")[2]
        assert [note for note in [monitoring, backups, policy] if note in notes] == expected, values
    say("the notes say which of monitoring, backups and the access policy are off")


def check_backup_identity() -> None:
    def grants(values: str) -> list[tuple[str, str]]:
        (member,) = find(render(values), "StatefulSet")["spec"]["template"]["spec"]["containers"]
        return [(entry["name"], entry["value"]) for entry in member["env"] if "backup" in entry.get("value", "")]

    variable = "QUORATE_BACKUP_CLIENTS"
    common_name = find(render(CERT_MANAGER), "Certificate", "coord-backup")["spec"]["commonName"]
    assert grants("") == []
    assert grants(FEATURES) == [(variable, "x509:CN=backup")]
    assert grants(CERT_MANAGER) == [(variable, f"x509:CN={common_name}")]
    assert grants(f"{FEATURES},extraEnv[0].name={variable},extraEnv[0].value=token:backup") == [(variable, "token:backup")]
    say("the members let the CronJob take backups, and grant it nothing else")


def check_scraper() -> None:
    certificates = [document for document in render(CERT_MANAGER) if document["kind"] == "Certificate"]
    uris = {document["metadata"]["name"]: document["spec"]["uris"] for document in certificates if "uris" in document["spec"]}
    assert uris == {"coord-prometheus": ["quorate://scraper"]}, uris
    say("cert-manager's certificate for Prometheus can only scrape")


def check_older_kubernetes() -> None:
    """Before 1.30, the API server rejects admission policies and the `sleep` action."""
    documents = parse(output(BIN / "helm", "template", "quorate", CHART, "--kube-version=1.29.0"))
    assert not any("Admission" in document["kind"] for document in documents)
    (member,) = find(documents, "StatefulSet")["spec"]["template"]["spec"]["containers"]
    assert "lifecycle" not in member and member["readinessProbe"]["initialDelaySeconds"] == 30


def check_alert_tests() -> None:
    """`promtool test rules` runs the tests. This checks that they show every alert firing for two hours."""
    firing: dict[str, list[int]] = {name: [] for name in re.findall(r"- alert: (\w+)", ALERTS.read_text())}
    for test in parse(ALERTS.with_suffix(".test.yaml").read_text())[0]["tests"]:
        for step in test.get("alert_rule_test", []):
            if step["exp_alerts"]:
                parts = re.findall(r"(\d+)([hm])", step["eval_time"])
                firing[step["alertname"]].append(sum(int(n) * (60 if unit == "h" else 1) for n, unit in parts))
    for name, minutes in firing.items():
        assert minutes and max(minutes) - min(minutes) >= 120, f"no test shows {name} firing for two hours"


def check_scoped_rules() -> None:
    """The chart rewrites the expressions, so that they see only the release's own jobs."""
    documents = render(FEATURES)
    job = find(documents, "ServiceMonitor", "quorate-members")["spec"]["endpoints"][0]["relabelings"][0]["replacement"]
    series = [
        {"series": f'{metric}{{job="{name}"}}', "values": values}
        for name in [job, "test/quorate"]
        for metric, values in [("quorate_has_leader", "1 stale"), ("up", "1 0x130")]
    ]
    firing = [
        {"labels": f'ALERTS{{alertname="{name}",alertstate="firing",job="{job}",severity="{severity}"}}', "value": 1}
        for name, severity in [("QuorateUnavailable", "critical"), ("QuorateTargetDown", "warning")]
    ]
    expected = [{"expr": 'ALERTS{cronjob=""}', "eval_time": "125m", "exp_samples": firing}]
    run_rule_tests(find(documents, "PrometheusRule")["spec"]["groups"], "1m", [{"input_series": series, "promql_expr_test": expected}])
    say("the chart's alerts fire for its own release only")


def check_cron_job_alerts() -> None:
    def groups(values: str) -> dict[str, Document]:
        return {group["name"]: group for group in find(render(values), "PrometheusRule")["spec"]["groups"]}

    for values, cron_job, alert, hours in [
        ("", "quorate-backup", "QuorateBackupOverdue", 26),
        ("backup.maxAgeHours=170,nameOverride=coord", "coord-backup", "QuorateBackupOverdue", 170),
        ("", "quorate-issuer", "QuorateCertificateRenewalOverdue", 32 * 24),
    ]:
        # These are the metrics on OpenShift, which drops kube_cronjob_created. The first run is due after ten hours.
        suspended = {"info": "1"}
        never_started = suspended | {"next_schedule_time": "36000"}
        failing = suspended | {"next_schedule_time": "36000x9 39600+3600", "status_last_schedule_time": "_x10 36000+3600"}
        once = failing | {"status_last_successful_time": "_x11 36000"}
        hourly = failing | {"status_last_successful_time": "_x11 36000+3600"}
        tests = [
            cron_job_test(cron_job, suspended, {2: [alert]}),
            cron_job_test(cron_job, never_started, {10: [], 11: [alert]}),
            cron_job_test(cron_job, failing, {10: [], 11: [alert], hours + 50: [alert]}),
            cron_job_test(cron_job, failing | {"created": "0"}, {hours: [], hours + 2: [alert]}),
            cron_job_test(cron_job, once, {hours + 10: [], hours + 12: [alert]}),
            cron_job_test(cron_job, hourly, {10: [], 11: [], hours + 50: []}),
            cron_job_test(cron_job, {}, {0: [], 2: ["QuorateCronJobMetricsMissing"]}),
        ]
        run_rule_tests([groups(f"{FEATURES},{values}")[cron_job]], "1h", tests)
    one_failed_scrape = cron_job_test("quorate-backup", {"info": "1x59 stale 1"}, {1: ["QuorateBackupOverdue"]})
    run_rule_tests([groups(FEATURES)["quorate-backup"]], "1m", [one_failed_scrape])
    assert "kube_cronjob" not in str(groups("monitoring.enabled=true,tls.createSecrets=false"))
    say("alerts fire if backups or renewals have stopped, have never succeeded, or have no metrics")


def cron_job_test(cron_job: str, metrics: dict[str, str], alerts_by_hour: dict[int, list[str]]) -> Document:
    """A test for promtool, in which healthy CronJobs of other releases must not hide a failure."""
    healthy = {"info": "1", "next_schedule_time": "3600+3600", "status_last_successful_time": "0+3600"}
    series = [
        {"series": f'kube_cronjob_{metric}{{namespace="{namespace}",cronjob="{name}"}}', "values": f"{values}x1000"}
        for namespace, name, exported in [(NAMESPACE, cron_job, metrics), ("test", cron_job, healthy), (NAMESPACE, "other", healthy)]
        for metric, values in exported.items()
    ]
    expected = [
        {
            "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": f"{hour}h",
            "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in alerts],
        }
        for hour, alerts in alerts_by_hour.items()
    ]
    return {"input_series": series, "promql_expr_test": expected}


def run_rule_tests(groups: list[Document], interval: str, tests: list[Document]) -> None:
    suite = {"rule_files": ["rules"], "evaluation_interval": interval, "tests": [test | {"interval": interval} for test in tests]}
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "rules").write_text(json.dumps({"groups": groups}))
        Path(directory, "test").write_text(json.dumps(suite))
        output(BIN / "promtool", "test", "rules", Path(directory, "test"))
