"""Checks that clients generated from the previous release's OpenAPI document work with a server that follows the current one.

The server must accept every request that the released document allows, and send only responses that it allows. An enum that the
release declared as closed stays closed for its clients, even if the current document declares it as open.
"""

import copy
import json
from collections.abc import Iterator
from typing import Any

from baseline import OPENAPI, ROOT, check_breaks, released_files

LOWER_LIMITS = ("minimum", "minLength", "minItems")
UPPER_LIMITS = ("maximum", "maxLength", "maxItems")
COMPARED = {"type", "format", "enum", "x-extensible-enum", "const", "pattern", "required", "properties", "additionalProperties", "items"}
ANNOTATIONS = {"description", "title", "example", "examples", "deprecated", "x-go-name"}
UNDERSTOOD = {*COMPARED, *ANNOTATIONS, *LOWER_LIMITS, *UPPER_LIMITS, "default"}

Json = dict[str, Any]


def breaks(released: Json, current: Json) -> Iterator[str]:
    """Describes each change that breaks a client of `released`."""
    paths = flatten(current["paths"], current)
    for path, operations in flatten(released["paths"], released).items():
        for method, old in operations.items():
            place = f"{method.upper()} {path}"
            if new := paths.get(path, {}).get(method):
                yield from operation_breaks(place, old, new)
            else:
                yield f"{place}: was removed"


def flatten(value: Any, document: Json) -> Any:
    """Replaces references with their targets, and a choice between a schema and null with a nullable schema."""
    if isinstance(value, list):
        return [flatten(item, document) for item in value]
    if not isinstance(value, dict):
        return value
    fields = {name: flatten(field, document) for name, field in value.items()}
    if reference := fields.pop("$ref", None):
        _, _, section, name = reference.split("/")
        return flatten(document["components"][section][name], document) | fields
    if fields.get("oneOf", [])[1:] == [{"type": "null"}]:
        schema = fields.pop("oneOf")[0]
        return schema | fields | {"type": [*types(schema), "null"]}
    return fields


def operation_breaks(place: str, old: Json, new: Json) -> Iterator[str]:
    yield from request_breaks(f"{place} parameters", parameters(old), parameters(new))
    old_body, new_body = old.get("requestBody", {}), new.get("requestBody", {})
    if new_body.get("required") and not old_body.get("required"):
        yield f"{place} body: is now required"
    for media_type, content in old_body.get("content", {}).items():
        if accepted := new_body.get("content", {}).get(media_type):
            yield from request_breaks(f"{place} body", content["schema"], accepted["schema"])
        else:
            yield f"{place} body: cannot be {media_type} anymore"

    # Clients treat any status that they do not know as an error.
    for status in sorted(old["responses"].keys() ^ new["responses"].keys()):
        if status.startswith("2"):
            yield f"{place} {status}: was added or removed"
    for status in sorted(old["responses"].keys() & new["responses"].keys()):
        for media_type, content in old["responses"][status].get("content", {}).items():
            if sent := new["responses"][status].get("content", {}).get(media_type):
                yield from response_breaks(f"{place} {status}", content["schema"], sent["schema"])
            else:
                yield f"{place} {status}: is not {media_type} anymore"


def parameters(operation: Json) -> Json:
    """Returns the parameters as the schema of one object."""
    named = {f"{parameter['in']}.{parameter['name']}": parameter for parameter in operation.get("parameters", [])}
    return {
        "properties": {name: parameter["schema"] for name, parameter in named.items()},
        "required": [name for name, parameter in named.items() if parameter.get("required")],
    }


def request_breaks(place: str, old: Json, new: Json) -> Iterator[str]:
    yield from unknown_changes(place, old, new)
    if "type" in new and (rejected := types(old) - types(new)):
        yield f"{place}: cannot be {listed(rejected)} anymore"
    if (accepted := values(new)) is not None:
        if (sent := values(old)) is None:
            yield f"{place}: must now be one of {listed(accepted)}"
        elif sent - accepted:
            yield f"{place}: cannot be {listed(sent - accepted)} anymore"
    stricter = [limit for limit in LOWER_LIMITS if limit in new and (limit not in old or new[limit] > old[limit])]
    stricter += [limit for limit in UPPER_LIMITS if limit in new and (limit not in old or new[limit] < old[limit])]
    if "pattern" in new and new["pattern"] != old.get("pattern"):
        stricter.append("pattern")
    for keyword in stricter:
        yield f"{place}: {keyword} is now {new[keyword]}"
    if "default" in old and "default" in new and new["default"] != old["default"]:
        yield f"{place}: default is now {new['default']}"
    for name in sorted({*new.get("required", [])} - {*old.get("required", [])}):
        yield f"{place}.{name}: is now required"
    for child, old_child, new_child in children(place, old, new):
        yield from [f"{child}: was removed"] if new_child is None else request_breaks(child, old_child, new_child)


def response_breaks(place: str, old: Json, new: Json) -> Iterator[str]:
    yield from unknown_changes(place, old, new)
    if "type" in old and (added := types(new) - types(old)):
        yield f"{place}: can now be {listed(added)}"
    if "format" in old and new.get("format") != old["format"]:
        yield f"{place}: format is now {new.get('format')}"
    if (understood := values(old)) is not None:
        sent = values(new) or {*new.get("x-extensible-enum", [])}
        if not sent:
            yield f"{place}: does not list its values anymore"
        elif sent - understood:
            yield f"{place}: can now be {listed(sent - understood)}"
    for name in sorted({*old.get("required", [])} - {*new.get("required", [])}):
        yield f"{place}.{name}: can now be missing"
    for child, old_child, new_child in children(place, old, new):
        yield from [f"{child}: was removed"] if new_child is None else response_breaks(child, old_child, new_child)


def unknown_changes(place: str, old: Json, new: Json) -> Iterator[str]:
    """A keyword that this check cannot judge must not change."""
    for keyword in sorted((old.keys() | new.keys()) - UNDERSTOOD):
        if old.get(keyword) != new.get(keyword):
            yield f"{place}: {keyword} has changed"


def children(place: str, old: Json, new: Json) -> Iterator[tuple[str, Json, Json | None]]:
    for name, field in old.get("properties", {}).items():
        yield f"{place}.{name}", field, new.get("properties", {}).get(name)
    for keyword, suffix in [("items", "[]"), ("additionalProperties", ".*")]:
        if isinstance(old.get(keyword), dict):
            yield place + suffix, old[keyword], new.get(keyword) or None


def types(schema: Json) -> set[str]:
    names = schema.get("type", "anything")
    return {names} if isinstance(names, str) else set(names)


def values(schema: Json) -> set[Any] | None:
    """Returns the values of a closed enum."""
    if "const" in schema:
        return {schema["const"]}
    return set(schema["enum"]) if "enum" in schema else None


def listed(items: set[Any]) -> str:
    return ", ".join(sorted(map(repr, items)))


def check_planted_changes(document: Json) -> None:
    """Tests the comparison. Each change sets one keyword of a component."""
    document = copy.deepcopy(document)
    document["components"]["schemas"]["Job"]["properties"]["state"] = {"type": "string", "enum": ["idle", "running"]}
    changes: list[tuple[str, Any, bool]] = [
        ("Job/properties/state/enum", ["idle", "denied"], True),
        ("Job/properties/state", {"type": "string", "x-extensible-enum": ["idle", "denied"]}, True),
        ("Job/properties/state", {"type": "string"}, True),
        ("Job/properties/state", {"type": "string", "x-extensible-enum": ["idle"]}, False),
        ("Job/properties/added", {"type": "string"}, False),
        ("Lease/properties", {}, True),
        ("Lease/required", [], True),
        ("Lease/properties/token/type", ["integer", "null"], True),
        ("Lease/properties/token/format", "int32", True),
        ("Name/maxLength", 10, True),
        ("Name/maxLength", 10_000, False),
        ("Name/not", {"const": "orders"}, True),
        ("StatusChange/required", ["added"], True),
        ("StatusChange/properties", {}, True),
        ("StatusChange/properties/added", {"type": "string"}, False),
        ("StatusChange/properties/status/enum", ["UP"], True),
        ("StatusChange/properties/status/enum", ["UP", "OUT_OF_SERVICE", "DOWN"], False),
    ]
    for place, value, is_break in changes:
        changed = copy.deepcopy(document)
        schema = changed["components"]["schemas"]
        *parents, keyword = place.split("/")
        for name in parents:
            schema = schema[name]
        schema[keyword] = value
        assert any(breaks(document, changed)) == is_break, f"the comparison misjudges {place} = {value}"
    assert any(breaks(document, document | {"paths": {}})), "the comparison misses removed routes"


def main() -> None:
    released = json.loads(released_files()[OPENAPI])
    check_planted_changes(released)
    check_breaks("openapi", set(breaks(released, json.loads((ROOT / OPENAPI).read_text()))))
    print(f"== the {len(released['paths'])} routes of the previous release are compatible")


if __name__ == "__main__":
    main()
