"""Starts the pods of rendered manifests as processes, in place of the kubelet, the cluster's DNS and cert-manager."""

import re
import shutil
import ssl
from pathlib import Path

from .chart import NAMESPACE, find
from .containers import HAS_USERS, Container, Engine, enter, get, new_address
from .tools import Document, eventually, output

Secret = dict[str, Path]


class Cluster:
    def __init__(self, engine: Engine, documents: list[Document], ipv6: bool = False) -> None:
        self.ipv6 = ipv6
        self.engine = engine
        self.documents = documents
        self.stateful_set = find(documents, "StatefulSet")
        self.name: str = self.stateful_set["metadata"]["name"]
        self.pods: dict[str, tuple[Container, Document]] = {}
        self.labels: dict[str, dict[str, str]] = {}
        # The pods whose current container has passed its startup probe.
        self.started: set[str] = set()
        # The Secrets of the release's namespace, and of every namespace.
        self.secrets: dict[str, Secret] = {}
        self.namespaces = {NAMESPACE: self.secrets}
        # The names that resolve in other namespaces.
        self.qualified_hosts = engine.directory / "qualified-hosts"
        self.qualified_hosts.write_text(engine.hosts.read_text())
        # The operator's own directory of keys and certificates.
        self.keys = engine.volume("keys")
        output(engine.binary, "tls", "init", "--dir", self.keys)

    def issue(self, name: str, *options: str) -> Secret:
        """Runs `quorate tls issue`, and returns the content of a Secret."""
        authority = self.keys / "authority.pem"
        output(self.engine.binary, "tls", "issue", name, *options, "--authority", authority, "--dir", self.keys)
        return {file: self.keys / file for file in ["ca.pem", f"{name}.pem", f"{name}-key.pem"]}

    def fulfill(self, certificate: Document) -> Secret:
        """Issues a cert-manager Certificate with OpenSSL, so that it has nothing but what it asks for."""
        spec = certificate["spec"]
        key, cert = (self.keys / f"{spec['secretName']}.{suffix}" for suffix in ["key", "crt"])
        usages = [usage.replace(" auth", "Auth") for usage in spec["usages"] if usage.endswith(" auth")]
        extensions = ["basicConstraints=CA:FALSE", f"extendedKeyUsage={','.join(usages)}"]
        names = [f"DNS:{name}" for name in spec.get("dnsNames", [])] + [
            f"IP:{ip}" for ip in spec.get("ipAddresses", [])
        ]
        extensions += [f"subjectAltName={','.join(names)}"] if names else []
        output(
            *["openssl", "req", "-x509", "-noenc", "-days", "90", "-subj", f"/CN={spec['commonName']}"],
            *["-newkey", "ec", "-pkeyopt", f"ec_paramgen_curve:P-{spec['privateKey']['size']}"],
            *[f"-CA={self.keys}/ca.pem", f"-CAkey={self.keys}/authority.pem", f"-keyout={key}", f"-out={cert}"],
            *(f"-addext={extension}" for extension in extensions),
        )
        return {"ca.crt": self.keys / "ca.pem", "tls.crt": cert, "tls.key": key}

    def mount(self, pod: str, spec: Document, name: str, sub_path: str, namespace: str) -> Path:
        volume: Document = next((volume for volume in spec["volumes"] if volume["name"] == name), {})
        if "hostPath" in volume:
            # All pods are on one node. The kubelet leaves the directory to root.
            path = Path(f"{self.engine.directory}/node{volume['hostPath']['path']}", sub_path)
            path.mkdir(0o755, parents=True, exist_ok=True)
            return path
        path = self.engine.volume(volume.get("persistentVolumeClaim", {}).get("claimName", f"{name}-{pod}"))
        files = volume.get("secret") or volume.get("projected", {"sources": []})
        for source in files.get("sources", [{"secret": {"name": files.get("secretName")}}]):
            secret = self.namespaces[namespace][source["secret"]["name"]]
            for item in source["secret"].get("items", [{"key": key, "path": key} for key in secret]):
                file = shutil.copyfile(secret[item["key"]], path / item["path"])
                file.chmod(files["defaultMode"] if HAS_USERS else 0o600)
                if HAS_USERS:
                    shutil.chown(file, group=spec["securityContext"]["fsGroup"])
        return path

    def container(self, pod: str, spec: Document, container: Document, address: str, namespace: str) -> Container:
        """One of the pod's containers, with its variables expanded as Kubernetes does."""
        fields = {
            "metadata.name": pod,
            "metadata.namespace": namespace,
            "metadata.labels['apps.kubernetes.io/pod-index']": pod.rpartition("-")[2],
        }
        env: dict[str, str] = {}

        def expand(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], text)

        for entry in container.get("env", []):
            source = entry.get("valueFrom")
            env[entry["name"]] = fields[source["fieldRef"]["fieldPath"]] if source else expand(entry["value"])
        mounts = {
            mount["mountPath"]: self.mount(pod, spec, mount["name"], expand(mount.get("subPathExpr", "")), namespace)
            for mount in container["volumeMounts"]
        }
        hosts = None if namespace == NAMESPACE else self.qualified_hosts
        return Container(address, [expand(arg) for arg in container.get("args", [])], env, mounts, hosts)

    def initialize(self, pod: str, spec: Document, address: str, namespace: str = NAMESPACE) -> tuple[Container, Document]:
        """Returns the pod's first container with Quorate's image. The ones before it run with this system's shell."""
        for container in [*spec.get("initContainers", []), *spec["containers"]]:
            created = self.container(pod, spec, container, address, namespace)
            if "command" not in container:
                return created, container
            if HAS_USERS:
                added = "".join(f",+{name.lower()}" for name in container["securityContext"]["capabilities"]["add"])
                user = f"--reuid={container['securityContext']['runAsUser']}"
                directory = created.mounts[container["workingDir"]]
                output("setpriv", user, f"--bounding-set=-all{added}", "env", "-C", directory, *container["command"])
        raise AssertionError(f"{pod} does not run Quorate")

    def start(self, pod: str, workload: Document, namespace: str = NAMESPACE) -> None:
        template = workload["spec"]["template"]
        is_new = pod not in self.pods
        self.pods[pod] = self.initialize(pod, template["spec"], new_address(self.ipv6) if is_new else self.address(pod), namespace)
        self.labels[pod] = template["metadata"]["labels"]
        self.started.discard(pod)
        self.engine.start(pod, self.pods[pod][0])
        for service in (item for item in self.documents if is_new and item["kind"] == "Service"):
            if service["spec"]["selector"].items() <= self.labels[pod].items():
                names = [service["metadata"]["name"]]
                names += [f"{pod}.{names[0]}"] if names[0] == workload["spec"].get("serviceName") else []
                self.engine.publish(self.address(pod), names)
                with self.qualified_hosts.open("a") as hosts:
                    print(self.address(pod), *(f"{name}.{NAMESPACE}.svc" for name in names), file=hosts)

    def start_members(self, *ids: int) -> list[str]:
        pods = [f"{self.name}-{member}" for member in ids]
        for pod in pods:
            self.start(pod, self.stateful_set)
        return pods

    def run_job(self, pod: str, job: Document) -> str:
        return self.engine.run(self.initialize(pod, job["spec"]["template"]["spec"], new_address(self.ipv6))[0])

    def address(self, pod: str) -> str:
        return self.pods[pod][0].address

    def passes(self, pod: str, request: Document) -> bool:
        """Sends the `httpGet` request of a probe."""
        assert request.get("scheme", "HTTPS") == "HTTPS"
        # The kubelet presents no certificate and verifies none.
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        try:
            get(self.address(pod), request.get("port", 7301), request["path"], tls)
        except OSError:
            return False
        return True

    def probe(self, pod: str, kind: str) -> bool:
        return self.passes(pod, self.pods[pod][1][kind]["httpGet"])

    def is_ready(self, pod: str) -> bool:
        """The kubelet runs the startup probe until it has passed once, and only then the readiness probe."""
        if pod not in self.started and self.probe(pod, "startupProbe"):
            self.started.add(pod)
        return pod in self.started and self.probe(pod, "readinessProbe")

    def endpoints(self, service: str) -> list[str]:
        """The running pods that a Service routes to."""
        spec = find(self.documents, "Service", service)["spec"]
        pods = (pod for pod in self.engine.processes if spec["selector"].items() <= self.labels[pod].items())
        return [pod for pod in pods if spec.get("publishNotReadyAddresses") or self.is_ready(pod)]

    def wait(self, pods: list[str], probe: str | None = None) -> None:
        """Waits until the pods are ready, or pass one probe."""
        eventually(
            f"{pods} pass their {probe or 'probes'}",
            lambda: all(self.probe(pod, probe) if probe else self.is_ready(pod) for pod in pods),
        )

    def operator(self, pod: str, *args: str | Path) -> str:
        """Runs `quorate` as the operator through `kubectl port-forward`, which connects from inside the pod."""
        files = {"CA": "ca.pem", "CERT": "operator.pem", "KEY": "operator-key.pem"}
        env = [f"QUORATE_TLS_{name}={self.keys / file}" for name, file in files.items()]
        endpoint = "QUORATE_ENDPOINT=https://localhost:7101"
        return output(*enter(self.address(pod)), "env", *env, endpoint, self.engine.binary, *args)

    def scrape(self, pod: str, monitor: str, name: str | None = None, port: int = 7301, path: str = "/metrics") -> str:
        """Connects with the TLS settings of a ServiceMonitor."""
        config = find(self.documents, "ServiceMonitor", monitor)["spec"]["endpoints"][0]["tlsConfig"]
        references = [config["ca"]["secret"], config["cert"]["secret"], config["keySecret"]]
        ca, cert, key = (self.secrets[reference["name"]][reference["key"]] for reference in references)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(ca)
        tls.load_cert_chain(cert, key)
        return get(self.address(pod), port, path, tls, name or config["serverName"])
