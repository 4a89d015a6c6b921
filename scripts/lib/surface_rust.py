"""The Rust API that the manual promises, as facts that programs may rely on. A compatible change keeps every fact.

    enum beachdb_base::Example
        fn parse(&str) -> Option<Self>
        impl Clone
        variant Io.0: io::Error

A new field or variant is no break. A type has one name in all facts: the public path under which the release recorded it.
A type can therefore move, if `pub use` keeps its paths.
"""

import collections
import re
from collections.abc import Iterator
from dataclasses import replace

from .rust_signatures import Printer
from .rustdoc import Crates, Json, Ref, variant_of

Surface = dict[str, set[str]]
TYPES = ("struct", "enum", "trait")
# The exports of these modules are promised, with all their members.
FRONT_MODULES = re.compile(r"mod (beachdb_client(::(?!base)\w+)?|beachdb_engine::db)")
FRONT_TYPES = {"beachdb_server::Server", "beachdb_server::ServerConfig", "beachdb_server::EmbeddedError"}
# These modules must keep their paths to the promised types.
SPELLINGS = re.compile(r"mod beachdb(_engine|_server|::(client|engine|server|base::batch|proto)|_client::base::change)")
ROOT_PATHS = {"mod beachdb::base::batch": "WriteBatch", "mod beachdb::proto": "ErrorCode", "mod beachdb_client::base::change": "ChangeKind"}
PATH = re.compile(r"beachdb_\w+(?:::\w+)+")
# Stable Rust cannot name these traits.
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}
# Names in the standard library that several of its modules define.
AMBIGUOUS = {"Error", "IntoIter", "Iter", "Drain", "Ordering", "Range", "Result", "SocketAddr", "Weak", "Write"}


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
            yield from self.variants(printer, item)
        else:
            yield from self.trait(self.printer(ref), inner)
        for block in self.items(printer, inner["implementations" if kind == "trait" else "impls"]):
            yield from self.implementation(ref, block["inner"]["impl"])

    def fields(self, printer: Printer, owner: str, item: Json) -> Iterator[str]:
        """The facts of a struct or a variant."""
        contents = variant_of(variant_of(item["inner"])[1]["kind"])[1]
        if contents is None:
            yield f"{owner} is a unit"
            return
        for field in self.items(printer, contents if isinstance(contents, list) else contents["fields"]):
            yield f"{owner}.{field['name']}: {printer.type(field['inner']['struct_field'])}"

    def variants(self, printer: Printer, item: Json) -> Iterator[str]:
        for variant in self.items(printer, item["inner"]["enum"]["variants"]):
            yield from self.fields(printer, f"variant {variant['name']}", variant)

    def trait(self, printer: Printer, trait: Json) -> Iterator[str]:
        yield f"supertraits: {printer.bounds(trait['bounds']) or 'none'}"
        yield "is unsafe" if trait["is_unsafe"] else "is safe"
        if trait["is_dyn_compatible"]:
            yield "is dyn compatible"

        for item in self.items(printer, trait["items"]):
            yield from self.member(printer, item)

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


def promised(surface: Surface, manual: str) -> Surface:
    """The facts of the front modules, and of the types in their signatures. Such a type keeps only the methods that `manual` calls."""
    groups = {group.split()[1]: group for group in surface if not group.startswith("mod ")}
    kept = {group: facts for group, facts in surface.items() if FRONT_MODULES.fullmatch(group)}
    exported = {path for facts in kept.values() for fact in facts for path in PATH.findall(fact)} | FRONT_TYPES
    called = set(re.findall(r"(?:\.|::)(\w+)\(", manual))

    def is_promised(path: str, fact: str) -> bool:
        if fact.startswith(("fn ", "const ", "type ")) and not path.startswith(("beachdb_client", "beachdb_engine", "beachdb_server")):
            return re.split(r"\W", fact)[1] in called
        return not (fact.startswith("impl") and PATH.search(fact))

    def facts_of(paths: set[str]) -> Surface:
        return {groups[path]: {fact for fact in surface[groups[path]] if is_promised(path, fact)} for path in paths if path in groups}

    kept |= facts_of(exported)
    kept |= facts_of({path for facts in kept.values() for fact in facts for path in PATH.findall(fact)})

    uses = {f"use {path}" for path, group in groups.items() if group in kept}
    for group in filter(SPELLINGS.fullmatch, surface):
        kept[group] = {fact for fact in surface[group] & uses if fact.endswith(ROOT_PATHS.get(group, ""))}
    return {group: facts for group, facts in kept.items() if facts}


def find_breaks(crates: Crates, released: Surface) -> Iterator[str]:
    """Describes each released fact that no longer holds."""
    present = Api(crates, released).facts()
    for group, facts in released.items():
        if group not in present:
            yield f"GONE {group}"
            continue
        yield from (f"GONE {group}: {fact}" for fact in sorted(facts - present[group]))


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
