#!/usr/bin/env python3
"""kube-apiserver.py: runs a real kube-apiserver on three beachd in the place of etcd.

    python3 scripts/compat/kube-apiserver.py
    python3 scripts/compat/kube-apiserver.py --etcd    on three etcd, as a control

The script creates, updates, lists, and deletes objects, custom resources, and events. It waits until events expire and a compaction ends a paged
list. It then kills the leader of beachd while four clients write and one watches. Next it kills kube-apiserver, and repeats everything without
the watch cache, so that each list and watch reaches beachd. It checks:

- No acknowledged write is lost, and one watch sees every change once and in order, across all kills.
- kube-apiserver logs no unexpected problem with its storage while all nodes run.

It needs kube-apiserver and kubectl, and the Debian packages openssl and iproute2. It exits with 3 without them. `bash .ci/run kubernetes`
installs the first two in target/kubernetes, where the script looks before PATH.

Everything runs in a network namespace that has only a loopback interface. Variables: BEACHD (target/release/beachd), ETCD (etcd), OUT
(target/kube-apiserver), where the logs are.
"""
import itertools
import json
import os
import re
import secrets
import shutil
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

from lib.kube_api import NETWORK_ERRORS, Api
from lib.kube_load import Load, wait_for_writes
from lib.launch import Launcher, isolate, member_flags
from lib.script import TARGET, help_if_asked, need

SERVER = "etcd" if "--etcd" in sys.argv else "beachd"
PROGRAM = os.environ.get(SERVER.upper(), "etcd" if SERVER == "etcd" else str(TARGET / "release/beachd"))
RUN = Path(os.environ.get("OUT", TARGET / "kube-apiserver")).resolve() / "run"
NODES = [1, 2, 3]
API, CERTIFICATE, TOKEN = "https://127.0.0.1:6443", RUN / "certs/apiserver.crt", secrets.token_hex()
COMPACTION_S, EVENT_TTL_S = 10, 5  # by default 5 minutes and 1 hour
WRITES = 300  # before, during, and after a fault
STORAGE_PROBLEM = re.compile(r'^([EWF]\d{4} |\{"level":"(warn|error)).*(etcd|storage|cacher|compact|rpc error|watch chan)', re.IGNORECASE)
# These lines also appear with etcd. The script asks for compacted revisions, and kube-apiserver itself cancels some calls. One of its API groups is
# named storage. After a restart, the lease of its own address may have ended.
EXPECTED_PROBLEM = re.compile(r"KV/Range.*has been compacted|context canceled|Skipping API|no API server IP addresses were listed")
LAUNCHER = Launcher(RUN, NETWORK_ERRORS)
check, wait_for = LAUNCHER.check, LAUNCHER.wait_for
CLIENT = Api(API, CERTIFICATE, TOKEN)
call, status_of = CLIENT.call, CLIENT.status_of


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


def kill_leader(cluster: Cluster, load: Load, mode: str) -> None:
    wait_for_writes(WRITES, load)
    leader, writes, failures = cluster.leader(), len(load.times), len(load.unknown)
    LAUNCHER.stop(f"node{leader}")
    wait_for_writes(WRITES, load)
    cluster.start_node(leader)
    cluster.leader()
    wait_for_writes(WRITES, load)
    load.wait_for_watcher()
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
        if not load:
            load = Load(LAUNCHER, CLIENT, new_namespace("load"))
            load.start()
        path = new_namespace(mode)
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
    load.verify()
    print(f"ok: {load.summary()}")


def main() -> None:
    help_if_asked(__doc__, is_usage_error=sys.argv[1:] not in ([], ["--etcd"]))
    os.environ["PATH"] = f"{TARGET}/kubernetes/bin:{os.environ['PATH']}"
    need(PROGRAM, "kube-apiserver", "kubectl", "openssl")
    # The programs must not find the user's proxy or kubeconfig.
    isolate("--mount-proc", env={"PATH": os.environ["PATH"], "HOME": str(RUN), "OUT": str(RUN.parent), SERVER.upper(): PROGRAM})
    shutil.rmtree(RUN, ignore_errors=True)
    RUN.mkdir(parents=True)
    scenario()


if __name__ == "__main__":
    main()
