"""Checks the alert rules and the dashboard."""

import json
import re
import tempfile

from .chart import run_rule_tests
from .tools import BIN, DEPLOY, output, say

PROMTOOL = BIN / "promtool"


def dashboard_expressions() -> list[str]:
    panels = json.loads((DEPLOY / "monitoring/dashboard.json").read_text())["panels"]
    return [target["expr"] for panel in panels for target in panel.get("targets", [])]


def check_metrics(exported: str) -> None:
    say("rules and panels name metrics that members have")
    # A leader exports this one only after its first check. .ci/operations sees its alert fire.
    labels = {"quorate_check_problems": {"job", "instance", "area", "severity", "application"}}
    for name, pairs in re.findall(r"^(\w+)(?:\{(.*)\})? ", exported, re.M):
        labels.setdefault(name, {"job", "instance"}).update(re.findall(r'(\w+)="', pairs))
    rules = re.sub(r"summary: .*?(?=\n\n|\Z)", "", (DEPLOY / "monitoring/alerts.yaml").read_text(), flags=re.S)
    for text in [rules, *dashboard_expressions()]:
        for name, pairs in re.findall(r"(?<!:)\b((?:quorate|process)_\w+)(?:\{(.*?)\})?", text):
            assert name in labels, f"no member has the metric {name}"
            unknown = set(re.findall(r'(\w+)=~?"', pairs)) - labels[name]
            assert not unknown, f"{name} has no label {', '.join(unknown)}"


def check_rules() -> None:
    monitoring = DEPLOY / "monitoring"
    say("the expressions of rules and panels")
    for name in ["alerts", "service-alerts"]:
        output(PROMTOOL, "check", "rules", monitoring / f"{name}.yaml")
        output(PROMTOOL, "test", "rules", monitoring / f"{name}.test.yaml")
    with tempfile.NamedTemporaryFile("w", suffix=".json") as panels:
        rules = [{"record": f"panel:{at}", "expr": expression.replace("$__rate_interval", "1m")}
                 for at, expression in enumerate(dashboard_expressions())]
        json.dump({"groups": [{"name": "panels", "rules": rules}]}, panels)
        panels.flush()
        output(PROMTOOL, "check", "rules", panels.name)
    check_write_rate()


def check_write_rate() -> None:
    (expression,) = (text for text in dashboard_expressions() if "quorate_zxid" in text)
    expression = expression.replace("$__rate_interval", "5m").replace("$job", "q").replace("$instance", "a")
    series = [{"series": 'quorate_zxid{job="q",instance="a"}', "values": "0+60x9 1900000000000000+60x9"}]
    one_per_second = [{"labels": '{job="q",instance="a"}', "value": 1}]
    expected = [
        {"expr": f"round({expression})", "eval_time": time, "exp_samples": samples}
        for time, samples in {"9m": one_per_second, "11m": [], "19m": one_per_second}.items()
    ]
    run_rule_tests([], "1m", [{"input_series": series, "promql_expr_test": expected}])
    say("the dashboard does not count a jump of the zxid as writes")
