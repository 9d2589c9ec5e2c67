"""Installs the Debian package into a directory, and starts a member as its unit does."""

import os
import re
import shlex
import socket
import ssl
import subprocess
import urllib.request
from pathlib import Path

from .hosts import ENDPOINT_NAME, documented
from .tools import DEPLOY, TIMEOUT, output, say


def install(binary: Path, scratch: Path) -> Path:
    say("the Debian package, installed into a folder")
    os.environ["DPKG_DEB_COMPRESSOR_TYPE"] = "none"
    package = output(DEPLOY / "debian/build", binary, scratch).strip()
    installed = scratch / "installed"
    installed.mkdir()
    # Nothing that it depends on is there, so its scripts run with what this system has.
    elsewhere = ["--force-script-chrootless", "--ignore-depends=libc6,libgcc-s1,systemd"]
    # Minimal systems configure dpkg to omit documentation.
    output("dpkg", f"--root={installed}", *elsewhere, "--path-include=/usr/share/doc/*", "-i", package)
    assert "quorate:" in (installed / "etc/passwd").read_text(), "there is no user for the unit"
    completions = installed / "usr/share/bash-completion/completions/quorate"
    completed = output("bash", "-c", f"source {completions}; COMP_WORDS=(quorate sta) COMP_CWORD=1; "
                       "_quorate quorate sta quorate; echo ${COMPREPLY[@]}")
    assert "status" in completed.split(), f"bash completes `quorate sta` with {completed}"
    check_notices(installed)
    check_links(installed / "usr/share/doc/quorate")
    return installed


def check_notices(root: Path) -> None:
    directory = root / "usr/share/doc/quorate"
    assert (directory / "LICENSE-MIT").exists() and (directory / "LICENSE-APACHE").exists(), f"{directory} lacks our licenses"
    assert "Tokio Contributors" in (directory / "THIRD-PARTY-NOTICES").read_text()


def check_links(manual: Path) -> None:
    assert (manual / "tutorial.md").exists(), "the package has no manual"
    for page in manual.rglob("*.md"):
        for path in re.findall(r"\]\(([\w./-]+)[#)]", page.read_text()):
            assert (page.parent / path).exists(), f"{page} has a dead link to {path}"


def check_unit(installed: Path) -> None:
    say("the unit")
    unit = installed / "quorate.service"
    text = (installed / "usr/lib/systemd/system/quorate.service").read_text()
    unit.write_text(text.replace("/usr/bin/", f"{installed}/usr/bin/"))
    output("systemd-analyze", "verify", "--man=no", unit)
    # 0 is a service that may do nothing, 100 one that may do everything.
    output("systemd-analyze", "security", "--offline=true", "--threshold=20", unit)


def initialize(installed: Path) -> None:
    """Runs the deployment guide's commands."""
    starts = ["quorate tls issue operator", "export QUORATE_TLS_CA", "export QUORATE_ENDPOINT", "quorate init"]
    script = "\n".join(documented("deploying.md", start) for start in starts)
    path = f"PATH={installed}/usr/bin:{os.environ['PATH']}"
    output("env", "-C", installed / "etc/quorate", path, "sh", "-ec", script.replace(ENDPOINT_NAME, "localhost"))


def start(installed: Path) -> str:
    """Returns the member's metrics."""
    say("a member as the unit starts it, with the settings edited as they say")
    settings = installed / "etc/quorate/quorate.toml"
    text = settings.read_text().replace("#id = 1", "id = 1").replace('#1 = "q1.example.com', '1 = "localhost')
    for path in ["/var/lib/quorate", "/etc/quorate", "/run/quorate"]:
        text = text.replace(f'"{path}', f'"{installed}{path}')
    settings.write_text(text)
    keys = settings.parent
    output(installed / "usr/bin/quorate", "tls", "init", "--dir", keys)
    output(installed / "usr/bin/quorate", "tls", "issue", "prometheus", "--authority", keys / "authority.pem", "--dir", keys)
    scraper = ssl.create_default_context(cafile=keys / "ca.pem")
    scraper.load_cert_chain(keys / "prometheus.pem", keys / "prometheus-key.pem")
    unit = dict(re.findall(r"^(\w+)=(.*)$", (installed / "quorate.service").read_text(), re.M))
    command = shlex.split(unit["ExecStart"].replace(" /etc/", f" {installed}/etc/"))
    (installed / "run" / unit["RuntimeDirectory"]).mkdir(parents=True)
    client_socket = installed / "run/quorate/client.sock"
    assert unit["RuntimeDirectoryPreserve"] == "yes", "a restart would break the bind mounts of containers"
    # The socket conflicts with `tls_only`, which the settings of an existing installation may have.
    assert "socket" not in " ".join([unit["ExecStart"], unit.get("Environment", "")]).lower()

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(installed / "notify"))
        manager.settimeout(TIMEOUT)

        def told(news: str) -> None:
            while news not in (heard := manager.recv(4096).decode().splitlines()):
                print(*heard)
            print(news)

        notify = {"NOTIFY_SOCKET": str(installed / "notify"), "WATCHDOG_USEC": "400000"}
        member = subprocess.Popen([*command, "--log-level=error"], env=os.environ | notify, umask=int(unit["UMask"], 8))
        initialize(installed)
        told("READY=1")
        told("WATCHDOG=1")
        output(command[0], "create", "/local", f"--endpoint=unix://{client_socket}")
        assert client_socket.stat().st_mode & 0o777 == 0o660, "the socket is not for exactly the unit's user and group"
        assert int(unit["RuntimeDirectoryMode"], 8) & 0o010, "the group cannot reach the socket"
        anonymous = subprocess.run([command[0], "ls", "/"], capture_output=True, text=True, timeout=TIMEOUT, check=False)
        assert "authentication required" in anonymous.stderr, f"a local client needs no credentials: {anonymous}"
        # Those of the process need /proc, which the image gets from whoever runs it.
        metrics: str = urllib.request.urlopen("https://127.0.0.1:7301/metrics", timeout=5, context=scraper).read().decode()
        member.terminate()
        told("STOPPING=1")
        assert member.wait(TIMEOUT) == 0, "the member did not end well"
    return metrics
