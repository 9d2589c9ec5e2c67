"""Saves and restores backups."""

import os
from collections.abc import Mapping
from pathlib import Path

from deploy_checks.tools import TIMEOUT, output
from launcher import Process

from .programs import QUORATE
from .server import SUPERUSER, Server


def save(member: Server) -> Path:
    backup = member.bed.new_path("backup")
    member.run("snapshot", "save", backup, "--auth", SUPERUSER)
    return backup


def restore(member: Server, backup: Path, *flags: str, env: Mapping[str, str] = os.environ) -> None:
    """Replaces the member's data with a verified backup. `env` applies only to `snapshot restore`."""
    output(QUORATE, "snapshot", "verify", backup)
    member.kill()
    member.data = member.bed.new_path("data")
    log = member.bed.new_path("restore.log")
    arguments = ["--data-dir", member.data, *member.membership, *flags]
    with Process(log, QUORATE, "snapshot", "restore", backup, *arguments, env=env) as command:
        assert command.child.wait(TIMEOUT) == 0, "failed to restore a backup that `snapshot verify` accepts"
    member.start()


def recover(member: Server, *flags: str) -> None:
    member.kill()
    output(QUORATE, "recover", "--accept-loss", "--data-dir", member.data, *member.membership, *flags)
    member.start()
