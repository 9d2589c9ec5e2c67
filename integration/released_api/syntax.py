"""Prints the types, bounds and generics of rustdoc's JSON as Rust source."""

from dataclasses import dataclass, replace
from typing import Any

Json = Any


class PrivateName(Exception):
    """A signature mentions an item that has no documented path, so a program cannot spell it."""


def variant(value: Json) -> tuple[str, Json]:
    """Splits a serialized enum into its tag and its contents."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


@dataclass(frozen=True)
class Printer:
    paths: dict[int, str]
    self_type: str = "Self"
    elided_lifetime: str = "'_"
    # Added to the bounds of every type parameter and `impl Trait`.
    extra_bounds: tuple[str, ...] = ()
    # The `where` predicates in scope.
    predicates: tuple[Json, ...] = ()

    def type(self, value: Json) -> str:
        kind, it = variant(value or {"tuple": []})
        match kind:
            case "resolved_path":
                return self.path(it)
            case "generic" | "primitive":
                return str({"Self": self.self_type, "never": "!"}.get(it, it))
            case "tuple":
                return f"({''.join(self.type(part) + ',' for part in it)})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                return f"&{self.lifetime(it['lifetime'])} {'mut ' * it['is_mutable']}{self.type(it['type'])}"
            case "impl_trait":
                return f"(impl {self.bounds(it, *self.extra_bounds)})"
            case "dyn_trait":
                lifetime = [self.lifetime(it["lifetime"])] if it["lifetime"] else []
                return f"(dyn {' + '.join([self.binder(trait) + self.path(trait['trait']) for trait in it['traits']] + lifetime)})"
            case "function_pointer":
                return f"{self.binder(it)}fn{self.callable([type for _, type in it['sig']['inputs']], it['sig']['output'])}"
            case "qualified_path":
                return f"<{self.type(it['self_type'])}{self.qualifier(it)}>::{it['name']}{self.arguments(it['args'])}"
        raise NotImplementedError(f"cannot print the type {value}")

    def qualifier(self, projection: Json) -> str:
        """The ` as Trait` of an associated type. The shorthand `T::Name` is expanded, because merged scopes can make it ambiguous."""
        trait = projection["trait"]
        if trait["path"]:
            return f" as {self.path(trait)}"
        bounds = [bound for it in self.predicates if it.get("type") == projection["self_type"] for bound in it["bounds"]]
        for path in [bound["trait_bound"]["trait"] for bound in bounds if "trait_bound" in bound]:
            if path["id"] == trait["id"] and (arguments := (path["args"] or {}).get("angle_bracketed")) and not arguments["constraints"]:
                return f" as {self.path(path)}"
        return ""

    def lifetime(self, name: str | None) -> str:
        return name if name and name != "'_" else self.elided_lifetime

    def path(self, path: Json, *constraints: str) -> str:
        if path["id"] not in self.paths:
            raise PrivateName(path["path"])
        return self.paths[path["id"]] + self.arguments(path["args"], *constraints)

    def arguments(self, arguments: Json, *constraints: str) -> str:
        if not arguments:
            return angled([*constraints])
        kind, it = variant(arguments)
        if kind == "parenthesized":
            return self.callable(it["inputs"], it["output"])
        parts = [
            self.type(value) if kind == "type" else self.lifetime(value) if kind == "lifetime" else value["expr"]
            for kind, value in map(variant, it["args"])
        ]
        for constraint in it["constraints"]:
            kind, value = variant(constraint["binding"])
            parts.append(constraint["name"] + (f" = {self.type(value['type'])}" if kind == "equality" else f": {self.bounds(value)}"))
        return angled([*parts, *constraints])

    def callable(self, inputs: list[Json], output: Json) -> str:
        # The signature of a closure has its own elided lifetimes.
        inner = Printer(self.paths, self.self_type)
        return f"({', '.join(map(inner.type, inputs))}) -> {inner.type(output)}"

    def binder(self, owner: Json) -> str:
        lifetimes = [parameter["name"] for parameter in owner["generic_params"]]
        return f"for{angled(lifetimes)} " if lifetimes else ""

    def bounds(self, bounds: list[Json], *extra: str) -> str:
        parts = []
        for kind, it in map(variant, bounds):
            if kind == "trait_bound":
                parts.append(self.binder(it) + "?" * (it["modifier"] == "maybe") + self.path(it["trait"]))
            elif kind == "outlives":
                parts.append(self.lifetime(it))
            else:
                parts.append(f"use<{', '.join(self.lifetime(name) for _, name in map(variant, it))}>")
        return " + ".join([*parts, *extra])

    def generics(self, scopes: list[Json], *extra: str) -> tuple[str, str]:
        """Merges nested scopes and extra parameters into one parameter list and one `where` clause."""
        declared, predicates = [*extra], []
        for scope in scopes:
            for name, kind, it in parameters(scope):
                if kind == "const":
                    declared.append(f"const {name}: {self.type(it['type'])}")
                else:
                    bounds = self.bounds(it["bounds"], *self.extra_bounds) if kind == "type" else " + ".join(it["outlives"])
                    declared.append(f"{name}: {bounds}" if bounds else name)
            inner = replace(self, predicates=tuple(it for _, it in map(variant, scope["where_predicates"])))
            for kind, it in map(variant, scope["where_predicates"]):
                if kind == "bound_predicate":
                    predicates.append(f"{self.binder(it)}{inner.type(it['type'])}: {inner.bounds(it['bounds'])}")
                else:
                    predicates.append(f"{it['lifetime']}: {' + '.join(it['outlives'])}")
        declared.sort(key=lambda parameter: not parameter.startswith("'"))
        return angled(declared), "where " + "".join(f"{predicate}, " for predicate in predicates)


def parameters(generics: Json) -> list[tuple[str, str, Json]]:
    """The name, kind and details of each parameter, except those that stand for an `impl Trait` argument."""
    found = [(parameter["name"], *variant(parameter["kind"])) for parameter in generics["params"]]
    return [(name, kind, it) for name, kind, it in found if not it.get("is_synthetic")]
