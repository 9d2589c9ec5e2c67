"""Finds the file system calls of one thread. Any of them can wait for as long as a network volume stalls."""

import re
from pathlib import Path

from deploy_checks.tools import PEERS

# With a seccomp filter, only these calls stop a thread. Sockets use `recvfrom`, `sendto` and `writev`, which stay at full speed.
CALLS = (
    "%file,%fstat,%%statfs,getdents64,lseek,read,pread64,write,pwrite64,"
    "fsync,fdatasync,sync_file_range,fallocate,ftruncate,fchmod,flock,close"
)
# A call and its first argument: a path, or a descriptor with its target.
CALL = re.compile(rb'(?P<name>\w+)\((?:AT_FDCWD<[^>]*>, )?(?:"|\d+<)(?P<target>[^">]+)')
IN_MEMORY = (b"/proc/", b"/sys/", b"socket:", b"pipe:", b"anon_inode:")


def traced(directory: Path) -> list[str | Path]:
    """Returns a prefix for a command, which keeps its process ID. Each thread gets a file in the new `directory`."""
    directory.mkdir()
    options = ["--daemonize", "--follow-forks", "--seccomp-bpf", "--output-separately", "--decode-fds=path", "--string-limit=0"]
    return [PEERS / "strace/run", *options, f"--trace={CALLS}", f"--output={directory}/thread"]


class FileCalls:
    """The calls that a thread of a `traced` command makes from now on."""

    def __init__(self, directory: Path, thread: int, ignored: Path | None) -> None:
        self._ignored = (*IN_MEMORY, bytes(ignored)) if ignored else IN_MEMORY
        self._trace = directory / f"thread.{thread}"
        self._offset = 0
        self.take()

    def take(self) -> set[str]:
        """Returns the name and the file of each call since the previous `take`."""
        with self._trace.open("rb") as trace:
            trace.seek(self._offset)
            text = trace.read()
        # A call that is in progress has an incomplete line.
        complete = text[: text.rfind(b"\n") + 1]
        self._offset += len(complete)
        calls = filter(None, map(CALL.match, complete.splitlines()))
        return {f"{call['name'].decode()} {call['target'].decode()}" for call in calls if not call["target"].startswith(self._ignored)}
