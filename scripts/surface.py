#!/usr/bin/env python3
"""surface.py: checks that no flag, JSON field, HTTP route, metric, or public Rust name of a release is gone.

    bash .ci/run release surface                 builds the workspace, and runs the check
    python3 scripts/surface.py check [DIR]       DIR has the programs and libbeachdb.rlib; default: target/release
    python3 scripts/surface.py record COMMIT     builds the commit in target/surface, and writes tests/released/COMMIT/*.txt

Each line of these files is a group, a tab, and the names in the group. The check prints each name that is gone, and then exits with 1.
It compares names only, and no types, values, or signatures.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from lib import surface_flags, surface_http, surface_json, surface_rust
from lib.launch import Launcher, free_ports
from lib.script import ROOT, TARGET, help_if_asked, need

Surface = dict[str, set[str]]
RELEASED = ROOT / "tests/released"
KINDS = ["flags", "json", "routes", "metrics", "rust"]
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


def record(commit: str, work: Path) -> None:
    sources = TARGET / "surface" / commit
    sources.mkdir(parents=True, exist_ok=True)
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=sources, check=True)
    build = "cargo build --locked --workspace --bins --message-format=json --config profile.dev.opt-level=0 --config profile.dev.debug=false"
    messages = map(json.loads, subprocess.check_output(build.split(), cwd=sources).splitlines())
    crates = surface_rust.Crates([message for message in messages if message["reason"] == "compiler-artifact"], work)
    surfaces = observe(sources / "target/debug", surface_http.list_routes(sources), work) | {"rust": surface_rust.list_names(crates)}
    (RELEASED / commit).mkdir(exist_ok=True)
    for kind, surface in surfaces.items():
        lines = [f"{group}\t{' '.join(sorted(names))}\n" for group, names in sorted(surface.items()) if names]
        (RELEASED / commit / f"{kind}.txt").write_text("".join(lines))


def read(file: Path) -> Surface:
    return {group: set(names.split()) for group, names in (line.split("\t") for line in file.read_text().splitlines())}


def check(release: Path, programs: Path, work: Path) -> bool:
    released = {kind: read(release / f"{kind}.txt") for kind in KINDS}
    present = observe(programs, released["routes"], work) | {"rust": surface_rust.find_names(released["rust"], programs, work)}
    is_complete = True
    for kind, surface in released.items():
        gone = [f"{group}: {name}" for group, names in surface.items() for name in sorted(names - present[kind].get(group, set()))]
        print(f"{kind} of {release.name}: {sum(map(len, surface.values()))} names, {len(gone)} gone", *gone, sep="\n  GONE ")
        is_complete &= not gone
    return is_complete


def main() -> None:
    arguments = sys.argv[1:]
    help_if_asked(__doc__, (arguments[:1], len(arguments)) not in ((["check"], 1), (["check"], 2), (["record"], 2)))
    need("curl", "rustc")
    with tempfile.TemporaryDirectory() as work:
        if arguments[0] == "record":
            record(arguments[1], Path(work))
        elif not check(RELEASED / "70f3bfb", Path(arguments[1]).resolve() if arguments[1:] else TARGET / "release", Path(work)):
            sys.exit(1)


if __name__ == "__main__":
    main()
