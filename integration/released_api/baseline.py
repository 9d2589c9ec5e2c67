"""The files of the previous release that the checks read, and the list of allowed breaks.

The files are stored in an archive, so that the checks also run in a checkout without the git history. To replace it, run this
script with the commit of a new release.
"""

import json
import subprocess
import sys
import tarfile
import tomllib
from functools import cache
from pathlib import Path
from typing import Any

DIRECTORY = Path(__file__).resolve().parent
ROOT = DIRECTORY.parents[1]
ARCHIVE = DIRECTORY / "baseline.tar.gz"
BREAKS = DIRECTORY / "breaks.toml"

OPENAPI = "sidecar/gateway/src/openapi/openapi.json"
PUBLIC_ITEMS = "integration/released_api/public-items.txt"
MANUAL = ["README.md", "docs/*.md", ":!docs/decisions"]
EXAMPLES = ["examples/*Cargo.toml", "examples/*.rs", ":!examples/src", ":!examples/tests"]

INTERFACES = {"programs", "names", "openapi", "cli", "protocols"}


@cache
def released_files() -> dict[str, str]:
    """The text of each file, by its path in the repository."""
    with tarfile.open(ARCHIVE) as archive:
        return {member.name: file.read().decode() for member in archive if (file := archive.extractfile(member))}


def listed_breaks(interface: str) -> list[Any]:
    listed = []
    for name, entry in tomllib.loads(BREAKS.read_text()).items():
        interfaces = entry.keys() - {"reason"}
        if not entry.get("reason") or not interfaces or not interfaces <= INTERFACES:
            sys.exit(f"invalid entry [{name}] in {BREAKS}: expected a reason, and some of the keys {sorted(INTERFACES)}")
        listed += entry.get(interface, [])
    return listed


def check_breaks(interface: str, found: set[str]) -> None:
    """Exits unless exactly these breaks are listed."""
    listed = set(listed_breaks(interface))
    unlisted = [f"broken: {json.dumps(line)}" for line in sorted(found - listed)]
    stale = [f"listed, but not a break: {json.dumps(line)}" for line in sorted(listed - found)]
    if unlisted or stale:
        sys.exit("\n".join([f"the breaks differ from the key `{interface}` in {BREAKS.relative_to(ROOT)}", *unlisted, *stale]))


def record(revision: str) -> None:
    commit = subprocess.check_output(["git", "rev-parse", "--verify", "--short=8", f"{revision}^{{commit}}"], cwd=ROOT, text=True)
    command = ["git", "archive", "--format=tar.gz", "-9", commit.strip(), "--", *MANUAL, *EXAMPLES, OPENAPI, PUBLIC_ITEMS]
    ARCHIVE.write_bytes(subprocess.check_output(command, cwd=ROOT))
    (DIRECTORY / "commit.txt").write_text(commit)


if __name__ == "__main__":
    record(sys.argv[1])
