"""Builds and fetches the programs that the scenarios run."""

import os
import subprocess

from deploy_checks.tools import PEERS, ROOT, TARGET

QUORATE = os.path.abspath(os.environ.get("QUORATE") or TARGET / "quick/quorate")
SHOP = os.path.abspath(os.environ.get("SHOP") or TARGET / "quick/examples/shop")
LARGE_CLIENT = os.path.abspath(os.environ.get("LARGE_CLIENT") or TARGET / "quick/examples/large_client")
PARTS = ("curator", "kazoo", "faketime", "openssl", "strace", "bindfs")


def prepare() -> None:
    if not all(os.environ.get(name) for name in ("QUORATE", "SHOP", "LARGE_CLIENT")):
        targets = ["--bin", "quorate", "--example", "shop", "--example", "large_client"]
        subprocess.run(["cargo", "build", "--workspace", "--locked", "--profile", "quick", *targets], cwd=ROOT, check=True)
    subprocess.run([ROOT / ".ci/peers", *PARTS], env=os.environ | {"QUORATE_PEERS": str(PEERS)}, check=True)
    for part in PARTS:
        if not (PEERS / part / ".complete").exists():
            raise SystemExit(f"failed to fetch {part}; see {PEERS / part}.log")
