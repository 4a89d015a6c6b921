"""The procedures of docs/operations.md, docs/cluster.md, and docs/troubleshooting.md, and the nightly backups."""

import json
import shutil

from ..manual import replace
from ..secure_cluster import FROM_A_LIST, INSTALL, NETWORK, SECURE, SETUP, Cluster, Node, Remedy, check, wait_for
from .steps import (
    DATA_DIR, MEMBERS, OPERATIONS, RECOVERY, TROUBLESHOOTING, add_backup_user, added_settings, advised, form_own_cluster, rejoin, restart, start_on_empty_disk,
)


def everyday_commands(cluster: Cluster) -> None:
    admin = cluster.admin
    admin.must(SECURE["Use it"].inline("beachctl status"))
    for command in TROUBLESHOOTING["If clients get BUSY"].block().splitlines():
        if command.startswith("beachctl doctor"):
            check(admin.attempt(command).returncode in [0, 1], "doctor fails")  # It may have findings.
        else:
            admin.must(command)
    admin.must(RECOVERY["Checkpoints"].inline("beachctl checkpoint"))
    check(any((node.data / "monday").exists() for node in cluster.nodes), "no node has the checkpoint")
    for node in cluster.nodes:
        node.must(SETUP.block("check-config"))
        node.must(OPERATIONS["Restart a node"].inline("systemctl reload"))
        restart(cluster, node)

    space = OPERATIONS["What fills my database?"]
    admin.must(replace(space.inline("beachctl usage"), {"[PREFIX]": "app/"}))
    admin.must(space.inline("beachctl stats"))
    admin.must(replace(space.inline("beachctl history trim"), {"1h": "1s"}))
    admin.must(space.inline("beachctl compact"))


def nightly_backup(cluster: Cluster) -> None:
    section, node = RECOVERY["Nightly backups"], cluster.nodes[1]
    add_backup_user(cluster)
    cluster.admin.copy_to(node, "certs/backup.pem", "certs/backup.key")
    node.must(section.block("install -D"))
    node.must(section.block("systemctl"))
    node.must(section.inline("systemctl enable"))
    node.must("beachd verify /var/lib/beachd-backups/beachd-*.backup")
    for command in ["put app/1 down", "member remove 3", "user add eve --admin"]:
        cluster.admin.must_fail(f"beachctl --tls-cert certs/backup.pem --tls-key certs/backup.key {command}", "PERMISSION_DENIED")


def nightly_backup_with_token(cluster: Cluster) -> None:
    """The service connects with the node's own certificate, which has no user."""
    section, node = RECOVERY["Nightly backups"], cluster.nodes[2]
    cluster.admin.must(replace(section.inline("beachctl user add"), {"add backup": "add archiver", "> ": "> certs/"}))
    cluster.admin.copy_to(node, "certs/backup.token")
    node.must(replace(section.block("install -D"), {"certs/backup.pem certs/backup.key": "certs/backup.token"}))
    login = replace(section.inline("Environment="), {"=backup ": "=archiver "})
    certificate = {f"/backup.{kind}": f"/{node.address}.{kind}" for kind in ["pem", "key"]}
    node.must(replace(section.block("systemctl"), {"[Service]": f"[Service]\n{login}", **certificate}))
    node.must("beachd verify /var/lib/beachd-backups/beachd-*.backup")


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
    check(command in remedy.text, f"doctor had advised another command for the lost disk: {remedy.text}")
    check(all(finding["rule"] != "down" for finding in cluster.findings()), "doctor reports the running node as down")
    cluster.admin.must(command)


def lost_directory(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    shutil.rmtree(node.data)
    remedy = cluster.remedy("node 2 has lost its data directory")
    start_on_empty_disk(node)
    cluster.remedy("node 2 runs on an empty data directory")
    cluster.admin.must(advised(remedy, r"beachctl member replace \d"))


def form_second_cluster(cluster: Cluster) -> Remedy:
    """Node 1 is stopped, and has no data. It forms a cluster while the others cannot reach it."""
    node, others = cluster.nodes[0], cluster.nodes[1:]
    for other in others:
        other.drop_packets_to(node)
    form_own_cluster(node)
    for other in others:
        other.deliver_packets_to(node)
    return cluster.remedy("node 1 has formed a second cluster")


def second_cluster(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    node.must(f"systemctl stop beachd; rm -rf {DATA_DIR}")
    remedy = form_second_cluster(cluster)
    cluster.write()
    rejoin(node, advised(remedy, r"beachd rejoin [^`]+"))
    cluster.remedy("node 1 runs on an empty data directory")
    cluster.admin.must(advised(remedy, r"beachctl member replace [^`]+"))


def claimed_while_blank(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    node.must(f"systemctl stop beachd; rm -rf {DATA_DIR}")
    node.must(INSTALL["Start a single node"].block("BEACHD_JOIN=false"))
    node.wait_for_state("joining")
    node.must(FROM_A_LIST.inline("rm /run"))
    cluster.remedy("node 1 runs on an empty data directory")
    others = ",".join(f"{other.address}:7400" for other in cluster.nodes[1:])
    cluster.admin.must(replace(TROUBLESHOOTING["A first member loses its disk"].inline("beachctl --endpoints"), {"OTHERS": others, "N": "1"}))


def add_and_remove(cluster: Cluster) -> None:
    admin, third, fourth = cluster.admin, cluster.nodes[2], Node(4)
    advised(cluster.remedy("run on one machine"), "beachctl member add, promote, remove")
    admin.must(SECURE["Operate it"].inline("beachctl cert"))
    cluster.install(fourth)
    fourth.wait_for_state("joining")
    admin.must(MEMBERS.inline("beachctl member add", row="Add a node"))
    admin.must(MEMBERS.inline("beachctl member promote", row="Add a node"))
    admin.must(MEMBERS.inline("beachctl member remove", row="Remove a node"))

    # Node 3 returns as doctor advises.
    remedy = cluster.remedy("node 3 was removed")
    rejoin(third, advised(remedy, r"beachd rejoin [^`]+"))
    third.wait_for_state("joining")
    admin.must(f"beachctl member add 3={third.address}:7401")
    admin.must(advised(cluster.remedy("node 3 has caught up but does not vote"), r"beachctl member promote \d"))

    # Node 4 leaves as a learner that is down.
    admin.must("beachctl member remove 4")
    start_on_empty_disk(fourth)
    admin.must(MEMBERS.inline("beachctl member add", row="Add a node"))
    fourth.must("systemctl stop beachd")
    admin.must(advised(cluster.remedy("node 4, a learner, does not respond"), r"beachctl member remove \d"))


def unmounted_disks(cluster: Cluster) -> None:
    """Node 1 has formed a second cluster, and then nodes 2 and 3 wait without data. Each one returns to its old directory."""
    first, *others = cluster.nodes
    unmount = f"systemctl stop beachd; mv {DATA_DIR} {DATA_DIR}.disk"
    mount = f"systemctl stop beachd; rm -r {DATA_DIR}; mv {DATA_DIR}.disk {DATA_DIR}; systemctl start beachd"
    first.must(unmount)
    advised(form_second_cluster(cluster), "If its old data still exists, start it on that directory")
    first.must(mount)
    cluster.check_health()

    for node in others:
        node.must(unmount + "; systemctl start beachd")
    for node in others:
        node.wait_for_state("joining")
    cluster.admin.must(advised(cluster.remedy("the cluster has no leader"), "beachd recover --help"))
    for node in others:
        node.must(mount)


def old_majority_returns(cluster: Cluster) -> None:
    """Node 1 is recovered, and the other nodes then start with their old data. The recovered cluster stays."""
    section, (survivor, *others) = RECOVERY["Lost majority"], cluster.nodes
    for node in cluster.nodes:
        node.must("systemctl stop beachd")
    survivor.must(section.block("--force-new-cluster\n"), answer="shore\n")
    survivor.wait_for_state("serving")
    cluster.write()
    for node in others:
        node.must("systemctl start beachd")

    remedy = cluster.remedy("two clusters with the same name accept writes")
    advised(remedy, "beachctl status and scan, with --endpoints of one node")
    for node in cluster.nodes:
        data = cluster.admin.must(f"export BEACHCTL_ENDPOINTS={node.address}:7400; beachctl status; beachctl scan")
        check((f"app/write-{cluster.writes}" in data) == (node is survivor), f"{node.name} does not show the data of its own cluster")

    advised(cluster.remedy("a second cluster with the same name runs"), "stop its nodes.* ends 35 s later")
    for node in others:
        node.must("systemctl stop beachd")
    wait_for("the end of the finding", lambda: all(finding["rule"] != "rival" for finding in cluster.findings()), limit_s=45)
    for node in others:
        rejoin(node, advised(remedy, "beachd rejoin") + " --data-dir DIR")
        node.wait_for_state("joining")
    cluster.admin.must(section.block("member add"))


def old_disk_images(cluster: Cluster) -> None:
    """All nodes return to older disk images, and node 3 later returns to its newer one."""
    admin, third = cluster.admin, cluster.nodes[2]

    def term() -> int:
        return max(int(status["term"]) for status in cluster.statuses())

    # Raft itself notices a history with other terms, so both histories write in the same one.
    shared_term = term() + 5

    def begin_history(script: str) -> None:
        for node in reversed(cluster.nodes):
            node.crash()
        for node in cluster.nodes:
            node.must(f"{script}; systemctl start beachd")
        cluster.wait_until_whole()
        for _ in range(shared_term - term()):
            admin.must("beachctl transfer-leader")
        check(term() == shared_term, "the cluster has had too many elections")

    begin_history(f"cp -a {DATA_DIR} older")
    for _ in range(5):
        admin.must("beachctl put app/lost sand")
    admin.must(f"beachctl --endpoints {third.address}:7400 get app/lost")

    begin_history(f"mv {DATA_DIR} newer; mv older {DATA_DIR}")
    for _ in range(10):
        cluster.write()
    third.must(f"systemctl stop beachd; rm -r {DATA_DIR}; mv newer {DATA_DIR}")
    cluster.write()
    third.must("systemctl start beachd")

    remedy = cluster.remedy("the data of node 3 differs from that of the majority")
    rejoin(third, advised(remedy, "beachd rejoin --data-dir DIR"))
    cluster.remedy("node 3 runs on an empty data directory")
    admin.must(advised(remedy, r"beachctl member replace \d"))
    for node in cluster.nodes:
        node.must("rm -rf newer")


def cut_link(cluster: Cluster) -> None:
    one, other = (node for node in cluster.nodes if node.status()["role"] == "follower")
    one.drop_packets_to(other)
    command = advised(cluster.remedy("the network .* is cut"), "beachctl status --json")

    def has_error() -> bool:
        nodes = json.loads(cluster.admin.must(command))["nodes"]
        return any(link["last_error"] for node in nodes for link in node["status"]["links"] if link["node"] == other.number)

    wait_for("the last error of the link", has_error, limit_s=30)
    one.deliver_packets_to(other)


def tune(cluster: Cluster) -> None:
    section = OPERATIONS["Tune a cluster"]
    settings = "lease-reads = true\n"
    for flag in ["--snapshot-rate", "--compression"]:
        settings += f'{flag.removeprefix("--")} = "{section.inline(flag).split()[1]}"\n'
    with added_settings(cluster, settings):
        cluster.check_health()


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
        node.must(node.own(SETUP.block("cat >")))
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
            node.must(replace(FROM_A_LIST.block("BEACHD_INITIAL_CLUSTER"), addresses) + "systemctl start beachd")
        wait_for("the new addresses", lambda: all(f"{node.address}:7401" in cluster.admin.attempt("beachctl member list").stdout for node in cluster.nodes), 30)
        cluster.check_health()
    for node in cluster.nodes:
        node.must(FROM_A_LIST.inline("rm /run"))
        restart(cluster, node)
