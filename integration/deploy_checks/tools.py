"""The third-party programs that `.ci/peers deploy prometheus` fetches, and small helpers."""

import os
import subprocess
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
PEERS = Path(os.environ.get("QUORATE_PEERS", TARGET / "peers")).absolute()
BIN = PEERS / "deploy/bin"
PYTHON = PEERS / "deploy/python"
MANUAL = (ROOT / "docs/operations/kubernetes.md").read_text()
TIMEOUT = 60
# `promtool test rules` needs much processor time, which it shares with the other steps of .ci/run.
COMMAND_TIMEOUT = 300

Document = dict[str, Any]


def fetch() -> None:
    subprocess.run([ROOT / ".ci/peers", "deploy", "prometheus"], env=os.environ | {"QUORATE_PEERS": str(PEERS)}, check=True)
    for part in ["deploy", "prometheus"]:
        if not (PEERS / part / ".complete").exists():
            raise SystemExit(f"failed to fetch the tools for deploy/; see {PEERS}/{part}.log")


def say(text: str) -> None:
    print(f"== {text}", flush=True)


def output(*command: str | Path, stdin: str = "") -> str:
    """Returns the standard output of a command that must succeed."""
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=COMMAND_TIMEOUT, check=False)
    if result.returncode:
        words = " ".join(map(str, command))
        raise ChildProcessError(f"{words} exited with code {result.returncode}:\n{result.stdout}{result.stderr}")
    return result.stdout


def documented_local_policy() -> str:
    """The manual's access policy that admits local programs to a server with TLS."""
    section = (ROOT / "docs/operations/security.md").read_text().split("### Local programs")[1]
    return section.split("```toml\n")[1].split("```")[0]
