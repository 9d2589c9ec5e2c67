"""Machines that run systemd, each in its own namespaces and cgroup. The caller must be root, and have its own network and mounts."""

import re
import shlex
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from launcher import eventually

from .tools import TIMEOUT, output

NAMESPACES = ["--mount", "--pid", "--uts", "--ipc", "--cgroup"]


class Machine:
    def __init__(self, name: str, directory: Path, process: subprocess.Popen[bytes]) -> None:
        self.name = name
        self.directory = directory
        self.process = process
        self.init = eventually(f"{name} has a first process", Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text).strip()
        # The `export` lines so far, as in a shell that stays open.
        self.profile = ""

    def wait_booted(self) -> None:
        # Until then, the process has the real machine's file system.
        eventually(f"{self.name} runs systemd", lambda: Path(f"/proc/{self.init}/comm").read_text() == "systemd\n")
        eventually(f"{self.name} has booted", lambda: self.run("systemctl is-system-running"))

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        """Runs a script in root's home directory."""
        enter = ["nsenter", f"--target={self.init}", "--net", *NAMESPACES]
        shell = ["env", "-i", "-C", "/root", "PATH=/usr/sbin:/usr/bin", "bash", "-e", "-o", "pipefail", "-c", self.profile + script]
        return subprocess.run([*enter, *shell], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT, check=False)

    def run(self, script: str) -> str:
        """Returns the standard output of a script that must succeed."""
        result = self.attempt(script)
        if result.returncode:
            raise ChildProcessError(f"{self.name}: exit code {result.returncode} from\n{script}\n{result.stdout}{result.stderr}")
        self.profile += "".join(re.findall(r"^export .*\n", script, re.MULTILINE))
        return result.stdout

    def path(self, name: str) -> Path:
        """Where the caller finds a file of this machine. A relative name is in root's home directory."""
        return Path(f"/proc/{self.init}/root{Path('/root', name)}")

    def write(self, name: str, text: str) -> None:
        self.path(name).parent.mkdir(parents=True, exist_ok=True)
        self.path(name).write_text(text)

    def journal(self, unit: str) -> str:
        return self.run(f"journalctl --sync; journalctl --output=cat --unit={shlex.quote(unit)}")

    def power_off(self) -> None:
        self.process.kill()
        self.process.wait()
        eventually(f"{self.name} is off", lambda: not Path(f"/proc/{self.init}/root").exists())


class Network:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.machines: list[Machine] = []
        output("mount", "-t", "tmpfs", "none", "/run")
        output("ip", "link", "add", "bridge0", "up", "type", "bridge")
        self.cgroup = Path(tempfile.mkdtemp(prefix="quorate-", dir=own_cgroup()))

    def boot(self, name: str, address: str, image: Machine | None = None) -> Machine:
        """Starts a machine with the real machine's system, or with that of `image`, which must be off."""
        link = f"link add veth-{name} up master bridge0 type veth peer name eth0 netns {name}"
        output("ip", "-batch", "-", stdin=f"netns add {name}\n{link}\n")
        enter = ["nsenter", f"--net=/run/netns/{name}"]
        output(*enter, "ip", "-batch", "-", stdin=f"addr add {address}/24 dev eth0\nlink set eth0 up\nlink set lo up\n")

        (self.cgroup / name).mkdir()
        join_cgroup = ["sh", "-ec", 'echo $$ >"$0/cgroup.procs"; exec "$@"', str(self.cgroup / name)]
        directory = self.directory / name
        boot = [Path(__file__).with_name("boot"), directory, name, image.directory if image else ""]
        command = [*join_cgroup, *enter, "unshare", *NAMESPACES, "--fork", "--kill-child", *map(str, boot)]
        machine = Machine(name, directory, subprocess.Popen(command, stdin=subprocess.DEVNULL))
        self.machines.append(machine)
        machine.wait_booted()
        return machine

    def print_journals(self) -> None:
        for machine in self.machines:
            if machine.process.poll() is None and machine.path("/run/systemd/journal").exists():
                print(f"--- {machine.name}", machine.attempt("journalctl --output=cat --lines=15").stdout, sep="\n")

    def close(self) -> None:
        for machine in self.machines:
            machine.power_off()
        eventually("the machines' cgroups are empty", lambda: "populated 0" in (self.cgroup / "cgroup.events").read_text())
        for directory, _, _ in self.cgroup.walk(top_down=False):
            directory.rmdir()


def own_cgroup() -> Path:
    hierarchy = output("findmnt", "--types=cgroup2", "--first-only", "--noheadings", "--output=TARGET").strip()
    path: str = re.findall(r"^0::/(.*)", Path("/proc/self/cgroup").read_text(), re.MULTILINE)[0]
    return Path(hierarchy, path)


@contextmanager
def network() -> Iterator[Network]:
    """Prints the end of every machine's journal if the block fails."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        output("mount", "-t", "tmpfs", "none", directory)
        stack.callback(output, "umount", "--lazy", directory)
        created = Network(directory)
        stack.callback(created.close)
        try:
            yield created
        except BaseException:
            created.print_journals()
            raise
