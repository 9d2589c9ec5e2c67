"""The member that the starter embeds in a service. It has no gateway, so its reports are those of the command line."""

import os
import subprocess
from pathlib import Path

from deploy_checks.tools import ROOT, output
from launcher import Process, eventually

from ..file_calls import traced
from ..filling import fill_tree
from ..programs import QUORATE, SHOP
from ..server import MEMORY_LIMIT
from ..stalls import ON_ONE_THREAD, Probe
from ..testbed import Testbed


class EmbeddedMember:
    """A replica of examples/shop that is the only member of its ensemble."""

    def __init__(self, bed: Testbed) -> None:
        self.bed = bed
        self.ports = {listener: bed.new_port() for listener in ("client", "peer", "zookeeper")}
        env = os.environ | {
            "QUORATE_MEMBER_ID": "1",
            "QUORATE_MEMBER_ENSEMBLE": f"1=127.0.0.1:{self.ports['peer']}",
            "QUORATE_MEMBER_DATA_DIR": str(bed.new_path("data")),
            "QUORATE_MEMBER_MEMORY_LIMIT": str(MEMORY_LIMIT),
            "QUORATE_MEMBER_CLIENT_ADDR": f"127.0.0.1:{self.ports['client']}",
            "QUORATE_MEMBER_ZOOKEEPER_ADDR": f"127.0.0.1:{self.ports['zookeeper']}",
            "SERVER_PORT": "-1",
            "MANAGEMENT_SERVER_PORT": "-1",
        }
        trace = bed.new_path("trace")
        log = bed.new_path("shop.log")
        process = Process(log, *ON_ONE_THREAD, *traced(trace), SHOP, env=env, cwd=ROOT / "examples/shop")
        bed.callback(process.kill)
        subprocess.run([SHOP, "quorate-init"], env=env, cwd=ROOT / "examples/shop", check=True)
        eventually("the embedded member serves clients", lambda: self.run("ls", "/"))
        self.probe = Probe(bed.stalls, bed.new_path("stalls"), process.child.pid, _member_thread(process), self.ports["client"])
        bed.callback(self.probe.kill)
        self.probe.wait_until_measuring()
        # The member logs through the service's subscriber, which writes on the calling thread.
        self.probe.watch_file_calls(trace, ignored=log)

    def run(self, *arguments: str) -> str:
        return output(QUORATE, f"--endpoint=http://127.0.0.1:{self.ports['client']}", *arguments)


def full_tree(bed: Testbed) -> None:
    member = EmbeddedMember(bed)
    fill_tree(member, 16)
    for command in ("status", "top", "du /", "ls /data", "locks list"):
        member.run(*command.split())
    member.probe.wait_for_ping()
    member.probe.record("an embedded member")


def _member_thread(process: Process) -> int:
    """Its blocking threads have the same name, and are listed after it."""
    threads = Path(f"/proc/{process.child.pid}/task").iterdir()
    return next(int(thread.name) for thread in threads if (thread / "comm").read_text() == "quorate-member\n")
