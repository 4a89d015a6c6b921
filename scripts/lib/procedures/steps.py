"""The pages of the manual, and the steps that several procedures share."""

import re

from ..manual import Page
from ..secure_cluster import Cluster, Node, check

RECOVERY, OPERATIONS, SECURITY = Page("backup-and-recovery.md"), Page("operations.md"), Page("security.md")
MEMBERS = OPERATIONS["Change the members"]
DATA_DIR = "/var/lib/beachd"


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
