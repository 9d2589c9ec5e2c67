"""Finds new public types that could not gain a variant or a field without breaking programs.

An enum, a variant with fields, and a struct whose fields are all public need `#[non_exhaustive]`, except for:

- Items that the previous release has under any of their paths, because adding the attribute would break programs.
- `#[doc(hidden)]` items, which may change anyway.
- Newtypes such as `struct Weight(pub u32)`, which name one value. The attribute would make their constructor private.

A type is checked in the crate that defines it, so a re-export from an internal crate is not checked.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from rustdoc import Json, exports, is_hidden, variant


def new_closed_types(name: str, crate: Json, released_items: Iterable[str]) -> Iterator[str]:
    """The paths of the items that lack the attribute. `released_items` are the lines of the release's public-items.txt."""
    released_paths = {path for path, *notes in map(str.split, released_items) if "hidden" not in notes}
    for id, paths in documented_paths(name, crate).items():
        if is_closed(crate["index"][str(id)]) and released_paths.isdisjoint(paths):
            yield min(paths, key=len)


def documented_paths(name: str, crate: Json) -> dict[int, list[str]]:
    """The paths of the crate's items and variants. An alias counts as a path."""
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
