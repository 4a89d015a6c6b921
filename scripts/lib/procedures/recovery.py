"""The procedures of docs/backup-and-recovery.md, and their rare cases in docs/troubleshooting.md."""

import os
import re
import signal
import time
from datetime import datetime, timezone

from ..manual import replace
from ..secure_cluster import ENVIRONMENT, FROM_A_LIST, LAUNCHER, NETWORK, Cluster, Node, check, wait_for
from .steps import DATA_DIR, FIXED_JUMP, RECOVERY, TROUBLESHOOTING, advised, check_fixed_jump, form_own_cluster, rejoin, restart


def back_up(cluster: Cluster) -> None:
    """Makes monday.backup, and then writes a key that a restore must lose."""
    cluster.admin.must("rm -f monday.backup")
    cluster.admin.must(RECOVERY["Backups"].block())
    cluster.keys.remove(cluster.write())


def damaged_data(cluster: Cluster) -> None:
    admin, node, section = cluster.admin, cluster.nodes[2], RECOVERY["Damaged data"]
    at_node = f"beachctl --endpoints {node.address}:7400"
    admin.must(f"beachctl put marker 'DAMAGE_THIS_VALUE'; {at_node} get marker; {at_node} compact")
    for table in (node.data / "engine").rglob("*.sst"):
        if (at := table.read_bytes().find(b"_THIS_")) >= 0:  # Text without repetitions survives compression.
            with open(table, "r+b") as file:
                os.pwrite(file.fileno(), b"T", at)
    admin.must_fail(f"{at_node} get marker", "on a member of a cluster, run beachctl doctor, and use no backup")

    admin.must_fail(advised(cluster.remedy("node 3 could not read an sstable"), r"beachctl --endpoints \S+ verify"), "corrupt")
    remedy = cluster.remedy("node 3 has damaged files")
    admin.must(advised(remedy, "beachctl verify") + " --endpoints " + ",".join(f"{other.address}:7400" for other in cluster.nodes[:2]))
    admin.must_fail(section.inline("beachctl doctor"), "node 3 has damaged files")
    node.must(section.block("rejoin"), answer="yes\n")
    cluster.remedy("node 3 runs on an empty data directory")
    command = section.block("member replace")
    advised(remedy, command.strip())
    admin.must(command)
    admin.must(f"{at_node} get marker")


def cut_log(cluster: Cluster) -> None:
    node, section = cluster.nodes[2], RECOVERY["Damaged data"]
    node.must("systemctl stop beachd")
    os.truncate(max((node.data / "raft").glob("*.rlog")), 0)
    node.must_fail(TROUBLESHOOTING["A log that was cut short"].inline("beachd verify") + f" --data-dir {DATA_DIR}", ".rlog")
    node.must("systemctl start beachd")
    wait_for("the refusal to start", lambda: not (node.root / "run/beachd.service.pid").exists(), limit_s=30)

    command = section.block("member replace")
    advised(cluster.remedy("node 3 does not respond"), command.strip())
    node.must(section.block("rejoin"), answer="yes\n")
    cluster.remedy("node 3 runs on an empty data directory")
    cluster.admin.must(command)


def recover_keys(cluster: Cluster) -> None:
    revision = str(cluster.revision())
    cluster.admin.must("beachctl del app/1")
    cluster.admin.must(replace(RECOVERY["Undo a mistake"].block("beachctl export"), {"'10m ago'": revision}))


def restore_one_node(cluster: Cluster) -> None:
    admin, section = cluster.admin, RECOVERY["Restore one node"]
    back_up(cluster)

    def serve(script: str) -> None:
        LAUNCHER.log("restored").unlink(missing_ok=True)
        LAUNCHER.start("restored", *admin.command(re.sub("^beachd ", "exec beachd ", script, flags=re.MULTILINE)), env=ENVIRONMENT)
        LAUNCHER.wait_until_ready("restored", lambda: "beachd ready" in LAUNCHER.log("restored").read_text(), limit_s=30)

    # Without TLS, the node must name what is missing.
    for script in [section.block("monday.backup --cluster-id shore-2 --data-dir restored\n"), section.block("beachd --cluster-id")]:
        serve(script)
        wait_for("the warning about the admin", lambda: "--tls-client-ca" in LAUNCHER.log("restored").read_text(), limit_s=10)
        LAUNCHER.stop("restored", signal.SIGTERM)

    admin.must("rm -r restored")
    serve(section.block("--tls-client-ca"))
    keys = set(admin.must(section.inline("beachctl --endpoints") + " keys app/").split())
    check(keys == cluster.keys, f"the restored node has the keys {keys}")
    LAUNCHER.stop("restored", signal.SIGTERM)
    admin.must(f"rm -r restored; beachctl del app/write-{cluster.writes}")


def prepare_restore(cluster: Cluster, file: str) -> None:
    """Steps 1 and 2."""
    section = RECOVERY["Restore three nodes"]
    cluster.admin.copy_to(cluster.nodes[0], file)
    cluster.nodes[0].must(replace(section.block("beachd verify"), {"monday.backup": file}))
    for node in cluster.nodes:
        node.must(section.block("systemctl stop"))


def finish_restore(cluster: Cluster, nodes: list[Node]) -> None:
    """Steps 4 to 6."""
    section = RECOVERY["Restore three nodes"]
    for node in nodes:
        node.must(section.block("systemctl enable"))
    list_members, check_data = section.block("member list").splitlines()
    wait_for("three voters", lambda: len(re.findall(r"^\d+ +voter ", cluster.admin.attempt(list_members).stdout, re.MULTILINE)) == 3, limit_s=60)
    cluster.admin.must(check_data)
    for node in cluster.nodes:
        node.must("rm -r " + section.inline("/var/lib/beachd.old"))


def restore_three_nodes(cluster: Cluster) -> None:
    back_up(cluster)
    prepare_restore(cluster, "monday.backup")
    cluster.nodes[0].must(RECOVERY["Restore three nodes"].block("beachd restore"))
    finish_restore(cluster, cluster.nodes)


def fixed_jump(cluster: Cluster) -> None:
    revision = cluster.revision()
    back_up(cluster)
    prepare_restore(cluster, "monday.backup")
    cluster.nodes[0].must(FIXED_JUMP.block() + RECOVERY["Restore three nodes"].block("beachd restore"))
    finish_restore(cluster, cluster.nodes)
    check_fixed_jump(revision, cluster.revision())


def restore_with_lead(cluster: Cluster) -> None:
    """A restore puts the revisions ahead of the clock. A backup from before then needs the flag that doctor advises."""
    restore = RECOVERY["Restore three nodes"].block("beachd restore")

    def restore_with(flag: str) -> int:
        prepare_restore(cluster, "monday.backup")
        cluster.nodes[0].must(replace(restore, {"--no-start": f"--no-start {flag}"}))
        finish_restore(cluster, cluster.nodes)
        return cluster.revision()

    back_up(cluster)
    revision = restore_with("--bump-revision 1000000000")
    flag = advised(cluster.remedy("the revisions are ahead of the time of day"), r"--bump-revision \d+")
    check(restore_with(flag) > revision, "a revision repeats")


def start_empty_nodes_first(cluster: Cluster) -> None:
    """Nodes 2 and 3 form clusters before the restored node starts. Node 3 also restarts, so a claim does not stop it."""
    section, (first, second, third) = RECOVERY["Restore three nodes"], cluster.nodes
    back_up(cluster)
    prepare_restore(cluster, "monday.backup")
    for node in [second, third]:
        form_own_cluster(node)
    third.must("systemctl restart beachd")
    third.wait_for_state("serving")
    first.must(section.block("beachd restore") + section.block("systemctl enable"))

    second.wait_for_state("conflict")
    wait_for("the report of a rival", lambda: bool(third.status().get("rivals")), limit_s=30)
    rejoin(second, TROUBLESHOOTING["If an empty node started first"].inline("beachd rejoin"))
    second.wait_for_state("restored")
    states = [node.state() for node in [first, third]]
    check(states == ["restored", "serving"], f"the restored node and its rival have the states {states}")


def empty_node_started_first(cluster: Cluster) -> None:
    start_empty_nodes_first(cluster)
    rejoin(cluster.nodes[2], TROUBLESHOOTING["If an empty node started first"].inline("beachd rejoin"))
    finish_restore(cluster, [])


def node_listed_by_mistake(cluster: Cluster) -> None:
    first, _, third = cluster.nodes
    start_empty_nodes_first(cluster)
    remove = replace(TROUBLESHOOTING["If an empty node started first"].inline("beachctl member remove"), {"N": "3"})
    cluster.admin.must(f"{remove} --endpoints {first.address}:7400")
    first.wait_for_state("serving")
    check(third.state() == "serving", "the other cluster has stopped")

    rejoin(third, "beachd rejoin --data-dir DIR")
    third.wait_for_state("joining")
    cluster.admin.must(f"beachctl member add 3={third.address}:7401; beachctl member promote 3")
    finish_restore(cluster, [])


def restore_without_list() -> str:
    return re.sub(r"--initial-cluster \S+", "", RECOVERY["Restore three nodes"].block("beachd restore"))


def all_nodes_restored(cluster: Cluster) -> None:
    """Every node is restored. Only the first one serves, and the others follow doctor."""
    first, *others = cluster.nodes
    back_up(cluster)
    prepare_restore(cluster, "monday.backup")
    section = RECOVERY["Restore three nodes"]
    for node in cluster.nodes:
        cluster.admin.copy_to(node, "monday.backup")
        node.must(restore_without_list() + section.block("systemctl enable"))
        node.wait_for_state("serving" if node is first else "conflict")

    for node in others:
        remedy = cluster.remedy(f"node {node.number} has formed a second cluster")
        rejoin(node, advised(remedy, r"beachd rejoin [^`]+"))
        node.wait_for_state("joining")
        cluster.admin.must(advised(remedy, r"beachctl member replace [^`]+"))
    finish_restore(cluster, [])


def list_at_first_start(cluster: Cluster) -> None:
    first = cluster.nodes[0]
    back_up(cluster)
    prepare_restore(cluster, "monday.backup")
    first.must(restore_without_list())
    first.must(FROM_A_LIST.block("BEACHD_INITIAL_CLUSTER"))
    finish_restore(cluster, cluster.nodes)
    first.must(FROM_A_LIST.inline("rm /run"))
    restart(cluster, first)


def restore_without_third_node(cluster: Cluster) -> None:
    back_up(cluster)
    prepare_restore(cluster, "monday.backup")
    cluster.nodes[0].must(RECOVERY["Restore three nodes"].block("beachd restore"))
    for node in cluster.nodes[:2]:
        node.must(RECOVERY["Restore three nodes"].block("systemctl enable"))
    cluster.nodes[0].wait_for_state("serving")
    cluster.admin.must(advised(cluster.remedy(f"a member was added at .*{NETWORK}.3:7401"), r"beachctl member remove \d+"))

    cluster.nodes[2].must("systemctl start beachd")
    cluster.nodes[2].wait_for_state("joining")
    advised(cluster.remedy("2 voters tolerate no more failures than 1"), "beachctl member add, promote")
    cluster.admin.must(f"beachctl member add 3={NETWORK}.3:7401; beachctl member promote 3")


def restored_twice(cluster: Cluster) -> None:
    section, (first, second, _) = TROUBLESHOOTING["If you restored more than one node"], cluster.nodes
    back_up(cluster)
    prepare_restore(cluster, "monday.backup")
    cluster.admin.copy_to(second, "monday.backup")
    restore = RECOVERY["Restore three nodes"].block("beachd restore")
    one, two = (f"{node.number}={node.address}:7401" for node in [first, second])
    for node, command in [(first, restore), (second, replace(restore, {f"{one},{two}": f"{two},{one}"}))]:
        node.must(command)
        node.must(RECOVERY["Restore three nodes"].block("systemctl enable"))
    wait_for("two waiting nodes", lambda: cluster.admin.attempt(section.block("beachctl status")).stdout.count("state: restored") == 2, limit_s=30)

    second.must(section.block("systemctl stop"))
    second.must(section.inline("systemctl start"))
    finish_restore(cluster, cluster.nodes[2:])


def rewind(cluster: Cluster) -> None:
    # The leader records a revision about once a second, so the time of the last write needs that distance from the moment.
    time.sleep(2)
    cluster.admin.must("beachctl put beach sand")
    time.sleep(1)
    moment = datetime.now(timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
    time.sleep(1)
    cluster.keys.remove(cluster.write())
    cluster.admin.must("beachctl del app/1")

    section = RECOVERY["Undo a mistake"]
    cluster.admin.must(section.block("beachctl backup"))
    prepare_restore(cluster, "now.backup")
    cluster.nodes[0].must(replace(section.block("beachd restore"), {"2026-03-01T02:00Z": moment}))
    finish_restore(cluster, cluster.nodes)


def lost_majority(cluster: Cluster) -> None:
    section, (survivor, *others) = RECOVERY["Lost majority"], cluster.nodes

    def ask_as_no_user(request: str) -> str:
        login = f"--cacert certs/ca.pem --cert certs/{survivor.address}.pem --key certs/{survivor.address}.key"
        # Over HTTP/2, curl 7.88 discards a response that arrives before it has sent its body.
        return cluster.admin.must(f"curl -sS --http1.1 --max-time 20 {login} https://{survivor.address}:7400/{request}")

    calls = ['v3/kv/range -d \'{"key": "YQ==", "serializable": true}\'', 'v3/watch -d \'{"create_request": {"key": "YQ=="}}\'']
    check("user name is empty" in ask_as_no_user(calls[0]), "etcd's API accepts a certificate without a user")
    for node in others:
        node.must("systemctl stop beachd")
    cluster.admin.must(advised(cluster.remedy("nodes 2 and 3 do not respond; writes have stopped"), "beachd recover --help"))

    # A node without a leader cannot know whether a certificate has a user by now. It is alive nevertheless.
    survivor.wait_for_state("unhealthy")
    for call in calls:
        check("no leader" in ask_as_no_user(call), f"a node without a leader refuses a certificate for good: {call}")
    check(ask_as_no_user("livez") == "ok\n", "the liveness probe fails")

    last_entry = survivor.must_fail(section.block("</dev/null"), "nothing was changed")
    check(re.search(r"^ *log .*term", last_entry, re.MULTILINE) is not None, f"recover prints no line about the log: {last_entry}")
    survivor.must(section.block("--force-new-cluster\n"), answer="shore\n")
    for node in others:
        node.must(section.block("mktemp"))
        node.wait_for_state("joining")
    cluster.admin.must(section.block("member add"))


def lost_identity(cluster: Cluster) -> None:
    section, (survivor, *others) = RECOVERY["Lost majority"], cluster.nodes
    for node in cluster.nodes:
        node.must("systemctl stop beachd")
    (survivor.data / "IDENTITY").unlink()
    flags = replace(section.inline("--node-id"), {"NAME": "shore", "N": "1"})
    survivor.must(replace(section.block("--force-new-cluster\n"), {"--force-new-cluster": f"--force-new-cluster {flags}"}), answer="shore\n")
    for node in others:
        node.must(section.block("mktemp"))
        node.wait_for_state("joining")
    cluster.admin.must(section.block("member add"))
