"""Runs all checks of .ci/deploy."""

import os
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import bootstrap, chart, compose, containers, image, mesh, monitoring, network_policies, package, pods, unit
from .tools import DEPLOY, ROOT, output


def check_all(binary: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        installed = package.install(binary, Path(scratch))
        package.check_unit(installed)
        metrics = package.start(installed)
        root = Path(scratch, "image")
        output(DEPLOY / "container/root", binary, root)
        metrics += check(root)
        if os.environ.get("CI_SYSTEMD") == "1":
            check_production(next(Path(scratch).glob("*.deb")))
    mesh.check(binary)
    monitoring.check_metrics(metrics)
    monitoring.check_rules()


def check_production(deb: Path) -> None:
    """Its machines have the manual's addresses, so it needs a network of its own."""
    assert containers.HAS_USERS, "the deployment guide under systemd needs root"
    command = ["unshare", "--net", "--mount", sys.executable, "-B", "-m", "deploy_checks.production", str(deb)]
    subprocess.run(command, env=os.environ | {"PYTHONPATH": str(ROOT / "integration")}, check=True)


def check(root: Path) -> str:
    """Runs the checks concurrently, because they wait most of the time. Returns the metrics that the image's servers export."""
    containers.create_bridge()
    with ThreadPoolExecutor(8) as pool:
        metrics = pool.submit(image.check, root)
        scenarios = [bootstrap.check, compose.check, unit.check]
        static = [chart.check, pods.check, network_policies.check]
        for result in [*map(pool.submit, static), *(pool.submit(scenario, root) for scenario in scenarios)]:
            result.result()
        return metrics.result()
