"""Builds and runs the suites of a release. Each test runs once."""

import json
import os
import subprocess
import sys
import tempfile
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree

from workspace import ROOT

# The parts of .ci/sdks that run each library's tests. The tests of the examples are in sdk/python/tests.
LIBRARY_PARTS = {"python": ["python", "examples"], "node": ["node"]}
# The tests run on the real clock, and mostly wait. More threads would delay them on a small machine.
THREADS = os.environ.get("RUST_TEST_THREADS", "3")
TIMEOUT_SECONDS = 1800


@dataclass
class Results:
    """The results of one suite of one release, by the names of its tests."""

    passed: list[str] = field(default_factory=list)
    # With the output of each.
    failed: dict[str, str] = field(default_factory=dict)
    # With the reason for each.
    skipped: dict[str, str] = field(default_factory=dict)
    # Why the results are incomplete.
    errors: list[str] = field(default_factory=list)


def build(workspace: Path, target: Path) -> dict[str, list[Path]]:
    """Builds everything in one step, so that the product has one set of features. Returns the programs by manifest."""
    command = ["cargo", "build", f"--manifest-path={workspace}/Cargo.toml", f"--target-dir={target}", "--workspace"]
    command += ["--bins", "--test=*", "--message-format=json-render-diagnostics"]
    cargo = subprocess.run(command, cwd=ROOT, env=os.environ | {"CARGO_INCREMENTAL": "0"}, stdout=subprocess.PIPE)
    if cargo.returncode:
        sys.exit("failed to compile the released tests against the working tree")
    programs: dict[str, list[Path]] = {}
    for message in map(json.loads, cargo.stdout.splitlines()):
        if message.get("executable"):
            programs.setdefault(message["manifest_path"], []).append(Path(message["executable"]))
    return programs


def run_rust(package: Path, programs: list[Path], log: Path) -> Results:
    """Runs the first tier, and then the tests that are marked for the second, unless they need a third-party program."""
    results = Results()
    for program in sorted(programs):
        ignored = run_libtest(package, program, [], log, results)
        marked = [name for name, reason in ignored.items() if reason.startswith("second tier: ") and "tier: needs " not in reason]
        if marked:
            run_libtest(package, program, ["--ignored", "--exact", *marked], log, results)
        results.skipped |= {name: reason for name, reason in ignored.items() if name not in marked}
    return results


def run_libtest(package: Path, program: Path, arguments: list[str], log: Path, results: Results) -> dict[str, str]:
    """Adds the tests that ran to `results`, and returns the ignored ones with their reasons."""
    # Child processes of the tests print libtest's plain format too, so only its unstable JSON format is unambiguous.
    command = [str(ROOT / ".cargo/runner"), str(program), "-Zunstable-options", "--format=json", *arguments]
    variables = {"RUSTC_BOOTSTRAP": "only_for_libtest", "RUST_TEST_THREADS": THREADS, "CARGO_MANIFEST_DIR": str(package)}
    # The generated workspace does not build the shared library of the simulated machine.
    variables["QUORATE_TEST_CLOCK"] = "real"
    start = log.stat().st_size
    code = run(command, package, variables, log)
    lines = log.read_bytes()[start:].decode(errors="replace").split("\n")
    events = [json.loads(line[line.index('{ "type": ') :]) for line in lines if '{ "type": ' in line]

    ignored = {}
    for event in events:
        match event["type"], event["event"]:
            case "test", "ok":
                results.passed.append(event["name"])
            case "test", "failed":
                results.failed[event["name"]] = event.get("stdout", "") + event.get("message", "")
            case "test", "ignored":
                ignored[event["name"]] = event.get("message", "")
    summaries = [event for event in events if event["type"] == "suite" and event["event"] != "started"]
    if len(summaries) != 1 or code != (101 if summaries[0]["failed"] else 0):
        results.errors.append(f"{program.name} crashed or timed out, with exit code {code}")
    return ignored


def run_library(release: Path, suite: str, binary: Path, log: Path) -> Results:
    results = Results()
    with tempfile.TemporaryDirectory() as reports:
        variables = {"SDK_TESTS_FROM": str(release), "SDK_REPORTS": reports, "PYTEST_ADDOPTS": "--maxprocesses=2"}
        code = run([".ci/sdks", str(binary), *LIBRARY_PARTS[suite]], ROOT, variables, log)
        if code:
            results.errors.append(f".ci/sdks failed or timed out, with exit code {code}")
        for part in LIBRARY_PARTS[suite]:
            report = Path(reports, f"{part}.xml")
            cases = list(ElementTree.parse(report).iter("testcase")) if report.exists() else []
            if not cases:
                results.errors.append(f"the part {part} of .ci/sdks reported no tests")
            for case in cases:
                name = f"{case.attrib['classname']}::{case.attrib['name']}" if suite == "python" else case.attrib["name"]
                if failures := case.findall("failure") + case.findall("error"):
                    results.failed[name] = "\n".join(failure.text or "" for failure in failures)
                elif (skipped := case.find("skipped")) is not None:
                    results.skipped[name] = skipped.get("message", "")
                else:
                    results.passed.append(name)
    return results


def run(command: list[str], directory: Path, variables: dict[str, str], log: Path) -> int:
    """Appends the output to `log`, and returns the exit code, which is 124 after a timeout."""
    with log.open("a") as output:
        limited = ["timeout", "--foreground", "--kill-after=10", str(TIMEOUT_SECONDS), *command]
        environment = os.environ | variables
        return subprocess.call(limited, cwd=directory, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
