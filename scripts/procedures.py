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
import shutil
import time
from collections.abc import Callable

from lib.launch import isolate
from lib.procedures import operations, recovery, security
from lib.procedures.steps import OPERATIONS, RECOVERY, SECURITY
from lib.script import need
from lib.secure_cluster import BIN, INSTALL, RUN, SECURE, Cluster, check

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

PROCEDURES: list[Callable[[Cluster], None]] = [
    operations.everyday_commands, operations.nightly_backup, security.renew_certificates, security.revoke_certificate, security.replace_ca,
    operations.replace_disk, operations.lost_directory, operations.second_cluster, recovery.damaged_data, recovery.cut_log, operations.add_and_remove,
    security.refused_clients, operations.alarm, security.regain_access, recovery.recover_keys, recovery.restore_one_node, recovery.restore_three_nodes,
    recovery.restore_without_third_node, recovery.restored_twice, recovery.rewind, recovery.lost_majority, operations.move_nodes,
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
