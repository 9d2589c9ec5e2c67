"""A replica of examples/shop, whose job runs every second."""

import os

from deploy_checks.tools import ROOT
from launcher import Process, eventually

from .programs import SHOP
from .server import Server

JOB = "/jobs/shop/newsletter"


class Shop(Process):
    def __init__(self, member: Server) -> None:
        env = os.environ | {
            "QUORATE_ENDPOINT": f"http://{member.address('client')}",
            "QUORATE_JOBS_NEWSLETTER_EVERY": "1s",
            "SERVER_PORT": "-1",
            "MANAGEMENT_SERVER_PORT": "-1",
        }
        super().__init__(member.bed.new_path("shop.log"), SHOP, env=env, cwd=ROOT / "examples/shop")
        member.bed.callback(self.kill)

    def wait_for_runs(self, count: int = 3) -> None:
        expected = self._runs() + count
        eventually(f"the job runs {count} more times", lambda: self._runs() >= expected, within=90)

    def wait_until_stalled(self) -> None:
        eventually("the job waits for a time in the future", lambda: "job waits for a time in the future" in self.log.read_text())

    def _runs(self) -> int:
        assert self.child.poll() is None, f"the service has exited: {self.log.read_text()[-1000:]}"
        return self.log.read_text().count("newsletter: apples")
