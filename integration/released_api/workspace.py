"""Runs Cargo in the working tree."""

import os
import subprocess
from pathlib import Path

from baseline import ROOT

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
# All libraries, with the features of the tests. Cargo reuses what .ci/lints has checked with the same selection.
SELECTION = ["--workspace", "--lib", "--example", "connect", "--locked"]


def cargo(*arguments: str, **environment: str) -> str:
    environment["CARGO_TARGET_DIR"] = str(TARGET)
    return subprocess.check_output(["cargo", *arguments], cwd=ROOT, env=os.environ | environment, text=True)
