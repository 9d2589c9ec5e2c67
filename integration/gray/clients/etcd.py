"""Holds locks with `etcdctl`, and writes to the local member. Each argument is `NAME|ENDPOINTS|WRITE_INTERVAL_MS`."""

import base64
import contextlib
import http.client
import itertools
import json
import os
import subprocess
import threading
import time

from . import record, run_clients


def run(name: str, endpoints: str, interval_ms: str) -> None:
    if interval := int(interval_ms) / 1000:
        threading.Thread(target=write, args=(name, endpoints, interval)).start()
    hold(name, endpoints)


def hold(name: str, endpoints: str) -> None:
    tls = ["--insecure-transport=false", "--insecure-skip-tls-verify"] if endpoints.startswith("https") else []
    command = [os.environ["ETCDCTL"], "--endpoints", endpoints, *tls, "lock", "--ttl", "10", name]
    while True:
        with subprocess.Popen(command, stdout=subprocess.PIPE) as holder:
            assert holder.stdout
            if holder.stdout.readline():
                record(name, "held")
                holder.wait()
                record(name, "lost")
        time.sleep(1)


def write(name: str, endpoint: str, interval: float) -> None:
    # etcd does not resend a proposal that a failed leader has accepted, so a write does not wait for the previous one.
    for count in itertools.count(1):
        size = 50 if count % 10 else 3000
        threading.Thread(target=put, args=(name, endpoint, size)).start()
        time.sleep(interval)


def put(name: str, endpoint: str, size: int) -> None:
    body = {"key": base64.b64encode(b"key").decode(), "value": base64.b64encode(b"x" * size).decode()}
    connection = http.client.HTTPConnection(endpoint.removeprefix("http://"), timeout=8)
    # A failed write is measured as a gap between the successful ones.
    with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
        connection.request("POST", "/v3/kv/put", json.dumps(body))
        if connection.getresponse().status == http.client.OK:
            record(name, "wrote", size)


run_clients(run)
