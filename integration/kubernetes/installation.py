"""One installation of the chart, and the shell in which its operator types the manual's commands."""

import contextlib
import json
import os
import re
import secrets
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import yaml
from launcher import free_port

from . import images
from .manual import Manual
from .namespace import Namespace
from .tools import ROOT, SLOWDOWN, CommandError, Document, output

# Variables, functions and the directory last from one script to the next, as in a terminal.
PRELUDE = """set -eo pipefail
[ ! -f ~/.state ] || . ~/.state
trap '{ declare -px; declare -f; printf "cd %q\\n" "$PWD"; } > ~/.state' EXIT
"""
# For scenarios without clients whose DNS responses could be stale. A member then stops 30 s sooner.
NO_DNS_DELAY: Document = {"members": {"dnsCacheSeconds": 0}}
SELECT_NAMESPACE = "kubectl config set-context --current --namespace quorate"
AWAIT_FORWARD = "until grep -q Forwarding ~/.forward; do kill -0 $! || { cat ~/.forward; exit 1; }; sleep 0.1; done"


class Installation:
    """Nothing is installed until `install`. `members` is the manual's namespace `quorate`, and `shop` its namespace `shop`."""

    def __init__(self, logs: Path) -> None:
        suffix = secrets.token_hex(2)
        self.logs = logs
        self.members = Namespace(f"quorate-{suffix}", logs / "quorate")
        self.shop = Namespace(f"shop-{suffix}", logs / "shop")
        self.home = Path(tempfile.mkdtemp())
        self.ports = {7101: free_port(), 7601: free_port()}
        self.binary = images.binary("quorate")
        (self.home / "bin").mkdir()
        # An installation must not need the command.
        self.provide_command(Path("/bin/false"))
        (self.home / "kubeconfig").write_text(output("kubectl", "config", "view", "--minify", "--flatten"))
        self.check_out(ROOT)
        images.server()
        output("kubectl", "create", "namespace", self.shop.name)

    def check_out(self, source: Path) -> None:
        """Gives the operator a version of deploy/ and of the manual. The CPU requests are lower, to fit on one machine."""
        self.source = source
        self.manual = Manual(source)
        self.deploy_readme = Manual(source, "../../deploy/README.md")
        self.deploy = self.home / "deploy"
        shutil.rmtree(self.deploy, ignore_errors=True)
        shutil.copytree(source / "deploy", self.deploy)
        for file in self.deploy.rglob("*.yaml"):
            file.write_text(file.read_text().replace("cpu: 500m", "cpu: 200m"))

    def rename_policy(self, manifest: str) -> None:
        """Gives a cluster-wide admission policy the name of this test's namespace, as the chart does."""
        file = self.deploy / manifest
        file.write_text(re.sub(r"(rollouts\.\w+)\.\w+", rf"\1.{self.members.name}", file.read_text()))

    def provide_command(self, binary: Path | None = None) -> None:
        """Puts `quorate` on the operator's PATH."""
        (self.home / "bin/quorate").unlink(missing_ok=True)
        (self.home / "bin/quorate").symlink_to(binary or self.binary)

    def localize(self, text: str) -> str:
        """Replaces the manual's namespaces and local ports, so that a test shares none with anything else."""
        text = re.sub(r"(NAMESPACE=|namespace:? |-n |\.)quorate(?![\w-])", rf"\1{self.members.name}", text)
        text = re.sub(r"(namespace:? |-n |metadata\.name: |serviceaccount:)shop(?![\w-])", rf"\1{self.shop.name}", text)
        for remote, local in self.ports.items():
            text = re.sub(rf"(port-forward .*) {remote}\b", rf"\1 {local}:{remote}", text)
            text = text.replace(f"localhost:{remote}", f"localhost:{local}")
        return re.sub(r"(.*port-forward .*) &.*", rf": > ~/.forward; \1 >> ~/.forward 2>&1 &\n{AWAIT_FORWARD}", text)

    def sh(self, script: str, timeout: float = 600) -> str:
        """Runs commands until one fails, and returns all of their output. Background jobs are stopped afterwards."""
        env = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
        env |= {"HOME": str(self.home), "KUBECONFIG": f"{self.home}/kubeconfig", "PATH": f"{self.home}/bin:{env['PATH']}"}
        command = ["bash", "-c", PRELUDE + self.localize(script)]
        with (self.logs / "terminal.log").open("a+") as terminal:
            print(re.sub(r"(?m)^", "$ ", script.strip()), file=terminal, flush=True)
            start = terminal.tell()
            shell = subprocess.Popen(
                command, cwd=self.home, env=env, stdin=subprocess.DEVNULL, stdout=terminal, stderr=terminal, start_new_session=True
            )
            try:
                code = shell.wait(timeout * SLOWDOWN)
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(shell.pid, signal.SIGKILL)
            terminal.seek(start)
            printed = terminal.read()
        if code:
            raise CommandError(f"{script.strip()!r} exited with code {code}:\n{printed}")
        return printed

    def follow(self, heading: str, containing: str = "") -> str:
        """Runs a code block of the manual."""
        return self.sh(self.manual.block(heading, containing))

    def prepare(self, values: Document | None = None) -> None:
        """Runs the manual's commands that precede `helm install`, and adds values to the file that they write."""
        self.sh(self.manual.block("Install").partition("helm install")[0])
        self.set_values(values or {})

    def install(self, values: Document | None = None) -> None:
        self.prepare(values)
        self.sh("".join(self.manual.block("Install").partition("helm install")[1:]))
        self.sh(SELECT_NAMESPACE)

    def create_namespace(self) -> None:
        """For commands that must run before the installation."""
        self.sh(f"kubectl create namespace quorate; {SELECT_NAMESPACE}")

    def render(self) -> list[Document]:
        self.sh("helm template quorate $CHART -f values.yaml --namespace quorate --no-hooks > ~/rendered.yaml")
        return [document for document in yaml.safe_load_all((self.home / "rendered.yaml").read_text()) if document]

    def set_values(self, values: Document) -> None:
        file = Path(self.sh("realpath values.yaml").strip())
        file.write_text(yaml.safe_dump(merge(yaml.safe_load(file.read_text()), values)))

    def documented_values(self, heading: str, containing: str = "", page: Manual | None = None) -> Document:
        values: Document = yaml.safe_load(self.localize((page or self.manual).block(heading, containing, "yaml")))
        return values

    def upgrade(self, values: Document | None = None, options: str = "") -> str:
        self.set_values(values or {})
        return self.sh(f"{self.manual.inline('Install', 'helm upgrade')} {options}")

    def become_operator(self) -> str:
        self.provide_command()
        return self.follow("Connect as an operator")

    def operator(self, script: str, member: int = 1) -> str:
        """Runs commands through a new port forward, because one does not outlive its pod."""
        forward = re.findall(r".*port-forward.*", self.manual.block("Connect as an operator"))[0]
        return self.sh(f"{forward.replace('quorate-1', f'quorate-{member}')}\n{script}")

    def voters(self) -> dict[int, str]:
        """The peer address of each voter."""
        listing = json.loads(self.operator("quorate member list -o json"))
        return {member["id"]: member["peer_address"] for member in listing["members"] if member["voter"]}

    def delete(self) -> None:
        self.shop.delete()
        self.members.delete()
        shutil.rmtree(self.home)
        # The chart keeps its admission policy, which would also guard the rollouts of later tests.
        for binding in output("kubectl", "get", "validatingadmissionpolicybindings", "-o", "name").split():
            if self.members.name in binding:
                output("kubectl", "patch", binding, "--type=merge", "-p", '{"spec": {"validationActions": ["Audit"]}}')


def merge(base: Document, changes: Document) -> Document:
    return base | {key: merge(base.get(key) or {}, value) if isinstance(value, dict) else value for key, value in changes.items()}
