"""Runs the rounds of scripts/width, which describes the arguments."""

import contextlib
import hashlib
import os
import re
import signal
import subprocess
import sys
import threading
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "integration"))

import systems
from report import Case, Results, Sample, number, print_table
from rows import ROWS, WORKLOADS, Row
from systems import PEERS, ROOT, Servers

HERE = Path(__file__).resolve().parent
RUST_TARGET = PEERS / "quorate_width"
# Longer than the 50 ms for which the libraries of 0.9.0 pause after a change, so that each change is a single one.
PAUSE_MS = 60
# The parts of .ci/peers that a peer's driver needs.
PEER_CLIENTS = {"python": "redis_python", "asyncio": "redis_python", "node": "redis_node"}


def setting(name: str, default: int) -> int:
    value = os.environ.get(name, str(default))
    if not re.fullmatch("[1-9][0-9]*", value):
        sys.exit(f'invalid value "{value}" for {name}: expected a positive integer')
    return int(value)


ROUNDS = setting("ROUNDS", 3)
DURATION_MS = setting("DURATION_MS", 300)
IDLE_MS = setting("IDLE_MS", 10_000)
HAS_PEERS = os.environ.get("PEERS") != "0"


@dataclass(frozen=True)
class System:
    """A build of Quorate, or a peer, which has no binary here."""

    name: str
    checkout: Path
    binary: Path | None = None

    @property
    def rust_directory(self) -> Path:
        return RUST_TARGET / hashlib.sha256(bytes(self.checkout)).hexdigest()[:12]


def main() -> None:
    if len(sys.argv) < 2 or sys.argv[1].startswith("-"):
        sys.exit("usage: scripts/width BINARY[,CHECKOUT]...")
    builds = [parse_build(f"quorate-{position}", argument) for position, argument in enumerate(sys.argv[1:], 1)]
    rows = select_rows(os.environ.get("ONLY", ""))
    interfaces = list(dict.fromkeys(row.interface for row in rows))
    fetch(rows)
    if "rust" in interfaces or "starter" in interfaces:
        for build in builds:
            build_rust_driver(build, has_starter="starter" in interfaces)

    results: Results = {}
    for round in range(ROUNDS):
        for interface in interfaces:
            own_rows = [row for row in rows if row.interface == interface]
            turns = [(build, own_rows) for build in builds]
            for peer in {row.peer for row in own_rows if row.peer and HAS_PEERS}:
                turns.append((System(peer, builds[0].checkout), [row for row in own_rows if row.peer == peer]))
            for system, system_rows in reversed(turns) if round % 2 else turns:
                take_turn(system, system_rows, round, results)

    for build in builds:
        print(f"{build.name} is {build.binary}, with the libraries of {build.checkout}.")
    print_table(results, rows, [build.name for build in builds])
    if any(len(samples) < ROUNDS for samples in results.values()):
        sys.exit("some measurements failed; their errors are above")


def parse_build(name: str, argument: str) -> System:
    binary, _, checkout = argument.partition(",")
    if not Path(binary).is_file() or not Path(checkout or ROOT, "sdk").is_dir():
        sys.exit(f'invalid build "{argument}": expected a quorate binary, and optionally a comma and a checkout')
    return System(name, Path(checkout or ROOT).resolve(), Path(binary).resolve())


def select_rows(pattern: str) -> list[Row]:
    try:
        rows = [row for row in ROWS if re.search(pattern, row.name) and (row.interface != "build" or "build" in pattern)]
    except re.PatternError as error:
        sys.exit(f'invalid value "{pattern}" for ONLY: {error}')
    if not rows:
        sys.exit(f'invalid value "{pattern}" for ONLY: expected a match for any of {" ".join(row.name for row in ROWS)}')
    return rows


def fetch(rows: list[Row]) -> None:
    parts = {"kazoo" for row in rows if row.interface == "zookeeper"}
    for row in rows:
        if HAS_PEERS and row.peer in systems.START_PEER:
            parts |= {row.peer, PEER_CLIENTS.get(row.interface, row.peer)}
    for part in sorted(parts):
        subprocess.run([ROOT / ".ci/peers", part], stdout=sys.stderr, check=True)
        if not (PEERS / part / ".complete").exists():
            sys.exit(f"cannot fetch {part}; leave its rows out with ONLY")


def build_rust_driver(build: System, *, has_starter: bool) -> None:
    directory = build.rust_directory
    directory.mkdir(parents=True, exist_ok=True)
    for source in [*HERE.glob("rust/*.rs"), build.checkout / "Cargo.lock"]:
        source.copy_into(directory, preserve_metadata=True)
    manifest = (HERE / "rust/Cargo.toml").read_text().replace("../../..", str(build.checkout))
    # Cargo could otherwise take the driver of another checkout in the shared target directory for this one.
    (directory / "Cargo.toml").write_text(manifest.replace('name = "driver"', f'name = "driver-{directory.name}"'))
    features = ["--features", "starter"] if has_starter else []
    subprocess.run(["cargo", "build", "--release", "--examples", "--target-dir", RUST_TARGET, *features], cwd=directory, check=True)


def take_turn(system: System, rows: list[Row], round: int, results: Results) -> None:
    cases = [Case(row, size, system.name) for row in rows for size in WORKLOADS[row.workload].sizes]
    # Small sizes come first, because reports and snapshots cover all the data that exists by then.
    cases.sort(key=lambda case: (WORKLOADS[case.row.workload].phase, WORKLOADS[case.row.workload].sizes.index(case.size)))
    with Servers() as servers:
        if system.name in systems.START_PEER:
            systems.START_PEER[system.name](servers)
        elif system.binary and rows[0].interface != "build":
            systems.start_quorate(servers, system.binary)
        for case in cases:
            samples = results.setdefault(case, {})
            if sample := measure(case, system, servers):
                samples[round] = sample
                outcome = f"{number(sample.time)} µs, client {number(sample.client_cpu)}, servers {number(sample.server_cpu)}"
            else:
                outcome = "failed"
            print(f"round {round + 1}, {system.name}, {case.row.name} {case.size}: {outcome}", file=sys.stderr)


def measure(case: Case, system: System, servers: Servers) -> Sample | None:
    """Runs a driver, and serves its requests. Returns nothing if it fails, and its error is then on stderr."""
    fixture = WORKLOADS[case.row.workload].fixture
    command = [*driver_command(case.row.interface, system), case.row.interface, case.row.workload, str(case.size)]
    sample = None
    with contextlib.ExitStack() as stack:
        if fixture:
            servers.prepare(fixture, case.size)
            connection = stack.enter_context(servers.connect())
        driver = subprocess.Popen(command, env=driver_environment(system, servers), cwd=servers.directory,
                                  stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        stack.enter_context(driver)
        stack.callback(driver.kill)
        watchdog = threading.Timer(3_600 if case.row.interface == "build" else 180 + (IDLE_MS + 20 * DURATION_MS) / 1000, driver.kill)
        watchdog.start()
        stack.callback(watchdog.cancel)
        assert driver.stdout
        for line in driver.stdout:
            match line.split():
                case ["start"]:
                    cpu_at_start = servers.cpu()
                    print(file=driver.stdin, flush=True)
                case ["change", change] if fixture:
                    systems.change(connection, fixture, case.size, int(change))
                case ["stop", items, seconds, client_cpu]:
                    totals = [float(seconds), float(client_cpu), servers.cpu() - cpu_at_start]
                    time, client, server = (total * 1e6 / float(items) for total in totals)
                    sample = Sample(time, client, server, count_connections(driver.pid))
                    print(file=driver.stdin, flush=True)
                case _:
                    print(line, end="", file=sys.stderr)
        # A driver that has lost a lock finds out when it releases it.
        return sample if driver.wait() == 0 else None


def driver_command(interface: str, system: System) -> list[str | Path]:
    match interface:
        case "rust" | "starter":
            return [RUST_TARGET / f"release/examples/driver-{system.rust_directory.name}"]
        case "node":
            return ["node", HERE / "driver.mjs"]
        case "python" | "asyncio" if system.name == "redis":
            return [PEERS / "redis_python/bin/python", HERE / "redis_locks.py"]
        case "python" | "asyncio":
            return [sys.executable, HERE / "library.py"]
        case "zookeeper":
            return [PEERS / "kazoo/bin/python", HERE / "protocols.py"]
        case _:
            return [sys.executable, HERE / "protocols.py"]


def driver_environment(system: System, servers: Servers) -> dict[str, str]:
    variables = {
        "DURATION_MS": DURATION_MS,
        "IDLE_MS": IDLE_MS,
        # An even number, so that a service ends with its original instances.
        "WIDTH_CHANGES": 2 * max(1, DURATION_MS // 60),
        "WIDTH_PAUSE_MS": PAUSE_MS,
        "WIDTH_SYSTEM": system.name,
        "WIDTH_BINARY": system.binary,
        "WIDTH_CHECKOUT": system.checkout,
        "WIDTH_SERVICE": systems.new_address(),
        "PYTHONPATH": system.checkout / "sdk/python/src",
        "PYTHONPYCACHEPREFIX": PEERS / "quorate_width_pycache",
        "NODE_PATH": PEERS / "redis_node/node_modules",
    }
    # A cold build has no servers, and may need the proxy to fetch its dependencies.
    base = systems.ENVIRONMENT if servers.processes else dict(os.environ)
    return base | servers.variables | {name: str(value) for name, value in variables.items()}


def count_connections(pid: int) -> int:
    files = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        # The client may close a file meanwhile.
        with contextlib.suppress(FileNotFoundError):
            files.add(str(descriptor.readlink()))
    sockets = [line.split() for line in Path(f"/proc/{pid}/net/tcp").read_text().splitlines()[1:]]
    return len(files & {f"socket:[{fields[9]}]" for fields in sockets})


if __name__ == "__main__":
    # Unwinding stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    main()
