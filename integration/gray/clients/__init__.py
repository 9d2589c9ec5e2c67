"""The programs that hold locks and write during a cell.

Each argument of a program describes one client, as fields separated by `|`, of which the first is the client's name.
The programs print events as lines of the form `TIME NAME EVENT DETAIL`.
"""

import os
import sys
import threading
import time
from collections.abc import Callable


def record(name: str, event: str, detail: object = "-") -> None:
    # All clients append to one file, so a line must be a single write.
    os.write(sys.stdout.fileno(), f"{time.time():.3f} {name} {event} {detail}\n".encode())


def run_clients(client: Callable[..., None]) -> None:
    for argument in sys.argv[1:]:
        threading.Thread(target=client, args=argument.split("|")).start()
        # The outcome of a fault depends on the age of the last renewal, so spread the clients over that interval.
        time.sleep(0.7)
    threading.Event().wait()
