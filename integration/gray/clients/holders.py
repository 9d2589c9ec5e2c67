"""Holds locks with the Python library. Each argument is the name of a client."""

import time

import quorate

from . import record, run_clients

client = quorate.Client()


def hold(name: str) -> None:
    while True:
        try:
            with client.lock(name, wait=None) as lock:
                record(name, "held")
                try:
                    lock.sleep(3600)
                finally:
                    record(name, "lost", lock.lost_reason)
        except quorate.LockError:
            time.sleep(0.2)


run_clients(hold)
