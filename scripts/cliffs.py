#!/usr/bin/env python3
"""cliffs.py: counts the instructions or syncs of operations whose simplest implementation would cost many times more.

    bash .ci/run instructions              builds the programs as CI does, and runs this script
    python3 scripts/cliffs.py [DIR]        DIR has beachd and beachctl; default: target/release

One node runs under callgrind. Each count is divided by the number of keys, lines, or watches. The exit code is 1 if a count is above its
limit, or if a result is wrong, and 3 without valgrind. `callgrind_annotate target/instructions/cliffs.out.N` shows the Nth measurement.
"""

import contextlib
import json
import re
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from instructions import OUT, QUIET, callgrind, instructions_in, key_of, work_dir
from lib.grpc import Caller, Stream, field, fields
from lib.launch import Launcher
from lib.script import TARGET, help_if_asked, need

# For CI's build. Each limit is about one and a half times the count, because timers and jobs vary it.
LIMITS: dict[str, tuple[str, float]] = {
    "piped put": ("syncs", 0.05),
    "piped get": ("instructions", 16_000),
    "import --if-absent": ("syncs", 0.006),
    "keys --count": ("instructions", 1_800),
    "resumed watch": ("instructions", 200_000),
    "progress request": ("instructions", 1_100),
    "key of a lease": ("instructions", 18_000),
    "previous value": ("instructions", 14_000),
    "line of a script": ("instructions", 300_000),
}
KEYS = 8_000
LINES = 1_000
WATCHES = 300
PROGRESS_REQUESTS = 50
LEASE = 7
EVENTS, LEASE_KEYS, PREVIOUS = 11, 5, 3  # field numbers


class Node:
    """A node under callgrind, and the counts of its measurements."""

    def __init__(self, launcher: Launcher, programs: Path) -> None:
        self.launcher, self.programs = launcher, programs
        self.address = launcher.start_beachd("beachd", *callgrind(OUT / "cliffs.out"), programs / "beachd", *QUIET)
        self.counts: dict[str, float] = {}

    def connect(self) -> socket.socket:
        return socket.create_connection(self.address)

    def call(self, method: bytes, requests: list[bytes]) -> list[bytes]:
        with self.connect() as server:
            responses = Caller(server, b"/etcdserverpb." + method).call(requests)
        self.launcher.check(all(responses), f"{method!r} has failed")
        return responses

    def watch(self, requests: list[bytes]) -> Stream:
        stream = Stream(self.connect(), b"/etcdserverpb.Watch/Watch")
        stream.send([field(1, request) for request in requests])
        return stream

    def pipe(self, lines: list[bytes]) -> list[bytes]:
        """Sends all lines without a wait, as netcat does, and returns the replies."""
        with self.connect() as server:
            threading.Thread(target=server.sendall, args=(b"".join(line + b"\n" for line in [*lines, b"QUIT"]),)).start()
            return server.makefile("rb").readlines()[:-1]

    def ctl(self, *args: str, text: str = "", under: tuple[str, ...] = ()) -> str:
        command = [*under, str(self.programs / "beachctl"), "--endpoints=%s:%d" % self.address, "--timeout=60s", *args]
        return subprocess.run(command, input=text, stdout=subprocess.PIPE, text=True, check=True).stdout

    def revision(self) -> int:
        return int(fields(fields(self.call(b"KV/Range", [field(1, b"none")])[0])[1][0])[3][0])

    def syncs(self) -> int:
        with build_opener(ProxyHandler({})).open("http://%s:%d/metrics" % self.address) as response:
            return int(re.findall(r"^etcd_disk_wal_fsync_duration_seconds_count (\d+)", response.read().decode(), re.MULTILINE)[0])

    def control(self, command: str) -> None:
        subprocess.run(["vgdb", f"--pid={self.launcher.processes['beachd'].pid}", command], capture_output=True, check=True)

    @contextlib.contextmanager
    def measuring(self, name: str, items: int) -> Iterator[None]:
        before = self.syncs()
        self.control("zero")
        yield
        self.control("dump")
        totals = {"instructions": instructions_in(OUT / f"cliffs.out.{len(self.counts) + 1}"), "syncs": self.syncs() - before}
        self.counts[name] = totals[LIMITS[name][0]] / items


def events(stream: Stream, count: int) -> list[bytes]:
    found: list[bytes] = []
    while len(found) < count:
        found += fields(next(stream.responses))[EVENTS]
    return found


def piped_text(node: Node) -> None:
    with node.measuring("piped put", LINES):
        node.pipe([b"PUT text/%d v%d" % (n, n) for n in range(LINES)])
    with node.measuring("piped get", LINES):
        replies = node.pipe([b"GET text/%d" % n for n in range(LINES)])
    node.launcher.check([reply.split()[1] for reply in replies] == [b"v%d" % n for n in range(LINES)], "the values are wrong")


def bulk_commands(node: Node) -> None:
    lines = "".join(json.dumps({"key": "bulk/" + key_of(n).decode(), "value": "v"}) + "\n" for n in range(KEYS))
    with node.measuring("import --if-absent", KEYS):
        node.ctl("import", "--if-absent", "-", text=lines)
    with node.measuring("keys --count", KEYS):
        count = node.ctl("keys", "bulk/", "--count")
    node.launcher.check(int(count) == KEYS, f"the count is {count}")


def watches(node: Node) -> None:
    keys = [b"watched/%d" % n for n in range(WATCHES)]
    # A node keeps many changes in memory only after it has had a watch.
    next(node.watch([field(1, b"none")]).responses)
    start = node.revision() + 1
    node.ctl("load", "--tsv", "--no-header", "-", text="".join(f"other/{n}\tv\n" for n in range(3 * KEYS)))
    node.pipe([b"PUT %s v" % key for key in keys])

    with node.measuring("resumed watch", WATCHES):
        stream = node.watch([field(1, key) + field(3, start) for key in keys])
        events(stream, WATCHES)
    with node.measuring("progress request", WATCHES * PROGRESS_REQUESTS):
        for _ in range(PROGRESS_REQUESTS):
            stream.send([field(3, b"")])
            node.launcher.check(not fields(next(stream.responses))[EVENTS], "an event was repeated")
    stream.server.close()


def large_lease(node: Node) -> None:
    node.call(b"Lease/LeaseGrant", [field(1, 3_600) + field(2, LEASE)])
    for first in range(0, KEYS, 100):
        node.call(b"KV/Txn", [b"".join(field(2, field(2, field(1, b"leased/" + key_of(n)) + field(3, LEASE))) for n in range(first, first + 100))])
    node.ctl("compact")
    with node.measuring("key of a lease", KEYS):
        keys = fields(node.call(b"Lease/LeaseTimeToLive", [field(1, LEASE) + field(2, 1)])[0])[LEASE_KEYS]
    node.launcher.check(len(keys) == KEYS, f"the lease has {len(keys)} keys")


def large_delete(node: Node) -> None:
    prefix = field(1, b"bulk/") + field(2, b"bulk0")
    node.call(b"KV/DeleteRange", [prefix])
    start = node.revision()
    with node.measuring("previous value", KEYS):
        deletes = events(node.watch([prefix + field(3, start) + field(6, 1)]), KEYS)
    node.launcher.check(all(fields(event)[PREVIOUS] for event in deletes), "a previous value is missing")


def script(node: Node) -> None:
    """Counts in beachctl. The difference of two runs excludes its start."""
    profile = OUT / "script.out"
    totals = []
    for lines in (1, 1 + LINES // 5):
        output = node.ctl(text="get text/7\n" * lines, under=tuple(callgrind(profile)))
        node.launcher.check(output.count("v7") == lines, "the script's output is wrong")
        totals.append(instructions_in(profile))
    node.counts["line of a script"] = (totals[1] - totals[0]) / (LINES // 5)


def main() -> int:
    help_if_asked(__doc__)
    need("valgrind")
    OUT.mkdir(parents=True, exist_ok=True)
    with work_dir() as work, Launcher(Path(work)) as launcher:
        node = Node(launcher, Path(sys.argv[1]) if len(sys.argv) > 1 else TARGET / "release")
        for step in (piped_text, bulk_commands, watches, large_lease, large_delete, script):
            step(node)

    for name, (unit, limit) in LIMITS.items():
        print(f"{name}: {node.counts[name]:,.3f} {unit}, {node.counts[name] / limit:.2f} of the limit")
    return int(any(node.counts[name] > limit for name, (_, limit) in LIMITS.items()))


if __name__ == "__main__":
    sys.exit(main())
