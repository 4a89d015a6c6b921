"""The procedures of docs/operations.md and docs/install.md."""

import shutil

from ..manual import replace
from ..secure_cluster import INSTALL, NETWORK, SECURE, Cluster, Node, check, wait_for
from .steps import DATA_DIR, MEMBERS, OPERATIONS, RECOVERY, advised, restart, start_on_empty_disk


def everyday_commands(cluster: Cluster) -> None:
    admin = cluster.admin
    for section in [INSTALL["Start three nodes"], OPERATIONS["Form a cluster"], RECOVERY["Backup and recovery"]]:
        admin.must(section.block("export BEACHCTL_ENDPOINTS"))
    admin.must(RECOVERY["Checkpoints"].inline("beachctl checkpoint"))
    check(any((node.data / "monday").exists() for node in cluster.nodes), "no node has the checkpoint")
    admin.must(OPERATIONS["What fills my database?"].inline("beachctl compact"))
    for node in cluster.nodes:
        node.must(INSTALL["Start three nodes"].block("check-config"))
        node.must(OPERATIONS["Restart a node"].inline("systemctl reload"))
        restart(cluster, node)


def nightly_backup(cluster: Cluster) -> None:
    section, node = INSTALL["Nightly backups with TLS and logins"], cluster.nodes[1]
    cluster.admin.must(section.block("user add"))
    cluster.admin.copy_to(node, "certs/backup.pem", "certs/backup.key")
    node.must(section.block("install -D"))
    node.must(section.block("systemctl"))
    node.must(INSTALL["Nightly backups"].block("beachd-backup.timer"))
    node.must("beachd verify /var/lib/beachd-backups/beachd-*.backup")
    for command in ["put app/1 down", "member remove 3", "user add eve --admin"]:
        cluster.admin.must_fail(f"beachctl --tls-cert certs/backup.pem --tls-key certs/backup.key {command}", "PERMISSION_DENIED")


def replace_disk(cluster: Cluster) -> None:
    start_on_empty_disk(cluster.nodes[2])
    cluster.admin.must(MEMBERS.inline("beachctl member replace", row="Replace a lost disk"))
    cluster.wait_until_whole()

    # Node 1 is the first endpoint of every client.
    node = cluster.nodes[0]
    node.must("systemctl stop beachd")
    remedy = cluster.remedy("node 1 does not respond")
    start_on_empty_disk(node)
    cluster.write()
    command = advised(cluster.remedy("node 1 runs on an empty data directory"), r"beachctl member replace \d")
    check(command in remedy, f"doctor had advised another command for the lost disk: {remedy}")
    check(all(finding["rule"] != "down" for finding in cluster.findings()), "doctor reports the running node as down")
    cluster.admin.must(command)


def lost_directory(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    shutil.rmtree(node.data)
    remedy = cluster.remedy("node 2 has lost its data directory")
    start_on_empty_disk(node)
    cluster.remedy("node 2 runs on an empty data directory")
    cluster.admin.must(advised(remedy, r"beachctl member replace \d"))


def second_cluster(cluster: Cluster) -> None:
    """A node without its disk founds a cluster while the others cannot reach it."""
    node, others = cluster.nodes[0], cluster.nodes[1:]
    node.must(f"systemctl stop beachd; rm -rf {DATA_DIR}")
    for other in others:
        other.drop_packets_to(node)
    node.must(INSTALL["Start a single node"].block("BEACHD_JOIN=false"))
    node.must(INSTALL["Start a single node"].block("readyz"))
    for other in others:
        other.deliver_packets_to(node)

    remedy = cluster.remedy("node 1 has founded a second cluster")
    cluster.write()
    node.must("systemctl stop beachd")
    node.must(advised(remedy, r"beachd rejoin [^`]+"), answer="yes\n")
    node.must(MEMBERS.inline("chown") + "; systemctl start beachd")
    cluster.remedy("node 1 runs on an empty data directory")
    cluster.admin.must(advised(remedy, r"beachctl member replace [^`]+"))


def add_and_remove(cluster: Cluster) -> None:
    admin, third, fourth = cluster.admin, cluster.nodes[2], Node(4)
    admin.must(SECURE["Operate it"].inline("beachctl cert"))
    cluster.install(fourth)
    fourth.wait_for_state("joining")
    admin.must(MEMBERS.inline("beachctl member add", row="Add a node"))
    admin.must(MEMBERS.inline("beachctl member promote", row="Add a node"))
    admin.must(MEMBERS.inline("beachctl member remove", row="Remove a node"))

    # Node 3 returns as doctor advises.
    remedy = cluster.remedy("node 3 was removed")
    third.must("systemctl stop beachd")
    third.must(advised(remedy, r"beachd rejoin [^`]+"), answer="yes\n")
    third.must(MEMBERS.inline("chown") + "; systemctl start beachd")
    third.wait_for_state("joining")
    admin.must(f"beachctl member add 3={third.address}:7401")
    admin.must(advised(cluster.remedy("node 3 has caught up but does not vote"), r"beachctl member promote \d"))

    # Node 4 leaves as a learner that is down.
    admin.must("beachctl member remove 4")
    start_on_empty_disk(fourth)
    admin.must(MEMBERS.inline("beachctl member add", row="Add a node"))
    fourth.must("systemctl stop beachd")
    admin.must(advised(cluster.remedy("node 4, a learner, does not respond"), r"beachctl member remove \d"))


def alarm(cluster: Cluster) -> None:
    as_admin = "--cacert certs/ca.pem --cert certs/admin.pem --key certs/admin.key"
    request = '{"action": "ACTIVATE", "memberID": 1, "alarm": "NOSPACE"}'
    cluster.admin.must(f"curl -sSf {as_admin} https://{cluster.nodes[0].address}:7400/v3/maintenance/alarm -d '{request}'")
    cluster.admin.must(advised(cluster.remedy("a client has raised an alarm"), "etcdctl alarm disarm"))


def move_nodes(cluster: Cluster) -> None:
    def move(node: Node, host: int) -> None:
        """The node is stopped."""
        old, node.address = node.address, f"{NETWORK}.{host}"
        node.run("ip", "address", "flush", "dev", "eth0")
        node.add_address(node.address)
        cluster.admin.must(replace(SECURE["Operate it"].inline("beachctl cert"), {f"{NETWORK}.4": node.address}))
        cluster.install_certificates(node)
        node.must(node.own(SECURE["Under systemd"].block("cat >")))
        cluster.admin.exports = replace(cluster.admin.exports, {f"{old}:": f"{node.address}:"})

    # Node 2 publishes its new address, and node 3 gets its own from the admin.
    _, second, third = cluster.nodes
    for node, host in [(second, 12), (third, 13)]:
        node.must("systemctl stop beachd")
        if node is third:
            cluster.admin.must(MEMBERS.inline("beachctl member update"))
        move(node, host)
        node.must("systemctl start beachd")
        cluster.check_health()

    # All nodes move at once, and then return to their first addresses in the same way.
    for hosts in [[21, 22, 23], [1, 2, 3]]:
        addresses = {f"{node.number}={NETWORK}.{node.number}:": f"{node.number}={NETWORK}.{host}:" for node, host in zip(cluster.nodes, hosts)}
        for node in cluster.nodes:
            node.must("systemctl stop beachd")
        for node, host in zip(cluster.nodes, hosts):
            move(node, host)
            node.must(replace(INSTALL["Start three nodes"].block("BEACHD_INITIAL_CLUSTER"), addresses) + "systemctl start beachd")
        wait_for("the new addresses", lambda: all(f"{node.address}:7401" in cluster.admin.attempt("beachctl member list").stdout for node in cluster.nodes), 30)
        cluster.check_health()
    for node in cluster.nodes:
        node.must(INSTALL["Start three nodes"].inline("rm /run"))
        restart(cluster, node)
