"""The ways to install Quorate, and to get its certificates."""

import functools
import re
import textwrap

from ..installation import NO_DNS_DELAY, Installation
from ..load import Load, documented_connection, with_variables
from ..probe import Probe, run_command
from ..tools import Document, eventually, failure_of, output, say
from .operations import MEMBERS, OBSERVERS
from .outages import back_up, enforce_policy, require_held_back

# The cluster has neither cert-manager nor the Prometheus Operator.
CUSTOM_KINDS = {"Certificate", "ServiceMonitor", "PrometheusRule"}
WITH_MONITORING = {"monitoring": {"enabled": True}, "observers": {"enabled": True}}


def install(site: Installation) -> None:
    """`helm install` alone gives an ensemble, a test that takes a lock, an operator's credentials and the console."""
    site.install()
    assert "Succeeded" in site.follow("Install", "helm test")
    notes = site.sh("helm get notes quorate")
    site.sh(textwrap.dedent(re.findall(r"(?s)  for file in .*?\n\n", notes)[0]))
    forward = re.findall(r"kubectl .*port-forward.*", notes)[0]
    console = re.findall(r"http://localhost:\d+", notes)[0]
    assert "<html" in site.sh(f"{forward} &\ncurl --silent --fail --noproxy '*' {console}").lower()
    site.provide_command()
    site.operator("quorate session list")
    status = f"curl --silent --noproxy '*' --output /dev/null --write-out 'status %{{http_code}}' {console}/api/v1/services"
    assert "status 401" in site.operator(status), "a port forward needs no credentials"
    sign_in = re.findall(r"`(quorate access token) NAME`", notes)[0]
    assert "status 200" in site.operator(f'{status} --oauth2-bearer "$({sign_in} console)"')
    say("the notes' commands give an operator's credentials and the console")

    checked = site.become_operator()
    assert "warning" not in checked, checked
    certificate = site.members.secret("quorate-operator")
    site.sh(site.manual.inline("Secrets", "kubectl create job").replace("NAME", "renewal"))
    site.members.wait_for_job("renewal")
    assert site.members.secret("quorate-operator")["operator.pem"] != certificate["operator.pem"]
    site.become_operator()
    site.operator("quorate session list")
    say("`quorate check` does not warn through a port forward, and the CronJob renews the operator's certificate")


def authority(site: Installation) -> None:
    """An upgrade, a rollback, a reinstall over old volumes and `helm template` keep the CA."""
    site.install(NO_DNS_DELAY)
    site.become_operator()
    site.operator("quorate create /kept original")
    original = site.members.secret("quorate-authority")

    def require_unchanged(after: str) -> None:
        site.members.wait_for(MEMBERS)
        assert site.members.secret("quorate-authority") == original, f"{after} has replaced the CA"
        assert "original" in site.operator("quorate get /kept")
        say(f"{after} keeps the CA and the data")

    site.upgrade({"backup": {"keep": 3}}, "--wait")
    require_unchanged("an upgrade")
    site.sh("helm rollback quorate --wait")
    require_unchanged("a rollback")

    site.sh("helm uninstall quorate --wait; kubectl get secret quorate-authority -o yaml > saved.yaml; kubectl delete -f saved.yaml")
    assert "allowNewAuthority" in failure_of(lambda: site.install(NO_DNS_DELAY))
    assert "NotFound" in failure_of(lambda: site.members.secret("quorate-authority"))
    say("an installation over old volumes refuses to create another CA")
    site.sh("helm uninstall quorate --wait; kubectl create -f saved.yaml")
    site.install(NO_DNS_DELAY)
    require_unchanged("a reinstall")

    jobs = "job -l app.kubernetes.io/name=quorate-authority"
    site.sh(f"kubectl delete {jobs}")
    site.sh(site.deploy_readme.block("Without Helm", "helm template"))
    site.sh(f"kubectl wait --for=condition=complete --timeout=2m {jobs}")
    require_unchanged("helm template")
    with site.members.keep_down("quorate-1"):
        require_held_back(site, lambda: site.sh("kubectl rollout restart statefulset/quorate"))
    say("the reinstalled release still guards its rollouts")


def create_own_secrets(site: Installation) -> None:
    site.create_namespace()
    site.provide_command()
    site.sh(site.deploy_readme.block("Provide your own Secrets"))


def own_secrets(site: Installation) -> None:
    """The chart uses Secrets that the operator has created, and never changes them."""
    create_own_secrets(site)
    before = {role: site.members.secret(f"quorate-{role}") for role in ["authority", "operator", "observer"]}
    site.install({"observers": {"enabled": True}})
    site.sh("kubectl wait --for=condition=complete job --all --timeout=2m")
    assert {role: site.members.secret(f"quorate-{role}") for role in before} == before
    assert "Succeeded" in site.follow("Install", "helm test")
    site.upgrade({"tls": {"createSecrets": False}}, "--wait")
    assert not site.members.get("cronjobs")["items"]
    assert "Succeeded" in site.follow("Install", "helm test")


def own_operators(site: Installation) -> None:
    """The chart creates an ensemble of one member in a restricted namespace, although it has no operator's certificate."""
    site.create_namespace()
    site.members.restrict()
    site.install({"operators": ["x509:CN=ann,O=Acme"], "members": {"initial": 1}})
    site.members.get("configmap", "quorate-initialized")
    assert list(site.members.ready("quorate")) == ["quorate-1"]


def helm_template(site: Installation) -> None:
    """A first installation from `helm template`, as with Argo CD. Prometheus can scrape it."""
    site.create_namespace()
    site.prepare(site.documented_values("Connect a service", "clients:"))
    site.sh(site.deploy_readme.block("Without Helm", "helm template"))
    site.members.wait_for(MEMBERS, OBSERVERS)
    run_command(site.shop, Load(site, documented_connection(site)).connection, "ls", "/")
    site.set_values(WITH_MONITORING)
    documents = site.render()
    apply_built_in_kinds(site, documents)
    scrape(site, documents)


def cert_manager(site: Installation) -> None:
    """With tls.only, and certificates that OpenSSL issues from the rendered Certificates."""
    site.create_namespace()
    site.members.create_claim("backups")
    site.prepare(WITH_MONITORING | site.documented_values("Use cert-manager") | site.documented_values("Connect a service", "clients:"))
    site.set_values({"tls": {"only": True}, "backup": {"enabled": True, "claimName": "backups"}})
    site.sh(
        "openssl req -x509 -noenc -subj /CN=issuer -newkey ec -pkeyopt ec_paramgen_curve:P-256 -days 365 "
        "-addext keyUsage=critical,keyCertSign -keyout ca.key -out ca.crt"
    )
    documents = site.render()
    operator = {"secretName": "quorate-operator", "commonName": "operator", "usages": ["client auth"], "privateKey": {"size": 256}}
    for certificate in [*(item["spec"] for item in documents if item["kind"] == "Certificate"), operator]:
        issue(site, certificate)
    apply_built_in_kinds(site, documents)
    scrape(site, documents)

    site.provide_command()
    site.sh("export QUORATE_TLS_CA=ca.crt QUORATE_TLS_CERT=tls.crt QUORATE_TLS_KEY=tls.key QUORATE_ENDPOINT=https://localhost:7101")
    Load(site, documented_connection(site, socket=False)).start(["holder-rust", "holder-http"], replicas=1)
    enforce_policy(site)
    back_up(site, run=0)


def issue(site: Installation, certificate: Document) -> None:
    """Creates the Secret of a Certificate, which has nothing but what its specification asks for."""
    usages = [usage.replace(" auth", "Auth") for usage in certificate["usages"] if usage.endswith(" auth")]
    names = [f"DNS:{name}" for name in certificate.get("dnsNames", [])] + [f"IP:{ip}" for ip in certificate.get("ipAddresses", [])]
    names += [f"URI:{uri}" for uri in certificate.get("uris", [])]
    extensions = ["basicConstraints=CA:FALSE", f"extendedKeyUsage={','.join(usages)}"] + [f"subjectAltName={','.join(names)}"] * bool(names)
    output(
        *["env", "-C", str(site.home), "openssl", "req", "-x509", "-noenc", "-days", "90", "-subj", f"/CN={certificate['commonName']}"],
        *["-newkey", "ec", "-pkeyopt", f"ec_paramgen_curve:P-{certificate['privateKey']['size']}"],
        *["-CA=ca.crt", "-CAkey=ca.key", "-keyout=tls.key", "-out=tls.crt", *(f"-addext={extension}" for extension in extensions)],
    )
    site.sh(f"kubectl create secret generic {certificate['secretName']} --from-file=ca.crt --from-file=tls.crt --from-file=tls.key")


def apply_built_in_kinds(site: Installation, documents: list[Document]) -> None:
    for document in documents:
        if document["kind"] not in CUSTOM_KINDS:
            (site.shop if document["metadata"].get("namespace") == site.shop.name else site.members).apply(document)
    site.members.wait_for(MEMBERS, OBSERVERS)


def scrape(site: Installation, documents: list[Document]) -> None:
    """Reads the metrics of every member and observer with the TLS settings of its ServiceMonitor."""
    monitors = {item["metadata"]["name"]: item["spec"] for item in documents if item["kind"] == "ServiceMonitor"}
    for monitor, app in [("quorate-members", "quorate"), ("quorate-local", "quorate-observer")]:
        tls = monitors[monitor]["endpoints"][0]["tlsConfig"]
        files = {"CA": tls["ca"]["secret"], "CERT": tls["cert"]["secret"], "KEY": tls["keySecret"]}
        sources = [{"secret": {"name": file["name"], "items": [{"key": file["key"], "path": kind}]}} for kind, file in files.items()]
        spec = {
            "containers": [{"volumeMounts": [{"name": "tls", "mountPath": "/tls"}]}],
            "volumes": [{"name": "tls", "projected": {"sources": sources}}],
        }
        probe = Probe(site.members, with_variables(spec, {f"QUORATE_TLS_{kind}": f"/tls/{kind}" for kind in files}), f"scrapes-{app}")
        for pod in site.members.pods(app).values():
            admin = f"https://{pod['status']['podIP']}:7301"
            assert "quorate_has_leader" in probe("request", f"{admin}/metrics", "", tls["serverName"])
            denial = failure_of(functools.partial(probe, "request", f"{admin}/version", "", tls["serverName"]))
            assert "only for scraping" in denial, denial
    say("the ServiceMonitors' settings can scrape the members and the observers, and do nothing else")


def plain_manifests(site: Installation) -> None:
    """The manifests in deploy/kubernetes, with the patch that starts the pods in order."""
    create_own_secrets(site)
    site.sh(r"""
        cd deploy/kubernetes
        sed -i -e 's/^#\(patches\|  \)/\1/' -e 's|newName: |&registry.example.com/|' kustomization.yaml
        sed -i 's|image: quorate|image: registry.example.com/quorate|' init.yaml observers/daemonset.yaml
        cd ../..
    """)
    site.rename_policy("kubernetes/rollout-guard.yaml")
    site.sh(site.deploy_readme.block("Without Helm", "apply -k"))
    assert site.members.get(MEMBERS)["spec"]["podManagementPolicy"] == "OrderedReady"
    eventually("all members are ready", lambda: len(site.members.ready("quorate")) == 3, within=240)
    site.members.wait_for(OBSERVERS)
    site.become_operator()
    assert list(site.voters()) == [1, 2, 3]
