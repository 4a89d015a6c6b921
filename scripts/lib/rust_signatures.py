"""Writes rustdoc's types and signatures as text. The text omits what callers cannot see: aliases, parameter names, and the order of bounds."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace

from .rustdoc import Crates, Json, Ref, variant_of


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


@dataclass(frozen=True)
class Printer:
    crates: Crates
    crate: str
    name_of: Callable[[Ref], str]
    self_type: str = ""
    # The arguments of the alias that is being expanded, by the names of its parameters.
    bound_to: dict[str, str] = field(default_factory=dict)

    def type(self, value: Json) -> str:
        kind, inner = variant_of(value)
        match kind:
            case "primitive" | "generic":
                return self.bound_to.get(inner, inner)
            case "resolved_path":
                path = self.path(inner)
                return "Self" if path == self.self_type else path
            case "tuple":
                return f"({', '.join(map(self.type, inner))}{',' * (len(inner) == 1)})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                lifetime = self.lifetime(inner["lifetime"])
                return f"&{lifetime and lifetime + ' '}{'mut ' * inner['is_mutable']}{self.type(inner['type'])}"
            case "raw_pointer":
                return f"*{'mut' if inner['is_mutable'] else 'const'} {self.type(inner['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "dyn_trait":
                parts = [*sorted(self.path(one["trait"]) for one in inner["traits"]), inner["lifetime"]]
                return f"dyn {' + '.join(filter(None, parts))}"
            case "function_pointer":
                return self.function("", inner | {"generics": {"params": inner["generic_params"], "where_predicates": []}})
            case "qualified_path":
                return f"{self.type(inner['self_type'])}::{inner['name']}{self.arguments(inner['args'])}"
        raise SystemExit(f"FAILED: rustdoc has written an unknown kind of type: {value}")

    def lifetime(self, name: str | None) -> str:
        """An elided lifetime is empty."""
        return "" if name is None or name == "'_" else self.bound_to.get(name, name)

    def path(self, path: Json) -> str:
        ref = Ref(self.crate, path["id"])
        ref = self.crates.definition(ref) or ref
        if self.crates.kind(ref) != "type_alias":
            return self.name_of(ref) + self.arguments(path["args"])

        alias = self.crates.inner(ref)[1]
        given = path["args"]["angle_bracketed"]["args"] if path["args"] else []
        inside = replace(self, crate=ref.crate, bound_to={})
        for position, parameter in enumerate(alias["generics"]["params"]):
            if position < len(given):
                inside.bound_to[parameter["name"]] = self.argument(given[position])
            elif "type" in parameter["kind"]:
                inside.bound_to[parameter["name"]] = inside.type(parameter["kind"]["type"]["default"])
        return inside.type(alias["type"])

    def argument(self, argument: Json) -> str:
        kind, inner = variant_of(argument)
        if kind == "lifetime":
            return self.lifetime(inner)
        return self.type(inner) if kind == "type" else str(inner["value"] or inner["expr"])

    def arguments(self, arguments: Json | None) -> str:
        if not arguments:
            return ""
        kind, inner = variant_of(arguments)
        if kind == "parenthesized":
            return self.call(map(self.type, inner["inputs"]), inner["output"])

        parts = [self.argument(argument) for argument in inner["args"]]
        for constraint in inner["constraints"]:
            kind, binding = variant_of(constraint["binding"])
            parts.append(constraint["name"] + (f" = {self.argument(binding)}" if kind == "equality" else f": {self.bounds(binding)}"))
        return angled(filter(None, parts))

    def bound(self, bound: Json) -> str:
        kind, inner = variant_of(bound)
        if kind == "trait_bound":
            return ("?" if inner["modifier"] == "maybe" else "") + self.path(inner["trait"])
        if kind == "use":
            return f"use<{', '.join(variant_of(captured)[1] for captured in inner)}>"
        return str(inner)

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(sorted(map(self.bound, bounds)))

    def generics(self, generics: Json) -> tuple[str, str]:
        """Returns the parameter list and the where clause. All bounds are moved to the clause."""
        parameters = []
        conditions: set[str] = set()
        for parameter in generics["params"]:
            name, (kind, inner) = parameter["name"], variant_of(parameter["kind"])
            if kind == "lifetime":
                parameters.append(name)
                conditions |= {f"{name}: {other}" for other in inner["outlives"]}
            elif kind == "const":
                parameters.append(f"const {name}: {self.type(inner['type'])}" + (f" = {inner['default']}" if inner["default"] else ""))
            elif not inner["is_synthetic"]:
                parameters.append(name + (f" = {self.type(inner['default'])}" if inner["default"] else ""))
                conditions |= {f"{name}: {self.bound(bound)}" for bound in inner["bounds"]}

        for kind, inner in map(variant_of, generics["where_predicates"]):
            if kind == "lifetime_predicate":
                conditions |= {f"{inner['lifetime']}: {other}" for other in inner["outlives"]}
            else:
                conditions |= {f"{self.type(inner['type'])}: {self.bound(bound)}" for bound in inner["bounds"]}
        return angled(parameters), f" where {', '.join(sorted(conditions))}" if conditions else ""

    def call(self, inputs: Iterable[str], output: Json | None) -> str:
        return f"({', '.join(inputs)})" + (f" -> {self.type(output)}" if output else "")

    def function(self, name: str, function: Json) -> str:
        header, signature = function["header"], function["sig"]
        parameters, clause = self.generics(function["generics"])
        inputs = ["self: " * (label == "self") + self.type(value) for label, value in signature["inputs"]]
        qualifiers = "async " * header["is_async"] + "unsafe " * header["is_unsafe"] + "extern " * (header["abi"] != "Rust")
        return f"{qualifiers}fn {name}{parameters}{self.call(inputs, signature['output'])}{clause}"
