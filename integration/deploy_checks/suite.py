"""Runs all checks of .ci/deploy."""

import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import chart, compose, containers, kubernetes, monitoring, observers, package, pods, unit
from .tools import DEPLOY, output


def check_all(binary: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        installed = package.install(binary, Path(scratch))
        package.check_unit(installed)
        metrics = package.start(installed)
        image = Path(scratch, "image")
        output(DEPLOY / "container/root", binary, image)
        metrics += check(image)
    monitoring.check_metrics(metrics)
    monitoring.check_rules()


def check(image: Path) -> str:
    """Runs the checks concurrently, because they wait most of the time. Returns the metrics that the chart's servers export."""
    containers.create_bridge()
    with ThreadPoolExecutor(8) as pool:
        metrics = pool.submit(kubernetes.check_built_in_ca, image)
        scenarios = [kubernetes.check_cert_manager, kubernetes.check_ordered_start, compose.check, unit.check]
        static = [chart.check, pods.check, observers.check_network_policies]
        for result in [*map(pool.submit, static), *(pool.submit(scenario, image) for scenario in scenarios)]:
            result.result()
        return metrics.result()
