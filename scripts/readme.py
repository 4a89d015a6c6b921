#!/usr/bin/env python3
"""Follows README.md: runs each line of its `sh` blocks on a terminal, in order, in this checkout.

A `text` block must be the end of the previous command's output, apart from measured figures.
The programs are installed into a temporary directory. The script needs nc, etcd, and README's ports.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import pty
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
MAX_WORDS = 900
# A step may include an optimized build.
STEP_SECONDS = 2400
PORTS = [7400, 7401, 7402, 2379, 2380]
DATA = [ROOT / "beachd-data", ROOT / "target/etcd-data"]

# These commands keep running. Each is ready after it has printed this text.
SERVERS = {
    "cargo run": "beachd ready",
    "cargo run -- demo": "Ctrl-C",
    "beachd": "beachd ready",
    "etcd --data-dir target/etcd-data": "ready to serve client requests",
}
# Before this command, README asks for a Ctrl-C in the terminal of that one.
STOPS = {"bash scripts/install.sh": "cargo run -- demo", "beachd": "cargo run"}
INSTALLED = {"beachd", "beachctl", "beach-loadgen", "manifest_dump", "sst_dump", "wal_dump"}


class Failure(Exception):
    """A reader would be stuck here."""


@dataclass
class Step:
    command: str
    output: str = ""


class Terminal:
    """A command on its own pseudo-terminal."""

    def __init__(self, command: str, environment: dict[str, str]) -> None:
        self._screen, inner = pty.openpty()
        self._output = bytearray()
        self._process = subprocess.Popen(["bash", "-c", command], cwd=ROOT, env=environment, stdin=inner, stdout=inner, stderr=inner, start_new_session=True)
        os.close(inner)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        # Linux reports a closed terminal as an error.
        with contextlib.suppress(OSError):
            while chunk := os.read(self._screen, 65536):
                self._output += chunk
        os.close(self._screen)

    def text(self) -> str:
        """The visible text, without colors and overwritten progress."""
        plain = re.sub(r"\x1b\[[0-9;]*[A-Za-z]", "", self._output.decode(errors="replace"))
        return "\n".join(line.rstrip("\r").rpartition("\r")[2] for line in plain.split("\n"))

    def wait_for(self, text: str) -> None:
        deadline = time.monotonic() + STEP_SECONDS
        while text not in self.text():
            if not self._reader.is_alive() or time.monotonic() > deadline:
                raise Failure(f"the command did not print `{text}`:\n{self.text()}")
            time.sleep(0.1)

    def wait(self) -> None:
        code = self._process.wait(STEP_SECONDS)
        self._reader.join(STEP_SECONDS)
        if code != 0:
            raise Failure(f"the command exited with {code}:\n{self.text()}")

    def interrupt(self) -> None:
        os.killpg(self._process.pid, signal.SIGINT)
        self.wait()

    def kill(self) -> None:
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()


def read_steps(page: str) -> list[Step]:
    steps: list[Step] = []
    for language, block in re.findall(r"^```(\w*)\n(.*?)^```$", page, re.M | re.S):
        if language == "sh":
            steps += [Step(line) for line in block.splitlines()]
        elif language == "text":
            steps[-1].output = block
    if missing := {*SERVERS, *STOPS} - {step.command for step in steps}:
        raise Failure(f"README lacks these commands: {sorted(missing)}")
    return steps


def shape(output: str) -> list[str]:
    """The lines without their parts that depend on the machine's speed."""
    lines = [line for line in output.strip().splitlines() if not re.match(r" *[≤>] |warning: ", line)]
    lines = [re.sub(r"^valid: .*(trusted|--no-probe)$", "valid", line) for line in lines]
    return [" ".join(re.sub(r"[1-9][0-9,.]*( (µs|ms|s)\b)?", "N", line).split()) for line in lines]


def follow(steps: list[Step], environment: dict[str, str], cleanup: contextlib.ExitStack) -> None:
    terminals: dict[str, Terminal] = {}
    for step in steps:
        if step.command in STOPS:
            terminals[STOPS[step.command]].interrupt()

        print(f"$ {step.command}", flush=True)
        begin = time.monotonic()
        terminal = terminals[step.command] = Terminal(step.command, environment)
        cleanup.callback(terminal.kill)
        if step.command in SERVERS:
            terminal.wait_for(SERVERS[step.command])
        else:
            terminal.wait()
        print(*terminal.text().splitlines()[-10:], f"({time.monotonic() - begin:.0f} s)", sep="\n", flush=True)

        expected = shape(step.output)
        if expected and shape(terminal.text())[-len(expected):] != expected:
            raise Failure(f"README shows a different output:\n{step.output}")


def check_machine() -> None:
    """The steps must not touch a user's data or servers."""
    for path in DATA:
        if path.exists():
            raise Failure(f"{path} already exists; move it away first")
    for port in PORTS:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                raise Failure(f"another server listens on 127.0.0.1:{port}; stop it first")


def check_readme(runs_tests: bool) -> None:
    page = (ROOT / "README.md").read_text(encoding="utf-8")
    if len(page.split()) >= MAX_WORDS:
        raise Failure(f"README has {len(page.split())} words, and must have fewer than {MAX_WORDS}")
    steps = [step for step in read_steps(page) if runs_tests or not step.command.startswith("cargo test")]
    check_machine()

    with tempfile.TemporaryDirectory() as prefix, contextlib.ExitStack() as cleanup:
        for path in DATA:
            cleanup.callback(shutil.rmtree, path, ignore_errors=True)
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("BEACHD_", "BEACHCTL_", "ETCD_"))}
        environment.update(CARGO_INSTALL_ROOT=prefix, PATH=f"{prefix}/bin:{environment['PATH']}")
        follow(steps, environment, cleanup)
        if missing := INSTALLED - set(os.listdir(f"{prefix}/bin")):
            raise Failure(f"these programs were not installed: {sorted(missing)}")
    print(f"readme.py: {len(steps)} steps succeeded")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--no-tests", action="store_true", help="omit `cargo test`")
    arguments = parser.parse_args()

    # A background job ignores SIGINT, and the servers would inherit this.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    try:
        check_readme(not arguments.no_tests)
    except (Failure, subprocess.TimeoutExpired) as failure:
        print(f"readme.py: {failure}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
