"""Applies the manual's advice about systemd units on the deployment guide's sidecar, under systemd."""

import re
from pathlib import Path

from launcher import eventually

from .machines import Machine
from .tools import DEPLOY, ROOT, say

PAGES = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("sdk/*/README.md"), *DEPLOY.glob("*.md"), DEPLOY / "quorate.toml"]
DNS_GUIDE = ROOT / "docs/guides/unmodified-software.md"
SETTINGS = "/etc/quorate/quorate.toml"
# The directives that the manual names outside of a code block.
INLINE = {"KillMode=mixed", "LimitNOFILE", "MemoryMax=", "ReadWritePaths=", "RestrictAddressFamilies="}
# Each process records whether it has received SIGTERM.
MASTER_AND_WORKER = """\
sh -c 'trap "touch /run/worker-signalled" TERM; touch /run/worker-started; while :; do sleep 0.1; done' &
trap 'touch /run/master-signalled; sleep 0.5; exit' TERM
wait
"""


def file_name(code: str) -> str:
    """The file that the first line of a code block names."""
    names: list[str] = re.findall(r"\A# (\S+)\n", code)
    assert names, f"this block does not name its file:\n{code}"
    return names[0]


def unit_blocks(page: Path) -> list[str]:
    blocks = re.findall(r"```\w*\n(.*?)```", page.read_text(), re.DOTALL)
    return [code for code in blocks if re.search(r"^ *\[(Unit|Service|Timer|Socket|Install)\]$", code, re.MULTILINE)]


def check_all_are_tested(machine: Machine, tested: list[Path]) -> None:
    directives = set(re.findall(r"(?m)^([A-Z]\w*[a-z][A-Z]\w*)=", machine.run("/usr/lib/systemd/systemd --dump-configuration-items")))
    for page in PAGES:
        assert page in [*tested, DNS_GUIDE] or not unit_blocks(page), f"no test runs the unit snippet in {page}"
        prose = re.sub(r"```.*?```", "", page.read_text(), flags=re.DOTALL)
        for mention, name in re.findall(r"\b((\w+)(?:=[\w-]*|(?=`)))", prose):
            assert name not in directives or mention in INLINE, f"no test applies `{mention}` from {page}"


def restart(machine: Machine, directive: str) -> bool:
    """Returns whether the server starts with this directive."""
    machine.write("/etc/systemd/system/quorate.service.d/test.conf", f"[Service]\n{directive}\n")
    return machine.attempt("systemctl daemon-reload; systemctl reset-failed; systemctl restart quorate").returncode == 0


def check_port_53(machine: Machine) -> None:
    guide = DNS_GUIDE.read_text()
    (drop_in,) = unit_blocks(DNS_GUIDE)
    ((setting, commands),) = re.findall(r"Then set `(dns_addr.*?)`, and run `(.*?)`", guide)
    machine.write(SETTINGS, f"{machine.path(SETTINGS).read_text()}{setting}\n")

    machine.write(file_name(drop_in), drop_in.replace("PrivateUsers=no\n", ""))
    assert machine.attempt(commands).returncode, "the capability alone suffices, so the guide can omit PrivateUsers="
    assert "cannot listen for DNS queries on 127.0.0.1:53" in machine.journal("quorate")

    machine.write(file_name(drop_in), drop_in)
    machine.run(commands)
    query = r"\x12\x34\0\0\0\1\0\0\0\0\0\0\x07quorate\x08internal\0\0\6\0\1"
    header = machine.run(f"printf '{query}' >query; exec 3<>/dev/udp/127.0.0.1/53; cat query >&3; head -c 8 <&3 | od -An -tx1")
    assert header.split() == ["12", "34", "84", "00", "00", "01", "00", "01"], f"not an authoritative answer: {header}"
    machine.path(file_name(drop_in)).unlink()
    machine.write(SETTINGS, machine.path(SETTINGS).read_text().replace(f"{setting}\n", ""))


def check_other_directory(machine: Machine) -> None:
    settings = machine.path(SETTINGS).read_text()
    machine.run("install -d -o quorate /srv/quorate")
    machine.write(SETTINGS, settings.replace("/var/lib/quorate", "/srv/quorate"))
    assert not restart(machine, ""), "the unit can write outside of its directories"
    assert restart(machine, "ReadWritePaths=/srv/quorate")
    assert machine.path("/srv/quorate/log").is_dir()
    machine.write(SETTINGS, settings)


def check_limits(machine: Machine) -> None:
    """A machine's cgroup has no memory controller, so systemd accepts `MemoryMax=`, but cannot enforce it."""
    assert restart(machine, "LimitNOFILE=3000\nMemoryMax=512M")
    limits = machine.run("cat /proc/$(systemctl show --property=MainPID --value quorate)/limits")
    assert re.search(r"Max open files +3000 +3000 ", limits), limits
    assert int(machine.run("systemctl show --property=MemoryMax --value quorate")) == 512 << 20


def check_netlink(machine: Machine) -> None:
    def register(families: str) -> bool:
        assert restart(machine, f"RestrictAddressFamilies=\nRestrictAddressFamilies={families}")
        header = '-H "authorization: Bearer $(cat /etc/quorate/orders.token)"'
        instance = """--json '{"service": "orders", "port": 8080, "checks": []}'"""
        return machine.attempt(f"curl --fail {header} http://127.0.0.1:7601/api/v1/services/register {instance}").returncode == 0

    assert not register("AF_INET AF_INET6 AF_UNIX"), "the server no longer needs AF_NETLINK"
    assert register("AF_INET AF_INET6 AF_UNIX AF_NETLINK")


def check_kill_mode(machine: Machine) -> None:
    """A shell with a child stands in for a Python server with a worker."""
    machine.write("/srv/master", MASTER_AND_WORKER)
    machine.write("/etc/systemd/system/master.service", "[Service]\nExecStart=sh /srv/master\nKillMode=mixed\n")
    machine.run("systemctl start master")
    eventually("the worker has started", machine.path("/run/worker-started").exists)
    machine.run("systemctl stop master")
    assert [file.name for file in machine.path("/run").glob("*-signalled")] == ["master-signalled"]


def check(machine: Machine, tested: list[Path]) -> None:
    """The caller has run the snippets of the pages in `tested`."""
    check_all_are_tested(machine, tested)
    for step in [check_port_53, check_other_directory, check_limits, check_netlink, check_kill_mode]:
        step(machine)
    say("production: the manual's advice about units works under systemd")
