"""A Rust client with the largest recipes keeps the thread of its session free."""

import subprocess

from ..programs import LARGE_CLIENT
from ..server import GIB, LONG_SESSIONS, Server
from ..testbed import Testbed

RECIPES = ("view", "cache", "cache-large-values", "settings", "settings-by-key", "partitions", "locks", "watches")
TIMEOUT = 600


def large_recipe(bed: Testbed, recipe: str) -> None:
    member = Server(bed, LONG_SESSIONS, memory_limit=8 * GIB).start()
    directory = bed.new_path("client")
    directory.mkdir()
    command = [LARGE_CLIENT, f"http://{member.address('client')}", recipe]
    steps = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT, check=True).stdout.splitlines()
    assert steps, "the client measured nothing"
    for line in steps:
        seconds, step = line.split(" ", 1)
        bed.stalls.record(f"client: {step}", float(seconds))
