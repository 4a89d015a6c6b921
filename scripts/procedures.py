#!/usr/bin/env python3
"""procedures.py: runs the procedures of the manual as they are printed, on the cluster of docs/cluster.md under systemd.

    python3 scripts/procedures.py                       the procedures that CI runs
    python3 scripts/procedures.py --slow                also the slow ones
    python3 scripts/procedures.py rewind lost_majority  only these
    OLD_BIN=DIR python3 scripts/procedures.py           only the upgrade from the programs in DIR, and both ways back

The commands come from the pages and from doctor's remedies. The script fills in their placeholders, and performs the steps that are given in words.
After each procedure, all nodes must vote, require a login, and have exactly the expected keys. The first two forms also fail if a page has a block of
commands that has neither run nor an entry in NOT_RUN. The same holds for a rule of doctor that names a command, and RULES_NOT_RUN.

Each machine has its own network and directories, in namespaces. scripts/lib/systemctl stands in for systemd. The script needs root, curl, etcd, etcdctl,
iproute2, jq, openssl, and rclone, and it exits with 3 without them.

Variables: BIN (target/release, with beachd and beachctl), OLD_BIN (BIN, the programs with which the nodes begin), OUT (target/procedures, for the logs).
"""
import argparse
import os
import shutil
import time
from collections.abc import Callable

from lib.doctor_rules import rules_with_commands
from lib.launch import isolate
from lib.procedures import archives, moving, operations, recovery, security, standby, upgrading
from lib.procedures.moving import MOVING
from lib.procedures.steps import ARCHIVES, FOLLOWED_RULES, OPERATIONS, RECOVERY, SECURITY, TROUBLESHOOTING
from lib.procedures.upgrading import OLDER_UPGRADES, UPGRADING
from lib.script import need
from lib.secure_cluster import BIN, INSTALL, OLD_BIN, RUN, SECURE, Cluster, check

Procedure = Callable[[Cluster], None]

# The blocks that do not apply to this cluster: the section, words in the block, and the reason.
NOT_RUN = [
    (SECURE["Without systemd"], "beachd --node-id", "tests/black_box/lifecycle/init.rs runs the nodes without systemd"),
    (INSTALL["Start a single node"], "", "a single node"),
    (OLDER_UPGRADES["Replace a unit that was installed by hand"], "", "scripts/release/test.sh installs the package"),
    (INSTALL["Containers"], "", "a single node"),
    (OPERATIONS["Free space on a full disk"], "", "it needs a full disk"),
    (RECOVERY["Restore several regions"], "", "several regions"),
    (TROUBLESHOOTING["A log that was cut short"], "", "a single node"),
    (SECURITY["Certificates"], "beachd --tls-cert", "a single node"),
    (UPGRADING["Upgrade a cluster"], "apt install", "scripts/release/test.sh upgrades the package"),
    (MOVING["One node"], "", "a single node"),
    (MOVING["Kubernetes with kubeadm"], "", "scripts/compat/kubeadm.sh runs kubeadm"),
    (MOVING["An existing cluster"], "", "scripts/compat/kubeadm.sh runs kubeadm"),
    (MOVING["Operate under kubeadm"], "", "scripts/compat/kubeadm.sh runs kubeadm"),
    (MOVING["Copy a prefix"], "", "it needs Patroni"),
]

# The rules of doctor whose commands no procedure runs, and the reasons.
RULES_NOT_RUN = {
    "heavy_user": "it needs a flood of requests; scripts/incidents.py runs its commands in `flood`",
    "slow_disk": "it needs a slow disk; scripts/incidents.py runs its command in `slow_leader`",
    "read_only": "it needs a disk that is full of keys, and only the operator can choose the keys to delete",
    "busy": "it needs an overload, and its commands only show figures",
    "large_writes": "it needs a flood of large values, and its command only shows figures",
    "snapshot": "it lasts only during a transfer, and its command only shows figures",
    "lag": "only `snapshot`, in the same function, names a command",
    "snapshots": "it needs a gigabyte of obsolete sstables, and its command only shows figures",
    "lossy_link": "it needs packet loss, and its command only shows the counters of the system",
    "distant": "only the other rules in its function name commands",
    "hidden": "only the page names a command, which is doctor itself",
    "clocks": "all machines have the same clock",
    "not_ready": "its command shows the journal, which the stand-in for systemd lacks",
}

# The downgrade and the upgrade are first, because the nodes begin with the archive OLD.
# erase_value precedes the other archives, because a stopped archiver would delay it by two minutes.
PROCEDURES: list[Procedure] = [
    upgrading.downgrade, upgrading.upgrade, operations.everyday_commands, operations.nightly_backup, security.renew_certificates, security.revoke_certificate,
    security.replace_ca, operations.replace_disk, operations.lost_directory, operations.second_cluster, recovery.damaged_data, recovery.cut_log,
    operations.add_and_remove, security.refused_clients, upgrading.add_user_again, operations.alarm, security.regain_access, recovery.recover_keys,
    recovery.restore_one_node, recovery.fixed_jump, recovery.restore_three_nodes, recovery.restore_without_third_node, recovery.restored_twice,
    recovery.empty_node_started_first, recovery.rewind, recovery.lost_majority, archives.erase_value, archives.by_hand, archives.archiver_faults,
    archives.prune_bucket, archives.lose_site, standby.switch_sites, security.audit_delete, operations.move_nodes, moving.recover_under_etcds_flags,
]
SLOW_PROCEDURES: list[Procedure] = [
    operations.nightly_backup_with_token, operations.tune, operations.claimed_while_blank, operations.cut_link, operations.unmounted_disks,
    operations.old_disk_images, operations.old_majority_returns, security.revoke_node, security.switch_peer_tls, recovery.node_listed_by_mistake,
    recovery.all_nodes_restored, recovery.list_at_first_start, recovery.lost_identity, recovery.restore_with_lead, upgrading.downgrade_by_restore,
    archives.dead_archiver_after_restarts, standby.lagging_standby, moving.operate_under_etcds_flags,
]
# Only the slow procedures run the commands of these rules.
SLOW_RULES = {"clusters", "cut_link", "no_leader", "replica_differs"}
WITH_OLD_BIN: list[Procedure] = [upgrading.downgrade, upgrading.downgrade_by_restore]


def check_all_blocks_ran() -> None:
    for page in [SECURE, INSTALL, RECOVERY, ARCHIVES, OPERATIONS, TROUBLESHOOTING, SECURITY, UPGRADING, OLDER_UPGRADES, MOVING]:
        for block in page.blocks_not_taken():
            is_excused = any(block in section.blocks and words in block.code for section, words, _ in NOT_RUN)
            check(is_excused, f"no procedure runs this block of docs/{block.page}, and NOT_RUN lacks it:\n{block.code}")


def check_all_remedies_ran(has_slow: bool) -> None:
    not_run = rules_with_commands() - FOLLOWED_RULES
    excused = set(RULES_NOT_RUN) if has_slow else set(RULES_NOT_RUN) | SLOW_RULES
    check(not_run <= excused, f"no procedure runs the commands of these rules of doctor, and RULES_NOT_RUN lacks them: {sorted(not_run - excused)}")
    check(excused <= not_run, f"these rules of doctor need no entry, because they have run or name no command: {sorted(excused - not_run)}")


def main() -> None:
    by_name = {procedure.__name__: procedure for procedure in PROCEDURES + SLOW_PROCEDURES}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="PROCEDURE", help=", ".join(by_name))
    parser.add_argument("--slow", action="store_true", help="also run the slow procedures")
    arguments = parser.parse_args()
    chosen = arguments.names
    if not chosen and "OLD_BIN" in os.environ:
        chosen = [procedure.__name__ for procedure in WITH_OLD_BIN]
    if unknown := set(chosen) - set(by_name):
        parser.error(f"there is no procedure {unknown.pop()}")
    need("curl", "etcd", "etcdctl", "jq", "nsenter", "openssl", "rclone", "setpriv", "tc", "useradd")
    need(BIN / "beachd", BIN / "beachctl", OLD_BIN / "beachd", OLD_BIN / "beachctl")
    isolate("--mount-proc", keeps_users=True)
    os.umask(0o022)
    shutil.rmtree(RUN, ignore_errors=True)
    RUN.mkdir(parents=True)

    cluster = Cluster()
    cluster.form()
    cluster.check_health()
    names = chosen or [name for name, procedure in by_name.items() if arguments.slow or procedure in PROCEDURES]
    for name in names:
        began = time.monotonic()
        print(name, end=" ", flush=True)
        by_name[name](cluster)
        cluster.check_health()
        print(f"{time.monotonic() - began:.0f} s", flush=True)
    if not chosen:
        check_all_blocks_ran()
        check_all_remedies_ran(arguments.slow)
    print(f"{len(names)} procedures passed")


if __name__ == "__main__":
    main()
