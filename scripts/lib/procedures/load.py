"""A steady load for the drills that lose a site. It knows when each write was acknowledged."""

import contextlib
import re
import secrets
import socket
import ssl
import threading
import time
from typing import NamedTuple

from ..secure_cluster import Cluster, check, wait_for

PREFIX = "load/"
WRITES_PER_SECOND = 1_000
LONGEST_S = 120


class Acknowledgment(NamedTuple):
    at: float
    log_index: int


class Load:
    """Writes the keys load/0000000, load/0000001, and so on, as pipelined text commands on one connection to the leader."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.acknowledged: list[Acknowledgment] = []
        self.stops = threading.Event()
        certs, address = cluster.admin.home / "certs", cluster.leader().address
        tls = ssl.create_default_context(cafile=certs / "ca.pem")
        tls.load_cert_chain(certs / "admin.pem", certs / "admin.key")
        self.connection = tls.wrap_socket(socket.create_connection((address, 7400), timeout=15), server_hostname=address)
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def write(self) -> None:
        """Sends the writes that are due, and reads their replies. The first failure ends the load."""
        began = time.monotonic()
        with contextlib.suppress(OSError), self.connection, self.connection.makefile("rb") as replies:
            while not self.stops.wait(0.002) and time.monotonic() < began + LONGEST_S:
                due = range(len(self.acknowledged), int((time.monotonic() - began) * WRITES_PER_SECOND))
                self.connection.sendall("".join(f"PUT {PREFIX}{number:07} {secrets.token_hex(50)}\n" for number in due).encode())
                for _ in due:
                    if not (reply := re.match(rb"OK .*\bindex=(\d+)", replies.readline())):
                        return
                    self.acknowledged.append(Acknowledgment(time.monotonic(), int(reply[1])))

    def wait_for_writes(self, count: int) -> int:
        """Waits for this many further acknowledgments, and returns their total."""
        total = len(self.acknowledged) + count
        wait_for(f"{count} further writes", lambda: len(self.acknowledged) >= total, limit_s=30)
        return total

    def stop(self) -> None:
        self.stops.set()
        self.thread.join()

    def rate(self) -> float:
        return len(self.acknowledged) / (self.acknowledged[-1].at - self.acknowledged[0].at)

    def surviving_writes(self) -> int:
        """The number of keys that the cluster has now. They must be the first ones, without a hole."""
        keys = self.cluster.admin.must(f"beachctl keys {PREFIX} > load.keys; wc -l < load.keys; tail -n 1 load.keys").split()
        count = int(keys[0])
        check(count > 0 and keys[1] == f"{PREFIX}{count - 1:07}", f"the keys of the load have a hole: their number and the last one are {keys}")
        return count

    def loss(self, surviving: int) -> str:
        lost = self.acknowledged[surviving:]
        seconds = lost[-1].at - lost[0].at if lost else 0
        return f"{len(lost)} of {len(self.acknowledged)} writes ({seconds:.2f} s)"

    def delete_keys(self) -> None:
        self.cluster.admin.must(f"beachctl delete-range {PREFIX} load0")
