#!/usr/bin/env python3
"""Measures regions on this machine.

    python3 scripts/bench/regions.py split      three nodes split 1 GB under load: the pause, the child's first reply, and a restart
    python3 scripts/bench/regions.py memory     one node with 1 GB: the peak memory with eight regions and with one
    python3 scripts/bench/regions.py speed      three nodes: puts with three regions and with one. Writes the costs for scaling_model.py

BIN is the directory of the programs (default: target/release). The exit code is 1 if a target is missed.
"""

import contextlib
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from lib.launch import Launcher, free_ports, member_flags
from lib.script import TARGET, help_if_asked

BIN = Path(os.environ.get("BIN", TARGET / "release"))
ROUNDS = int(os.environ.get("ROUNDS", "5"))
PORT_STEP = 100
KEYS = 1_000_000
Report = dict[str, Any]


class Node:
    """Each node has a loopback address of its own, so the ports above its own are free, too."""

    def __init__(self, launcher: Launcher, number: int) -> None:
        self.launcher, self.number, self.name = launcher, number, f"n{number}"
        self.host = f"127.77.{os.getpid() % 256}.{number}"
        self.port, *others = free_ports(8, self.host)
        # The ports of later regions must not collide.
        self.peer = f"{self.host}:{next(port for port in others if (port - self.port) % PORT_STEP)}"

    @property
    def pid(self) -> int:
        return self.launcher.processes[self.name].pid

    def start(self, nodes: list["Node"], *flags: str, forms: bool = True) -> None:
        member = member_flags("beachd", self.number, self.address(1), [node.peer for node in nodes], forms)
        self.launcher.start(self.name, BIN / "beachd", f"--data-dir={self.launcher.logs / self.name}", "--http=off", *member, *flags)

    def address(self, region: int) -> str:
        return f"{self.host}:{self.port + PORT_STEP * (region - 1)}"

    def figure(self, file: str, name: str) -> int:
        """A number from a file in /proc."""
        text = Path(f"/proc/{self.pid}/{file}").read_text()
        return int(re.findall(rf"^{name}:\s+(\d+)", text, re.MULTILINE)[0])

    def used(self) -> dict[str, int]:
        """The processor time of the first event loop and of all threads in ns, and the bytes written to the disk."""
        times = {int(task.name): int((task / "schedstat").read_text().split()[0]) for task in Path(f"/proc/{self.pid}/task").iterdir()}
        return {"loop_ns": times[self.pid], "all_ns": sum(times.values()), "disk_bytes": self.figure("io", "write_bytes")}


class Cluster:
    def __init__(self, launcher: Launcher, nodes: list[Node]) -> None:
        self.launcher, self.nodes = launcher, nodes

    def endpoints(self, region: int) -> str:
        return ",".join(node.address(region) for node in self.nodes)

    def ctl(self, *args: str) -> list[Report]:
        command = [str(BIN / "beachctl"), "--endpoints", self.endpoints(1), "--json", *args]
        return [json.loads(line) for line in subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()]

    def split(self, key: str, *flags: str) -> Report:
        """A follower may lag for a moment."""
        return self.launcher.wait_for(f"the split at {key}", lambda: self.ctl("region", "split", "--yes", key, *flags))[0]

    def load(self, region: int, prefix: str, flags: str) -> "subprocess.Popen[str]":
        fixed = ["--endpoints", self.endpoints(region), "--key-prefix", prefix, "--quiet", "--no-probe", "--json", "-"]
        return subprocess.Popen([str(BIN / "beach-loadgen"), *fixed, *flags.split()], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)

    def report(self, load: "subprocess.Popen[str]") -> Report:
        output = load.communicate()[0]
        self.launcher.check(bool(output), f"beach-loadgen has no report: {load.args!r}")
        return dict(json.loads(output))


@contextlib.contextmanager
def cluster(size: int, *flags: str) -> Iterator[Cluster]:
    # Not in /tmp, which may be in memory.
    with tempfile.TemporaryDirectory(dir=TARGET) as work, Launcher(Path(work), (subprocess.CalledProcessError,)) as launcher:
        nodes = [Node(launcher, number) for number in range(1, size + 1)]
        for node in nodes:
            node.start(nodes, *flags)
        started = Cluster(launcher, nodes)
        launcher.wait_for("a leader", lambda: started.ctl("put", "first", "1"))
        yield started


def split() -> bool:
    with cluster(3) as three:
        three.report(three.load(1, "key:", f"--workload get --preload --keys {KEYS} --value-size 1000 --pipeline 32 --warmup 0s --duration 100ms"))
        # Latency counts from the scheduled time, so the longest one is the pause.
        flags = "--workload ycsb-a --distribution uniform --keys 5000 --value-size 100 --rate 2500 --clients 128 --warmup 0s --duration 8s --check"
        loads = [three.load(1, prefix, flags) for prefix in ("a:", "z:")]
        time.sleep(3)
        sizes = three.split(f"key:{KEYS // 2:012}")
        three.launcher.check(all(load.poll() is None for load in loads), "the load ended before the split")
        reports = [three.report(load) for load in loads]
        node, began = three.nodes[0], time.monotonic()
        three.launcher.stop(node.name)
        node.start(three.nodes, forms=False)
        for region, key in enumerate(("first", f"key:{KEYS - 1:012}"), 1):
            probe = [str(BIN / "beachctl"), "--endpoints", node.address(region), "get", "--stale", key]
            three.launcher.wait_for("the restart", lambda: subprocess.run(probe, check=True, capture_output=True))
        restart_s = time.monotonic() - began
    parent_s, child_s = (report["ops"]["put"]["max_us"] / 1e6 for report in reports)
    checked, violations, unknown = (sum(report["check"][name] for report in reports) for name in ("operations", "violations", "unknown_writes"))
    print(f"kept {sizes['kept_bytes'] / 1e6:.0f} MB, moved {sizes['moved_bytes'] / 1e6:.0f} MB")
    print(f"longest put: {parent_s:.3f} s in the parent (target 0.5), {child_s:.3f} s in the child (target 2)")
    print(f"{checked} operations checked: {violations} violations, {unknown} writes with an unknown outcome")
    print(f"a killed node reads from both regions again after {restart_s:.2f} s")
    return bool(parent_s <= 0.5 and child_s <= 2 and checked > 0 and violations == 0)


def memory() -> bool:
    idle, peak, threads = {}, {}, {}
    for regions in (1, 8):
        with cluster(1, "--cache", "256MiB") as one:
            for number in range(2, regions + 1):
                one.split(f"r{number}:")
            idle[regions] = one.nodes[0].figure("status", "VmRSS") / 1024
            flags = f"--workload b --preload --keys {KEYS // 8} --value-size 1000 --clients 4 --pipeline 16 --warmup 0s --duration 4s"
            for load in [one.load(min(number, regions), f"r{number}:", flags) for number in range(1, 9)]:
                one.report(load)
            peak[regions], threads[regions] = one.nodes[0].figure("status", "VmHWM") / 1024, one.nodes[0].figure("status", "Threads")
        print(f"regions={regions}: {idle[regions]:.0f} MiB when empty, {peak[regions]:.0f} MiB at the peak, {threads[regions]} threads", flush=True)
    print(f"eight regions need {peak[8] / peak[1]:.2f} times the memory of one (target 1.25)")
    return peak[8] <= 1.25 * peak[1]


def puts(regions: int) -> dict[str, float]:
    """192 clients with one put in flight each. The costs are those of one put; `loop_ns` is meaningful only with one region."""
    with cluster(3) as three:
        for number in range(2, regions + 1):
            three.split(f"r{number}:", "--leader", str(number))
        three.ctl("region", "balance", "--yes")
        leader = next(region["leader"] for region in three.ctl("region", "list") if region["region"] == 1)
        before = [node.used() for node in three.nodes]
        flags = "--workload put --keys 1000000 --value-size 256 --clients 64 --warmup 0s --duration 6s"
        reports = [three.report(load) for load in [three.load(min(number, regions), f"r{number}:", flags) for number in (1, 2, 3)]]
        count = sum(report["ops"]["put"]["count"] for report in reports)
        costs = {"puts_per_s": sum(report["throughput_ops_s"] for report in reports)}
        for node, earlier in zip(three.nodes, before):
            role, share = ("leader", count) if node.number == leader else ("follower", 2 * count)
            for name, amount in node.used().items():
                costs[f"{role}_{name}"] = costs.get(f"{role}_{name}", 0) + (amount - earlier[name]) / share
    return costs


def speed() -> bool:
    rounds = [{regions: puts(regions) for regions in ((1, 3) if number % 2 else (3, 1))} for number in range(ROUNDS)]
    ratios = [results[3]["puts_per_s"] / results[1]["puts_per_s"] for results in rounds]
    one, three = ({name: round(statistics.median(results[regions][name] for results in rounds)) for name in rounds[0][1]} for regions in (1, 3))
    costs = {name: cost for name, cost in one.items() if name != "puts_per_s"}
    costs["split_all_ns"] = three["leader_all_ns"] + 2 * three["follower_all_ns"]
    (TARGET / "region-costs.json").write_text(json.dumps(costs, indent=2) + "\n")
    print(f"one region: {one['puts_per_s']} puts/s; three regions: {three['puts_per_s']} puts/s")
    print(f"three regions reach {statistics.median(ratios):.2f} of one ({min(ratios):.2f} to {max(ratios):.2f})")
    print(f"costs of a put, also in target/region-costs.json: {costs}")
    return True


def main() -> int:
    parts, name = {"split": split, "memory": memory, "speed": speed}, " ".join(sys.argv[1:])
    help_if_asked(__doc__, is_usage_error=name not in parts)
    return int(not parts[name]())


if __name__ == "__main__":
    sys.exit(main())
