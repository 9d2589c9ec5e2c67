"""Checks that programs written against a release still compile. See `.ci/api` for usage.

The release's rustdoc JSON is turned into a program that uses every documented item of the published crates. The program must
compile against the release, which validates the generator, and then against the working tree. Because the compiler decides,
an item may move, become an alias or accept more types. A textual comparison such as cargo-public-api reports those changes,
and cargo-semver-checks does not compare the types of parameters and fields.

Generating a program means checking the release and all its dependencies, which takes minutes. That of the latest release is
therefore recorded next to this file.
"""

import gzip
import json
import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from functools import cache
from itertools import combinations
from pathlib import Path

from known_breaks import KNOWN_BREAKS
from program import Check, Program, exports
from syntax import Json

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
RECORDINGS = Path(__file__).parent
# The same selection as in .ci/lints, so that Cargo reuses the dependencies that it has checked there.
SELECTION = ["--workspace", "--lib", "--example", "connect", "--locked"]
# The exceptions in the compatibility policy (docs/operations/upgrading.md).
EXEMPT = re.compile(r"quorate_proto::.* has no other fields|quorate_tree::.* has no other variants")


@dataclass
class Build:
    """The metadata files of a workspace's libraries and their dependencies, by crate name."""

    libraries: dict[str, str]

    def errors(self, checks: list[Check], file: Path) -> dict[Check, str]:
        """Compiles one check per line, and returns the compiler's message for each one that fails."""
        file.write_text("".join(f"const _: () = {{ {check.code} }};\n" for check in checks))
        command = ["rustc", str(file), "--edition=2024", "--crate-type=lib", "--emit=metadata", f"--out-dir={file.parent}"]
        command += ["--cap-lints=allow", "--error-format=json", f"-Ldependency={TARGET}/debug/deps"]
        command += [f"--extern={name}={path}" for name, path in self.libraries.items()]
        result = subprocess.run(command, stderr=subprocess.PIPE, text=True)
        errors = {}
        for message in [json.loads(line) for line in result.stderr.splitlines() if line.startswith("{")]:
            for span in message["spans"]:
                if message["level"] == "error" and span["is_primary"] and span["file_name"] == str(file):
                    errors[checks[span["line_start"] - 1]] = ": ".join(filter(None, [message["message"], span["label"]]))
        if result.returncode and not errors:
            sys.exit(f"cannot compile {file}:\n{result.stderr}")
        return errors


def cargo(workspace: Path, *arguments: str, **environment: str) -> str:
    environment["CARGO_TARGET_DIR"] = str(TARGET)
    return subprocess.check_output(["cargo", *arguments], cwd=workspace, env=os.environ | environment, text=True)


@cache
def packages(workspace: Path) -> list[Json]:
    return list(json.loads(cargo(workspace, "metadata", "--no-deps", "--format-version=1"))["packages"])


def is_published(package: Json) -> bool:
    # The manifests of 0.1.0 all have `publish = false`.
    return package["name"] in {it["name"] for it in [package, *packages(ROOT)] if it["publish"] != []}


def has_stable_api(package: Json) -> bool:
    # The Rust items of these crates are internal.
    return is_published(package) and package["name"] not in {"quorate-common", "quorate-gateway", "quorate-reports"}


def build(workspace: Path, **environment: str) -> Build:
    output = cargo(workspace, "check", *SELECTION, "--message-format=json-render-diagnostics", **environment)
    artifacts = [message for message in map(json.loads, output.splitlines()) if message["reason"] == "compiler-artifact"]
    # A dependency of a macro or a build script also has an rlib, and is a different crate to the compiler.
    checked = [it for it in artifacts if {"lib", "rlib"} & {*it["target"]["kind"]} and len(it["filenames"]) == 1]
    # Of several versions of a crate, the latest wins.
    checked.sort(key=lambda it: [int(number) for number in re.findall(r"\d+", it["package_id"])])
    return Build({it["target"]["name"]: it["filenames"][0] for it in checked})


def extract(commit: str, source: Path) -> None:
    shutil.rmtree(source, ignore_errors=True)
    source.mkdir(parents=True)
    subprocess.run(["tar", "-xC", source], input=subprocess.check_output(["git", "archive", commit], cwd=ROOT), check=True)
    # Dependencies are reused only under the same profiles.
    profiles = re.compile(r"^\[profile\..*?(?=^\[|\Z)", re.M | re.S)
    manifest = source / "Cargo.toml"
    manifest.write_text(profiles.sub("", manifest.read_text()) + "".join(profiles.findall((ROOT / "Cargo.toml").read_text())))
    # The other packages are selected only for the features that they enable.
    for target in [target for package in packages(source) if not is_published(package) for target in package["targets"]]:
        Path(target["src_path"]).write_text("pub fn main() {}\n")


def library_names(workspace: Path) -> list[str]:
    stable = [package for package in packages(workspace) if has_stable_api(package)]
    return [target["name"] for package in stable for target in package["targets"] if "lib" in target["kind"]]


def script(name: str, text: str) -> str:
    file = TARGET / "api" / name
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(f"#!/bin/sh\n{text}\n")
    file.chmod(0o755)
    return str(file)


def rustdoc_json(workspace: Path, names: list[str], flags: str = "", **environment: str) -> dict[str, Json]:
    """Returns the rustdoc JSON of these libraries, and deletes their index pages."""
    # Setting RUSTC_BOOTSTRAP for Cargo itself would rebuild dependencies.
    command = f'RUSTC_BOOTSTRAP=1 exec rustdoc "$@" --cap-lints=allow -Zunstable-options --output-format=json {flags}'
    # Cargo also calls it without a crate, for its version.
    selected = "|".join(['""', *names])
    rustdoc = script("rustdoc", f'case ${{CARGO_CRATE_NAME:-}} in {selected}) {command} ;; esac')
    for name in names:
        # Cargo skips a crate whose index page is up to date.
        (TARGET / f"doc/{name}/index.html").unlink(missing_ok=True)
    cargo(workspace, "doc", *SELECTION, "--no-deps", "--quiet", RUSTDOC=rustdoc, **environment)
    return {name: json.loads((TARGET / f"doc/{name}.json").read_text()) for name in names}


def document(source: Path) -> tuple[Build, dict[str, Json]]:
    """Checks a release, and returns the rustdoc JSON of its published libraries."""
    # Cargo hashes this wrapper's path into file names, which separates workspaces that have the same version number.
    environment = {"RUSTC_WORKSPACE_WRAPPER": script(f"rustc-{source.parent.name}", 'exec "$@" --cap-lints=allow')}
    return build(source, **environment), rustdoc_json(source, library_names(source), **environment)


def foreign_paths(crates: dict[str, Json], release: Build, file: Path) -> dict[str, str]:
    """Maps the definitions of other projects' items to public paths, such as `bytes::bytes::Bytes` to `bytes::Bytes`.

    rustdoc reports only the former. The compiler is asked which paths resolve when modules are left out. The longest wins, and
    then the one with the outermost modules: `std::io::error::Error` is `std::io::Error`, not `std::error::Error`.
    """
    candidates = []
    for crate in crates.values():
        for id in set(re.findall(r'"id": (\d+)', json.dumps(crate["index"]))) & crate["paths"].keys():
            definition = crate["paths"][id]["path"]
            if definition[0] not in crates and len(definition) > 1:
                root, *modules, name = definition
                root = "std" if root in ("core", "alloc") else root
                subsets = [kept for count in range(len(modules) + 1) for kept in reversed([*combinations(modules, count)])]
                candidates += [("::".join(definition), "::".join([root, *kept, name])) for kept in subsets]
    probes = {Check(definition, f"use {path};"): path for definition, path in candidates}
    # The compiler reports private paths only once all paths resolve.
    while errors := release.errors([*probes], file):
        probes = {probe: path for probe, path in probes.items() if probe not in errors}
    return {probe.subject: path for probe, path in probes.items()}


def generate(source: Path) -> list[Check]:
    release, crates = document(source)
    assert crates, f"{source} has no published library"
    file = source.parent / "released.rs"
    public = foreign_paths(crates, release, file)
    exported = {name: list(exports(crate, crate["index"][str(crate["root"])], name)) for name, crate in crates.items()}
    for name, crate in crates.items():
        for path, id in exported[name]:
            if (summary := crate["paths"].get(str(id))) and summary["crate_id"] == 0:
                public.setdefault("::".join(summary["path"]), path)
    checks = []
    for name, crate in crates.items():
        paths = {int(id): public[key] for id, summary in crate["paths"].items() if (key := "::".join(summary["path"])) in public}
        program = Program(crate, exported[name], paths)
        checks += [check for check in program.checks if not EXEMPT.fullmatch(check.subject)]
        for subject in sorted(program.unchecked):
            print(f"not checked in {name}: {subject}")
    errors = release.errors(checks, file)
    if invalid := [f"{check.code}\n    {message}" for check, message in errors.items() if not check.tentative]:
        sys.exit("\n".join([*invalid, f"{file} does not compile against its own release; fix the generator in integration/released_api"]))
    return [check for check in checks if check not in errors]


def features(workspace: Path) -> set[str]:
    return {f"{package['name']}/{name}" for package in packages(workspace) if has_stable_api(package) for name in package["features"]}


@dataclass
class Release:
    """What a program written against a release can use."""

    checks: list[Check]
    features: set[str]

    @classmethod
    def generate(cls, commit: str) -> "Release":
        source = TARGET / "api" / commit / "source"
        extract(commit, source)
        return cls(generate(source), features(source))

    @classmethod
    def load(cls, file: Path) -> "Release":
        stored = json.loads(gzip.decompress(file.read_bytes()))
        return cls([Check(subject, code) for subject, code in stored["checks"]], set(stored["features"]))

    def save(self, file: Path) -> None:
        stored = {"features": sorted(self.features), "checks": [[check.subject, check.code] for check in self.checks]}
        file.write_bytes(gzip.compress(json.dumps(stored, indent=1).encode(), mtime=0))


def is_compatible(commit: str, release: Release) -> bool:
    file = TARGET / "api" / commit / "program.rs"
    file.parent.mkdir(parents=True, exist_ok=True)
    breaks = []
    for check, error in build(ROOT).errors(release.checks, file).items():
        if check.subject in KNOWN_BREAKS.get(commit[:7], ()):
            print(f"known break: {check.subject}")
        else:
            breaks.append(f"{check.subject}\n    {file}:{release.checks.index(check) + 1}: {error}")
    breaks += [f"the feature {name} is missing" for name in sorted(release.features - features(ROOT))]
    for description in breaks:
        print(f"BROKEN: {description}")
    print(f"== API of {commit}: {len(release.checks)} checks, {len(breaks)} failed")
    return not breaks


def main(arguments: list[str]) -> bool:
    match arguments:
        case []:
            [file] = RECORDINGS.glob("*.json.gz")
            return is_compatible(file.name.removesuffix(".json.gz"), Release.load(file))
        case ["--record", commit]:
            release = Release.generate(commit)
            for file in RECORDINGS.glob("*.json.gz"):
                file.unlink()
            release.save(RECORDINGS / f"{commit}.json.gz")
            return True
        case _:
            results = [is_compatible(commit, Release.generate(commit)) for commit in arguments]
            return all(results)


if __name__ == "__main__":
    sys.exit(0 if main(sys.argv[1:]) else 1)
