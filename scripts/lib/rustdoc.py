"""Reads rustdoc's JSON for the published crates of a workspace, and follows references from one crate to another."""

import copy
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

Json = dict[str, Any]
JSON_FLAGS = ["-Zunstable-options", "--output-format=json", "--document-hidden-items", "--cap-lints=allow"]


class Ref(NamedTuple):
    """An item's number is valid only in the documentation of one crate."""

    crate: str
    number: int


def variant_of(value: str | Json) -> tuple[str, Any]:
    """Splits one of rustdoc's enums into its tag and its contents."""
    if isinstance(value, str):
        return value, None
    [(tag, contents)] = value.items()
    return tag, contents


def document(sources: Path, build: list[str], work: Path) -> dict[str, Json]:
    """Runs the cargo command `build`, and returns the documentation of each published library by its name.

    JSON output needs RUSTC_BOOTSTRAP. Only rustdoc gets this variable, because cargo would compile the dependencies again.
    """
    output = subprocess.check_output([*build, "--message-format=json-render-diagnostics"], cwd=sources)
    libraries = {}
    variables = {}
    for message in map(json.loads, output.splitlines()):
        if message["reason"] == "build-script-executed":
            variables[message["package_id"]] = dict(message["env"])
        elif message["reason"] == "compiler-artifact" and {"lib", "rlib", "proc-macro"} & set(message["target"]["kind"]):
            libraries[message["package_id"]] = message

    metadata = json.loads(subprocess.check_output("cargo metadata --locked --format-version=1 --filter-platform=host-tuple".split(), cwd=sources))
    dependencies = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    directories = {Path(library["filenames"][0]).parent for library in libraries.values()}
    crates = {}
    for package in metadata["packages"]:
        if package["id"] not in metadata["workspace_members"] or package["publish"] == []:
            continue
        target = libraries[package["id"]]["target"]
        command = ["rustdoc", target["src_path"], f"--crate-name={target['name']}", f"--edition={target['edition']}", f"--out-dir={work}"]
        command += JSON_FLAGS
        command += [f'--cfg=feature="{feature}"' for feature in libraries[package["id"]]["features"]]
        command += [f"-Ldependency={directory}" for directory in directories]
        for dependency in dependencies[package["id"]]:
            if any(use["kind"] is None for use in dependency["dep_kinds"]):
                command.append(f"--extern={dependency['name']}={libraries[dependency['pkg']]['filenames'][0]}")
        env = {**os.environ, **variables.get(package["id"], {}), "RUSTC_BOOTSTRAP": "1", "CARGO_PKG_VERSION": package["version"]}
        subprocess.run(command, env=env, check=True)
        crates[target["name"]] = json.loads((work / f"{target['name']}.json").read_text())
    return crates


class Crates:
    """The documentation of several crates as one graph."""

    def __init__(self, crates: dict[str, Json]) -> None:
        self.crates = crates
        self.roots = [Ref(name, crate["root"]) for name, crate in sorted(crates.items())]
        self.definitions = {
            (summary["kind"], *summary["path"]): Ref(name, int(number))
            for name, crate in crates.items()
            for number, summary in crate["paths"].items()
            if number in crate["index"] and summary["crate_id"] == 0
        }

    def without_hidden(self) -> "Crates":
        """The same crates, in which no module, trait, type, or implementation lists an item that `cargo doc` hides."""
        crates = copy.deepcopy(self.crates)
        for crate in crates.values():
            hidden = {item["id"] for item in crate["index"].values() if "doc(hidden)" in json.dumps(item["attrs"])}
            for item in crate["index"].values():
                kind, inner = variant_of(item["inner"])
                if field := {"module": "items", "trait": "items", "impl": "items", "struct": "impls", "enum": "impls"}.get(kind):
                    inner[field] = [number for number in inner[field] if number not in hidden]
        return Crates(crates)

    def item(self, ref: Ref) -> Json:
        item: Json = self.crates[ref.crate]["index"][str(ref.number)]
        return item

    def inner(self, ref: Ref) -> tuple[str, Any]:
        return variant_of(self.item(ref)["inner"])

    def summary(self, ref: Ref) -> Json:
        """The item's kind, and the path of its definition, which may lead through private modules."""
        summary: Json = self.crates[ref.crate]["paths"][str(ref.number)]
        return summary

    def definition(self, ref: Ref) -> Ref | None:
        """Returns the item in the crate that defines it, or None if it belongs to another project."""
        if self.crates[ref.crate]["index"].get(str(ref.number), {}).get("crate_id") == 0:
            return ref
        summary = self.summary(ref)
        return self.definitions.get((summary["kind"], *summary["path"]))

    def exports(self, module: Ref) -> list[tuple[str, Ref]]:
        """The public names of a module. An explicit name hides the same name from a glob."""
        named, globbed = [], []
        inner = self.inner(module)[1]
        for ref in (Ref(module.crate, number) for number in inner.get("variants") or inner["items"]):
            kind, use = self.inner(ref)
            if kind != "use":
                named.append((self.item(ref)["name"], ref))
                continue
            target = Ref(module.crate, use["id"])
            target = self.definition(target) or target
            if use["is_glob"]:
                globbed += self.exports(target)
            else:
                named.append((use["name"], target))

        taken = {(name, self.is_value(ref)) for name, ref in named}
        return named + [(name, ref) for name, ref in globbed if (name, self.is_value(ref)) not in taken]

    def kind(self, ref: Ref) -> str:
        return self.inner(ref)[0] if self.definition(ref) else "foreign"

    def is_value(self, ref: Ref) -> bool:
        return self.kind(ref) in ("function", "constant", "static")

    def walk(self, path: str, module: Ref, parents: tuple[Ref, ...] = ()) -> Iterator[tuple[str, str, Ref]]:
        """Yields the module's path, the name, and the item for every public path below a module."""
        for name, ref in self.exports(module):
            yield path, name, ref
            if self.kind(ref) == "module" and ref not in parents:
                yield from self.walk(f"{path}::{name}", ref, (*parents, module))
