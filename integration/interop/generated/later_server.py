"""Reads unknown enum values with the client that openapi-python-client generates. .ci/generators runs it.

The responses come from a real sidecar, and are edited on the way as if a later version had sent them.
"""

import json
import sys
import uuid
from typing import Any

import httpx
from client import Client, models
from client.api.default import get_status, list_locks
from client.api.locks import acquire_lock

LATER = "added-later"


def replace_enums(fields: dict[str, Any]) -> dict[str, Any]:
    return fields | {name: LATER for name in ("access", "kind", "role", "state") if name in fields}


class LaterServer(httpx.HTTPTransport):
    def handle_request(self, request: httpx.Request) -> httpx.Response:
        response = super().handle_request(request)
        return httpx.Response(response.status_code, json=json.loads(response.read(), object_hook=replace_enums))


client = Client(sys.argv[1], httpx_args={"transport": LaterServer()})
path = "/locks/openapi-python-client"
acquire_lock.sync(client=client, body=models.AcquireLockBody(id=uuid.uuid4().hex, path=path))

[lock] = list_locks.sync(client=client, at=path).locks
read = [lock.kind, lock.state, lock.queue[0].access, get_status.sync(client=client).role]
assert read == [LATER] * 4, read
print("read", *read)
