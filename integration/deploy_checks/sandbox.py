"""Runs a command under the system call restrictions of a systemd unit: `sandbox.py UNIT COMMAND...`.

It builds the filters with libseccomp, as systemd does. It does not apply the unit's file system restrictions.
"""

import ctypes
import errno
import mmap
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

SECCOMP = ctypes.CDLL("libseccomp.so.2")
SECCOMP.seccomp_init.restype = ctypes.c_void_p
ALLOW = 0x7FFF0000
FAIL_WITH = 0x50000
EQUALS = 4
MASKED_EQUALS = 7
ADDRESS_FAMILIES = 64


class Comparison(ctypes.Structure):
    _fields_ = [("argument", ctypes.c_uint), ("operator", ctypes.c_int), ("first", ctypes.c_uint64), ("second", ctypes.c_uint64)]


def load(default: int, action: int, rules: list[tuple[str, Comparison | None]]) -> None:
    context = ctypes.c_void_p(SECCOMP.seccomp_init(default))
    for name, comparison in rules:
        number = SECCOMP.seccomp_syscall_resolve_name(name.encode())
        # The groups also name the calls of other architectures.
        if number >= 0:
            arguments = (1, ctypes.byref(comparison)) if comparison else (0, None)
            assert SECCOMP.seccomp_rule_add_array(context, action, number, *arguments) == 0, f"failed to filter {name}"
    assert SECCOMP.seccomp_load(context) == 0, "failed to load a seccomp filter"


def allowed_calls(filters: list[str]) -> set[str]:
    listing = subprocess.run(["systemd-analyze", "syscall-filter"], capture_output=True, text=True, check=True).stdout
    groups = {name: re.findall(r"^ +([@\w-]+)$", body, re.MULTILINE) for name, body in re.findall(r"(?m)^(@\S+)\n((?: .*\n)+)", listing)}

    def expand(names: list[str]) -> set[str]:
        return {call for name in names for call in (expand(groups[name]) if name.startswith("@") else [name])}

    calls: set[str] = set()
    for line in filters:
        named = expand(line.removeprefix("~").split())
        calls = calls - named if line.startswith("~") else calls | named
    return calls


def restrict(unit: str) -> None:
    def values(key: str) -> list[str]:
        return re.findall(rf"^{key}=(.*)", unit, re.MULTILINE)

    calls = allowed_calls(values("SystemCallFilter"))
    families = {getattr(socket, name) for line in values("RestrictAddressFamilies") for name in line.split()}
    denied = set(range(ADDRESS_FAMILIES)) - families
    load(ALLOW, FAIL_WITH | errno.EAFNOSUPPORT, [("socket", Comparison(0, EQUALS, family)) for family in denied])
    if values("MemoryDenyWriteExecute") == ["yes"]:
        protections = {"mmap": mmap.PROT_EXEC | mmap.PROT_WRITE, "mprotect": mmap.PROT_EXEC}
        load(ALLOW, FAIL_WITH | errno.EPERM, [(call, Comparison(2, MASKED_EQUALS, bits, bits)) for call, bits in protections.items()])
    load(FAIL_WITH | getattr(errno, values("SystemCallErrorNumber")[0]), ALLOW, [(call, None) for call in calls])


if __name__ == "__main__":
    restrict(Path(sys.argv[1]).read_text())
    os.execv(sys.argv[2], sys.argv[2:])
