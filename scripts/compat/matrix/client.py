"""What libraries and applications share: a thread that makes numbered writes, and its results."""

import http.client
import threading
import time
from abc import ABC, abstractmethod
from datetime import datetime

from .cluster import Cluster

REQUEST_ERRORS = (OSError, http.client.HTTPException)
PAUSE_S = 0.1
FINISH_LIMIT_S = 10


class Client(ABC):
    """An *error* is a failed request, which an outage can cause. A *fault* fails the run."""

    def __init__(self, name: str, cluster: Cluster, hosts: list[str]) -> None:
        self.name, self.cluster, self.hosts = name, cluster, hosts
        self.attempts = 0
        self.acknowledged: list[int] = []
        self.longest_pause_s = 0.0
        self.errors = 0
        self.last_error: str | None = None
        self.fault: str | None = None
        self.stopping = threading.Event()
        self.writer = threading.Thread(target=self.keep_writing, daemon=True)

    @abstractmethod
    def write(self, number: int) -> None:
        """Returns when the write is acknowledged, or raises one of REQUEST_ERRORS."""

    @abstractmethod
    def verify(self) -> None:
        """Checks the data after the last write, while all members run."""

    def last_completed(self) -> int:
        return max(self.acknowledged, default=0)

    def start(self) -> None:
        self.writer.start()

    def keep_writing(self) -> None:
        last_success = time.monotonic()
        while not self.stopping.wait(PAUSE_S):
            self.attempts += 1
            try:
                self.write(self.attempts)
            except REQUEST_ERRORS as error:
                self.note_error(f"write {self.attempts}: {error}")
                continue

            # The first write also waits for the program to start, which is not a pause.
            if self.acknowledged:
                self.longest_pause_s = max(self.longest_pause_s, time.monotonic() - last_success)
            self.acknowledged.append(self.attempts)
            last_success = time.monotonic()

    def finish(self) -> None:
        self.stopping.set()
        self.writer.join(FINISH_LIMIT_S)
        if self.writer.is_alive():
            self.fail(f"write {self.attempts} does not end")
        if self.fault:
            return

        try:
            self.verify()
        except REQUEST_ERRORS as error:
            self.fail(f"the data cannot be read at the end: {error}")

    def note_error(self, error: str) -> None:
        self.errors += 1
        self.last_error = error
        with self.cluster.launcher.log(self.name).open("a") as log:
            print(datetime.now().isoformat(), error, file=log)

    def fail(self, fault: str) -> None:
        """Keeps the first fault, because later ones usually follow from it."""
        if not self.fault:
            self.fault = fault
