"""Runs the README's service with its default ports and the caller's environment.

    service.py DIRECTORY    DIRECTORY contains the binary `orders` and its application.yml
"""
import contextlib
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

DIRECTORY = Path(sys.argv[1])
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


@contextlib.contextmanager
def running(program: str, *arguments: str, **variables: str) -> Iterator[Callable[[], str]]:
    """Yields a function that reads the log. The program must shut down gracefully afterwards."""
    with tempfile.TemporaryDirectory() as state, Path(state, "log").open("w") as log:
        environment = {**os.environ, "XDG_STATE_HOME": state, **variables}
        with subprocess.Popen([DIRECTORY / program, *arguments], cwd=DIRECTORY, env=environment, stdout=log, stderr=log) as process:
            try:
                yield Path(log.name).read_text
                process.terminate()
                assert process.wait(60) == 0, f"{program} did not shut down gracefully"
            except BaseException:
                process.kill()
                print(Path(log.name).read_text(), file=sys.stderr)
                raise


def wait(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if condition():
                return
        time.sleep(0.1)
    sys.exit(f"timed out waiting for {what}")


def wait_until_ready(port: int) -> None:
    wait(f"readiness on port {port}", lambda: HTTP.open(f"http://localhost:{port}/readyz", timeout=5))


if __name__ == "__main__":
    with running("orders"):
        wait_until_ready(8081)
        response = HTTP.open("http://localhost:8080/orders/42/pay", b"", timeout=30).read().decode()
        assert response.startswith("paid order 42 with fencing token"), response
        print(response)
