"""The Gunicorn configuration of server_checks.py."""

import os
from typing import Any

import quorate


def when_ready(_: object) -> None:
    if os.environ["REGISTER"] == "when_ready":
        quorate.Client().register(os.environ["SERVICE"], int(os.environ["PORT"])).start()


def post_worker_init(worker: Any) -> None:
    # An import at the top would load the application in the master process, like `--preload`.
    from server_app import Candidate

    worker.candidate = Candidate()


def worker_exit(_: object, worker: Any) -> None:
    worker.candidate.stop()
