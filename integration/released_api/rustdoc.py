"""Generates and reads rustdoc's JSON."""

import json
from collections.abc import Iterator
from typing import Any

from workspace import SELECTION, TARGET, cargo

Json = Any


def document(names: list[str]) -> dict[str, Json]:
    """Returns the JSON of these libraries with their hidden items, and deletes their index pages."""
    # Setting RUSTC_BOOTSTRAP for Cargo itself would rebuild dependencies.
    command = 'RUSTC_BOOTSTRAP=1 exec rustdoc "$@" --cap-lints=allow -Zunstable-options --output-format=json --document-hidden-items'
    # Cargo also calls it without a crate, for its version.
    selected = "|".join(['""', *names])
    wrapper = TARGET / "api/rustdoc"
    wrapper.parent.mkdir(parents=True, exist_ok=True)
    wrapper.write_text(f"#!/bin/sh\ncase ${{CARGO_CRATE_NAME:-}} in {selected}) {command} ;; esac\n")
    wrapper.chmod(0o755)
    for name in names:
        # Cargo skips a crate whose index page is up to date.
        (TARGET / f"doc/{name}/index.html").unlink(missing_ok=True)
    cargo("doc", *SELECTION, "--no-deps", "--quiet", RUSTDOC=str(wrapper))
    return {name: json.loads((TARGET / f"doc/{name}.json").read_text()) for name in names}


def variant(value: Json) -> tuple[str, Json]:
    """Splits a serialized enum into its tag and its contents."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def is_hidden(item: Json) -> bool:
    return "doc(hidden)" in str(item["attrs"])


def exports(crate: Json, module: Json, prefix: str, skip_hidden: bool = False) -> Iterator[tuple[str, int]]:
    """Each public path below a module, with the id of its item."""
    _, contents = variant(module["inner"])
    for id in contents.get("items") or contents.get("variants", []):
        item = crate["index"][str(id)]
        if skip_hidden and is_hidden(item):
            continue
        name = item["name"]
        if use := item["inner"].get("use"):
            id, name = use["id"], use["name"]
            item = crate["index"].get(str(id))
            if use["is_glob"]:
                yield from exports(crate, item, prefix, skip_hidden)
                continue
        yield f"{prefix}::{name}", id
        if item and "module" in item["inner"]:
            yield from exports(crate, item, f"{prefix}::{name}", skip_hidden)
