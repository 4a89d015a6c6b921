"""The public Rust API: every name that is reachable through the crate `beachdb`.

rustdoc's JSON lists the names of a release. The check needs only a stable compiler: it compiles one line of Rust for each name.

    mod engine: Db DbOptions
    struct engine::Db: ::open .field +Send            an associated item, a field, and a trait that the type implements
    enum engine::DbError: Closed Io Io.0 ::kind       variants and their fields
"""

import collections
import functools
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Item = dict[str, Any]
TRAITS = {
    **{name: name for name in "Clone Copy Default Eq Iterator Ord PartialEq PartialOrd Send Sync".split()},
    **{path.split("::")[1]: f"std::{path}" for path in "error::Error fmt::Debug fmt::Display hash::Hash io::Read ops::Deref str::FromStr".split()},
}
# The compiler has found the name, but cannot infer its type parameters.
INFERENCE_ERRORS = {"E0034", "E0282", "E0283", "E0284", "E0790"}


class Crates:
    """The documentation of the libraries that `cargo build --message-format=json` has reported."""

    def __init__(self, artifacts: list[Item], work: Path) -> None:
        self.libraries = {one["target"]["name"]: one for one in artifacts if one["target"]["kind"] == ["lib"]}
        self.work = work

    @functools.cache
    def load(self, crate: str) -> Item:
        files = {name: Path(one["filenames"][0]) for name, one in self.libraries.items()}
        command = ["rustdoc", "--edition=2024", f"--crate-name={crate}", self.libraries[crate]["target"]["src_path"], f"--out-dir={self.work}"]
        command += ["-Zunstable-options", "--output-format=json", "--document-hidden-items", f"-L{files['bytes'].parent}"]
        command += [f"--extern={name}={file}" for name, file in files.items() if name != crate]
        subprocess.run(command, env={**os.environ, "RUSTC_BOOTSTRAP": "1", "CARGO_PKG_VERSION": "0"}, check=True)
        documentation: Item = json.loads((self.work / f"{crate}.json").read_text())
        return documentation

    def find(self, crate: str, number: int) -> tuple[str, Item | None]:
        """Returns the crate that defines an item, and the item unless it belongs to another project."""
        if item := self.load(crate)["index"].get(str(number)):
            return crate, item
        wanted = self.load(crate)["paths"][str(number)]
        owner = wanted["path"][0]
        if not owner.startswith("beachdb"):
            return owner, None
        paths = self.load(owner)["paths"].items()
        return self.find(owner, next(n for n, one in paths if (one["path"], one["kind"]) == (wanted["path"], wanted["kind"])))

    def items(self, crate: str, numbers: list[int | None]) -> list[Item]:
        return [self.load(crate)["index"][str(number)] for number in numbers if number is not None]

    def exports(self, crate: str, module: Item) -> Iterator[tuple[str, str, Item | None]]:
        """The name, the crate, and the item of each export of a module."""
        for item in self.items(crate, module["inner"]["module"]["items"]):
            use = item["inner"].get("use")
            owner, target = self.find(crate, use["id"]) if use else (crate, item)
            if use and use["is_glob"] and target:
                yield from self.exports(owner, target)
            else:
                yield use["name"] if use else item["name"], owner, target

    def fields(self, crate: str, shape: str | Item) -> list[str]:
        """The public fields of a struct or a variant."""
        inner = [] if isinstance(shape, str) else next(iter(shape.values()))
        return [field["name"] for field in self.items(crate, inner["fields"] if isinstance(inner, dict) else inner)]

    def members(self, crate: str, kind: str, inner: Item) -> Iterator[str]:
        if kind == "trait":
            yield from (f"::{item['name']}" for item in self.items(crate, inner["items"]) if "assoc_type" not in item["inner"])
            return
        if kind == "struct":
            yield from (f".{field}" for field in self.fields(crate, inner["kind"]))
        for variant in self.items(crate, inner.get("variants", [])):
            yield variant["name"]
            yield from (f"{variant['name']}.{field}" for field in self.fields(crate, variant["inner"]["variant"]["kind"]))
        is_generic = any("lifetime" not in parameter["kind"] for parameter in inner["generics"]["params"])
        for block in (item["inner"]["impl"] for item in self.items(crate, inner["impls"])):
            if not block["trait"]:
                yield from (f"::{item['name']}" for item in self.items(crate, block["items"]))
            elif block["trait"]["path"] in TRAITS and not (is_generic or block["is_negative"] or block["blanket_impl"]):
                yield f"+{block['trait']['path']}"


def list_names(crates: Crates) -> dict[str, set[str]]:
    """An item with several paths has its members listed under the shortest one."""
    surface: dict[str, set[str]] = {}
    seen = set()
    modules = collections.deque([("beachdb", "beachdb", crates.items("beachdb", [crates.load("beachdb")["root"]])[0])])
    while modules:
        path, crate, module = modules.popleft()
        for name, owner, item in crates.exports(crate, module):
            surface.setdefault(f"mod {path}", set()).add(name)
            if not item or (owner, item["id"]) in seen:
                continue
            seen.add((owner, item["id"]))
            [(kind, inner)] = item["inner"].items()
            if kind == "module":
                modules.append((f"{path}::{name}", owner, item))
            elif kind in ("struct", "enum", "trait"):
                surface[f"{kind} {path}::{name}"] = set(crates.members(owner, kind, inner))
    return surface


def use_of(group: str, name: str) -> str:
    """Statements that compile only if the name exists and is public."""
    kind, path = group.split()
    if kind == "mod":
        return f"use {path}::{name} as _;"
    if name.startswith("::"):
        return f"let _ = {path}{name};"
    if name.startswith("+"):
        return f"fn has<T: {TRAITS[name[1:]]}>() {{}} has::<{path}>();"
    if name.startswith("."):
        return f"let value @ {path} {{ .. }} = any(); let _ = value{name};"
    variant, _, field = name.partition(".")
    return f"if let {path}::{variant} {{ {field and field + ': _,'} .. }} = any() {{}}"


def find_names(released: dict[str, set[str]], programs: Path, work: Path) -> dict[str, set[str]]:
    """Returns those of the released names that compile with `libbeachdb.rlib` in `programs`."""
    names = [(group, name) for group in released for name in sorted(released[group])]
    lines = [f"fn name_{number}() {{ {use_of(*name)} }}\n" for number, name in enumerate(names)]
    (work / "names.rs").write_text("".join(lines) + "fn any<T>() -> T { loop {} }\n")
    command = ["rustc", "--edition=2024", "--crate-type=lib", "--emit=metadata", "--error-format=json", "-Awarnings", "names.rs"]
    command += [f"--extern=beachdb={programs}/libbeachdb.rlib", f"-L{programs}/deps"]
    messages = subprocess.run(command, cwd=work, stderr=subprocess.PIPE, text=True).stderr
    found = {group: set(names) for group, names in released.items()}
    for error in map(json.loads, messages.splitlines()):
        is_summary = error["level"] == "failure-note" or error["message"].startswith("aborting due to")
        if is_summary or (error["code"] or {}).get("code") in INFERENCE_ERRORS:
            continue
        spans = [span for span in error["spans"] if span["is_primary"] and span["file_name"] == "names.rs"]
        if not spans:
            raise SystemExit(f"FAILED: {error['rendered']}")
        for span in spans:
            group, name = names[span["line_start"] - 1]
            found[group].discard(name)
    return found
