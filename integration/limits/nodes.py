"""Requests that create the nodes of applications, as docs/reference/node-layouts.md describes them."""

import json
import uuid

from deploy_checks.tools import Document

from .zookeeper import Mode, create

# About the size of an instance that the starter registers.
INSTANCE_BYTES = 580


def instance(service: str, number: int) -> bytes:
    name = f"{service}-{number}"
    payload = {
        "@class": "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance",
        "id": name,
        "name": service,
        "metadata": {"instance_status": "UP"},
    }
    data = _json(name=service, id=name, address="127.0.0.1", port=8080, payload=payload, registrationTimeUTC=1, serviceType="DYNAMIC")
    return create(f"/services/{service}/{name}", data.ljust(INSTANCE_BYTES), Mode.EPHEMERAL)


def settings_report(service: str, *rejected: Document) -> bytes:
    contexts = [f"/config/{service}", "/config/application"]
    data = _json(v=1, application=service, profiles=[], contexts=contexts, host="web", pid=1, revision=1 << 52, rejected=rejected)
    return create(f"/config-status/{service}/{uuid.uuid4()}", data, Mode.EPHEMERAL)


def failing_task(service: str) -> bytes:
    data = _json(v=1, replica="web[1]", kind="leader", name="relay", state="failing")
    return create(f"/tasks-status/{service}/report-", data, Mode.EPHEMERAL_SEQUENTIAL)


def overdue_job(name: str) -> bytes:
    return create(f"/jobs/{name}", _json(v=1, due="2020-01-01T00:00:00Z", schedule={"every_ms": 1000}))


def contender(lock: str) -> bytes:
    return create(f"{lock}/_c_{uuid.uuid4()}-lock-", b"127.0.0.1", Mode.EPHEMERAL_SEQUENTIAL)


def _json(**fields: object) -> bytes:
    return json.dumps(fields).encode()
