"""Writers and a watcher of one collection in kube-apiserver, and the checks of what they observe.

    writers ── create, update, delete ──▶ kube-apiserver ── list, watch ──▶ watcher

- The collection has the last acknowledged state of each object, or that of a later failed write.
- The watcher gets every change once and in order, unless an error 410 makes it list again.
"""

import contextlib
import itertools
import json
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from .kube_api import NETWORK_ERRORS, Api, revision_of
from .launch import Launcher

# Each object gets the first one to four of these writes.
STEPS = [("POST", "ADDED", "1"), ("PUT", "MODIFIED", "2"), ("PUT", "MODIFIED", "3"), ("DELETE", "DELETED", "3")]
SELECTOR = "labelSelector=value"  # The controller manager adds a ConfigMap of its own to each namespace.
WRITERS = 4
RETRY_PAUSE_S = 0.2


class Change(NamedTuple):
    kind: str
    name: str
    value: str


class Version(NamedTuple):
    value: str
    revision: int


Objects = dict[str, Version]


def version_of(item: Any) -> Version:
    return Version(item["metadata"]["labels"]["value"], revision_of(item))


def objects_of(listing: Any) -> Objects:
    return {item["metadata"]["name"]: version_of(item) for item in listing["items"]}


@dataclass
class Stream:
    """One list, and the events that have followed it on any number of connections."""

    start: int
    listed: Objects
    events: list[tuple[Change, int]] = field(default_factory=list)

    def end(self) -> int:
        return self.events[-1][1] if self.events else self.start

    def objects_at(self, last: int) -> Objects:
        objects = dict(self.listed)
        for change, revision in itertools.takewhile(lambda event: event[1] <= last, self.events):
            if change.kind == "DELETED":
                objects.pop(change.name, None)
            else:
                objects[change.name] = Version(change.value, revision)
        return objects


class Watcher:
    """Resumes after its last event, like an informer. Only an error 410 starts a new stream."""

    def __init__(self, api: Api, path: str) -> None:
        self.api, self.url = api, f"{path}?{SELECTOR}"
        self.streams: list[Stream] = []
        self.is_reading = threading.Event()  # Without it, the watcher drops its connection and lags.
        self.is_reading.set()
        self.list_objects()
        threading.Thread(target=self.watch_forever, daemon=True).start()

    def list_objects(self) -> None:
        listing = self.api.call("GET", self.url)
        self.streams.append(Stream(revision_of(listing), objects_of(listing)))

    def watch_forever(self) -> None:
        while self.is_reading.wait():
            with contextlib.suppress(*NETWORK_ERRORS):
                if self.follow(self.streams[-1]) == 410:
                    self.list_objects()
            time.sleep(RETRY_PAUSE_S)

    def follow(self, stream: Stream) -> int | None:
        """Reads one connection. Returns the code of the error event, if one has ended it."""
        with self.api.send("GET", f"{self.url}&watch=true&resourceVersion={stream.end()}") as lines:
            for event in (json.loads(line) for line in lines if line.endswith(b"\n")):
                item = event["object"]
                if not self.is_reading.is_set():
                    break
                if event["type"] == "ERROR":
                    return int(item["code"])
                value, revision = version_of(item)
                stream.events.append((Change(event["type"], item["metadata"]["name"], value), revision))
        return None


class Load:
    """The writers, their records, and the watcher. The objects may be of any kind without required fields."""

    def __init__(self, launcher: Launcher, api: Api, path: str, pause_s: float = 0.02) -> None:
        self.launcher, self.api, self.path, self.pause_s = launcher, api, path, pause_s
        self.acknowledged: dict[Change, int | None] = {}  # The response to a delete has no revision.
        self.unknown: set[Change] = set()  # These have failed, and may or may not have happened.
        self.expected: Objects = {}  # The result of the acknowledged writes that no restore has undone.
        self.undone_writes = 0
        self.times: list[float] = []  # of the acknowledgments
        self.watcher = Watcher(api, path)
        self.checked_streams = 1
        self.numbers = itertools.count()
        self.is_writing = False
        self.writers: list[threading.Thread] = []

    def start(self) -> None:
        self.is_writing = True
        self.writers = [threading.Thread(target=self.write_objects, daemon=True) for _ in range(WRITERS)]
        for writer in self.writers:
            writer.start()

    def stop(self) -> None:
        self.is_writing = False
        for writer in self.writers:
            writer.join()

    def write_objects(self) -> None:
        while self.is_writing:
            number = next(self.numbers)
            for method, kind, value in STEPS[: 1 + number % len(STEPS)]:
                change = Change(kind, f"load-{number}", value)
                try:
                    self.write(method, change)
                except NETWORK_ERRORS:
                    # The object gets no later write, so it has at most two possible states.
                    self.unknown.add(change)
                    time.sleep(RETRY_PAUSE_S)
                    break
                time.sleep(self.pause_s)

    def write(self, method: str, change: Change) -> None:
        path = self.path if method == "POST" else f"{self.path}/{change.name}"
        if method == "DELETE":
            self.api.call(method, path)
            self.acknowledged[change] = None
            del self.expected[change.name]
        else:
            metadata = {"name": change.name, "labels": {"value": change.value}}
            if method == "PUT":
                metadata["resourceVersion"] = str(self.expected[change.name].revision)
            revision = revision_of(self.api.call(method, path, {"metadata": metadata}))
            self.acknowledged[change] = revision
            self.expected[change.name] = Version(change.value, revision)
        self.times.append(time.monotonic())

    def wait_for_watcher(self) -> int:
        """Writes a marker. Returns a revision from that marker on, which the last stream has reached."""
        marker = Change("ADDED", f"marker-{next(self.numbers)}", "1")
        self.write("POST", marker)
        revision, streams = self.expected[marker.name].revision, self.watcher.streams
        self.launcher.wait_for(f"the watcher of {self.path} at revision {revision}", lambda: streams[-1].end() >= revision)
        return max(revision, streams[-1].start)

    @contextlib.contextmanager
    def undone(self) -> Iterator[None]:
        """A restore will undo the writes of this block. The writers must be stopped at both of its ends."""
        expected, before = dict(self.expected), len(self.acknowledged)
        yield
        self.expected = expected
        self.undone_writes += len(self.acknowledged) - before

    def verify(self, may_list_again: bool = False) -> int:
        """Stops the writers, and checks all records. Returns how often the watcher has listed since the last call."""
        self.stop()
        revision = self.wait_for_watcher()
        streams = list(self.watcher.streams)
        new_lists = len(streams) - self.checked_streams
        self.checked_streams = len(streams)
        stored = objects_of(self.api.call("GET", f"{self.path}?{SELECTOR}&resourceVersion={revision}&resourceVersionMatch=Exact"))
        self.verify_objects(stored)
        for stream in streams:
            self.verify_events(stream)
        differences = sorted(stored.items() ^ streams[-1].objects_at(revision).items())
        self.check(not differences, f"the list and the watcher differ in {differences[:5]}")
        self.check(may_list_again or not new_lists, "the watch could not resume")
        return new_lists

    def verify_objects(self, stored: Objects) -> None:
        def is_explained(name: str) -> bool:
            if name not in stored:
                return Change("DELETED", name, self.expected[name].value) in self.unknown
            return Change("MODIFIED" if name in self.expected else "ADDED", name, stored[name].value) in self.unknown

        different = {name for name, _ in stored.items() ^ self.expected.items()}
        wrong = [f"{name} is {stored.get(name)}, not {self.expected.get(name)}" for name in sorted(different) if not is_explained(name)]
        self.check(not wrong, f"{len(wrong)} objects differ from the acknowledged writes, such as {wrong[:3]}")

    def verify_events(self, stream: Stream) -> None:
        events = list(stream.events)
        seen, revisions = dict(events), [stream.start, *(revision for _, revision in events)]
        self.check(len(seen) == len(events), "the watcher has seen a change twice")
        self.check(all(a < b for a, b in itertools.pairwise(revisions)), "the watcher has seen changes out of order")
        unsent = seen.keys() - self.acknowledged.keys() - self.unknown
        self.check(not unsent, f"the watcher has seen changes that no client has sent, such as {sorted(unsent)[:3]}")
        # A missed delete has no revision here. It shows as a difference between the list and the
        # watcher.
        due = {change: revision for change, revision in self.acknowledged.items() if revision and stream.start < revision <= revisions[-1]}
        missed = sorted(due.items() - seen.items())
        self.check(not missed, f"the watcher has missed {len(missed)} acknowledged changes, such as {missed[:3]}")

    def check(self, holds: bool, otherwise: str) -> None:
        self.launcher.check(holds, f"{self.path}: {otherwise}")

    def summary(self) -> str:
        events = sum(len(stream.events) for stream in self.watcher.streams)
        writes = len(self.acknowledged) - self.undone_writes
        return f"none of {writes} acknowledged writes is lost; the watcher has seen {events} changes, each once and in order"


def wait_for_writes(count: int, *loads: Load) -> None:
    """Waits until each load has so many more acknowledged writes."""
    for load, goal in [(load, len(load.times) + count) for load in loads]:
        load.launcher.wait_for(f"{count} more writes in {load.path}", lambda: len(load.times) >= goal)
