"""Checks the values that customize pods, and the DaemonSet's storage, without starting a server."""

import difflib
import json
import re
import shutil
import tempfile
from pathlib import Path
from typing import Any

from .chart import CHART, CLIENTS, FEATURES, NAMESPACE, PLAIN, check_released_fields, check_schemas, find, parse, render
from .tools import BIN, MANUAL, Document, output, say

SECTIONS = {
    "StatefulSet": "members",
    "DaemonSet": "observers",
    "Deployment": "observers",
    "CronJob": "backup",
    "Job": "recovery",
}
# Without the Jobs that create the Secrets, so that there is one workload of each kind.
EVERY_POD = f"{FEATURES},recovery.member=1,tls.createSecrets=false"
OPENSHIFT = "--api-versions=security.openshift.io/v1"
MESH_LABELS = {"sidecar.istio.io/inject": "false", "istio.io/dataplane-mode": "none"}
MESH_ANNOTATIONS = {"linkerd.io/inject": "disabled"}


def check() -> None:
    check_defaults()
    check_custom_values()
    check_jobs()
    check_meshes()
    check_openshift()
    check_openshift_upgrade()
    check_autopilot()
    check_storage()
    check_strict_readiness()


def template_of(documents: list[Document], kind: str) -> Document:
    spec = find(documents, kind)["spec"]
    template: Document = (spec["jobTemplate"]["spec"] if kind == "CronJob" else spec)["template"]
    return template


def containers_of(spec: Document) -> dict[str, Document]:
    return {container["name"]: container for container in [*spec.get("initContainers", []), *spec["containers"]]}


def names(items: list[Document]) -> set[str]:
    return {item["name"] for item in items}


def check_defaults() -> None:
    documents = render(f"{EVERY_POD},observers.hostPath=")
    for kind in SECTIONS:
        spec = template_of(documents, kind)["spec"]
        assert not any("hostPath" in volume for volume in spec["volumes"]), kind
        assert spec.get("automountServiceAccountToken") is (None if kind == "Deployment" else False)
        for name, container in containers_of(spec).items():
            assert container["securityContext"] == {
                "runAsNonRoot": True,
                "runAsUser": 65532,
                "runAsGroup": 65532,
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"]},
                "seccompProfile": {"type": "RuntimeDefault"},
            }, f"{name} of the {kind} is not restricted"
    say("without observers.hostPath, every pod is restricted")


def check_custom_values() -> None:
    values: dict[str, Any] = {
        section: {
            "podLabels": {"section": section},
            "podAnnotations": {"section": section},
            "extraContainers": [{"name": section, "image": "extra"}],
            "extraInitContainers": [{"name": f"{section}-init", "image": "extra"}],
            "extraVolumes": [{"name": section, "emptyDir": {}}],
            "extraVolumeMounts": [{"name": section, "mountPath": "/extra"}],
        }
        for section in SECTIONS.values()
    }
    values["backup"] |= {"serviceAccountName": "uploader", "automountServiceAccountToken": False}
    values["members"] |= {"securityContext": {"runAsGroup": 7}}
    values |= {
        "podLabels": {"team": "a", "section": "overridden"},
        "podAnnotations": {"inject": "false"},
        "serviceAccountName": "shared",
        "automountServiceAccountToken": True,
        "podSecurityContext": {"runAsUser": 1000680000, "fsGroup": 2000, "fsGroupChangePolicy": None},
        "securityContext": {"readOnlyRootFilesystem": False, "runAsGroup": None},
        "extraVolumes": [{"name": "servers", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "servers", "mountPath": "/servers"}],
    }
    with tempfile.NamedTemporaryFile("w") as file:
        json.dump(values, file)
        file.flush()
        options = [f"--namespace={NAMESPACE}", f"--set={EVERY_POD}", f"--values={file.name}"]
        documents = parse(output(BIN / "helm", "template", "quorate", CHART, *options))
    check_schemas(documents)
    check_released_fields(documents)

    for kind, section in SECTIONS.items():
        metadata, spec = (template_of(documents, kind)[key] for key in ["metadata", "spec"])
        assert metadata["labels"].pop("app.kubernetes.io/name")
        assert metadata["labels"].items() >= {"team": "a", "section": section}.items(), kind
        assert metadata["annotations"].items() >= {"inject": "false", "section": section}.items(), kind
        account = ("uploader", False) if section == "backup" else ("shared", True)
        assert (spec["serviceAccountName"], spec["automountServiceAccountToken"]) == account, kind
        assert spec["securityContext"] == {"runAsUser": 1000680000, "fsGroup": 2000}, kind
        assert section in names(spec["containers"]) and f"{section}-init" in names(spec["initContainers"]), kind

        own = containers_of(spec)["save" if kind == "CronJob" else "quorate"]
        context = own["securityContext"]
        assert "runAsUser" not in context, f"the container of {kind} hides the pod's user"
        assert context.get("runAsGroup") == (7 if section in ["members", "recovery"] else None), kind
        assert context["readOnlyRootFilesystem"] is False and context["capabilities"] == {"drop": ["ALL"]}, kind
        volumes = {section, "servers"} if section in ["members", "observers"] else {section}
        for items in [spec["volumes"], own["volumeMounts"]]:
            assert names(items) & {"servers", *SECTIONS.values()} == volumes, kind
    script = containers_of(template_of(documents, "DaemonSet")["spec"])["own-data"]["command"][-1]
    assert " 1000680000:" in script, script
    say("every kind of pod accepts labels, annotations, a service account, security contexts, containers and volumes")


def check_jobs() -> None:
    """The Jobs that create the Secrets accept the pod settings, but keep their own service accounts."""
    values = "serviceAccountName=shared,podLabels.team=a,jobs.podAnnotations.inject=no,members.nodeSelector.pool=a"
    for missing in ["", ",jobs.resources=null"]:
        jobs = [item["spec"]["template"] for item in render(values + missing) if item["kind"] == "Job"]
        assert {job["spec"]["serviceAccountName"] for job in jobs} == {"quorate-authority", "quorate-issuer", "quorate-init"}
        for job in jobs:
            assert job["metadata"]["labels"]["team"] == "a" and job["metadata"]["annotations"] == MESH_ANNOTATIONS | {"inject": "no"}
            assert job["spec"]["nodeSelector"] == {"pool": "a"}
    say("the Jobs accept the pod settings")


def render_all(*options: str, chart: Path = CHART, values: str = "") -> str:
    """Renders every pod, including the hooks."""
    features = f"--set={FEATURES},{CLIENTS},recovery.member=1"
    return output(BIN / "helm", "template", "quorate", chart, features, "--values=-", *options, stdin=values)


def check_meshes() -> None:
    def own_pods(values: Document) -> list[Document]:
        documents = parse(render_all(values=json.dumps(values)))
        workloads = (item for item in documents if item["kind"] in SECTIONS.keys() - {"Deployment"})
        return [find(documents, "Pod"), *(template_of([item], item["kind"]) for item in workloads)]

    sidecar = {"sidecar.istio.io/inject": "true"}
    no_ambient = {"istio.io/dataplane-mode": "none"}
    cases: list[tuple[Document, Document, Document]] = [
        ({}, {}, MESH_LABELS),
        (sidecar, {}, MESH_LABELS),
        ({"istio.io/dataplane-mode": "ambient"}, {"linkerd.io/inject": "enabled"}, MESH_LABELS),
        ({}, sidecar, no_ambient),
        ({"istio.io/rev": "canary"}, {}, no_ambient),
    ]
    for labels, annotations, default_labels in cases:
        for pod in own_pods({"podLabels": labels, "podAnnotations": annotations}):
            name = pod["metadata"]["labels"].pop("app.kubernetes.io/name")
            assert pod["metadata"]["labels"] == default_labels | labels, name
            assert pod["metadata"]["annotations"].items() >= (MESH_ANNOTATIONS | annotations).items(), name
    assert template_of(render(FEATURES), "Deployment")["metadata"] == {"labels": {"app.kubernetes.io/name": "web"}}
    say("the chart's own pods stay out of service meshes unless they opt in")


def privileges(manifests: str) -> set[str]:
    """The settings that OpenShift's restricted constraint rejects, or that depend on one."""
    return set(re.findall(r"(?:runAsUser|runAsGroup|fsGroup): \d+|hostPath:|QUORATE_ENDPOINT: unix", manifests))


def check_openshift() -> None:
    assert not privileges(render_all(OPENSHIFT))
    assert render_all("--set=openShift=true") == render_all(OPENSHIFT)
    assert render_all(OPENSHIFT, "--set=openShift=false") == render_all()
    explicit = render_all(OPENSHIFT, "--set=podSecurityContext.fsGroup=7,members.securityContext.runAsUser=8")
    assert privileges(explicit) == {"fsGroup: 7", "runAsUser: 8"}
    with tempfile.TemporaryDirectory() as parent:
        shutil.copytree(CHART, Path(parent, "charts/quorate"))
        Path(parent, "Chart.yaml").write_text("{ apiVersion: v2, name: platform, version: 1.0.0 }")
        assert privileges(render_all(chart=Path(parent))) and not privileges(render_all(OPENSHIFT, chart=Path(parent)))
    say("on OpenShift, pods have no hostPath and only explicit ids, also in a subchart")


def check_openshift_upgrade() -> None:
    """There is no cluster here, so a copy of the chart reads the existing StatefulSet from a file."""
    with tempfile.TemporaryDirectory() as directory:
        chart = shutil.copytree(CHART, Path(directory, "quorate"))
        helpers = chart / "templates/_helpers.tpl"
        helpers.write_text(re.sub(r'lookup "apps/v1" "StatefulSet"[^}]*', '.Files.Get "existing" | fromJson', helpers.read_text()))
        for installed in [render_all(), render_all(OPENSHIFT)]:
            (chart / "existing").write_text(json.dumps(find(parse(installed), "StatefulSet")))
            upgraded = render_all(OPENSHIFT, chart=chart)
            assert upgraded == installed, "\n".join(difflib.unified_diff(installed.splitlines(), upgraded.splitlines()))
    say("an existing installation on OpenShift keeps its ids and volumes")


def check_autopilot() -> None:
    manifests = render_all(values=re.findall(r"(?s)### GKE Autopilot.*?```yaml\n(.*?)```", MANUAL)[0])
    assert "hostPath:" not in manifests
    resources = containers_of(template_of(parse(manifests), "DaemonSet")["spec"])["quorate"]["resources"]
    assert resources["requests"]["memory"] == resources["limits"]["memory"]
    say("the manual's values for GKE Autopilot need no hostPath and no bursting")


def check_storage() -> None:
    def directory(documents: list[Document]) -> str:
        mounts = containers_of(template_of(documents, "DaemonSet")["spec"])["quorate"]["volumeMounts"]
        return str(mounts[0]["subPathExpr"])

    plain = parse((PLAIN / "observers/daemonset.yaml").read_text())
    assert directory(plain) == directory(render(f"{FEATURES},image.tag=next")), "an upgrade changes the directory"
    assert directory(plain) != directory(render(f"{FEATURES},nameOverride=other")), "releases share a directory"

    spec = template_of(plain, "DaemonSet")["spec"]
    server = containers_of(spec)["quorate"]
    drain = {entry["name"]: entry.get("value") for entry in server["env"]}["QUORATE_LEAVE_WITHIN_MS"]
    assert int(drain) / 1000 < spec["terminationGracePeriodSeconds"] <= 3 and "lifecycle" not in server
    assert "updateStrategy" not in find(plain, "DaemonSet")["spec"], "two observers may share a directory"
    # Server-side apply rejects a duplicate variable.
    custom = render(f"{FEATURES},extraEnv[0].name=QUORATE_LEAVE_WITHIN_MS,extraEnv[0].value=x")
    env = containers_of(template_of(custom, "DaemonSet")["spec"])["quorate"]["env"]
    assert len(names(env)) == len(env)
    say("each release has its own directory on a node, and its observers stop quickly")


def check_strict_readiness() -> None:
    documents = render(f"{FEATURES},members.readinessNeedsQuorum=true")
    member = containers_of(template_of(documents, "StatefulSet")["spec"])["quorate"]
    assert member["readinessProbe"]["httpGet"]["path"] == "/readyz"
    assert find(documents, "Service", "quorate-dns")["spec"]["publishNotReadyAddresses"], "DNS fails without a quorum"
    say("with members.readinessNeedsQuorum, readiness follows the quorum and DNS does not")
