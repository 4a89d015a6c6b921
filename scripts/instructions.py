#!/usr/bin/env python3
"""instructions.py: counts the instructions that beachd executes for a put, a get, and etcd's Txn and Range, and compares them with stored counts.

    bash .ci/run instructions                    builds beachd as CI does, and runs this script
    python3 scripts/instructions.py [BEACHD]     default: target/release/beachd

Unlike a time, this count hardly depends on the machine or on its load. One client sends a fixed sequence of requests, 64 at a time, to a
node under callgrind. It then sends lone requests, back to back, to the leader of three such nodes. Their instructions, messages, and turns are
the sums of all three. The counts include all threads, but not the kernel.

The exit code is 1 if a count is a tenth above the stored one, and 3 without valgrind. After an intended change, update STORED.
`callgrind_annotate target/instructions/get.out` shows where the instructions are, and lone-NODE.out.N has those of the Nth kind of lone request.
"""

import json
import re
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from lib.grpc import Caller, field
from lib.launch import Launcher, free_ports, member_flags
from lib.script import TARGET, help_if_asked, need

# For CI's build, which has no link-time optimization, and with a history. Heartbeats and pulses add a fraction to a lone request's messages.
STORED: dict[str, dict[str, float]] = {
    "put": {"instructions": 12_500},
    "get": {"instructions": 6_400},
    "txn": {"instructions": 66_220},
    "range": {"instructions": 49_050},
    "lone put": {"instructions": 210_000, "messages": 4.3, "turns": 7.5},
    "lone get": {"instructions": 104_000, "messages": 4.1, "turns": 4.4},
    "lone txn": {"instructions": 300_000, "messages": 4.3, "turns": 7.9},
}
ALLOWED_RATIO = 1.1
REQUESTS = 12_800
BURST = 64
LONE_REQUESTS = 400
NODES = [1, 2, 3]
QUIET = ["--slow-log=off", "--p99-bound=off", "--log=error"]
VALUE = bytes(range(100))
GET, WRITE = 3, 6
NO_CRC = 1
MOD_REVISION = 2
HEADER = struct.Struct(">IBBHQII")
OUT = TARGET / "instructions"


def key_of(number: int) -> bytes:
    """Distinct keys of 16 bytes in a scattered order."""
    return b"%08x%08d" % (zlib.crc32(b"%d" % number), number)


def put(number: int) -> tuple[int, bytes]:
    """The opcode and the body (proto-spec/client.md)."""
    return WRITE, struct.pack(">BBHIQQ", 1, 0, 0, 1, 0, 0) + b"\x01\x10" + key_of(number) + bytes([len(VALUE)]) + VALUE


def get(number: int) -> tuple[int, bytes]:
    return GET, bytes(8) + key_of(number)


def ask(server: socket.socket, requests: list[tuple[int, bytes]]) -> None:
    """Sends the requests at once, and checks their replies."""
    server.sendall(b"".join(HEADER.pack(HEADER.size + len(body), 1, opcode, NO_CRC, n, 60_000, 0) + body for n, (opcode, body) in enumerate(requests)))
    for _ in requests:
        length, *_, number, status, _ = HEADER.unpack(server.recv(HEADER.size, socket.MSG_WAITALL))
        reply = server.recv(length - HEADER.size, socket.MSG_WAITALL)
        if status or requests[number][0] == GET and not reply.endswith(VALUE):
            sys.exit(f"instructions.py: a request has failed: {reply!r}")


def txn(number: int) -> bytes:
    """The shape of Kubernetes' writes: put the key if its revision is the expected one, and otherwise read it."""
    key = key_of(number)
    compare = field(2, MOD_REVISION) + field(3, key) + field(6, 0)
    return field(1, compare) + field(2, field(2, field(1, key) + field(2, VALUE))) + field(3, field(1, field(1, key)))


def send(server: socket.socket, kind: str, numbers: range = range(REQUESTS), at_once: int = BURST) -> None:
    """Sends all requests of one kind."""
    bursts = [range(at, at + at_once) for at in numbers[::at_once]]
    if kind in ("put", "get"):
        for burst in bursts:
            ask(server, list(map(put if kind == "put" else get, burst)))
        return

    caller = Caller(server, b"/etcdserverpb.KV/" + kind.title().encode())
    for burst in bursts:
        for response in caller.call([txn(n) if kind == "txn" else field(1, key_of(n)) for n in burst]):
            # Only a successful Txn has not read the value.
            if not response or (VALUE in response) != (kind == "range"):
                sys.exit(f"instructions.py: a call has failed: {response!r}")


def work_dir() -> tempfile.TemporaryDirectory[str]:
    """It is in memory if possible: on a slow disk, a node would run its timers more often."""
    return tempfile.TemporaryDirectory(dir="/dev/shm" if shutil.disk_usage("/dev/shm").free > 1 << 30 else OUT)


def callgrind(profile: Path) -> list[str]:
    return ["valgrind", "--quiet", "--tool=callgrind", f"--callgrind-out-file={profile}"]


def instructions_in(profile: Path) -> int:
    return next(int(line.split()[1]) for line in profile.read_text().splitlines() if line.startswith(("totals:", "summary:")))


def count(beachd: str, kinds: tuple[str, ...]) -> int:
    """The instructions of a whole run with the requests of these kinds."""
    profile = OUT / f"{kinds[-1] if kinds else 'start'}.out"
    with work_dir() as work, Launcher(Path(work)) as launcher:
        address = launcher.start_beachd("beachd", *callgrind(profile), beachd, *QUIET)
        # An earlier release begins its history only at the first transaction.
        with socket.create_connection(address) as server:
            server.sendall(b"TXN put history on\n")
            if not server.recv(100).startswith(b"PUT"):
                sys.exit("instructions.py: the first transaction has failed")
        with socket.create_connection(address) as server:
            ask(server, [put(REQUESTS + n) for n in range(BURST)])
        for kind in kinds:
            with socket.create_connection(address) as server:
                send(server, kind)
        launcher.stop("beachd", signal.SIGTERM)  # callgrind writes the profile at the exit
    return instructions_in(profile)


class Cluster:
    """Three nodes under callgrind. Their timers are slower than usual, because their code is slower too."""

    def __init__(self, launcher: Launcher, beachd: str) -> None:
        self.launcher = launcher
        self.clients, peers, self.http = (dict(zip(NODES, free_ports(len(NODES)))) for _ in range(3))
        for node in NODES:
            flags = member_flags("beachd", node, f"127.0.0.1:{self.clients[node]}", [f"127.0.0.1:{port}" for port in peers.values()])
            flags += [f"--data-dir={launcher.logs / str(node)}", f"--http=127.0.0.1:{self.http[node]}", "--heartbeat=1s", "--election-timeout=4s", *QUIET]
            launcher.start(str(node), *callgrind(OUT / f"lone-{node}.out"), beachd, *flags)
        for node in NODES:
            launcher.wait_until_ready(str(node), lambda: self.get(node, "readyz"))
        self.leader = next(node for node in NODES if json.loads(self.get(node, "status"))["role"] == "leader")

    def get(self, node: int, path: str) -> str:
        with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{self.http[node]}/{path}", timeout=60) as response:
            return str(response.read().decode())

    def counters(self) -> dict[str, int]:
        metrics = "".join(self.get(node, "metrics") for node in NODES)
        names = {"messages": "beachd_peer_messages_sent_total", "turns": "beachd_loop_turns_total"}
        return {unit: sum(map(int, re.findall(rf"^{name} (\d+)$", metrics, re.MULTILINE))) for unit, name in names.items()}

    def control(self, command: str) -> None:
        pids = [str(process.pid) for process in self.launcher.processes.values()]
        controls = [subprocess.Popen(["vgdb", f"--pid={pid}", command], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) for pid in pids]
        self.launcher.check(not any([control.wait() for control in controls]), f"vgdb cannot send `{command}`")

    def send(self, kind: str, numbers: range) -> None:
        with socket.create_connection(("127.0.0.1", self.clients[self.leader])) as server:
            send(server, kind, numbers, at_once=1)


def count_lone(beachd: str) -> dict[str, dict[str, float]]:
    """The costs of one lone request of each kind."""
    costs = {}
    with work_dir() as work, Launcher(Path(work), passing_errors=(OSError,)) as launcher:
        cluster = Cluster(launcher, beachd)
        # These writes also outlast the followers' first pulses, which report that they have no clients.
        cluster.send("put", range(REQUESTS, REQUESTS + LONE_REQUESTS))
        for dump, (kind, first) in enumerate([("put", 0), ("get", 0), ("txn", LONE_REQUESTS)], 1):
            before = cluster.counters()
            cluster.control("zero")
            cluster.send(kind, range(first, first + LONE_REQUESTS))
            cluster.control("dump")
            totals = {"instructions": sum(instructions_in(OUT / f"lone-{node}.out.{dump}") for node in NODES)}
            totals |= {unit: total - before[unit] for unit, total in cluster.counters().items()}
            costs[f"lone {kind}"] = {unit: total / LONE_REQUESTS for unit, total in totals.items()}
    return costs


def main() -> int:
    help_if_asked(__doc__)
    need("valgrind")
    beachd = sys.argv[1] if len(sys.argv) > 1 else str(TARGET / "release/beachd")
    OUT.mkdir(parents=True, exist_ok=True)

    # The longest runs start first, so that both processors finish at about the same time.
    runs = [("txn", "range"), ("txn",), ("put", "get"), ("put",), ()]
    with ThreadPoolExecutor(2) as pool:
        totals = dict(zip(runs, pool.map(lambda kinds: count(beachd, kinds), runs)))

    # Each run repeats a shorter one and adds requests, so their difference is the cost of these requests.
    costs = {kinds[-1]: {"instructions": (totals[kinds] - totals[kinds[:-1]]) / REQUESTS} for kinds in reversed(runs[:-1])}

    has_risen = False
    for name, counts in (costs | count_lone(beachd)).items():
        for unit, each in counts.items():
            stored = STORED[name][unit]
            print(f"{name}: {each:,.1f} {unit}, {each / stored:.3f} of the stored {stored:,}")
            has_risen |= each > ALLOWED_RATIO * stored
    return int(has_risen)


if __name__ == "__main__":
    sys.exit(main())
