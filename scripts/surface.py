#!/usr/bin/env python3
"""surface.py: checks that the flags, JSON fields, HTTP routes, metrics, and Rust API of the recorded release still exist.

    bash .ci/run release surface                 builds the workspace, and runs the check
    python3 scripts/surface.py check [DIR]       DIR has the programs; default: target/release
    python3 scripts/surface.py rust              checks only the Rust API, which needs no programs
    python3 scripts/surface.py record COMMIT     builds the commit in target/surface, and writes tests/released/COMMIT/*.txt

The check prints each break, and then exits with 1. tests/released/README.md describes what it compares.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from lib import rustdoc, surface_flags, surface_http, surface_json, surface_rust
from lib.launch import Launcher, free_ports
from lib.script import ROOT, TARGET, help_if_asked, need

Surface = dict[str, set[str]]
RELEASED = ROOT / "tests/released"
# Every request enters the slow log, and a busy machine causes no election.
SETTINGS = ["--slow-log=1us", "--election-timeout=20s", "--segment-size=32MiB"]


def start_node(launcher: Launcher, programs: Path, number: int, ports: list[int], *flags: str) -> dict[str, str]:
    """Returns the node's addresses by the names of their flags."""
    name = str(number)
    addresses = {flag: f"127.0.0.1:{ports.pop()}" for flag in ("listen", "peer-listen", "http")}
    flags += tuple(f"--{flag}={address}" for flag, address in addresses.items())
    launcher.start(name, programs / "beachd", f"--node-id={name}", f"--data-dir={launcher.logs / name}", *SETTINGS, *flags, env={})
    probe = "/healthz" if "--join" in flags else "/readyz"
    launcher.wait_until_ready(name, lambda: surface_http.is_served("GET", addresses["http"], probe))
    return addresses


def observe(programs: Path, routes: Surface, work: Path) -> dict[str, Surface]:
    """Runs the programs, and returns every kind of name but the Rust API."""
    subprocess.run(["tar", "-xzf", RELEASED / "70f3bfb.tar.gz"], cwd=work, check=True)  # for the dump tools
    ports = list({port % 100: port for port in free_ports(50)}.values())  # A new region takes the ports that are 100 higher.
    with Launcher(work, passing_errors=(subprocess.CalledProcessError,)) as launcher:
        first, second = start_node(launcher, programs, 1, ports), start_node(launcher, programs, 2, ports, "--join")
        env = {"PATH": f"{programs}:{os.environ['PATH']}", "CLIENT": first["listen"], "HTTP": first["http"], "PEER": second["peer-listen"]}
        fields = surface_json.list_fields(surface_json.COMMANDS, env, work)
        metrics = surface_http.list_metrics(first["http"])
        fields |= surface_json.list_fields(surface_json.LAST_COMMANDS, env, work)
        routes = surface_http.find_routes(routes, start_node(launcher, programs, 3, ports))
    return {"flags": surface_flags.list_flags(programs), "json": fields, "routes": routes, "metrics": metrics}


def read_manual(sources: Path) -> str:
    """The pages, examples, and front pages that show the Rust API."""
    pages = [sources / "README.md", *sources.glob("docs/*.md"), *sources.glob("examples/*.rs")]
    lines = [line for crate in ("client", "engine", "server") for line in (sources / "src" / crate / "lib.rs").read_text().splitlines()]
    return "\n".join([page.read_text() for page in pages] + [line for line in lines if line.startswith("//!")])


def record(commit: str, work: Path) -> None:
    sources = TARGET / "surface" / commit
    sources.mkdir(parents=True, exist_ok=True)
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=sources, check=True)
    build = "cargo build --locked --workspace --bins --config profile.dev.opt-level=0 --config profile.dev.debug=false"
    crates = rustdoc.Crates(rustdoc.document(sources, build.split(), work))
    surfaces = observe(sources / "target/debug", surface_http.list_routes(sources), work)

    (RELEASED / commit).mkdir(exist_ok=True)
    api = surface_rust.promised(surface_rust.list_documented_facts(crates), read_manual(sources))
    (RELEASED / commit / "rust.txt").write_text(surface_rust.to_text(api))
    for kind, surface in surfaces.items():
        lines = [f"{group}\t{' '.join(sorted(names))}\n" for group, names in sorted(surface.items()) if names]
        (RELEASED / commit / f"{kind}.txt").write_text("".join(lines))


def read(file: Path) -> Surface:
    """Each line is a group, a tab, and the names in the group."""
    return {group: set(names.split()) for group, names in (line.split("\t") for line in file.read_text().splitlines())}


def files_of(kind: str) -> list[Path]:
    files = sorted(RELEASED.glob(f"*/{kind}.txt"))
    if not files:
        raise SystemExit(f"FAILED: no release in {RELEASED} has {kind}.txt")
    return files


def report(file: Path, released: Surface, breaks: list[str]) -> int:
    print(f"{file.stem} of {file.parent.name}: {sum(map(len, released.values()))} checked, {len(breaks)} broken", *breaks, sep="\n  ")
    return len(breaks)


def check_programs(programs: Path, work: Path) -> int:
    """Returns the number of breaks."""
    routes: Surface = {}
    for file in files_of("routes"):
        for group, paths in read(file).items():
            routes.setdefault(group, set()).update(paths)

    count = 0
    for kind, present in observe(programs, routes, work).items():
        for file in files_of(kind):
            released = read(file)
            gone = [f"GONE {group}: {name}" for group, names in released.items() for name in sorted(names - present.get(group, set()))]
            count += report(file, released, gone)
    return count


def check_rust(work: Path) -> int:
    """Returns the number of breaks."""
    # CI's `doc` part needs the same files in this directory.
    build = ["cargo", "check", "--locked", "--workspace", "--lib", f"--target-dir={TARGET / 'lint'}"]
    crates = rustdoc.Crates(rustdoc.document(ROOT, build, work))
    count = 0
    for file in files_of("rust"):
        released = surface_rust.from_text(file.read_text())
        changed = file.with_suffix(".changed")
        intended = set(changed.read_text().splitlines()) if changed.exists() else set()
        count += report(file, released, [line for line in surface_rust.find_breaks(crates, released) if line not in intended])
    return count


def main() -> None:
    arguments = sys.argv[1:]
    help_if_asked(__doc__, (arguments[:1], len(arguments)) not in ((["check"], 1), (["check"], 2), (["rust"], 1), (["record"], 2)))
    need("cargo", "curl", "rustdoc")
    with tempfile.TemporaryDirectory() as work:
        if arguments[0] == "record":
            record(arguments[1], Path(work))
            return
        breaks = check_rust(Path(work))
        if arguments[0] == "check":
            breaks += check_programs(Path(arguments[1]).resolve() if arguments[1:] else TARGET / "release", Path(work))
    sys.exit(1 if breaks else 0)


if __name__ == "__main__":
    main()
