"""Kubernetes' control plane on one host, and simulated nodes on which its pods seem to run."""

import base64
import contextlib
import re
import shutil
import signal
import threading
import time
from datetime import datetime, timezone
from typing import Any

from .kube_api import NETWORK_ERRORS, Api
from .kube_hosts import Host, extra_args
from .kube_store import Store, client_url

APISERVER = "kube-apiserver"
CONTROLLERS = ["kube-controller-manager", "kube-scheduler"]
NODE_LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
HEARTBEAT_S = 5


class Kubelets:
    """Registers nodes, renews their leases, reports their pods as running, and confirms deletions. No container runs."""

    def __init__(self, api: Api, count: int) -> None:
        self.api = api
        self.nodes = [f"node{number}" for number in range(count)]
        self.is_running = False
        self.thread = threading.Thread()

    def register(self) -> None:
        status = {"capacity": {"cpu": "8", "memory": "32Gi", "pods": "110"}, "conditions": [{"type": "Ready", "status": "True"}]}
        for node in self.nodes:
            self.api.call("POST", "/api/v1/nodes", {"metadata": {"name": node}, "status": status})
            self.api.call("POST", NODE_LEASES, {"metadata": {"name": node}, "spec": {"holderIdentity": node}})

    def start(self) -> None:
        self.is_running = True
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def stop(self) -> None:
        self.is_running = False
        self.thread.join()

    def run(self) -> None:
        next_heartbeat = 0.0
        while self.is_running:
            # Like a kubelet, it repeats a failed request in its next round.
            with contextlib.suppress(*NETWORK_ERRORS):
                if time.monotonic() >= next_heartbeat:
                    self.renew_leases()
                    next_heartbeat = time.monotonic() + HEARTBEAT_S
                for pod in self.api.call("GET", "/api/v1/pods?fieldSelector=spec.nodeName!=")["items"]:
                    self.sync(pod)
            time.sleep(0.2)

    def renew_leases(self) -> None:
        now = datetime.now(timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        for node in self.nodes:
            self.api.call("PATCH", f"{NODE_LEASES}/{node}", {"spec": {"renewTime": now}})

    def sync(self, pod: Any) -> None:
        metadata = pod["metadata"]
        path = f"/api/v1/namespaces/{metadata['namespace']}/pods/{metadata['name']}"
        ready = {"type": "Ready", "status": "True"}
        if "deletionTimestamp" in metadata:
            self.api.call("DELETE", path, {"gracePeriodSeconds": 0})
        elif not any(ready.items() <= condition.items() for condition in pod["status"].get("conditions", [])):
            self.api.call("PATCH", f"{path}/status", {"status": {"phase": "Running", "conditions": [ready]}})


class ControlPlane:
    """Runs the commands of kubeadm's manifests. kube-apiserver connects to all three members."""

    def __init__(self, host: Host, nodes: int) -> None:
        self.host, self.launcher = host, host.launcher
        self.identity = host.root / "admin.pem"
        self.api = Api(f"https://{host.address}:6443", host.pki / "ca.crt", identity=self.identity)
        self.kubelets = Kubelets(self.api, nodes)

    def generate_manifests(self, store: Store) -> None:
        files = {"caFile": "etcd/ca.crt", "certFile": "apiserver-etcd-client.crt", "keyFile": "apiserver-etcd-client.key"}
        for file in files.values():
            shutil.copy(store.hosts[0].pki / file, self.host.pki / file)
        paths = {setting: f"/etc/kubernetes/pki/{file}" for setting, file in files.items()}
        # With leader election, a restarted controller would first wait for its old lease.
        single = extra_args({"leader-elect": "false"})
        self.host.configure_kubeadm({
            "etcd": {"external": {"endpoints": [client_url(host) for host in store.hosts], **paths}},
            "apiServer": extra_args({"watch-cache-sizes": "configmaps#0"}),  # Their lists and watches reach the store.
            "controllerManager": single,
            "scheduler": single,
        })
        for phase in ["certs", "kubeconfig", "control-plane"]:
            self.host.kubeadm("init", "phase", phase, "all")
        parts = re.findall(r"client-(?:certificate|key)-data: (\S+)", (self.host.kubernetes / "super-admin.conf").read_text())
        self.identity.write_bytes(b"".join(map(base64.b64decode, parts)))

    def start_apiserver(self) -> None:
        self.start_pod(APISERVER)
        self.wait_for_apiserver()

    def wait_for_apiserver(self) -> None:
        self.launcher.wait_until_ready(APISERVER, lambda: self.api.status_of("GET", "/readyz") == 200, 300)

    def signal_apiserver(self, which: signal.Signals) -> None:
        self.launcher.processes[APISERVER].send_signal(which)

    def stop_apiserver(self) -> None:
        self.launcher.stop(APISERVER)

    def start_controllers(self) -> None:
        for name in CONTROLLERS:
            self.start_pod(name)
        self.kubelets.start()

    def stop_controllers(self) -> None:
        self.kubelets.stop()
        for name in CONTROLLERS:
            self.launcher.check(self.launcher.processes[name].poll() is None, f"{name} has exited")
            self.launcher.stop(name)

    def start_pod(self, name: str) -> None:
        self.launcher.start(name, *self.host.enter, *self.host.pod_command(name))


class Deployment:
    """A Deployment in a namespace of the same name."""

    def __init__(self, control: ControlPlane, name: str, replicas: int) -> None:
        self.launcher, self.api, self.name, self.replicas = control.launcher, control.api, name, replicas
        self.namespace = f"/api/v1/namespaces/{name}"
        self.collection = f"/apis/apps/v1/namespaces/{name}/deployments"
        self.releases = 0

    def create(self) -> None:
        self.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": self.name}})
        strategy = {"rollingUpdate": {"maxSurge": "100%"}}
        spec = {"replicas": self.replicas, "selector": {"matchLabels": {"app": self.name}}, "strategy": strategy, "template": self.template()}
        self.api.call("POST", self.collection, {"metadata": {"name": self.name}, "spec": spec})

    def image(self) -> str:
        return f"{self.name}:{self.releases}"

    def template(self) -> dict[str, Any]:
        return {"metadata": {"labels": {"app": self.name}}, "spec": {"containers": [{"name": "main", "image": self.image()}]}}

    def update(self) -> None:
        self.releases += 1
        self.api.call("PATCH", f"{self.collection}/{self.name}", {"spec": {"template": self.template()}})

    def wait_for_rollout(self) -> None:
        def is_complete() -> bool:
            deployment = self.api.call("GET", f"{self.collection}/{self.name}")
            goal = {"observedGeneration": deployment["metadata"]["generation"], "updatedReplicas": self.replicas, "availableReplicas": self.replicas}
            images = [pod["spec"]["containers"][0]["image"] for pod in self.api.call("GET", f"{self.namespace}/pods")["items"]]
            return goal.items() <= deployment["status"].items() and images == [self.image()] * self.replicas

        self.launcher.wait_for(f"{self.replicas} available pods of {self.image()}, and no others", is_complete, 180)
