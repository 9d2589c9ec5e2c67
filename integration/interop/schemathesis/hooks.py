"""Keeps Schemathesis's requests from blocking, and their health checks on the test's own loopback listener.

Values of the wrong type or range are kept, so an invalid request stays invalid.
"""

import os
from typing import Any

import schemathesis  # type: ignore[import-not-found]

CHECK_PORT = int(os.environ["CHECK_PORT"])


def replace_number(fields: dict[str, Any], name: str, value: int, low: int, high: int) -> None:
    number = fields.get(name)
    if isinstance(number, (int, float)) and not isinstance(number, bool) and low <= number <= high:
        fields[name] = value


def confine_registration(body: dict[str, Any]) -> None:
    # The default address is the one that this host advertises, which is not on loopback.
    if isinstance(body.get("address"), str | None):
        body["address"] = "127.0.0.1"
    checks = body.get("checks")
    for target in [body, *(checks if isinstance(checks, list) else [])]:
        if not isinstance(target, dict):
            continue
        replace_number(target, "port", CHECK_PORT, 1, 65535)
        if isinstance(target.get("host"), str):
            target["host"] = "127.0.0.1"
        # A path is harmless. Anything else is invalid, and must not name a host in case it is accepted.
        for field in ("http", "tcp"):
            if isinstance(target.get(field), str) and not target[field].startswith("/"):
                target[field] = f"127.0.0.1:{CHECK_PORT}"


def close_enums(value: Any) -> None:
    if isinstance(value, dict):
        if "x-extensible-enum" in value:
            value["enum"] = value.pop("x-extensible-enum")
        for child in value.values():
            close_enums(child)


def widen_request_integers(value: Any, is_request: bool = False) -> None:
    """The format `int64` selects a type in generated clients. The server also accepts larger values, and clamps them."""
    if isinstance(value, dict):
        if is_request and value.get("format") == "int64":
            del value["format"]
        for key, child in value.items():
            widen_request_integers(child, is_request or key in ("parameters", "requestBody"))
    elif isinstance(value, list):
        for child in value:
            widen_request_integers(child, is_request)


def remove_text_limits(value: Any) -> None:
    if isinstance(value, dict):
        for keyword in ("pattern", "minLength", "maxLength"):
            value.pop(keyword, None)
        for child in value.values():
            remove_text_limits(child)


@schemathesis.hook  # type: ignore[untyped-decorator]
def before_load_schema(context: schemathesis.HookContext, raw_schema: dict[str, Any]) -> None:
    """A server sends only the values that its own document lists. The comparison with released documents relies on that."""
    close_enums(raw_schema)
    widen_request_integers(raw_schema)
    # A batch succeeds, and reports an invalid value as the result of its operation.
    remove_text_limits(raw_schema["paths"]["/api/v1/locks/batch"]["post"]["requestBody"])


@schemathesis.hook  # type: ignore[untyped-decorator]
def before_call(context: schemathesis.HookContext, case: schemathesis.Case, kwargs: dict[str, Any]) -> None:
    if case.query and "index" in case.query:
        wait = str(case.query.get("wait_ms", 0))
        if wait.isascii() and wait.isdigit():
            case.query["wait_ms"] = 0
    if isinstance(case.body, dict):
        replace_number(case.body, "wait_ms", 0, 0, 2**64 - 1)
        if case.path.endswith(("/acquire", "/renew")) and case.body.get("wait_ms") is None:
            case.body["wait_ms"] = 0
        if case.path.endswith("/register"):
            confine_registration(case.body)
