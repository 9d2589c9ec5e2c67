"""Real clients that contend for one mutex: `quorate lock`, and the Curator and kazoo programs of integration/interop."""

import subprocess
from abc import ABC, abstractmethod

from deploy_checks.tools import PEERS, ROOT
from launcher import Process, eventually

from .programs import QUORATE
from .server import Server

INTEROP = ROOT / "integration/interop"


class Driver(Process):
    """A program that reads commands from its standard input."""

    def __init__(self, member: Server, name: str, *command: object) -> None:
        super().__init__(member.bed.new_path(f"{name}.log"), *command)
        self._offset = 0
        member.bed.callback(self.kill)

    def start(self) -> None:
        with self.log.open("a") as log:
            self.child = subprocess.Popen(self.command, bufsize=0, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def send(self, command: str) -> None:
        assert self.child.stdin
        self._offset = len(self.log.read_text())
        self.child.stdin.write(f"{command}\n".encode())

    def output(self) -> str:
        """Returns the output since the last command."""
        return self.log.read_text()[self._offset :]

    def has_exited(self) -> bool:
        return self.child.poll() is not None

    def has_printed(self, line: str) -> bool:
        return line in self.output().splitlines()

    def wait_for(self, line: str) -> None:
        eventually(f"{self.log.name} has the line {line!r}", lambda: self.has_printed(line) or self.has_exited())
        assert self.has_printed(line), f"{self.log.name}: {self.output()}"


class Contender(ABC):
    driver: Driver
    granted_line: str

    @abstractmethod
    def request(self) -> None:
        """Starts to acquire the lock, without waiting."""

    @abstractmethod
    def release(self) -> None: ...

    def acquire(self) -> None:
        self.request()
        self.wait_for_grant()

    def is_granted(self) -> bool:
        return self.driver.has_printed(self.granted_line)

    def wait_for_grant(self) -> None:
        self.driver.wait_for(self.granted_line)

    def expect_refusal(self, reason: str) -> None:
        self.request()
        eventually(f"{type(self).__name__} is refused", lambda: self.driver.has_exited() or self.is_granted())
        assert not self.is_granted(), f"{type(self).__name__} acquired the lock"
        assert reason in self.driver.output(), self.driver.output()
        print(f"{type(self).__name__} is refused: {self.driver.output().splitlines()[-1]}")


class Rust(Contender):
    granted_line = "held"

    def __init__(self, member: Server, path: str, *connection_flags: str) -> None:
        self._member = member
        self._arguments = [path, "--ttl=10s", *(connection_flags or [member.endpoint])]

    def request(self) -> None:
        self.driver = Driver(self._member, "rust", QUORATE, "lock", *self._arguments, "--", "sh", "-c", "echo held; read line")

    def release(self) -> None:
        """Fails if the lock was lost at any time."""
        assert not self.driver.has_exited(), self.driver.output()
        self.driver.send("release")
        eventually("`quorate lock` exits", self.driver.has_exited)
        assert self.driver.child.returncode == 0, self.driver.output()


class Curator(Contender):
    granted_line = "locked"

    def __init__(self, member: Server, path: str) -> None:
        self._path = path
        java = ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]
        program = ["-cp", PEERS / "curator/lib/*", INTEROP / "java/Interop.java"]
        self.driver = Driver(member, "curator", *java, *program, "serve", member.address("zookeeper"))
        self.driver.wait_for("ready")

    def request(self) -> None:
        self.driver.send(f"lock {self._path}")

    def release(self) -> None:
        self.driver.send(f"unlock {self._path}")
        self.driver.wait_for("unlocked")


class Kazoo(Contender):
    """Uses `extra_lock_patterns`, and therefore waits for Curator. Curator never waits for kazoo, as on ZooKeeper."""

    granted_line = "holds"

    def __init__(self, member: Server, path: str) -> None:
        self._path = path
        self.driver = Driver(member, "kazoo", PEERS / "kazoo/bin/python", "-u", INTEROP / "kazoo/locks.py", member.address("zookeeper"))
        self.driver.wait_for("ready")

    def request(self) -> None:
        self.driver.send(f"acquire patterns {self._path}")

    def release(self) -> None:
        self.driver.send(f"release patterns {self._path}")
        self.driver.wait_for("released")
