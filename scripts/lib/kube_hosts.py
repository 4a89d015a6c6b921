"""Hosts with their own /etc, on which kubeadm runs."""

import json
import re
from collections.abc import Sequence
from typing import Any

from .hosts import BridgedHost, attempt
from .launch import Launcher

NETWORK = "192.0.2"  # Reserved for examples. kubeadm refuses loopback addresses.


class Host(BridgedHost):
    def __init__(self, launcher: Launcher, name: str, number: int) -> None:
        super().__init__(launcher, name, f"{NETWORK}.{number}", ["etc"])
        self.kubernetes = self.root / "etc/kubernetes"
        self.pki = self.kubernetes / "pki"
        (self.pki / "etcd").mkdir(parents=True)

    def responds(self, url: str) -> bool:
        """Probes from within the host, like the kubelet."""
        return attempt(*self.enter, "curl", "--fail", "--max-time", "5", url).returncode == 0

    def configure_kubeadm(self, cluster: dict[str, Any]) -> None:
        """With the version, the address, and a socket given, kubeadm looks up nothing."""
        version = self.run("kubeadm", "version", "--output=short").strip()
        node = {"name": self.name, "criSocket": f"unix://{self.root}/no-runtime.sock"}
        documents: list[dict[str, Any]] = [
            {"kind": "InitConfiguration", "nodeRegistration": node, "localAPIEndpoint": {"advertiseAddress": self.address}},
            {"kind": "ClusterConfiguration", "kubernetesVersion": version, **cluster},
        ]
        texts = [json.dumps({"apiVersion": "kubeadm.k8s.io/v1beta4", **document}) for document in documents]
        (self.kubernetes / "kubeadm.yaml").write_text("\n---\n".join(texts))

    def kubeadm(self, *words: str) -> None:
        self.run("kubeadm", *words, "--config=/etc/kubernetes/kubeadm.yaml")

    def pod_command(self, pod: str) -> list[str]:
        """The command in the manifest of a static pod."""
        manifest = (self.kubernetes / f"manifests/{pod}.yaml").read_text()
        block = re.search(r"^  - command:\n((?:    - .*\n)+)", manifest, re.MULTILINE)
        assert block, f"the manifest of {pod} has no command"
        return [line.removeprefix("    - ") for line in block[1].splitlines()]


def extra_args(settings: dict[str, str]) -> dict[str, Any]:
    return {"extraArgs": [{"name": name, "value": value} for name, value in settings.items()]}


def flag_value(command: Sequence[str], flag: str) -> str:
    return next(word.removeprefix(f"{flag}=") for word in command if word.startswith(f"{flag}="))
