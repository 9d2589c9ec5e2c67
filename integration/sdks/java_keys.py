"""Compiles the Java key encoder in the manual, and checks it against the keys in the test of the Rust encoder."""

import ast
import hashlib
import json
import re
import subprocess
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RUST_STRING = r'&?("[^"]*")(?:\.repeat\((\d+)\))?'


def rust_cases() -> dict[str, str]:
    source = (ROOT / "recipes/src/lock/key.rs").read_text(encoding="utf-8")
    [table] = re.findall(r"for \(key, name\) in \[\n(.*?)\n +\] \{", source, re.S)
    cases = {}
    for line in table.splitlines():
        key, name = (ast.literal_eval(text) * int(count or 1) for text, count in re.findall(RUST_STRING, line))
        cases[key] = name
    return cases


def encode_in_java(keys: list[str]) -> list[str]:
    guide = (ROOT / "docs/reference/zookeeper-compatibility.md").read_text(encoding="utf-8")
    [encoder] = re.findall(r"```java\n(.*?)```", guide, re.S)
    calls = "".join(f"System.out.println(LockKeys.nodeName({json.dumps(key)}));" for key in keys)
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "LockKeys.java").write_text(encoder)
        Path(directory, "Main.java").write_text(f"class Main {{ public static void main(String[] args) {{ {calls} }} }}")
        subprocess.run(["javac", "LockKeys.java", "Main.java"], cwd=directory, check=True)
        return subprocess.check_output(["java", "-cp", directory, "Main"], text=True).splitlines()


def main() -> None:
    cases = rust_cases()
    # The limit counts bytes, not Java's characters.
    long_key = "😀" * 64
    cases[long_key] = f"%sha256-{hashlib.sha256(long_key.encode()).hexdigest()}"
    for (key, expected), name in zip(cases.items(), encode_in_java(list(cases)), strict=True):
        assert name == expected, f"the Java encoder turns {key!r} into {name} instead of {expected}"
    print(f"the Java encoder is correct for {len(cases)} keys")


if __name__ == "__main__":
    main()
