"""Shifts the wall clock of running processes with libfaketime."""

import os

from deploy_checks.tools import PEERS

from .testbed import Testbed

DAY = 86_400


class Clock:
    """The clock of the processes that are started with `env`."""

    def __init__(self, bed: Testbed, days: int = 0) -> None:
        self._file = bed.new_path("clock")
        self.env = os.environ | {
            "LD_PRELOAD": str(PEERS / "faketime/libfaketimeMT.so.1"),
            "FAKETIME_TIMESTAMP_FILE": str(self._file),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        }
        self.set_offset(days)

    def set_offset(self, days: int) -> None:
        # A process must never read a partly written file.
        draft = self._file.with_suffix(".new")
        draft.write_text(f"{days:+}d\n")
        draft.replace(self._file)
