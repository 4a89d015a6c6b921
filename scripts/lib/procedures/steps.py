"""The pages of the manual, and the steps that several procedures share."""

import functools
import re
from collections.abc import Iterator
from contextlib import contextmanager

from ..manual import Page
from ..secure_cluster import INSTALL, Cluster, Node, Remedy, check

RECOVERY, OPERATIONS, SECURITY = Page("backup-and-recovery.md"), Page("operations.md"), Page("security.md")
ARCHIVES, TROUBLESHOOTING = Page("archives.md"), Page("troubleshooting.md")
MEMBERS = OPERATIONS["Change the members"]
FIXED_JUMP = RECOVERY["A fixed jump"]
DATA_DIR = "/var/lib/beachd"

# The rules of doctor from whose remedies a procedure has taken a command.
FOLLOWED_RULES: set[str] = set()


def advised(remedy: Remedy, pattern: str) -> str:
    """The part of doctor's remedy that matches the pattern."""
    match = re.search(pattern, remedy.text)
    check(match is not None, f"the remedy lacks `{pattern}`: {remedy.text}")
    FOLLOWED_RULES.add(remedy.rule)
    return match[0] if match else ""


@functools.cache
def add_backup_user(cluster: Cluster) -> None:
    cluster.admin.must(RECOVERY["Nightly backups"].block("user add"))


def start_on_empty_disk(node: Node) -> None:
    node.must(f"systemctl stop beachd; rm -rf {DATA_DIR}; systemctl start beachd")
    node.wait_for_state("joining")


def restart(cluster: Cluster, node: Node) -> None:
    node.must(OPERATIONS["Restart a node"].block())
    cluster.wait_until_whole()


def form_own_cluster(node: Node) -> None:
    """The node is stopped, and has no data."""
    node.must(INSTALL["Start a single node"].block("BEACHD_JOIN=false"))
    node.must(INSTALL["Start a single node"].block("readyz"))


def rejoin(node: Node, command: str) -> None:
    """`command` is `beachd rejoin` as the manual or doctor prints it."""
    node.must("systemctl stop beachd")
    node.must(command.replace("DIR", DATA_DIR), answer="yes\n")
    node.must("systemctl start beachd")


def check_fixed_jump(before: int, after: int, slack: int = 0) -> None:
    """Takes the revisions of the last write before the jump, and of the first write after it."""
    jump = int(FIXED_JUMP.block().split("=")[1])
    check(0 <= after - (before + jump + 1) <= slack, f"the revision went from {before} to {after}, which is no jump by {jump}")


@contextmanager
def added_settings(cluster: Cluster, lines: str) -> Iterator[None]:
    """Restarts the nodes one by one with these lines in their config files, and afterwards without them."""
    settings = {node: node.config.read_text() for node in cluster.nodes}
    for node in cluster.nodes:
        node.config.write_text(settings[node] + lines)
        restart(cluster, node)
    yield
    for node in cluster.nodes:
        node.config.write_text(settings[node])
        restart(cluster, node)
