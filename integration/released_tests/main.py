"""Runs the tests of our releases against the working tree, and compares the failures with a list. See `.ci/released-tests`."""

import json
import os
import sys
import time
import tomllib
from dataclasses import asdict, dataclass
from pathlib import Path

import suites
import workspace
from suites import Results

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", workspace.ROOT / "target")).resolve() / "released-tests"
WORKSPACE = TARGET / "workspace"
LIST = Path(__file__).with_name("releases.toml")
SUITES = [*workspace.PACKAGES, *suites.LIBRARY_PARTS]
KINDS = ["internal detail", "corrected result", "allowed change"]


@dataclass(frozen=True)
class ExpectedFailure:
    """An exception in the list."""

    release: str
    suite: str
    test: str
    kind: str
    output: str
    reason: str


def main(arguments: list[str]) -> int:
    listed = tomllib.loads(LIST.read_text())
    commits: dict[str, str] = listed["releases"]
    exceptions = [ExpectedFailure(**entry) for entry in listed.get("exception", [])]
    for entry in exceptions:
        if entry.release not in commits or entry.suite not in SUITES or entry.kind not in KINDS or not (entry.output and entry.reason):
            sys.exit(f"invalid exception for {entry.test} in {LIST}: expected a known release, suite and kind, an output and a reason")
    if unknown := set(arguments) - {"--saved", *commits, *SUITES}:
        sys.exit(f"unknown argument {min(unknown)}: expected --saved or one of {', '.join([*commits, *SUITES])}")
    selection = [(release, suite) for release in select(list(commits), arguments) for suite in select(SUITES, arguments)]

    if "--saved" not in arguments:
        run(commits, selection)
    problems = []
    print()
    for release, suite in selection:
        problems += judge(release, suite, [entry for entry in exceptions if (entry.release, entry.suite) == (release, suite)])
    for problem in problems:
        print(f"\nFAILED: {problem}")
    return 1 if problems else 0


def select(names: list[str], arguments: list[str]) -> list[str]:
    return [name for name in names if name in arguments] or names


def results_file(release: str, suite: str) -> Path:
    return TARGET / "results" / f"{release}-{suite}.json"


def run(commits: dict[str, str], selection: list[tuple[str, str]]) -> None:
    """Saves the results and the log of each selected suite."""
    (TARGET / "results").mkdir(parents=True, exist_ok=True)
    for release, suite in selection:
        results_file(release, suite).unlink(missing_ok=True)
    workspace.generate(WORKSPACE, commits)
    programs = suites.build(WORKSPACE, TARGET)
    for release, suite in selection:
        log = results_file(release, suite).with_suffix(".log")
        log.write_text("")
        print(f"-- {release} {suite} ({log})")
        began = time.monotonic()
        if suite in workspace.PACKAGES:
            package = WORKSPACE / release / workspace.PACKAGES[suite]
            results = suites.run_rust(package, programs.get(str(package / "Cargo.toml"), []), log)
        else:
            results = suites.run_library(WORKSPACE / release, suite, TARGET / "debug/quorate", log)
        if results.errors:
            print(*log.read_text(errors="replace").splitlines()[-40:], sep="\n")
        results_file(release, suite).write_text(json.dumps(asdict(results), indent=1))
        print(f"took {time.monotonic() - began:.0f} s")


def judge(release: str, suite: str, exceptions: list[ExpectedFailure]) -> list[str]:
    """Prints the saved results of a suite, and returns how they differ from the list."""
    if not results_file(release, suite).exists():
        return [f"{release} {suite}: there are no saved results"]
    results = Results(**json.loads(results_file(release, suite).read_text()))
    print(f"{release} {suite}: {len(results.passed)} passed, {len(results.failed)} failed, {len(results.skipped)} skipped")

    problems = list(results.errors)
    if not results.passed and not results.failed:
        problems.append("no test ran")
    for entry in exceptions:
        output = results.failed.get(entry.test)
        if output is None:
            outcome = "passes" if entry.test in results.passed else "does not exist or did not run"
            problems.append(f"{entry.test} {outcome}, but is listed as an exception in {LIST.name}")
        elif entry.output not in output:
            problems.append(f"{entry.test} failed without the listed output {entry.output!r}:\n{output}")
        else:
            print(f"  {entry.kind}: {entry.test}")
    expected = {entry.test for entry in exceptions}
    problems += [f"{test} failed:\n{output}" for test, output in results.failed.items() if test not in expected]
    return [f"{release} {suite}: {problem}" for problem in problems]


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
