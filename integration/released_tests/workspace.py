"""Generates one Cargo workspace in which the tests of all releases link the crates of the working tree.

Only manifests are generated. A release supplies its tests, fixtures, requirements for third-party crates, and unpublished
crates, such as the test kit. The working tree supplies the published crates, the lock file and the profile.
"""

import json
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
# The directory of each Rust suite's package.
PACKAGES = {"sdk": "sdk", "recipes": "recipes", "starter": "recipes/starter"}
DEPENDENCY_TABLES = {None: "dependencies", "dev": "dev-dependencies", "build": "build-dependencies"}

Table = dict[str, Any]


def generate(workspace: Path, releases: dict[str, str]) -> None:
    """Replaces `workspace`. Extracted files have the time of their commit, so Cargo does not rebuild them."""
    shutil.rmtree(workspace, ignore_errors=True)
    members = []
    for release, commit in releases.items():
        extract(commit, workspace / release)
        members += replace_manifests(workspace / release)
    current = tomllib.loads((ROOT / "Cargo.toml").read_text())
    # A dependency's binary is not built, so the root package compiles the `main.rs` of the command line.
    command_line = ROOT / "sidecar/cli"
    manifest = {
        "workspace": {"resolver": "3", "members": members},
        "profile": {"dev": current["profile"]["dev"]},
        "package": {"name": "released-tests", "edition": "2024"},
        "bin": [{"name": "quorate", "path": str(command_line / "src/main.rs")}],
        "dependencies": {"quorate-cli": {"path": str(command_line)}, "mimalloc": current["workspace"]["dependencies"]["mimalloc"]},
    }
    write_manifest(workspace, manifest)
    shutil.copy(ROOT / "Cargo.lock", workspace)


def extract(commit: str, directory: Path) -> None:
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True)
    if archive.returncode:
        hint = "if this is a shallow clone, run `git fetch --unshallow`"
        sys.exit(f"cannot read the released commit {commit}: {archive.stderr.decode().strip()}; {hint}")
    directory.mkdir(parents=True)
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)


def replace_manifests(release: Path) -> list[str]:
    """Rewrites the manifests of the suites and of the unpublished crates that they use, and returns their directories."""
    metadata = subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=release)
    packages = {package["name"]: package for package in json.loads(metadata)["packages"]}
    unpublished = {name for name, package in packages.items() if package["publish"] == []}
    (release / "Cargo.toml").unlink()

    directories = {}
    suites = [str(release / directory / "Cargo.toml") for directory in PACKAGES.values()]
    pending = [name for name, package in packages.items() if package["manifest_path"] in suites]
    while pending:
        package = packages[pending.pop()]
        if package["name"] in directories:
            continue
        if package["name"] in unpublished:
            package["dependencies"] = [dependency for dependency in package["dependencies"] if dependency["kind"] != "dev"]
        pending += [dependency["name"] for dependency in package["dependencies"] if dependency["name"] in unpublished]
        directory = Path(package["manifest_path"]).parent
        write_manifest(directory, manifest_of(package, release, unpublished))
        directories[package["name"]] = str(directory)
    return list(directories.values())


def manifest_of(package: Table, release: Path, unpublished: set[str]) -> Table:
    automatic_targets = dict.fromkeys(["autolib", "autobins", "autoexamples", "autotests", "autobenches"], False)
    manifest: Table = {
        "package": {"name": unique_name(package["name"], release), "edition": package["edition"], **automatic_targets},
        "features": {"default": [], **package["features"]},
        # Old tests use deprecated items.
        "lints": {"rust": {"warnings": "allow"}},
    }
    for target in package["targets"]:
        kind = target["kind"][0]
        source = {"name": target["name"], "path": target["src_path"]}
        if package["name"] in unpublished and kind in ("lib", "proc-macro"):
            manifest["lib"] = source | {"proc-macro": kind == "proc-macro", "test": False}
        elif package["name"] not in unpublished and kind == "test":
            manifest.setdefault("test", []).append(source)

    for dependency in package["dependencies"]:
        name = dependency["name"]
        entry = {"features": dependency["features"], "default-features": dependency["uses_default_features"]}
        entry["optional"] = dependency["optional"]
        if name in unpublished:
            entry |= {"package": unique_name(name, release), "path": dependency["path"]}
        elif "path" in dependency:
            entry |= {"package": name, "path": str(ROOT / Path(dependency["path"]).relative_to(release))}
        else:
            entry |= {"package": name, "version": dependency["req"]}
        # A crate enables features for its tests by depending on itself.
        if name == package["name"]:
            manifest["features"]["default"] += dependency["features"]
        platform = manifest.setdefault("target", {}).setdefault(dependency["target"], {}) if dependency["target"] else manifest
        platform.setdefault(DEPENDENCY_TABLES[dependency["kind"]], {})[dependency["rename"] or name] = entry
    return manifest


def unique_name(package: str, release: Path) -> str:
    return f"{package}-{release.name.replace('.', '-')}"


def write_manifest(directory: Path, manifest: Table) -> None:
    (directory / "Cargo.toml").write_text("".join(f"{key} = {to_toml(value)}\n" for key, value in manifest.items()))


def to_toml(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{json.dumps(key)} = {to_toml(item)}" for key, item in value.items()) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(map(to_toml, value)) + "]"
    return json.dumps(value, ensure_ascii=False)
