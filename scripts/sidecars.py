"""Sidecars on this machine, for the scripts that measure them. Linux only."""
import argparse
import itertools
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "integration"))
from launcher import eventually

CORES = sorted(os.sched_getaffinity(0))
# The script parses its arguments into this; `quorate` is the binary.
ARGS = argparse.Namespace()
PORTS = itertools.count(3000)


class Sidecar:
    def __init__(self):
        self.client, self.peer, self.admin, self.zookeeper, self.feed = (f"127.0.0.1:{next(PORTS)}" for _ in range(5))

    def start(self, stack, cores, *flags):
        data = stack.enter_context(tempfile.TemporaryDirectory())
        doors = [f"--{door}-addr={getattr(self, door)}" for door in ["client", "peer", "admin", "zookeeper", "feed"]]
        self.command = [cores, "serve", "--data-dir", data, *doors, *flags]
        return self.start_again(stack)

    def start_again(self, stack):
        self.process = stack.enter_context(spawn(*self.command))
        stack.callback(self.process.kill)
        return self

    def status(self):
        return json.load(urllib.request.urlopen(f"http://{self.admin}/api/v1/status", timeout=30))

    def ready(self):
        wait(lambda: self.status()["ready"])
        return self

    def cpu(self):
        """Seconds so far, also of threads that have ended: the clock is that of clock_getcpuclockid."""
        return time.clock_gettime(~self.process.pid << 3 | 2)

    def mib(self):
        return int(Path(f"/proc/{self.process.pid}/status").read_text().split("RssAnon:")[1].split()[0]) / 1024


def spawn(cores, *command):
    return subprocess.Popen([ARGS.quorate, *map(str, command)], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
                            preexec_fn=lambda: os.sched_setaffinity(0, cores))


def wait(condition):
    eventually("the sidecars", condition, within=120, interval=0.02)


def start_members(stack, cores, *flags, tls=()):
    """The leader comes first. With TLS, `tls` has the client flags of an operator."""
    members = [Sidecar() for _ in range(3)]
    ensemble = ",".join(f"{id}={member.peer}" for id, member in enumerate(members, 1))
    for id, member in enumerate(members, 1):
        member.start(stack, cores, "--id", id, "--ensemble", ensemble, *flags)
    endpoint = f"--endpoint={'https' if tls else 'http'}://{members[0].client}"
    subprocess.run([ARGS.quorate, "init", endpoint, *tls], stdout=subprocess.DEVNULL, check=True)
    return sorted(members, key=lambda member: member.ready().status()["role"] != "leader")


def result(running):
    report = json.loads(running.communicate()[0])
    report = report[0] if isinstance(report, list) else report
    assert report["errors"] == 0, report
    return report


def cores_used(groups, secs):
    """By each group of sidecars, on average for one of them."""
    def read():
        return [(statistics.mean([one.cpu() for one in group] or [0]), time.monotonic()) for group in groups]
    before = read()
    time.sleep(secs)
    return [(cpu - then) / (now - began) for (cpu, now), (then, began) in zip(read(), before)]


def table(title, head, rows):
    print(f"\n{title}\n\n| {' | '.join(head)} |\n{'|---' * len(head)}|")
    for name, rounds in rows.items():
        print(f"| {name} |", " | ".join(f"{statistics.median(column):.4g}" for column in zip(*rounds)), "|", flush=True)
