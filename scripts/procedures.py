#!/usr/bin/env python3
"""procedures.py: runs the procedures of the manual as they are printed, on the cluster of docs/secure-cluster.md under systemd.

    python3 scripts/procedures.py                       all procedures
    python3 scripts/procedures.py rewind lost_majority  only these

The commands come from the pages and from doctor's remedies. The script fills in their placeholders, and performs the steps that are given in words.
After each procedure, all nodes must vote, require a login, and have exactly the expected keys. A run of all procedures also fails if a page has a
block of commands that has neither run nor an entry in NOT_RUN.

Each machine has its own network and directories, in namespaces. scripts/lib/systemctl stands in for systemd. The script needs root, curl, etcdctl,
iproute2, and openssl, and it exits with 3 without them.

Variables: BIN (target/release, with beachd and beachctl), OUT (target/procedures, for the logs).
"""
import argparse
import os
import re
import shutil
import signal
import time
from collections.abc import Callable
from datetime import datetime, timezone

from lib.launch import isolate
from lib.manual import Page, replace
from lib.script import need
from lib.secure_cluster import AS_APP, BIN, ENVIRONMENT, INSTALL, LAUNCHER, NETWORK, RUN, SECURE, Cluster, Node, check, wait_for

RECOVERY, OPERATIONS, SECURITY = Page("backup-and-recovery.md"), Page("operations.md"), Page("security.md")
MEMBERS = OPERATIONS["Change the members"]
DATA_DIR = "/var/lib/beachd"

# The blocks that do not apply to this cluster: the section, words in the block, and the reason.
NOT_RUN = [
    (SECURE["A secure cluster"], "beachd --node-id", "tests/black_box/lifecycle/init.rs runs the nodes without systemd"),
    (INSTALL["Start a single node"], "", "a single node"),
    (INSTALL["Start three nodes"], "insecure = true", "no TLS"),
    (INSTALL["Start three nodes"], "beachctl init", "no TLS"),
    (INSTALL["Start three nodes"], "apt install", "scripts/release/test.sh installs the package"),
    (INSTALL["Replace a unit that was installed by hand"], "", "scripts/release/test.sh installs the package"),
    (INSTALL["Nightly backups"], "KEEP", "no TLS"),
    (INSTALL["Containers"], "", "a single node"),
    (OPERATIONS["Form a cluster"], "--insecure", "no TLS"),
    (RECOVERY["A log that was cut short"], "", "a single node"),
    (SECURITY["Certificates"], "", "a single node"),
]


def advised(remedy: str, pattern: str) -> str:
    """The part of doctor's remedy that matches the pattern."""
    match = re.search(pattern, remedy)
    check(match is not None, f"the remedy lacks `{pattern}`: {remedy}")
    return match[0] if match else ""


def start_on_empty_disk(node: Node) -> None:
    node.must(f"systemctl stop beachd; rm -rf {DATA_DIR}; systemctl start beachd")
    node.wait_for_state("joining")


def restart(cluster: Cluster, node: Node) -> None:
    node.must(OPERATIONS["Restart a node"].block())
    cluster.wait_until_whole()


def back_up(cluster: Cluster) -> None:
    """Makes monday.backup, and then writes a key that a restore must lose."""
    cluster.admin.must("rm -f monday.backup")
    cluster.admin.must(RECOVERY["Backups"].block())
    cluster.keys.remove(cluster.write())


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


def renew_certificates(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    cluster.admin.must(f"beachctl cert certs {node.address} --renew --days 1")
    cluster.install_certificates(node)
    remedy = cluster.remedy("the certificate that node 1 presents to clients expires soon")

    cluster.admin.must(SECURE["Renew the certificates"].block())
    for each in cluster.nodes:
        cluster.install_certificates(each)
    node.must(advised(remedy, "kill -HUP") + ' "$(cat /run/beachd.service.pid)"')
    wait_for("the new certificates", lambda: all(finding["rule"] != "certificate" for finding in cluster.findings()), limit_s=30)


def revoke_certificate(cluster: Cluster) -> None:
    admin, section = cluster.admin, SECURITY["Certificates"]
    as_retired = "beachctl --tls-cert certs/retired.pem --tls-key certs/retired.key"
    admin.must("beachctl cert certs --client retired; touch index; echo 01 > number")
    (admin.home / "ca.conf").write_text("[ca]\ndefault_ca = own\n[own]\ndatabase = index\ncrlnumber = number\ndefault_md = sha256\ndefault_crl_days = 1\n")
    ca = "openssl ca -config ca.conf -cert certs/ca.pem -keyfile certs/ca.key"

    def publish_list() -> None:
        admin.must(f"{ca} -gencrl -out certs/crl.pem")
        for node in cluster.nodes:
            shutil.copy(admin.home / "certs/crl.pem", node.root / "etc/beachd")

    publish_list()
    settings = {node: node.config.read_text() for node in cluster.nodes}
    name = section.inline("--tls-client-crl FILE").split()[0].removeprefix("--")
    for node in cluster.nodes:
        node.config.write_text(f'{settings[node]}{name} = "/etc/beachd/crl.pem"\n')
        restart(cluster, node)
    admin.must(f"{as_retired} ping; {ca} -revoke certs/retired.pem")
    publish_list()
    for node in cluster.nodes:
        node.must("systemctl reload beachd")
    wait_for("the refusal of the certificate", lambda: admin.attempt(f"{as_retired} ping").stdout.count("does not accept the certificate") == 3, limit_s=10)
    cluster.check_health()

    for node in cluster.nodes:
        node.config.write_text(settings[node])
        restart(cluster, node)


def replace_ca(cluster: Cluster) -> None:
    """The three steps in docs/security.md. A node restarts afterwards, so that it needs new links."""
    admin = cluster.admin
    admin.must(f"cp -r certs old; beachctl cert new {' '.join(node.address for node in cluster.nodes)} --client app")
    for step in ["cat old/ca.pem new/ca.pem > certs/ca.pem", "cp new/[!c]* certs", "cp new/ca.* certs"]:
        admin.must(step)
        for node in cluster.nodes:
            cluster.install_certificates(node)
            node.must("systemctl reload beachd")
        cluster.check_health()
    admin.must_fail("beachctl --tls-cert old/admin.pem --tls-key old/admin.key ping", "does not trust the CA")
    restart(cluster, cluster.nodes[0])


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


def damaged_data(cluster: Cluster) -> None:
    admin, node, section = cluster.admin, cluster.nodes[2], RECOVERY["Damaged data"]
    at_node = f"beachctl --endpoints {node.address}:7400"
    admin.must(f"beachctl put marker 'the bit is in this value'; {at_node} get marker; {at_node} compact")
    for table in (node.data / "engine").rglob("*.sst"):
        if (at := table.read_bytes().find(b"the bit is in this value")) >= 0:
            with open(table, "r+b") as file:
                os.pwrite(file.fileno(), b"T", at)
    admin.must_fail(f"{at_node} get marker", "on a member of a cluster, run beachctl doctor, and use no backup")

    admin.must_fail(advised(cluster.remedy("node 3 could not read a table"), r"beachctl --endpoints \S+ verify"), "corrupt")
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
    node.must_fail(RECOVERY["A log that was cut short"].inline("beachd verify") + f" --data-dir {DATA_DIR}", ".rlog")
    node.must("systemctl start beachd")
    wait_for("the refusal to start", lambda: not (node.root / "run/beachd.service.pid").exists(), limit_s=30)

    command = section.block("member replace")
    advised(cluster.remedy("node 3 does not respond"), command.strip())
    node.must(section.block("rejoin"), answer="yes\n")
    cluster.remedy("node 3 runs on an empty data directory")
    cluster.admin.must(command)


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


def refused_clients(cluster: Cluster) -> None:
    admin = cluster.admin
    admin.must_fail(f"{AS_APP} get beach", "PERMISSION_DENIED")
    remedy = cluster.remedy("the name app is refused: its user lacks a right")
    admin.must(replace(advised(remedy, r"beachctl user grant \S+ PREFIX"), {"PREFIX": "beach --read"}))
    wait_for("the new right", lambda: admin.attempt(f"{AS_APP} get beach").returncode == 0, limit_s=10)

    as_team = "beachctl --user team --token-file team.token"
    admin.must("beachctl user add team > team.token")
    LAUNCHER.start("team", *admin.command(f"(echo ping; sleep 60) | {as_team}"), env=ENVIRONMENT)
    wait_for("a connection of team", lambda: re.search(r"\bteam\b", admin.must("beachctl clients")), limit_s=10)
    admin.must(replace(SECURITY["Users"].inline("beachctl user token"), {"NAME": "team"}))
    admin.must(replace(SECURITY["Users"].inline("beachctl clients kill"), {"NAME": "team"}))
    LAUNCHER.stop("team")
    wait_for("the refusal of the old token", lambda: "AUTH_FAILED" in admin.attempt(f"{as_team} ping").stdout, limit_s=10)
    remedy = cluster.remedy("the name team is refused: its token is wrong")
    admin.must(advised(remedy, "beachctl user token team") + " > team.token")
    wait_for("a login with the new token", lambda: admin.attempt(f"{as_team} ping").returncode == 0, limit_s=10)


def alarm(cluster: Cluster) -> None:
    as_admin = "--cacert certs/ca.pem --cert certs/admin.pem --key certs/admin.key"
    request = '{"action": "ACTIVATE", "memberID": 1, "alarm": "NOSPACE"}'
    cluster.admin.must(f"curl -sSf {as_admin} https://{cluster.nodes[0].address}:7400/v3/maintenance/alarm -d '{request}'")
    cluster.admin.must(advised(cluster.remedy("a client has raised an alarm"), "etcdctl alarm disarm"))


def regain_access(cluster: Cluster) -> None:
    admin, section = cluster.admin, SECURITY["Regain access"]
    admin.must("rm certs/admin.key")
    admin.must(section.inline("beachctl cert"))

    # These commands add an admin with a token, which is then lost. The user app already exists, and has a certificate.
    admin.must(replace(SECURITY["Users"].block("user add root"), {"user add app": "user add reporter"}))
    admin.must("export BEACHCTL_USER=root BEACHCTL_TOKEN_FILE=root.token\n" + SECURITY["Users"].block("root.token.new"))
    admin.must("rm root.token")

    settings = {node: node.config.read_text() for node in cluster.nodes}
    _, auth, _, listen = section.inline("--auth off").split()
    for node in cluster.nodes:
        node.config.write_text(replace(settings[node], {'auth = "on"': f'auth = "{auth}"', f"{node.address}:7400": listen}))
        node.must(OPERATIONS["Restart a node"].block())

    def leader() -> Node | None:
        return next((node for node in cluster.nodes if re.search(r'"role": ?"leader"', node.must("curl -s 127.0.0.1:7402/status"))), None)

    node = wait_for("a leader", leader, limit_s=30)
    node.must(node.own(section.block()) + section.inline("beachctl user token"))
    node.copy_to(admin, "root.token")
    node.must("rm root.token")
    for node in cluster.nodes:
        node.config.write_text(settings[node])
        node.must(OPERATIONS["Restart a node"].block())
    admin.must("beachctl --user root --token-file root.token user delete reporter; beachctl user delete root")


def recover_keys(cluster: Cluster) -> None:
    revision = cluster.admin.must("beachctl --json put beach shell | grep -o '\"last_seq\":[0-9]*' | cut -d: -f2").strip()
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


def restore_without_third_node(cluster: Cluster) -> None:
    back_up(cluster)
    prepare_restore(cluster, "monday.backup")
    cluster.nodes[0].must(RECOVERY["Restore three nodes"].block("beachd restore"))
    for node in cluster.nodes[:2]:
        node.must(RECOVERY["Restore three nodes"].block("systemctl enable"))
    cluster.nodes[0].wait_for_state("serving")
    cluster.admin.must(advised(cluster.remedy(f"a member is planned at .*{NETWORK}.3:7401"), r"beachctl member remove \d+"))

    cluster.nodes[2].must("systemctl start beachd")
    cluster.nodes[2].wait_for_state("joining")
    cluster.admin.must(f"beachctl member replace 3 --peer {NETWORK}.3:7401")


def restored_twice(cluster: Cluster) -> None:
    section, (first, second, _) = RECOVERY["If you restored more than one node"], cluster.nodes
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
        return cluster.admin.must(f"curl -sS --max-time 20 {login} https://{survivor.address}:7400/{request}")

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
    survivor.must(section.block("chown"), answer="shore\n")
    for node in others:
        node.must(section.block("mktemp"))
        node.wait_for_state("joining")
    cluster.admin.must(section.block("member add"))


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


PROCEDURES: list[Callable[[Cluster], None]] = [
    everyday_commands, nightly_backup, renew_certificates, revoke_certificate, replace_ca, replace_disk, lost_directory, second_cluster, damaged_data,
    cut_log, add_and_remove, refused_clients, alarm, regain_access, recover_keys, restore_one_node, restore_three_nodes, restore_without_third_node,
    restored_twice, rewind, lost_majority, move_nodes,
]


def check_all_blocks_ran() -> None:
    for page in [SECURE, INSTALL, RECOVERY, OPERATIONS, SECURITY]:
        for block in page.blocks_not_taken():
            is_excused = any(block in section.blocks and words in block.code for section, words, _ in NOT_RUN)
            check(is_excused, f"no procedure runs this block of docs/{block.page}, and NOT_RUN lacks it:\n{block.code}")


def main() -> None:
    by_name = {procedure.__name__: procedure for procedure in PROCEDURES}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="PROCEDURE", help=", ".join(by_name))
    chosen = parser.parse_args().names
    if unknown := set(chosen) - set(by_name):
        parser.error(f"there is no procedure {unknown.pop()}")
    need("curl", "etcdctl", "nsenter", "openssl", "setpriv", "useradd", BIN / "beachd", BIN / "beachctl")
    isolate("--mount-proc", keeps_users=True)
    os.umask(0o022)
    shutil.rmtree(RUN, ignore_errors=True)
    RUN.mkdir(parents=True)

    cluster = Cluster()
    cluster.form()
    cluster.check_health()
    names = chosen or list(by_name)
    for name in names:
        began = time.monotonic()
        print(name, end=" ", flush=True)
        by_name[name](cluster)
        cluster.check_health()
        print(f"{time.monotonic() - began:.0f} s", flush=True)
    if not chosen:
        check_all_blocks_ran()
    print(f"{len(names)} procedures passed")


if __name__ == "__main__":
    main()
