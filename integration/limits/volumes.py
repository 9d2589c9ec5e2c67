"""File systems for a data directory. Each has its own user and mount namespaces, so it needs no privileges and leaves no mount behind."""

import contextlib
import signal
from collections.abc import Iterator
from pathlib import Path

from deploy_checks.tools import PEERS
from launcher import Process, eventually

from .testbed import Testbed


class Volume:
    """Only commands with the prefix `enter` see the file system at `path`."""

    def __init__(self, bed: Testbed, *mount: object) -> None:
        """`mount` is a command that receives the mount point as its last argument, and keeps running."""
        self.path = bed.new_path("volume")
        self.path.mkdir()
        self._process = bed.enter_context(Process(bed.new_path("mount.log"), "unshare", "--map-root-user", "--mount", *mount, self.path))
        pid = self._process.child.pid
        self.enter = ["nsenter", f"--target={pid}", "--user", "--mount", "--preserve-credentials"]
        eventually("the volume is mounted", lambda: str(self.path) in Path(f"/proc/{pid}/mounts").read_text(), within=10)


class VolumeWithoutSize(Volume):
    """Reports zero total and free blocks, like ramfs and some FUSE file systems."""

    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed, "sh", "-c", 'mount -t tmpfs -o size=0 none "$0" && exec sleep infinity')


class NetworkVolume(Volume):
    """Every call waits for a file server, which is bindfs here."""

    def __init__(self, bed: Testbed) -> None:
        backing = bed.new_path("backing")
        backing.mkdir()
        super().__init__(bed, PEERS / "bindfs/run", "-f", "--no-allow-other", backing)

    @contextlib.contextmanager
    def stalled(self) -> Iterator[None]:
        self._process.child.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.child.send_signal(signal.SIGCONT)
