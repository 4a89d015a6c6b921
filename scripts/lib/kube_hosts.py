"""Hosts on a bridge, each with its own network and its own /etc, on which kubeadm runs.

They exist within the namespaces of `launch.isolate`. The script has an address on the bridge.
"""

import json
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from .launch import Launcher

NETWORK = "192.0.2"  # Reserved for examples. kubeadm refuses loopback addresses.
UNUSED_MAC = "02:00:00:00:00:00"


def run(launcher: Launcher, *command: str | Path) -> str:
    """Returns the output of a command that must succeed."""
    done = attempt(*command)
    launcher.check(done.returncode == 0, f"{' '.join(map(str, command))} exits with {done.returncode}: {done.stderr.strip()}")
    return done.stdout


def attempt(*command: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=180)


def create_bridge(launcher: Launcher) -> None:
    run(launcher, "ip", "link", "add", "name", "bridge0", "up", "type", "bridge")
    run(launcher, "ip", "address", "add", f"{NETWORK}.254/24", "dev", "bridge0")


class Host:
    """The files of a host are in the directory `root`, next to the logs."""

    def __init__(self, launcher: Launcher, name: str, number: int) -> None:
        self.launcher, self.name, self.address = launcher, name, f"{NETWORK}.{number}"
        self.root = launcher.logs / name
        self.kubernetes = self.root / "etc/kubernetes"
        self.pki = self.kubernetes / "pki"
        (self.pki / "etcd").mkdir(parents=True)
        (self.root / "etc/hosts").write_text("127.0.0.1 localhost\n")
        # A sleeping process keeps the namespaces, so that they survive the host's programs.
        boot = 'mount --bind "$0" /etc && echo ready && exec sleep infinity'
        launcher.start(name, "unshare", "--net", "--mount", "sh", "-c", boot, self.root / "etc")
        launcher.wait_until_ready(name, lambda: launcher.log(name).read_text() == "ready\n")
        process = str(launcher.processes[name].pid)
        self.enter = ["nsenter", "--target", process, "--net", "--mount"]
        run(launcher, "ip", "link", "add", "name", name, "up", "master", "bridge0", "type", "veth", "peer", "name", "eth0", "netns", process)
        self.run("ip", "address", "add", f"{self.address}/24", "dev", "eth0")
        for device in ["lo", "eth0"]:
            self.run("ip", "link", "set", device, "up")

    def run(self, *command: str | Path) -> str:
        return run(self.launcher, *self.enter, *command)

    def responds(self, url: str) -> bool:
        """Probes from within the host, like the kubelet."""
        return attempt(*self.enter, "curl", "--fail", "--max-time", "5", url).returncode == 0

    def drop_packets_to(self, other: "Host") -> None:
        """The sender gets no error, as in a broken network."""
        self.run("ip", "neighbor", "replace", other.address, "lladdr", UNUSED_MAC, "dev", "eth0")

    def deliver_packets_to(self, other: "Host") -> None:
        self.run("ip", "neighbor", "delete", other.address, "dev", "eth0")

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
