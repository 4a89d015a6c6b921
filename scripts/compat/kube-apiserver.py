#!/usr/bin/env python3
"""kube-apiserver.py: runs a real kube-apiserver on three beachd in the place of etcd.

    python3 scripts/compat/kube-apiserver.py
    python3 scripts/compat/kube-apiserver.py --etcd    on three etcd, as a control

The script creates, updates, lists, and deletes objects, custom resources, and events. It waits until events expire and a compaction ends a paged
list. It then kills the leader of beachd while four clients write and one watches. Next it kills kube-apiserver, and repeats everything without
the watch cache, so that each list and watch reaches beachd. It checks:

- No acknowledged write is lost, and one watch sees every change once and in order, across all kills.
- kube-apiserver logs no unexpected problem with its storage while all nodes run.

It needs kube-apiserver and kubectl in PATH, and the Debian packages openssl and iproute2. It exits with 3 without them. The first two are in the
server binaries of a Kubernetes release, and in conda-forge:

    micromamba create -y -p target/kubernetes -c conda-forge kubernetes-server kubernetes-client
    PATH=$PWD/target/kubernetes/bin:$PATH python3 scripts/compat/kube-apiserver.py

Everything runs in a network namespace that has only a loopback interface. Variables: BEACHD (target/release/beachd), ETCD (etcd), OUT
(target/kube-apiserver), where the logs are.
"""
import contextlib
import http.client
import itertools
import json
import os
import re
import secrets
import shutil
import ssl
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any, NamedTuple

from lib.launch import Launcher, isolate, member_flags
from lib.script import TARGET, help_if_asked, need

SERVER = "etcd" if "--etcd" in sys.argv else "beachd"
PROGRAM = os.environ.get(SERVER.upper(), "etcd" if SERVER == "etcd" else str(TARGET / "release/beachd"))
RUN = Path(os.environ.get("OUT", TARGET / "kube-apiserver")).resolve() / "run"
NODES = [1, 2, 3]
API, CERTIFICATE, TOKEN = "https://127.0.0.1:6443", RUN / "certs/apiserver.crt", secrets.token_hex()
COMPACTION_S, EVENT_TTL_S = 10, 5  # by default 5 minutes and 1 hour
NETWORK_ERRORS = (OSError, http.client.HTTPException)
STORAGE_PROBLEM = re.compile(r'^([EWF]\d{4} |\{"level":"(warn|error)).*(etcd|storage|cacher|compact|rpc error|watch chan)', re.IGNORECASE)
# These lines also appear with etcd. The script asks for compacted revisions, and kube-apiserver itself cancels some calls. One of its API groups is
# named storage. After a restart, the lease of its own address may have ended.
EXPECTED_PROBLEM = re.compile(r"KV/Range.*has been compacted|context canceled|Skipping API|no API server IP addresses were listed")
LAUNCHER = Launcher(RUN, NETWORK_ERRORS)
check, wait_for = LAUNCHER.check, LAUNCHER.wait_for


def send(method: str, path: str, body: Any = None) -> Any:
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    request = urllib.request.Request(API + path, None if body is None else json.dumps(body).encode(), headers, method=method)
    return urllib.request.urlopen(request, timeout=60, context=ssl.create_default_context(cafile=CERTIFICATE))


def call(method: str, path: str, body: Any = None) -> Any:
    with send(method, path, body) as response:
        return json.load(response)


def status_of(method: str, path: str, body: Any = None) -> int:
    try:
        with send(method, path, body) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        return error.code


def kubectl(*arguments: str, manifest: Any = None) -> str:
    command = ["kubectl", f"--server={API}", f"--token={TOKEN}", f"--certificate-authority={CERTIFICATE}", *arguments]
    result = subprocess.run(command, input=json.dumps(manifest), capture_output=True, text=True, timeout=120)
    check(result.returncode == 0, f"kubectl {' '.join(arguments)}: {result.stderr.strip()}")
    return result.stdout


def config_map(name: str, value: object, **metadata: str) -> dict[str, Any]:
    return {"metadata": {"name": name, **metadata}, "data": {"value": str(value)}}


def new_namespace(name: str) -> str:
    """Returns the path of its ConfigMaps."""
    kubectl("create", "namespace", name)
    return f"/api/v1/namespaces/{name}/configmaps"


class Cluster:
    """The three nodes and kube-apiserver. Their processes end with the namespace."""

    def __init__(self) -> None:
        self.apiserver = ""  # the name of its process, once it runs
        (RUN / "tokens.csv").write_text(f"{TOKEN},admin,admin,system:masters\n")
        subprocess.run(["openssl", "genrsa", "-out", str(RUN / "accounts.key"), "2048"], check=True, capture_output=True)

    def start_node(self, node: int) -> None:
        flags = member_flags(SERVER, node, f"127.0.0.{node}:2379", [f"127.0.0.{n}:2380" for n in NODES])
        LAUNCHER.start(f"node{node}", PROGRAM, f"--data-dir={RUN}/node{node}", *flags, *(["--http=off"] if SERVER == "beachd" else []))

    def leader(self) -> int:
        """Waits until all nodes are healthy."""

        def is_leader(node: int) -> bool:
            urllib.request.urlopen(f"http://127.0.0.{node}:2379/health", timeout=5).close()
            with urllib.request.urlopen(f"http://127.0.0.{node}:2379/v3/maintenance/status", b"{}", timeout=5) as response:
                status = json.load(response)
            return bool(status.get("leader") == status["header"]["member_id"])

        return wait_for(f"three healthy nodes of {SERVER}", lambda: [node for node in NODES if is_leader(node)])[0]

    def start_apiserver(self, mode: str) -> None:
        settings = {
            "etcd-servers": ",".join(f"http://127.0.0.{node}:2379" for node in NODES),
            "etcd-compaction-interval": f"{COMPACTION_S}s",
            "event-ttl": f"{EVENT_TTL_S}s",
            "watch-cache": str(mode == "cached").lower(),
            "bind-address": "127.0.0.1",
            "advertise-address": "192.0.2.1",  # It refuses a loopback address. Nothing connects to this one.
            "service-cluster-ip-range": "198.51.100.0/24",
            "cert-dir": CERTIFICATE.parent,
            "token-auth-file": RUN / "tokens.csv",
            "authorization-mode": "RBAC",
            "service-account-issuer": API,
            "service-account-key-file": RUN / "accounts.key",
            "service-account-signing-key-file": RUN / "accounts.key",
        }
        began, self.apiserver = time.monotonic(), f"apiserver-{mode}"
        LAUNCHER.start(self.apiserver, "kube-apiserver", *(f"--{name}={value}" for name, value in settings.items()))
        LAUNCHER.wait_until_ready(self.apiserver, lambda: status_of("GET", "/readyz") == 200, 300)
        print(f"{mode}: kube-apiserver is ready after {time.monotonic() - began:.1f} s", flush=True)

    def storage_problems(self) -> list[str]:
        lines = LAUNCHER.log(self.apiserver).read_text().splitlines()
        return [line for line in lines if STORAGE_PROBLEM.search(line) and not EXPECTED_PROBLEM.search(line)]


def check_conflicts(path: str) -> None:
    created = call("POST", path, config_map("one", 1))
    check(status_of("POST", path, config_map("one", 2)) == 409, "an object was created twice")
    version = created["metadata"]["resourceVersion"]
    updated = call("PUT", f"{path}/one", config_map("one", 3, resourceVersion=version))
    check(status_of("PUT", f"{path}/one", config_map("one", 4, resourceVersion=version)) == 409, "an update of an old version was accepted")
    check(status_of("DELETE", f"{path}/one", {"preconditions": {"resourceVersion": version}}) == 409, "a delete of an old version was accepted")
    check(call("GET", f"{path}/one") == updated, "a get does not return the last update")
    check(call("GET", f"{path}?resourceVersion={version}&resourceVersionMatch=Exact")["items"][0]["data"] == created["data"], "a list of the past is wrong")
    call("DELETE", f"{path}/one")
    check(status_of("GET", f"{path}/one") == 404, "a deleted object exists")


def check_pages(path: str) -> str:
    """Returns the path of a later page, which a compaction will make unreadable."""
    names = [f"page-{number:02}" for number in range(50)]
    for name in names:
        call("POST", path, config_map(name, "x" * 900_000 if name == names[20] else name))
    page = call("GET", f"{path}?limit=7")
    second_page, listed = f"{path}?limit=7&continue={page['metadata']['continue']}", page["items"]
    # The later pages must not show these changes.
    call("DELETE", f"{path}/{names[-1]}")
    call("POST", path, config_map("page-30-later", ""))
    while token := page["metadata"].get("continue"):
        check(page["metadata"]["remainingItemCount"] == len(names) - len(listed), "remainingItemCount is wrong")
        page = call("GET", f"{path}?limit=7&continue={token}")
        listed += page["items"]
    check([item["metadata"]["name"] for item in listed] == names, "the pages do not have the objects of one revision")
    return second_page


def check_custom_resources(namespace: str) -> None:
    group = f"{namespace}.example.com"
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"height": {"type": "integer"}}}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    spec = {"group": group, "scope": "Namespaced", "names": {"plural": "tides", "kind": "Tide"}, "versions": versions}
    definition = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": f"tides.{group}"}, "spec": spec}
    kubectl("apply", "--filename=-", manifest=definition)
    wait_for("the custom resource", lambda: status_of("GET", f"/apis/{group}/v1/tides") == 200 and f"tides.{group}" in kubectl("api-resources", "-o=name"))
    for name, height in [("high", 1), ("low", 2), ("high", 3)]:
        tide = {"apiVersion": f"{group}/v1", "kind": "Tide", "metadata": {"name": name, "namespace": namespace}, "height": height}
        kubectl("apply", "--server-side", "--filename=-", manifest=tide)
    heights = kubectl("get", f"tides.{group}", f"--namespace={namespace}", "--chunk-size=1", "--output=jsonpath={.items[*].height}")
    check(heights == "3 2", f"the custom resources have the heights {heights}")
    kubectl("delete", "--filename=-", manifest=definition)


def check_events(namespace: str) -> None:
    path, began = f"/api/v1/namespaces/{namespace}/events", time.monotonic()
    for number in range(10):
        call("POST", path, {"metadata": {"name": f"event-{number}"}, "involvedObject": {"kind": "ConfigMap", "namespace": namespace, "name": "one"}})
    wait_for("the expiry of the events", lambda: not call("GET", path)["items"])
    check(time.monotonic() - began >= EVENT_TTL_S, "the events have expired too early")


class Change(NamedTuple):
    kind: str
    name: str
    value: str


class Load:
    """Four threads create, update, and delete ConfigMaps, and one watches them."""

    def __init__(self, path: str) -> None:
        self.path, self.is_writing = path, True
        self.acknowledged: dict[Change, int | None] = {}  # with the resource version, which the answer to a delete does not have
        self.unknown: set[Change] = set()  # These have failed, and may or may not have happened.
        self.times: list[float] = []  # of the acknowledgments
        self.seen: list[tuple[Change, int]] = []
        self.watch_errors: list[Any] = []
        threading.Thread(target=self.watch, args=(call("GET", path)["metadata"]["resourceVersion"],), daemon=True).start()
        self.writers = [threading.Thread(target=self.write, args=(writer,), daemon=True) for writer in range(4)]
        for thread in self.writers:
            thread.start()

    def write(self, writer: int) -> None:
        for number in itertools.takewhile(lambda _: self.is_writing, itertools.count()):
            name, version = f"load-{writer}-{number}", ""
            steps = [("POST", "ADDED", "1"), ("PUT", "MODIFIED", "2"), ("PUT", "MODIFIED", "3"), ("DELETE", "DELETED", "3")]
            for method, kind, value in steps[: 1 + number % 4]:
                path = self.path if method == "POST" else f"{self.path}/{name}"
                try:
                    answer = call(method, path, None if method == "DELETE" else config_map(name, value, resourceVersion=version))
                except NETWORK_ERRORS:
                    self.unknown.add(Change(kind, name, value))
                    time.sleep(0.2)
                    break
                version = answer["metadata"].get("resourceVersion")
                self.acknowledged[Change(kind, name, value)] = int(version) if version else None
                self.times.append(time.monotonic())
                time.sleep(0.02)

    def watch(self, version: str) -> None:
        """Resumes after the last change, and never lists again."""
        while True:
            with contextlib.suppress(*NETWORK_ERRORS), send("GET", f"{self.path}?watch=true&resourceVersion={version}") as stream:
                for event in (json.loads(line) for line in stream if line.endswith(b"\n")):
                    item = event["object"]
                    if event["type"] == "ERROR":
                        self.watch_errors.append(item)
                        break
                    version = item["metadata"]["resourceVersion"]
                    self.seen.append((Change(event["type"], item["metadata"]["name"], item["data"]["value"]), int(version)))
            time.sleep(0.2)

    def wait_for_writes(self) -> None:
        before = len(self.times)
        wait_for("300 more writes", lambda: len(self.times) >= before + 300)

    def wait_for_watch(self) -> None:
        last = max(version or 0 for version in list(self.acknowledged.values()))

        def has_arrived() -> bool:
            check(all(error["code"] != 410 for error in self.watch_errors), f"the watch could not resume: {self.watch_errors[-1:]}")
            return bool(self.seen) and self.seen[-1][1] >= last

        wait_for("the watch", has_arrived)

    def finish(self) -> None:
        self.is_writing = False
        for thread in self.writers:
            thread.join()
        self.acknowledged[Change("ADDED", "last", "1")] = int(call("POST", self.path, config_map("last", 1))["metadata"]["resourceVersion"])
        self.wait_for_watch()
        seen = dict(self.seen)
        check(len(seen) == len(self.seen), "the watch has seen a change twice")
        check(all(earlier < later for earlier, later in itertools.pairwise(seen.values())), "the watch has seen changes out of order")
        missed = [change for change, version in self.acknowledged.items() if change not in seen or version not in (None, seen[change])]
        check(not missed, f"the watch has missed {len(missed)} acknowledged changes, such as {missed[:1]}")
        check(seen.keys() <= self.acknowledged.keys() | self.unknown, "the watch has seen a change that no client has sent")
        newest = {change.name: (change, version) for change, version in self.seen}
        expected = {name: (change.value, version) for name, (change, version) in newest.items() if change.kind != "DELETED"}
        listed = {item["metadata"]["name"]: (item["data"]["value"], int(item["metadata"]["resourceVersion"])) for item in call("GET", self.path)["items"]}
        check(listed == expected, f"the list and the watch differ in {sorted(listed.items() ^ expected.items())[:5]}")
        print(f"ok: none of {len(self.acknowledged)} acknowledged writes is lost; the watch has seen {len(seen)} changes, each once and in order")


def kill_leader(cluster: Cluster, load: Load, mode: str) -> None:
    load.wait_for_writes()
    leader, writes, failures = cluster.leader(), len(load.times), len(load.unknown)
    LAUNCHER.stop(f"node{leader}")
    load.wait_for_writes()
    cluster.start_node(leader)
    cluster.leader()
    load.wait_for_writes()
    load.wait_for_watch()
    pause = max(later - earlier for earlier, later in itertools.pairwise(load.times[writes - 1:]))
    print(f"{mode}: killed and restarted the leader of {SERVER}: writes paused for {pause:.1f} s, and {len(load.unknown) - failures} failed", flush=True)


def scenario() -> None:
    print(subprocess.check_output(["kube-apiserver", "--version"], text=True).strip(), flush=True)
    cluster, load = Cluster(), None
    for node in NODES:
        cluster.start_node(node)
    cluster.leader()
    # A new watch cache has no past. The watch can therefore resume after the restart only in this order.
    for mode in ["cached", "uncached"]:
        if load:
            LAUNCHER.stop(cluster.apiserver)
        cluster.start_apiserver(mode)
        load, path = load or Load(new_namespace("load")), new_namespace(mode)
        check_conflicts(path)
        old_page = check_pages(path)
        check_custom_resources(mode)
        check_events(mode)
        wait_for("a compaction", lambda: status_of("GET", old_page) == 410)
        problems = cluster.storage_problems()
        check(not problems, f"kube-apiserver has logged {len(problems)} problems with its storage, such as {problems[:1]}")
        print(f"{mode}: conflicts, pages, custom resources, the expiry of events, and compaction work", flush=True)
        kill_leader(cluster, load, mode)
    assert load
    load.finish()


def main() -> None:
    help_if_asked(__doc__, is_usage_error=sys.argv[1:] not in ([], ["--etcd"]))
    need(PROGRAM, "kube-apiserver", "kubectl", "openssl")
    # The programs must not find the user's proxy or kubeconfig.
    isolate("--mount-proc", env={"PATH": os.environ["PATH"], "HOME": str(RUN), "OUT": str(RUN.parent), SERVER.upper(): PROGRAM})
    shutil.rmtree(RUN, ignore_errors=True)
    RUN.mkdir(parents=True)
    scenario()


if __name__ == "__main__":
    main()
