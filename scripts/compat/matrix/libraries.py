"""The gRPC libraries. Each writes keys and watches them, through a small program: its *relay*.

A relay passes encoded messages to one channel of its library, so all libraries get the same checks.
Its arguments are the endpoints with commas between them and, for TLS, the CA's file.

    Input line    Call                          Output lines
    put HEX       Put, with a deadline of 5 s   `put ok HEX` or `put error TEXT`
    watch HEX     Watch, which stays open       `watch ok HEX` for each response, `watch error TEXT`
"""

import queue
import subprocess
import threading
import time
from collections.abc import Sequence
from pathlib import Path

from lib.grpc import field, fields

from .client import FINISH_LIMIT_S, PAUSE_S, Client
from .cluster import NAME, PORT, Cluster

# Field numbers in etcd's messages.
PUT_KEY, PUT_VALUE = 1, 2
WATCH_CREATE, WATCH_KEY, WATCH_END, WATCH_START_REVISION = 1, 1, 2, 3
RESPONSE_EVENTS, EVENT_PAIR, PAIR_MOD_REVISION, PAIR_VALUE = 11, 2, 3, 5


class Relay:
    def __init__(self, command: Sequence[str | Path], log: Path) -> None:
        with log.open("ab") as errors:
            self.process = subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors)
        self.answers: dict[str, queue.Queue[tuple[str, str]]] = {"put": queue.Queue(), "watch": queue.Queue()}
        threading.Thread(target=self.read_answers, daemon=True).start()

    def read_answers(self) -> None:
        assert self.process.stdout
        for line in open(self.process.stdout.fileno(), closefd=False):
            call, outcome, text = line.rstrip("\n").split(" ", 2)
            self.answers[call].put((outcome, text))

    def send(self, call: str, request: bytes) -> None:
        assert self.process.stdin
        self.process.stdin.write(f"{call} {request.hex()}\n".encode())

    def receive(self, call: str) -> bytes:
        outcome, text = self.answers[call].get()
        if outcome != "ok":
            raise OSError(text)
        return bytes.fromhex(text)


class Library(Client):
    """Each write has its own key, and its number as the value."""

    def __init__(self, name: str, cluster: Cluster, hosts: list[str], command: Sequence[str | Path]) -> None:
        super().__init__(name, cluster, hosts)
        self.relay = Relay(command, cluster.launcher.log(name))
        self.prefix, self.prefix_end = f"{name}/", f"{name}0"
        self.watched: list[int] = []
        self.next_revision = 1

    def start(self) -> None:
        super().start()
        threading.Thread(target=self.keep_watching, daemon=True).start()

    def write(self, number: int) -> None:
        self.relay.send("put", field(PUT_KEY, f"{self.prefix}{number}".encode()) + field(PUT_VALUE, b"%d" % number))
        self.relay.receive("put")

    def keep_watching(self) -> None:
        """As in etcd's clients, a broken watch resumes after its last event."""
        while True:
            try:
                self.watch()
            except OSError as error:
                self.note_error(f"watch: {error}")
                time.sleep(PAUSE_S)

    def watch(self) -> None:
        keys = field(WATCH_KEY, self.prefix.encode()) + field(WATCH_END, self.prefix_end.encode())
        self.relay.send("watch", field(WATCH_CREATE, keys + field(WATCH_START_REVISION, self.next_revision)))
        while True:
            for event in fields(self.relay.receive("watch"))[RESPONSE_EVENTS]:
                pair = fields(fields(event)[EVENT_PAIR][0])
                self.watched.append(int(pair[PAIR_VALUE][0]))
                self.next_revision = pair[PAIR_MOD_REVISION][0] + 1

    def last_completed(self) -> int:
        """A write counts only after the watch has reached it."""
        return min(super().last_completed(), max(self.watched, default=0))

    def verify(self) -> None:
        deadline = time.monotonic() + FINISH_LIMIT_S
        for host in self.cluster.hosts:
            stored = [int(value) for value in self.cluster.values(host, self.prefix, self.prefix_end)]
            if lost := set(self.acknowledged) - set(stored):
                self.fail(f"{host} lacks the acknowledged writes {sorted(lost)}")

            # A failed write may have been applied, so the stored keys define the expected events.
            while len(self.watched) < len(stored) and time.monotonic() < deadline:
                time.sleep(PAUSE_S)
            if self.watched != stored:
                self.fail(f"the watch saw the writes {self.watched}, but {host} has {stored}")


def start_libraries(cluster: Cluster, out: Path) -> list[Client]:
    sources = Path(__file__).parent
    relays: dict[str, list[str | Path]] = {
        "grpc-go": [out / "grpc-go-relay"],
        "grpcio": [out / "venv/bin/python", sources / "grpcio/relay.py"],
        "grpc-js": ["node", sources / "grpc-js/relay.js"],
        "tonic": [out / "tonic/debug/tonic-relay"],
    }
    forms = [
        ("one", cluster.endpoints[0], cluster.hosts[:1]),
        ("several", ",".join(cluster.endpoints), cluster.hosts),
        ("name", f"{NAME}:{PORT}", cluster.hosts),
    ]
    tls = [cluster.ca] if cluster.ca else []
    return [
        Library(f"{library}-{form}", cluster, hosts, [*relay, endpoints, *tls])
        for library, relay in relays.items()
        for form, endpoints, hosts in forms
    ]
