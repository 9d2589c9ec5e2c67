"""Generates Rust code that uses each documented item of a crate, from rustdoc's JSON."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace

from syntax import Json, Printer, PrivateName, angled, parameters, variant

# rustdoc lists these, but stable Rust cannot name them.
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}


@dataclass(frozen=True)
class Check:
    subject: str
    code: str
    # rustdoc does not know whether this holds, so it is required only if it compiles against the release.
    tentative: bool = False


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


class Program:
    def __init__(self, crate: Json, exported: list[tuple[str, int]], paths: dict[int, str]) -> None:
        self.index = {int(id): item for id, item in crate["index"].items() if item["crate_id"] == 0}
        self.printer = Printer(paths)
        self.checks: list[Check] = []
        self.unchecked: set[str] = set()
        for path, id in exported:
            self.checks.append(Check(path, f"use {path};"))
            if id in self.index:
                self.add(path, self.item(path, self.index[id]))
            elif id in paths and crate["paths"][str(id)]["kind"] in ("struct", "enum"):
                self.checks.append(Check(path, f"fn f(it: {path}) -> {paths[id]} {{ it }}", tentative=True))
        self.add_impls()

    def add(self, subject: str, checks: Iterator[Check]) -> None:
        try:
            for check in checks:
                self.checks.append(check)
        except PrivateName as name:
            self.unchecked.add(f"{subject} (mentions {name})")

    def item(self, path: str, item: Json) -> Iterator[Check]:
        kind, it = variant(item["inner"])
        if kind in ("function", "constant", "static"):
            yield from self.value(self.printer, path, item, [])
        elif kind in ("struct", "enum", "type_alias", "trait"):
            arguments = angled([name for name, _, _ in parameters(it["generics"])])
            if kind == "trait":
                yield from self.trait(path + arguments, it)
                return
            printer = replace(self.printer, self_type=path + arguments)
            generics, where = printer.generics([it["generics"]])
            head = f"fn f{generics}(it: &{path}{arguments}) {where}"
            same = printer.type(it["type"]) if kind == "type_alias" else printer.paths[item["id"]] + arguments
            yield Check(path, f"{head} {{ let _: *const {same} = it; }}")
            if any(details.get("default") for _, _, details in parameters(it["generics"])):
                required = [name for name, _, details in parameters(it["generics"]) if not details.get("default")]
                yield Check(f"{path} has default parameters", f"type Short{angled(required)} = {path}{angled(required)};")
            if kind == "struct":
                yield from self.fields(printer, head, path, item)
            elif kind == "enum":
                cases = {f"{path}::{self.index[id]['name']}": self.index[id] for id in it["variants"]}
                if "non_exhaustive" not in item["attrs"] and not it["has_stripped_variants"]:
                    arms = "".join(f"{name} {{ .. }} => (), " for name in cases)
                    yield Check(f"{path} has no other variants", f"{head} {{ match *it {{ {arms} }} }}")
                for name, case in cases.items():
                    self.add(name, self.fields(printer, head, name, case))

    def fields(self, printer: Printer, head: str, path: str, item: Json) -> Iterator[Check]:
        """Matches a struct or a variant. Raw pointers keep deref coercion from hiding a changed type."""
        shape, it = variant(variant(item["inner"])[1]["kind"])
        ids = it if shape == "tuple" else it["fields"] + [None] * it["has_stripped_fields"] if it else []
        fields = {self.index[id]["name"]: self.index[id]["inner"]["struct_field"] for id in ids if id is not None}
        bindings = "".join(f"{name if name.isdigit() else 'r#' + name}: _{name}, " for name in fields)
        if None not in ids and "non_exhaustive" not in item["attrs"]:
            pattern = f"({'_, ' * len(ids)})" if shape == "tuple" else f" {{ {bindings} }}" if it else ""
            yield Check(f"{path} has no other fields", f"{head} {{ if let {path}{pattern} = it {{}} }}")
        types = "".join(f"let _: *const {printer.type(type)} = _{name}; " for name, type in fields.items())
        yield Check(path, f"{head} {{ if let {path} {{ {bindings}.. }} = it {{ {types} }} }}")

    def value(self, printer: Printer, path: str, item: Json, scopes: list[Json], *extra: str) -> Iterator[Check]:
        """Reads a constant, or calls a function from one that has its released signature."""
        kind, it = variant(item["inner"])
        if kind != "function":
            generics, where = printer.generics(scopes, *extra)
            yield Check(path, f"fn f{generics}() {where} {{ let _: *const {printer.type(it['type'])} = &{path}; }}")
            return
        inputs, returns = [type for _, type in it["sig"]["inputs"]], printer
        is_method = bool(inputs) and it["sig"]["inputs"][0][0] == "self"
        if is_method and (receiver := inputs[0].get("borrowed_ref")) and not receiver["lifetime"]:
            # A free function has no rule that ties elided lifetimes to `self`.
            inputs[0] = {"borrowed_ref": receiver | {"lifetime": "'this"}}
            returns, extra = replace(printer, elided_lifetime="'this"), ("'this", *extra)

        def caller(printer: Printer, output: str, body: str) -> str:
            generics, where = printer.generics([*scopes, it["generics"]], *extra)
            declared = ", ".join(f"a{at}: {printer.type(type)}" for at, type in enumerate(inputs))
            return f"fn f{generics}({declared}) -> {output} {where} {{ {body} }}"

        explicit = ", ".join(name for name, kind, _ in parameters(it["generics"]) if kind != "lifetime")
        arguments = [f"a{at}" for at in range(len(inputs))]
        call = f"{path}::<{explicit}>({', '.join(arguments)})"
        is_async, output = it["header"]["is_async"], returns.type(it["sig"]["output"])
        qualifiers = "const " * it["header"]["is_const"] + "async " * is_async
        yield Check(path, qualifiers + caller(printer, output, call + ".await" * is_async))
        for trait in ["Send"] if is_async else ["Send", "Sync", "Unpin"] if output.startswith("(impl") else []:
            code = caller(replace(printer, extra_bounds=("Send", "Sync")), "()", f"fn is(_: impl {trait}) {{}} is({call})")
            yield Check(f"{path} returns a value that is {trait}", code, tentative=True)

    def trait(self, path: str, trait: Json) -> Iterator[Check]:
        """Uses a trait as a caller, as an object and as an implementer."""
        scopes, generic = [trait["generics"]], replace(self.printer, self_type="This")
        items = [(self.index[id], *variant(self.index[id]["inner"])) for id in trait["items"]]
        for item, kind, _ in items:
            if kind != "assoc_type":
                name = f"<This as {path}>::{item['name']}"
                self.add(name, self.value(generic, name, item, scopes, f"This: {path}"))
        generics, where = generic.generics(scopes, f"This: {path}")
        types = [f"{item['name']} = This::{item['name']}" for item, kind, _ in items if kind == "assoc_type"]
        if trait["is_dyn_compatible"]:
            yield Check(f"dyn {path}", f"fn f{generics}(_: &dyn {path}{angled(types)}) {where} {{}}")
        supertraits = generic.bounds(trait["bounds"], "Sized")
        yield Check(f"{path} has its supertraits", f"fn f{generics}(it: This) -> impl {supertraits} {where} {{ it }}")

        required, provided = [f"type {type};" for type in types], list[str]()
        for item, kind, it in items:
            if kind == "assoc_const":
                (provided if it["value"] else required).append(f"const {item['name']}: {self.printer.type(it['type'])} = panic!();")
            elif kind == "function":
                (provided if it["has_body"] else required).append(self.method_stub(item["name"], it))
        # The pointer keeps the type from inheriting auto traits, which would hide a new supertrait.
        head = f"struct Own<T>(*const T, std::marker::PhantomPinned); impl{generics} {path} for Own<This> {where}"
        head += f"Self: {self.printer.bounds(trait['bounds'])}"
        for members in (required, required + provided):
            yield Check(f"{path} can be implemented", f"{head} {{ {' '.join(members)} }}")

    def method_stub(self, name: str, function: Json) -> str:
        generics, where = self.printer.generics([function["generics"]])
        inputs = ", ".join(f"{'self' if name == 'self' else '_'}: {self.printer.type(type)}" for name, type in function["sig"]["inputs"])
        output = self.printer.type(function["sig"]["output"])
        body = "async { panic!() }" if output.startswith("(impl") else "panic!()"
        return f"{'async ' * function['header']['is_async']}fn {name}{generics}({inputs}) -> {output} {where} {{ {body} }}"

    def add_impls(self) -> None:
        # One function checks all traits that a type implements under the same conditions, which compiles faster.
        traits = defaultdict(list)
        for item in self.index.values():
            impl = item["inner"].get("impl")
            if not impl or impl["blanket_impl"] or impl["is_negative"] or (impl["trait"] and impl["trait"]["path"] in UNSTABLE_TRAITS):
                continue
            if (named := impl["for"].get("resolved_path")) and named["id"] in self.index and named["id"] not in self.printer.paths:
                continue
            members = [self.index[id] for id in impl["items"] if id in self.index]
            try:
                owner = replace(self.printer, elided_lifetime="'any").type(impl["for"])
                printer = replace(self.printer, self_type=owner)
                if impl["trait"]:
                    printer = replace(printer, elided_lifetime="'any")
                    types = [f"{it['name']} = {printer.type(type['type'])}" for it in members if (type := it["inner"].get("assoc_type"))]
                    bound = printer.path(impl["trait"], *types)
                    traits[owner, printer.generics([impl["generics"]], "'any")].append(bound)
                    continue
            except PrivateName as name:
                self.unchecked.add(f"an impl that mentions {name}")
                continue
            for member in members:
                path = f"<{owner}>::{member['name']}"
                self.add(path, self.value(printer, path, member, [impl["generics"]], "'any"))
        for (owner, (generics, where)), bounds in traits.items():
            code = f"fn f{generics}(it: Box<{owner}>) -> Box<impl ?Sized + {' + '.join(bounds)}> {where} {{ it }}"
            self.checks.append(Check(f"{owner} implements its traits", code))
