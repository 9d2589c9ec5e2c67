"""Finds new public types that could not gain a variant or a field without breaking programs.

An enum, a variant with fields, and a struct whose fields are all public need `#[non_exhaustive]`, except for:

- Items that the recording of the latest release has under any of their paths, because adding the attribute would break programs.
- `#[doc(hidden)]` items, and the exceptions in the compatibility policy. They may change anyway.
- Newtypes such as `struct Weight(pub u32)`, which name one value. The attribute would make their constructor private.

A type is checked in the crate that defines it, so a re-export from an internal crate is not checked.
"""

from collections import defaultdict
from collections.abc import Iterator

from main import EXEMPT
from program import Check, exports, is_hidden
from syntax import Json, variant


def new_closed_types(name: str, crate: Json, released: list[Check]) -> Iterator[str]:
    """The paths of the items that lack the attribute."""
    released_paths = {check.subject.split()[0] for check in released}
    for id, paths in documented_paths(name, crate).items():
        item = crate["index"][str(id)]
        path = min(paths, key=len)
        parts = "variants" if "enum" in item["inner"] else "fields"
        if is_closed(item) and released_paths.isdisjoint(paths) and not EXEMPT.fullmatch(f"{path} has no other {parts}"):
            yield path


def documented_paths(name: str, crate: Json) -> dict[int, list[str]]:
    """The paths of the crate's items and variants. An alias counts as a path, so that a released type can be renamed."""
    index = crate["index"]
    paths = defaultdict(list)
    for path, id in exports(crate, index[str(crate["root"])], name, skip_hidden=True):
        item = index.get(str(id))
        while item and (alias := item["inner"].get("type_alias")) and "resolved_path" in alias["type"]:
            item = index.get(str(alias["type"]["resolved_path"]["id"]))
        if not item or is_hidden(item):
            continue
        paths[item["id"]].append(path)
        if "enum" in item["inner"]:
            for variant_path, variant_id in exports(crate, item, path, skip_hidden=True):
                paths[variant_id].append(variant_path)
    return paths


def is_closed(item: Json) -> bool:
    kind, it = variant(item["inner"])
    if kind not in ("enum", "struct", "variant") or "non_exhaustive" in item["attrs"]:
        return False
    if kind == "enum":
        return True
    shape, fields = variant(it["kind"])
    if not fields:
        return False
    if shape == "tuple":
        is_newtype = kind == "struct" and len(fields) == 1
        return None not in fields and not is_newtype
    return not fields["has_stripped_fields"]
