"""Runs the checks concurrently, because they wait most of the time."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import chart, compose, containers, kubernetes, observers, pods, unit


def check(image: Path) -> str:
    """Returns the metrics that the chart's servers export."""
    containers.create_bridge()
    with ThreadPoolExecutor(8) as pool:
        metrics = pool.submit(kubernetes.check_built_in_ca, image)
        scenarios = [kubernetes.check_cert_manager, kubernetes.check_ordered_start, compose.check, unit.check]
        static = [chart.check, pods.check, observers.check_network_policies]
        for result in [*map(pool.submit, static), *(pool.submit(scenario, image) for scenario in scenarios)]:
            result.result()
        return metrics.result()
