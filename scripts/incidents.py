#!/usr/bin/env python3
"""incidents.py: causes incidents on a cluster of three beachd with TLS and logins, and solves each with doctor's advice.

    python3 scripts/incidents.py                all incidents, in a random order
    python3 scripts/incidents.py --seed 7       in the order of an earlier run
    python3 scripts/incidents.py wiped flood    only these

The first call of doctor must name the cause. The script then runs the commands in doctor's remedy as they are printed, and performs its other
steps. Afterwards all three nodes must vote, doctor must report nothing urgent, and no acknowledged write may be lost.

It needs openssl, cc, iproute2, and the right to create namespaces, and it exits with 3 without them. Variables: BIN (target/release, with beachd,
beachctl, and beach-loadgen), OUT (target/incidents, for the logs).
"""
import argparse
import json
import os
import random
import re
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from typing import Any

from lib.incident_cluster import BIN, LAUNCHER, NODES, RUN, SMALL_DISK_NODE, Cluster, address, check, data_dir, issue_certificate, login, wait_for
from lib.launch import isolate
from lib.script import need

# The time from an incident to the first call of doctor. An election fits into it.
REACTION_S = 3


def findings(cluster: Cluster) -> list[Any]:
    report = cluster.ctl("--json", "doctor").stdout
    with open(RUN / "doctor.log", "a") as log:
        log.write(report)
    return list(json.loads(report)["findings"])


def diagnose(cluster: Cluster, cause: str, level: str = "now", never: str = "$^", after_s: float = REACTION_S) -> str:
    """Calls doctor once. It must name the cause at this level, and must not say `never`. Returns the remedy."""
    time.sleep(after_s)
    found = findings(cluster)
    text = "\n".join(f"{finding['level']}: {finding['what']}\n  seen: {finding['seen']}\n  do: {finding['do']}" for finding in found)
    named = [finding for finding in found if re.search(cause, finding["what"]) and re.fullmatch(level, finding["level"])]
    check(bool(named), f"doctor does not report `{cause}` as {level}:\n{text}\n")
    check(not re.search(never, text), f"doctor says `{never}`:\n{text}\n")
    print(f"  {named[0]['level'].upper()}: {named[0]['what']}", flush=True)
    return str(named[0]["do"])


def expect(remedy: str, words: str) -> str:
    """The part of the remedy that matches `words`."""
    match = re.search(words, remedy)
    check(match is not None, f"the remedy lacks `{words}`: {remedy}")
    return match[0] if match else ""


def command(remedy: str, words: str) -> list[str]:
    """The arguments of the beachctl command in the remedy that matches `words`."""
    return shlex.split(expect(remedy, rf"beachctl (--endpoints \S+ )?{words}"))[1:]


def one_killed(cluster: Cluster) -> None:
    node = cluster.leader()
    cluster.stop(node)
    expect(diagnose(cluster, f"node {node} does not respond"), f"node {node}: its port is closed, so start the node")
    cluster.start(node)


def two_killed(cluster: Cluster) -> None:
    nodes = sorted([cluster.leader(), cluster.follower()])
    for node in nodes:
        cluster.stop(node)
    remedy = diagnose(cluster, f"nodes {nodes[0]} and {nodes[1]} do not respond; writes have stopped", never="empty disk")
    for node in nodes:
        expect(remedy, f"node {node}: its port is closed, so start the node")
        cluster.start(node)


def full_disk(cluster: Cluster) -> None:
    disk = data_dir(SMALL_DISK_NODE).parent

    def resize(size: int | str) -> None:
        subprocess.run(["mount", "-o", f"remount,size={size}", "disk", disk], check=True)

    if cluster.leader() == SMALL_DISK_NODE:
        cluster.must("transfer-leader")
    resize(shutil.disk_usage(disk).used * 5 // 2 + (256 << 20))
    # With its reserve file and the space of its spare segments, the node would recover by itself.
    (data_dir(SMALL_DISK_NODE) / "RESERVE").unlink(missing_ok=True)
    with open(disk / "other-program.log", "wb") as other:
        os.posix_fallocate(other.fileno(), 0, shutil.disk_usage(disk).free - (8 << 20))
    remedy = diagnose(cluster, f"node {SMALL_DISK_NODE} .*its disk is full", never="delete-range|refuses puts:")
    expect(remedy, "delete .* the files of other programs")
    (disk / "other-program.log").unlink()
    cluster.wait_until_whole()
    resize("6g")


def slow_leader(cluster: Cluster) -> None:
    node = cluster.leader()
    (RUN / f"slow{node}").touch()
    remedy = diagnose(cluster, f"node {node}'s disk is slow")
    cluster.must(*command(remedy, "transfer-leader"))
    check(cluster.leader() != node, "the slow node still leads")
    expect(remedy, "find out what else uses this disk")
    (RUN / f"slow{node}").unlink()


def stopped(cluster: Cluster) -> None:
    node = cluster.follower()
    LAUNCHER.processes[f"node{node}"].send_signal(signal.SIGSTOP)
    expect(diagnose(cluster, f"node {node} does not respond.*paused", never="port is closed|network"), r"accepts connections.*kill -CONT")
    LAUNCHER.processes[f"node{node}"].send_signal(signal.SIGCONT)
    diagnose(cluster, f"node {node} was paused", level="soon|note", never="is cut|disk has just stalled", after_s=0)


def wiped(cluster: Cluster) -> None:
    node = cluster.follower()
    cluster.stop(node)
    shutil.rmtree(data_dir(node))
    cluster.start(node)
    remedy = diagnose(cluster, f"node {node} runs on an empty data directory.*wiped")
    cluster.must(*command(remedy, f"member replace {node}"))


def wrong_directory(cluster: Cluster) -> None:
    node = cluster.follower()
    cluster.stop(node)
    cluster.start(node, RUN / "typo")
    remedy = diagnose(cluster, f"node {node} runs on an empty data directory.*--data-dir is wrong")
    expect(remedy, f"another directory than {re.escape(str(RUN / 'typo'))}, restart the node with that --data-dir")
    cluster.stop(node)
    cluster.start(node)


def all_directories_wrong(cluster: Cluster) -> None:
    """With --join the nodes wait. With --initial-cluster they form a new cluster, which neither doctor nor a client takes for the old one."""
    status = cluster.statuses()[0]
    old_cluster = f"--cluster={status['cluster']}/{status['cluster_uid']}"
    stranger = {name: value for name, value in cluster.environment.items() if name not in login("root")}
    for forms, cause in [(True, "formed a new cluster without data"), (False, "the reachable nodes belong to no cluster")]:
        for node in NODES:
            cluster.stop(node)
        for node in NODES:
            cluster.start(node, RUN / f"unmounted-{forms}-{node}", forms)
        expect(diagnose(cluster, cause), "erase nothing.* start each node with that --data-dir, and with --join")
        if forms:
            check("formed" in cluster.ctl("get", "app/0").stderr, "a refused login does not learn that the cluster is new")
            for words, wanted in [(["status"], "was formed"), ([old_cluster, "put", "a", "b"], "WRONG_CLUSTER")]:
                said = subprocess.run([BIN / "beachctl", *words], env=stranger, capture_output=True, text=True).stderr
                check(wanted in said, f"beachctl {' '.join(words)} does not say `{wanted}`: {said}")
            warning = rf"WARN.*cluster: formed .* uid=[0-9a-f]{{16}} dir=.*unmounted-{forms}-1"
            check(re.search(warning, LAUNCHER.log("node1").read_text()) is not None, "the log has no warning about the new cluster")
    for node in NODES:
        cluster.stop(node)
        cluster.start(node)
    cluster.wait_until_whole()
    cluster.must(old_cluster, "ping")


def flipped_bit(cluster: Cluster) -> None:
    node = cluster.follower()
    only = f"--endpoints={address(node)}"
    cluster.must("put", "app/marker", "DAMAGE_THIS_VALUE")
    cluster.must(only, "get", "app/marker")
    cluster.must(only, "compact")
    for table in data_dir(node).rglob("*.sst"):
        if (at := table.read_bytes().find(b"_THIS_")) >= 0:  # Text without repetitions survives compression.
            with open(table, "r+b") as file:
                os.pwrite(file.fileno(), b"T", at)
    check(cluster.ctl(only, "get", "app/marker").returncode != 0, "a damaged value was returned")
    remedy = diagnose(cluster, f"node {node} .*damaged", after_s=0)
    check(cluster.ctl(*command(remedy, "verify")).returncode == 1, "verify finds no damage")
    expect(remedy, "run doctor again")
    remedy = diagnose(cluster, f"node {node} has damaged files", after_s=0)
    expect(remedy, "Run beachctl verify with --endpoints of each other node")
    others = [other for other in NODES if other != node]
    report = cluster.must("--endpoints=" + ",".join(map(address, others)), "verify")
    check(all(f"node {other}" in report for other in others), f"verify does not name each node: {report}")
    expect(remedy, "start this node on a new, empty disk with --join")
    cluster.stop(node)
    shutil.rmtree(data_dir(node))
    cluster.start(node)
    time.sleep(REACTION_S)
    cluster.must(*command(remedy, f"member replace {node}"))


def old_credentials(cluster: Cluster) -> None:
    expired = issue_certificate("billing", days=0)
    time.sleep(1.5)
    check(cluster.ctl("ping", variables=expired).returncode != 0, "an expired certificate is accepted")
    expect(diagnose(cluster, "name billing is refused: its certificate has expired", "soon", after_s=0), "issue a new certificate")
    cluster.must("ping", variables=issue_certificate("billing"))

    cluster.must("user", "token", "team")
    wait_for("the refusal of the old token", lambda: "AUTH_FAILED" in cluster.ctl("ping", variables=login("team")).stderr, limit_s=10)
    remedy = diagnose(cluster, "team is refused: its token is wrong, or was replaced", "soon", after_s=0)
    (RUN / "team.token").write_text(cluster.must(*command(remedy, "user token team")))
    wait_for("a login with the new token", lambda: cluster.ctl("ping", variables=login("team")).returncode == 0, limit_s=10)


def flood(cluster: Cluster) -> None:
    def connections() -> int:
        nodes = json.loads(cluster.must("--json", "--timeout=10s", "clients"))["nodes"]
        return sum(user["connections"] for node in nodes for user in node["clients"]["users"] if user["user"] == "team")

    def writes_have_ended() -> bool:
        seconds = [line.split() for line in LAUNCHER.log("flood").read_text().splitlines() if " op/s " in line]
        return [words[2] for words in seconds[-2:]] == ["0", "0"]

    load = ["--workload=put", "--clients=48", "--keys=8", "--value-size=4194304", "--key-prefix=team/", "--duration=60s", "--no-probe", "--overwrite"]
    endpoints = f"--endpoints={cluster.environment['BEACHCTL_ENDPOINTS']}"
    LAUNCHER.log("flood").unlink(missing_ok=True)
    LAUNCHER.start("flood", BIN / "beach-loadgen", endpoints, *load, env=cluster.environment | login("team"))
    remedy = diagnose(cluster, "user team causes most of the load", "now|soon|note", never="or replace it")
    check(connections() >= 24, "beachctl clients does not list the connections of the flood")
    (RUN / "new.token").write_text(cluster.must("--timeout=20s", *command(remedy, "user token team")))
    kill = ["--timeout=20s", *command(remedy, "clients kill --of-user team")]
    cluster.must(*kill)
    wait_for("the end of the flood", writes_have_ended, limit_s=20)
    # A lagging node may have accepted the old token after the kill. Such a connection loses its rights, but stays open.
    wait_for("the end of its connections", lambda: connections() == 0 or cluster.ctl(*kill).returncode == 0 and connections() == 0, limit_s=20)
    LAUNCHER.stop("flood")
    (RUN / "new.token").replace(RUN / "team.token")
    wait_for("a report that blames no disk", lambda: all(finding["rule"] != "slow_disk" for finding in findings(cluster)), limit_s=20)
    check("team@127.0.0." in cluster.must("slowlog"), "slowlog does not name the user")


INCIDENTS: list[Callable[[Cluster], None]] = [
    one_killed, two_killed, full_disk, slow_leader, stopped, wiped, wrong_directory, flipped_bit, old_credentials, flood, all_directories_wrong,
]


def main() -> None:
    by_name = {incident.__name__: incident for incident in INCIDENTS}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=random.randrange(1_000), help="decides the order")
    parser.add_argument("names", nargs="*", metavar="INCIDENT", help=", ".join(by_name))
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - set(by_name):
        parser.error(f"there is no incident {unknown.pop()}")
    need("openssl", "cc", BIN / "beachd", BIN / "beachctl", BIN / "beach-loadgen")
    isolate()
    shutil.rmtree(RUN, ignore_errors=True)
    RUN.mkdir(parents=True)
    names = arguments.names or random.Random(arguments.seed).sample(list(by_name), len(by_name))
    print(f"seed {arguments.seed}: {' '.join(names)}", flush=True)
    cluster = Cluster()
    cluster.form()
    for name in names:
        print(name, flush=True)
        began = time.monotonic()
        by_name[name](cluster)
        cluster.wait_until_whole()
        cluster.check_data()
        wait_for("a report without urgent findings", lambda: all(finding["level"] != "now" for finding in findings(cluster)), limit_s=30)
        print(f"  solved in {time.monotonic() - began:.0f} s", flush=True)
    print(f"{len(names)} incidents solved; none of {len(cluster.acknowledged)} acknowledged writes was lost")


if __name__ == "__main__":
    main()
