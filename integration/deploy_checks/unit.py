"""Runs the guides' registration examples against a server that has the systemd unit's restrictions."""

import json
import re
import subprocess
import sys
from pathlib import Path

from launcher import eventually

from .containers import engine, enter, new_address
from .tools import DEPLOY, ROOT, output, say

HEALTH_CHECKS = ROOT / "docs/guides/health-checks.md"
GUIDES = [ROOT / "README.md", HEALTH_CHECKS, ROOT / "docs/guides/unmodified-software.md"]
# The ports of the examples' programs.
PORTS = [5432, 8080]


def check(image: Path) -> None:
    with engine(image) as host:
        address = new_address()
        services, site = host.volume("services"), host.volume("site")
        (services / "postgres.toml").write_text(re.findall(r"```toml\n(.*?)```", HEALTH_CHECKS.read_text(), re.DOTALL)[0])
        (site / "health").touch()
        sandbox = [sys.executable, str(Path(__file__).with_name("sandbox.py")), str(DEPLOY / "quorate.service")]
        settings = ["--id=1", "--ensemble=1=localhost:7201", f"--data-dir={host.directory}/data", "--http-addr=127.0.0.1:7601"]
        commands = {f"program-{port}": [sys.executable, "-m", "http.server", f"--directory={site}", str(port)] for port in PORTS}
        commands["server"] = [*sandbox, str(host.binary), "serve", *settings, f"--services-dir={services}"]
        for name, command in commands.items():
            with (host.directory / f"{name}.log").open("w") as log:
                host.processes[name] = subprocess.Popen([*enter(address), *command], stdout=log, stderr=log)
        output(*enter(address), host.binary, "init")

        def curl(url: str, *options: str) -> str:
            return output(*enter(address), "curl", "--silent", "--fail-with-body", "--noproxy", "*", url, *options)

        def wait_until_up(service: str, expected: str) -> None:
            url = f"localhost:7601/api/v1/instances?at={service}"
            eventually(
                f"{service} is up at {expected}",
                lambda: expected in [instance["address"] for instance in json.loads(curl(url))["instances"]],
                within=30,
            )

        wait_until_up("postgres", address)
        for guide in GUIDES:
            examples = re.findall(r"^curl (\S+/services/register) --json '(.*?)'", guide.read_text(), re.MULTILINE | re.DOTALL)
            assert examples, f"{guide} has no registration example"
            for url, body in examples:
                curl(url, "--json", body)
                instance = json.loads(body)
                wait_until_up(instance["service"], instance.get("address", address))
        host.stop("server")
        say("unit: the guides' registration examples work under its system call restrictions")
