"""The standby of docs/backup-and-recovery.md."""

import functools
import re
from typing import Any

from ..hosts import run
from ..manual import replace
from ..secure_cluster import LAUNCHER, NETWORK, SECURE, Cluster, Node, check, wait_for
from .load import Load
from .steps import DATA_DIR, RECOVERY, start_on_empty_disk

SECTION = RECOVERY["A standby at a second site"]


@functools.cache
def standby_machine(cluster: Cluster) -> Node:
    node = Node(9)
    cluster.admin.must(replace(SECURE["Operate it"].inline("beachctl cert"), {f"{NETWORK}.4": node.address}))
    cluster.install(node)
    return node


def add_standby(cluster: Cluster) -> Node:
    node = standby_machine(cluster)
    node.config.write_text(node.config.read_text() + SECTION.inline("standby =") + "\n")
    start_on_empty_disk(node)
    cluster.admin.must(SECTION.block("member add"))
    node.wait_for_state("serving")
    return node


def remove_standby(cluster: Cluster, node: Node) -> None:
    cluster.admin.must(f"beachctl member remove {node.number}")
    node.must(f"systemctl stop beachd; rm -r {DATA_DIR}; sed -i '/^standby/d' /etc/beachd.toml")


def slow_down(node: Node) -> None:
    """The link to the node carries about a quarter of the load, and queues packets for up to 200 ms."""
    run(LAUNCHER, "tc", "qdisc", "add", "dev", node.name, "root", "tbf", "rate", "256kbit", "burst", "4kb", "latency", "200ms")


def speed_up(node: Node) -> None:
    run(LAUNCHER, "tc", "qdisc", "delete", "dev", node.name, "root")


def findings_about(cluster: Cluster, node: Node) -> list[Any]:
    """None of them may be urgent, or advise giving the standby a vote."""
    findings = [it for it in cluster.findings(f"--endpoints $BEACHCTL_ENDPOINTS,{node.address}:7400") if node.number in it["nodes"]]
    for finding in findings:
        check(finding["level"] != "now" and f"promote {node.number}" not in finding["do"], f"doctor's advice about the standby is wrong: {finding}")
    return findings


def switch_sites(cluster: Cluster) -> None:
    admin, section, node = cluster.admin, RECOVERY["Lost majority"], add_standby(cluster)
    check(all(finding["rule"] != "learner" for finding in findings_about(cluster, node)), "doctor takes the standby for a future voter")
    check(all("promote 9" not in finding["do"] for finding in cluster.findings()), "doctor advises a promotion if it is not given the standby's address")

    # Writes wait neither for a frozen standby nor for a dead one.
    load = Load(cluster)
    node.must('kill -STOP "$(cat /run/beachd.service.pid)"')
    load.wait_for_writes(500)
    node.crash()
    received = load.wait_for_writes(500)
    findings_about(cluster, node)
    node.must("systemctl start beachd")
    wait_for("the standby to catch up", lambda: int(node.status().get("commit") or 0) >= load.acknowledged[received - 1].log_index, limit_s=30)

    # The writes outrun a slow link, and then the first site is lost.
    slow_down(node)
    load.wait_for_writes(3_000)
    findings_about(cluster, node)
    for old in cluster.nodes:
        old.kill("beachd")
    load.stop()
    for old in cluster.nodes:
        old.wait_for_end("beachd")
        old.drop_packets_to(node)
    node.wait_for_state("unhealthy")
    speed_up(node)
    known = node.status()["commit"]

    report = node.must(SECTION.block("recover"), answer="shore\n")
    check(re.search(rf"committed +at least up to entry {known}\b", report) is not None, f"recover does not report the commit index {known}: {report}")
    old_exports = admin.exports
    admin.exports += f"export BEACHCTL_ENDPOINTS={node.address}:7400\n"
    node.wait_for_state("serving")
    surviving = load.surviving_writes()
    committed = sum(write.log_index <= known for write in load.acknowledged)
    check(received <= committed <= surviving, f"the standby has {surviving} writes, but it knew that {committed} were committed")
    check(surviving < len(load.acknowledged), "the writes have waited for the slow link")
    print(f"at {load.rate():.0f} writes a second, the standby behind 256 kbit/s lost {load.loss(surviving)};", end=" ")
    load.delete_keys()

    # The old site returns with its data, against step 1. Neither cluster gets the writes of the other.
    for old in cluster.nodes:
        old.deliver_packets_to(node)
        old.must("systemctl start beachd")
    admin.must(old_exports + "beachctl put app/old-site sand")
    cluster.write()
    everywhere = ",".join(f"{each.address}:7400" for each in [node, *cluster.nodes])
    wait_for("the report of two clusters", lambda: any(it["rule"] == "clusters" for it in cluster.findings(f"--endpoints {everywhere}")), limit_s=30)
    check(set(admin.must("beachctl keys app/").split()) == cluster.keys, "the old site has changed the keys of the new cluster")

    # The old nodes become the new voters. Then the second site leaves, so that the next procedure has the usual cluster.
    for old in cluster.nodes:
        old.must("systemctl stop beachd")
    for old in cluster.nodes:
        old.must(section.block("mktemp") + "rm -r /var/lib/beachd.old.*")
        old.wait_for_state("joining")
    admin.must(section.block("member add"))
    admin.must(f"beachctl member add 1={NETWORK}.1:7401; beachctl member promote 1")
    admin.exports = old_exports
    remove_standby(cluster, node)


def lagging_standby(cluster: Cluster) -> None:
    node = add_standby(cluster)

    def lags() -> bool:
        return any(finding["rule"] == "standby_lag" for finding in findings_about(cluster, node))

    check(not lags(), "doctor reports a current standby")
    slow_down(node)
    load = Load(cluster)
    wait_for("doctor to report the lag", lags, limit_s=90)
    lag = re.findall(r"^beachd_standby_lag_seconds (\S+)$", node.must("curl -s 127.0.0.1:7402/metrics"), re.MULTILINE)
    check(float(lag[0]) >= 30, f"the metric shows a lag of only {lag[0]} s")
    load.wait_for_writes(1_000)
    load.stop()
    print(f"{load.rate():.0f} writes a second;", end=" ")

    speed_up(node)
    wait_for("the end of the lag", lambda: not lags(), limit_s=60)
    load.delete_keys()
    remove_standby(cluster, node)
