"""Hosts on a bridge, each with its own network and some directories of its own.

They exist within the namespaces of `launch.isolate`. The script has an address on the bridge.
"""

import subprocess
from collections.abc import Sequence
from pathlib import Path

from .launch import Launcher

UNUSED_MAC = "02:00:00:00:00:00"


def run(launcher: Launcher, *command: str | Path) -> str:
    """Returns the output of a command that must succeed."""
    done = attempt(*command)
    launcher.check(done.returncode == 0, f"{' '.join(map(str, command))} exits with {done.returncode}: {done.stderr.strip()}")
    return done.stdout


def attempt(*command: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=180)


def create_bridge(launcher: Launcher, network: str) -> None:
    run(launcher, "ip", "link", "add", "name", "bridge0", "up", "type", "bridge")
    run(launcher, "ip", "address", "add", f"{network}.254/24", "dev", "bridge0")


class BridgedHost:
    """Each of `directories`, such as `etc`, is in `root`, next to the logs. On the host, it replaces the directory of this machine."""

    def __init__(self, launcher: Launcher, name: str, address: str, directories: Sequence[str]) -> None:
        self.launcher, self.name, self.address = launcher, name, address
        self.root = launcher.logs / name
        for directory in directories:
            (self.root / directory).mkdir(parents=True)
        (self.root / "etc/hosts").write_text("127.0.0.1 localhost\n")
        # A sleeping process keeps the namespaces, so that they survive the host's programs. The paths are relative, because a mount may hide `root`.
        boot = 'cd "$0" && for at; do mount --no-mtab --no-canonicalize --bind "$at" "/$at" || exit; done && echo ready && exec sleep infinity'
        launcher.start(name, "unshare", "--net", "--mount", "sh", "-c", boot, self.root, *directories)
        launcher.wait_until_ready(name, lambda: launcher.log(name).read_text() == "ready\n")
        process = str(launcher.processes[name].pid)
        self.enter = ["nsenter", "--target", process, "--net", "--mount"]
        run(launcher, "ip", "link", "add", "name", name, "up", "master", "bridge0", "type", "veth", "peer", "name", "eth0", "netns", process)
        self.add_address(address)
        for device in ["lo", "eth0"]:
            self.run("ip", "link", "set", device, "up")

    def run(self, *command: str | Path) -> str:
        return run(self.launcher, *self.enter, *command)

    def add_address(self, address: str) -> None:
        self.run("ip", "address", "add", f"{address}/24", "dev", "eth0")

    def drop_packets_to(self, other: "BridgedHost") -> None:
        """The sender gets no error, as in a broken network."""
        self.run("ip", "neighbor", "replace", other.address, "lladdr", UNUSED_MAC, "dev", "eth0")

    def deliver_packets_to(self, other: "BridgedHost") -> None:
        self.run("ip", "neighbor", "delete", other.address, "dev", "eth0")
