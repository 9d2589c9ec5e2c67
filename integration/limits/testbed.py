"""The files, ports and processes of one scenario."""

import contextlib
import itertools
from pathlib import Path

from launcher import free_port

from .stalls import Stalls


class Testbed(contextlib.ExitStack[bool | None]):
    """Processes and connections register their cleanup here."""

    def __init__(self, directory: Path, first_port: int) -> None:
        super().__init__()
        self.stalls = Stalls()
        self.callback(self.stalls.print)
        self._directory = directory
        self._ports = iter(range(first_port, first_port + 100))
        self._numbers = itertools.count(1)

    def new_path(self, name: str) -> Path:
        return self._directory / f"{next(self._numbers):02}-{name}"

    def new_port(self) -> int:
        return free_port(self._ports)
