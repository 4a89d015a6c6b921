#!/usr/bin/env python3
"""kube-move.py: moves a Kubernetes cluster from etcd to BeachDB, through faults and a restore, and back.

    python3 scripts/compat/kube-move.py
    python3 scripts/compat/kube-move.py --short    fewer objects, rollouts, and faults

Three hosts run the members, and a fourth runs kube-apiserver, the controller manager, and the
scheduler. kubeadm generates all commands and certificates. No kubelet runs: the script simulates
the nodes. The steps are:

1. The cluster starts on etcd, and runs Deployments.
2. It moves to BeachDB by a snapshot. The members keep their commands.
3. The leader is killed, the next leader is isolated, and a member is replaced.
4. kubeadm renews the members' certificates.
5. A namespace is deleted by mistake. A later backup restores the revision before the mistake.
6. The cluster moves back to etcd.

Clients write and watch Secrets, which kube-apiserver caches, and ConfigMaps, which it does not.
The script checks:

- No step loses an acknowledged write. A move or restore changes no key, value, revision, or lease.
- A watcher gets every change once and in order, or the error 410, after which it lists again.
  The watcher of ConfigMaps may get this error only in steps 5 and 6.
- The controllers still roll out Deployments.

It needs kubeadm, kube-apiserver, kube-controller-manager, and kube-scheduler, and etcd, etcdctl,
and etcdutl of 3.5 or later, and the Debian packages curl and iproute2. It exits with 3 without
them. `bash .ci/run kubernetes` installs the first seven in target/kubernetes, where the script
looks before PATH.

Everything runs in new network namespaces. Variables: BIN (target/release), where beachd and
beachctl are, and OUT (target/kube-move), where the logs are.
"""
import os
import shutil
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from lib.hosts import create_bridge, run
from lib.kube_api import NETWORK_ERRORS, revision_of
from lib.kube_control import APISERVER, CONTROLLERS, ControlPlane, Deployment
from lib.kube_hosts import NETWORK, Host
from lib.kube_load import Load, wait_for_writes
from lib.kube_store import Store
from lib.launch import Launcher, isolate
from lib.script import TARGET, help_if_asked, need

IS_SHORT = "--short" in sys.argv
NODES, REPLICAS, WRITES = (3, 3, 20) if IS_SHORT else (10, 20, 300)
BIN = Path(os.environ.get("BIN", TARGET / "release")).resolve()
RUN = Path(os.environ.get("OUT", TARGET / "kube-move")).resolve() / "run"
LAUNCHER = Launcher(RUN, NETWORK_ERRORS)
check, wait_for = LAUNCHER.check, LAUNCHER.wait_for


class Story:
    """Between two steps, all programs run, but the writers are stopped."""

    def __init__(self) -> None:
        """Starts the cluster on etcd."""
        create_bridge(LAUNCHER, NETWORK)
        self.store = Store(LAUNCHER, [Host(LAUNCHER, f"store{number}", number) for number in [1, 2, 3]])
        self.store.generate_manifests()
        self.control = ControlPlane(Host(LAUNCHER, "control", 4), NODES)
        self.control.generate_manifests(self.store)
        self.api = self.control.api
        self.store.start_all("etcd")
        self.control.start_apiserver()
        self.control.kubelets.register()
        self.control.start_controllers()
        self.shop = Deployment(self.control, "shop", REPLICAS)
        self.deployments = [self.shop, Deployment(self.control, "blog", REPLICAS)]
        for deployment in self.deployments:
            deployment.create()
        self.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "load"}})
        self.uncached = Load(LAUNCHER, self.api, "/api/v1/namespaces/load/configmaps", pause_s=0.1)
        self.cached = Load(LAUNCHER, self.api, "/api/v1/namespaces/load/secrets", pause_s=0.1)
        self.loads = [self.uncached, self.cached]
        for deployment in self.deployments:
            deployment.wait_for_rollout()

    def start_writers(self) -> None:
        for load in self.loads:
            load.start()
        wait_for_writes(WRITES, *self.loads)

    def stop_writers(self) -> None:
        for load in self.loads:
            load.stop()

    def roll_out(self) -> None:
        for deployment in self.deployments:
            deployment.update()
        for deployment in self.deployments:
            deployment.wait_for_rollout()

    def verify(self, may_list_again: bool = False) -> None:
        """A cache has no history after its start, so the watcher behind it may always have to list again."""
        self.stop_writers()
        lists = self.uncached.verify(may_list_again), self.cached.verify(may_list_again=True)
        if any(lists):
            print(f"  new lists after the error 410: {lists[0]} of ConfigMaps, {lists[1]} of Secrets")

    def verify_keys(self, expected: dict[str, Any]) -> None:
        for host in self.store.hosts:
            _, stored = self.store.dump(host)
            wrong = sorted(key for key in stored.keys() | expected.keys() if stored.get(key) != expected.get(key))
            check(not wrong, f"{len(wrong)} of {len(expected)} keys differ at {host.name}, such as {wrong[:3]}")
        leased = sum("lease" in pair for pair in expected.values())
        check(leased > 0, "no key has a lease")
        print(f"  all members have the same {len(expected)} keys as before, {leased} of them with a lease")

    def move(self, snapshot: Path, restore: Callable[[Path], None], may_list_again: bool) -> None:
        # The watchers lag, so that they need the history from before the move.
        for load in self.loads:
            load.watcher.is_reading.clear()
        self.start_writers()
        self.stop_writers()
        self.control.stop_controllers()
        self.control.stop_apiserver()
        _, keys = self.store.dump(self.store.leader())
        self.store.save_snapshot(snapshot)
        restore(snapshot)
        self.verify_keys(keys)
        self.control.start_apiserver()
        self.control.start_controllers()
        for load in self.loads:
            load.watcher.is_reading.set()
        self.start_writers()
        self.roll_out()
        self.verify(may_list_again)

    def move_to_beachdb(self) -> None:
        self.move(RUN / "etcd.snapshot", lambda file: self.store.restore_as_beachdb(file, "--keep-revision"), may_list_again=False)

    def move_back_to_etcd(self) -> None:
        self.move(RUN / "beachdb.snapshot", self.store.restore_as_etcd, may_list_again=True)

    def under_load(self, fault: Callable[[], None]) -> None:
        failures = sum(len(load.unknown) for load in self.loads)
        self.start_writers()
        fault()
        self.store.wait_until_whole()
        wait_for_writes(WRITES, *self.loads)
        if not IS_SHORT:
            self.roll_out()
        self.verify()
        print(f"  {sum(len(load.unknown) for load in self.loads) - failures} writes have failed")

    def kill_leader(self) -> None:
        leader = self.store.leader()
        self.store.kill(leader)
        self.store.leader(self.store.others(leader))
        wait_for_writes(WRITES, *self.loads)
        self.store.start(leader)

    def isolate_leader(self) -> None:
        """kube-apiserver still reaches the old leader, which must not serve its outdated state."""
        leader = self.store.leader()
        others = self.store.others(leader)
        links = [link for other in others for link in [(leader, other), (other, leader)]]
        for sender, receiver in links:
            sender.drop_packets_to(receiver)
        self.store.leader(others)
        # A third of the requests still goes to the isolated member, so writes are slow.
        wait_for_writes(WRITES // 10, *self.loads)
        for sender, receiver in links:
            sender.deliver_packets_to(receiver)

    def replace_member(self) -> None:
        self.store.replace(self.store.hosts[0])

    def restore_namespace(self) -> None:
        revision, keys = self.store.dump(self.store.leader())
        backup = RUN / "beachdb.backup"
        # The watchers see writes after the mistake, which the restore undoes.
        with self.uncached.undone(), self.cached.undone():
            self.api.call("DELETE", self.shop.namespace)
            self.start_writers()
            if IS_SHORT:
                self.stop_writers()
            # The namespace itself ends several seconds after its objects.
            deleted = f"{self.shop.collection}/{self.shop.name}" if IS_SHORT else self.shop.namespace
            wait_for(f"the end of {deleted}", lambda: self.api.status_of("GET", deleted) == 404)
            run(LAUNCHER, *self.store.beachctl_command(), "backup", backup)
            self.verify()
        run(LAUNCHER, "beachd", "verify", backup)
        # The garbage collector remembers deleted owners, and would delete their restored pods.
        self.control.stop_controllers()
        # kube-apiserver only pauses. It keeps its caches, and must learn that they are outdated.
        self.control.signal_apiserver(signal.SIGSTOP)
        last, _ = self.store.dump(self.store.leader())
        self.store.restore_as_beachdb(backup, f"--at={revision}")
        self.verify_keys(keys)
        self.control.signal_apiserver(signal.SIGCONT)
        self.control.wait_for_apiserver()
        for path in ["/api/v1/namespaces", "/api/v1/pods", "/apis/apps/v1/deployments", "/apis/apps/v1/replicasets", self.cached.path]:
            wait_for(f"a new cache of {path}", lambda: revision_of(self.api.call("GET", f"{path}?resourceVersion=0")) > last)
        self.control.start_controllers()
        self.start_writers()
        self.roll_out()
        self.verify(may_list_again=True)


def tell_story() -> None:
    began = time.monotonic()
    print("start on etcd", flush=True)
    story = Story()
    print(f"  passed in {time.monotonic() - began:.0f} s", flush=True)
    faults = [story.kill_leader, story.isolate_leader, story.replace_member, story.store.renew_certificates]
    if not IS_SHORT:
        # The members now connect to each other with the new certificates.
        faults += [story.kill_leader, story.isolate_leader]
    for step in [story.move_to_beachdb, *faults, story.restore_namespace, story.move_back_to_etcd]:
        began = time.monotonic()
        print(step.__name__.replace("_", " "), flush=True)
        if step in faults:
            story.under_load(step)
        else:
            step()
        print(f"  passed in {time.monotonic() - began:.0f} s", flush=True)
    for load in story.loads:
        print(f"ok: {load.path}: {load.summary()}")


def main() -> None:
    help_if_asked(__doc__, is_usage_error=sys.argv[1:] not in ([], ["--short"]))
    directories = [BIN, TARGET / "kubernetes/bin", TARGET / "kubernetes/debian/usr/bin", os.environ["PATH"]]
    os.environ["PATH"] = ":".join(map(str, directories))
    need(BIN / "beachd", BIN / "beachctl", "kubeadm", APISERVER, *CONTROLLERS, "etcd", "etcdctl", "etcdutl", "curl", "nsenter")
    # The programs must not find the user's proxy, kubeconfig, or settings of etcd.
    isolate("--mount-proc", env={"PATH": os.environ["PATH"], "HOME": str(RUN), "OUT": str(RUN.parent), "BIN": str(BIN)})
    shutil.rmtree(RUN, ignore_errors=True)
    RUN.mkdir(parents=True)
    tell_story()


if __name__ == "__main__":
    main()
