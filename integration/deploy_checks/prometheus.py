"""A Prometheus server with the manual's scrape settings and the shipped rules, in which time passes faster."""

import json
import re
from pathlib import Path
from urllib.parse import urlencode

import yaml

from .containers import get
from .tools import DEPLOY, PEERS, ROOT, Document

# Divides every `for`, range and offset of the rules.
SPEEDUP = 20
SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}
MEMBERS = "quorate"
OBSERVERS = "quorate-observers"
RULE_FILES = ["alerts.yaml", "service-alerts.yaml"]


def shorten(text: str) -> str:
    return re.sub(r"\b(\d+)([smhd])\b", lambda match: f"{int(match[1]) * SECONDS[match[2]] * 1000 // SPEEDUP}ms", text)


def scaled_rules(name: str) -> Document:
    rules: Document = yaml.safe_load((DEPLOY / "monitoring" / name).read_text())
    for group in rules["groups"]:
        for rule in group["rules"]:
            rule.update({key: shorten(rule[key]) for key in ["expr", "for"] if key in rule})
    return rules


def documented_job(page: Path, name: str) -> Document:
    """The page's scrape job, with its targets in a file."""
    blocks = map(yaml.safe_load, re.findall(r"```yaml\n(.*?)```", page.read_text(), re.DOTALL))
    jobs: list[Document] = [job for block in blocks for job in block.get("scrape_configs", []) if job["job_name"] == name]
    assert jobs, f"{page} has no scrape job {name}"
    del jobs[0]["static_configs"]
    return jobs[0] | {"file_sd_configs": [{"files": [f"{name}.json"], "refresh_interval": "1s"}]}


class Prometheus:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        jobs = [documented_job(ROOT / "docs/operations/deploying.md", name) for name in [MEMBERS, OBSERVERS]]
        jobs.append({"job_name": "services", "file_sd_configs": [{"files": ["services.json"], "refresh_interval": "1s"}]})
        intervals = {"scrape_interval": "1s", "evaluation_interval": "500ms"}
        config = {"global": intervals, "rule_files": RULE_FILES, "scrape_configs": jobs}
        (directory / "prometheus.yml").write_text(json.dumps(config))
        for name in RULE_FILES:
            (directory / name).write_text(json.dumps(scaled_rules(name)))
        self.command = [
            str(PEERS / "prometheus/prometheus"),
            f"--config.file={directory}/prometheus.yml",
            # Debian's build defaults to a directory in /var/lib.
            f"--storage.tsdb.path={directory}/samples",
            "--web.listen-address=127.0.0.1:9090",
        ]

    def set_targets(self, job: str, addresses: list[str]) -> None:
        self.write_targets(job, [{"targets": [f"{address}:7301" for address in addresses]}])

    def set_services(self, services: dict[str, str]) -> None:
        """Scrapes each address as a replica of its service."""
        self.write_targets("services", [{"targets": [address], "labels": {"job": service}} for address, service in services.items()])

    def write_targets(self, job: str, groups: list[Document]) -> None:
        draft = self.directory / "targets.new"
        draft.write_text(json.dumps(groups))
        draft.replace(self.directory / f"{job}.json")

    def query(self, expression: str) -> list[dict[str, str]]:
        """Returns the labels of each resulting series."""
        response = json.loads(get("127.0.0.1", 9090, f"/api/v1/query?{urlencode({'query': expression})}"))
        return [series["metric"] for series in response["data"]["result"]]

    def fired(self, selector: str = "") -> list[dict[str, str]]:
        """The alerts that have fired at any time."""
        return self.query(f'max_over_time(ALERTS{{alertstate="firing",{selector}}}[1h])')
