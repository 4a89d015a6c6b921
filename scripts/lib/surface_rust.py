"""The public Rust API of the published crates, as facts that programs may rely on. A compatible change keeps every fact.

    enum beachdb_base::Example
        fn parse(&str) -> Option<Self>
        impl Clone
        variant Io.0: io::Error
        variants are only: Closed Io          absent with #[non_exhaustive]; fields and required trait items have such a list too

A type has one name in all facts: the public path under which the release recorded it. A type can therefore move, if `pub use` keeps its paths.
"""

import collections
from collections.abc import Iterator
from dataclasses import replace

from .rust_signatures import Printer
from .rustdoc import Crates, Json, Ref, variant_of

Surface = dict[str, set[str]]
ONLY = " are only:"
TYPES = ("struct", "enum", "trait")
# Only the tests use the list of planted bugs, and it grows with them. Its variants may be added at any position.
GROWING_ENUMS = {"beachdb_base::planted::Bug"}
# Stable Rust cannot name these traits.
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}
# Names in the standard library that several of its modules define.
AMBIGUOUS = {"Error", "IntoIter", "Iter", "Drain", "Ordering", "Range", "Result", "SocketAddr", "Weak", "Write"}


def is_exhaustive(item: Json) -> bool:
    return "non_exhaustive" not in item["attrs"]


def only(what: str, names: list[str]) -> str:
    return " ".join([what + ONLY, *sorted(names)])


class Api:
    def __init__(self, crates: Crates, released: Surface) -> None:
        self.crates = crates
        self.exports = [export for root in crates.roots for export in crates.walk(root.crate, root)]
        paths = collections.defaultdict(list)
        for module, name, ref in self.exports:
            if crates.kind(ref) in TYPES:
                paths[ref].append(f"{module}::{name}")

        def rank(ref: Ref, path: str) -> tuple[bool, bool, int, str]:
            return f"{crates.kind(ref)} {path}" not in released, not path.startswith(f"{ref.crate}::"), path.count("::"), path

        self.names = {ref: min(paths[ref], key=lambda path: rank(ref, path)) for ref in paths}
        self.pending = list(self.names)

    def name_of(self, ref: Ref) -> str:
        if ref in self.names:
            return self.names[ref]
        if self.crates.definition(ref):
            # The type has no public path, but a signature exposes it. rustdoc lists its fields, but not its methods.
            self.names[ref] = f"{ref.crate}::_::{self.crates.item(ref)['name']}"
            self.pending.append(ref)
            return self.names[ref]

        # The private modules of other projects change with their versions.
        path: list[str] = self.crates.summary(ref)["path"]
        if path[0] not in ("alloc", "core", "std"):
            return f"{path[0]}::{path[-1]}"
        return f"{path[1]}::{path[-1]}" if path[-1] in AMBIGUOUS and path[1] != "result" else path[-1]

    def printer(self, ref: Ref) -> Printer:
        return Printer(self.crates, ref.crate, self.name_of)

    def items(self, printer: Printer, numbers: list[int | None]) -> list[Json]:
        return [self.crates.item(Ref(printer.crate, number)) for number in numbers if number is not None]

    def facts(self) -> Surface:
        surface = collections.defaultdict(set)
        for module, name, ref in self.exports:
            if self.crates.kind(ref) in (*TYPES, "foreign"):
                path = self.name_of(ref)
                surface[f"mod {module}"].add(f"use {path}" if path.endswith(f"::{name}") else f"use {path} as {name}")
            else:
                surface[f"mod {module}"].update(self.member(self.printer(ref), self.crates.item(ref) | {"name": name}))
        while self.pending:
            ref = self.pending.pop()
            surface[f"{self.crates.kind(ref)} {self.names[ref]}"].update(self.type(ref))
        return dict(surface)

    def member(self, printer: Printer, item: Json) -> Iterator[str]:
        name, (kind, inner) = item["name"], variant_of(item["inner"])
        match kind:
            case "function":
                yield printer.function(name, inner)
                if inner["header"]["is_const"]:
                    yield f"fn {name} is const"
            case "constant" | "assoc_const":
                yield f"const {name}: {printer.type(inner['type'])}"
            case "static":
                yield f"static {'mut ' * inner['is_mutable']}{name}: {printer.type(inner['type'])}"
            case "type_alias" | "assoc_type":
                parameters, clause = printer.generics(inner["generics"])
                bounds = f": {printer.bounds(inner['bounds'])}" if inner.get("bounds") else ""
                value = f" = {printer.type(inner['type'])}" if inner["type"] else ""
                yield f"type {name}{parameters}{bounds}{value}{clause}"
            case "module" | "macro" | "variant":
                yield f"{kind} {name}"
            case _:
                raise SystemExit(f"FAILED: {name} is of an unknown kind: {kind}")

    def type(self, ref: Ref) -> Iterator[str]:
        item, (kind, inner) = self.crates.item(ref), self.crates.inner(ref)
        printer = replace(self.printer(ref), self_type=self.names[ref])
        yield f"generics: {''.join(printer.generics(inner['generics'])) or 'none'}"
        if kind == "struct":
            yield from self.fields(printer, "Self", item)
        elif kind == "enum":
            yield from self.variants(printer, item, self.names[ref] in GROWING_ENUMS)
        else:
            yield from self.trait(self.printer(ref), inner)
        for block in self.items(printer, inner["implementations" if kind == "trait" else "impls"]):
            yield from self.implementation(ref, block["inner"]["impl"])

    def fields(self, printer: Printer, owner: str, item: Json) -> Iterator[str]:
        """The facts of a struct or a variant. If all fields are public, programs can construct it and match it without `..`."""
        contents = variant_of(variant_of(item["inner"])[1]["kind"])[1]
        if contents is None:
            shape, numbers, has_private = "", [], False
        elif isinstance(contents, list):
            shape, numbers, has_private = "(..)", contents, None in contents
        else:
            shape, numbers, has_private = " {..}", contents["fields"], contents["has_stripped_fields"]

        fields = self.items(printer, numbers)
        yield from (f"{owner}.{field['name']}: {printer.type(field['inner']['struct_field'])}" for field in fields)
        if is_exhaustive(item) and not has_private:
            yield only(f"{owner}{shape} fields", [field["name"] for field in fields]) if shape else f"{owner} is a unit"
        elif "variant" in item["inner"]:
            yield f"{owner} is not exhaustive"

    def variants(self, printer: Printer, item: Json, may_grow: bool) -> Iterator[str]:
        variants = self.items(printer, item["inner"]["enum"]["variants"])
        for variant in variants:
            yield from self.fields(printer, f"variant {variant['name']}", variant)
        if may_grow:
            return
        if is_exhaustive(item):
            yield only("variants", [variant["name"] for variant in variants])

        # Programs can cast an enum without fields to a number.
        if all(variant["inner"]["variant"]["kind"] == "plain" for variant in variants):
            number = -1
            for variant in variants:
                explicit = variant["inner"]["variant"]["discriminant"]
                number = int(explicit["value"]) if explicit else number + 1
                yield f"variant {variant['name']} = {number}"

    def trait(self, printer: Printer, trait: Json) -> Iterator[str]:
        yield f"supertraits: {printer.bounds(trait['bounds']) or 'none'}"
        yield "is unsafe" if trait["is_unsafe"] else "is safe"
        if trait["is_dyn_compatible"]:
            yield "is dyn compatible"

        required = []
        for item in self.items(printer, trait["items"]):
            yield from self.member(printer, item)
            kind, inner = variant_of(item["inner"])
            if not inner[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]]:
                required.append(item["name"])
        yield only("required items", required)

    def implementation(self, owner: Ref, block: Json) -> Iterator[str]:
        # rustdoc copies a blanket implementation to each type. The trait lists the original.
        if block["blanket_impl"] or block["is_negative"]:
            return
        target = self.printer(owner).type(block["for"])
        printer = replace(self.printer(owner), self_type=target)
        parameters, clause = printer.generics(block["generics"])
        target = target.replace(self.names[owner], "Self", 1) if target.split("<")[0] == self.names[owner] else target
        items = self.items(printer, block["items"])
        if not block["trait"]:
            context = "" if target == "Self" else f" in impl{parameters} {target}{clause}"
            yield from (fact + context for item in items for fact in self.member(printer, item))
            return

        trait = printer.path(block["trait"])
        if trait in UNSTABLE_TRAITS:
            return
        head = f"impl{parameters} {trait}{'' if target == 'Self' else ' for ' + target}{clause}"
        yield head
        yield from (f"{fact} in {head}" for item in items if "assoc_type" in item["inner"] for fact in self.member(printer, item))


def list_facts(crates: Crates) -> Surface:
    return Api(crates, {}).facts()


def list_documented_facts(crates: Crates) -> Surface:
    """The facts without those of hidden items, which no release promises."""
    documented = list_facts(crates.without_hidden())
    whole = Api(crates, documented).facts()
    return {group: facts & whole[group] for group, facts in documented.items() if group in whole}


def find_breaks(crates: Crates, released: Surface) -> Iterator[str]:
    """Describes each released fact that no longer holds."""
    present = Api(crates, released).facts()
    for group, facts in released.items():
        if group not in present:
            yield f"GONE {group}"
            continue
        lists = dict(fact.split(ONLY) for fact in present[group] if ONLY in fact)
        for fact in sorted(facts - present[group]):
            what, _, names = fact.partition(ONLY)
            if what not in lists:
                yield f"GONE {group}: {fact}"
            # A list may shrink, as when a method gets a default. A removed member has a fact of its own.
            elif added := set(lists[what].split()) - set(names.split()):
                yield f"ADDED {group}: {what}: {' '.join(sorted(added))}"


def to_text(surface: Surface) -> str:
    """A tab precedes each fact. The traits of a type share one line."""
    lines = []
    for group, facts in sorted(surface.items()):
        traits = {fact for fact in facts if fact.startswith("impl")}
        lines += [group, *(f"\t{fact}" for fact in sorted(facts - traits))]
        if traits:
            lines.append("\t" + "\t".join(sorted(traits)))
    return "\n".join(lines) + "\n"


def from_text(text: str) -> Surface:
    return {group: set(facts) for group, *facts in (line.split("\t") for line in text.replace("\n\t", "\t").splitlines())}
