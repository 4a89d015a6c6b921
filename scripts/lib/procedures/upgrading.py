"""The procedures of docs/upgrading.md, with the archives of a release."""

import tarfile

from ..manual import Page, replace
from ..secure_cluster import RUN, Cluster, Node, check
from .recovery import finish_restore, prepare_restore
from .steps import RECOVERY

UPGRADING, OLDER_UPGRADES = Page("upgrading.md"), Page("archive/older-upgrades.md")
UPGRADE = UPGRADING["Upgrade a cluster"]


def deliver_archive(node: Node, version: str) -> str:
    """Puts the archive OLD or NEW on the node, and returns the command that unpacks it."""
    archive = RUN / f"beachdb-{version}-linux-amd64.tar.gz"
    if not archive.exists():
        with tarfile.open(archive, "w:gz", compresslevel=0) as tar:
            tar.add(RUN / version, f"beachdb-{version}")
    (node.home / archive.name).unlink(missing_ok=True)
    (node.home / archive.name).hardlink_to(archive)
    return replace(UPGRADE.block("tar -xf").splitlines()[0], {"NEW": version})


def check_programs(cluster: Cluster, version: str) -> None:
    """Both archives may have the same version, so this also checks that no node runs a replaced file."""
    wanted = cluster.admin.must(f"{RUN / version}/bin/beachd --version").split()[1]
    running = [status["version"].split()[0] for status in cluster.statuses()]
    check(running == [wanted] * 3, f"the nodes run {running} instead of {wanted}")
    for node in cluster.nodes:
        node.must('test "/proc/$(cat /run/beachd.service.pid)/exe" -ef /usr/local/bin/beachd')


def upgrade_nodes(cluster: Cluster, nodes: list[Node]) -> None:
    cluster.admin.must("rm -f before-upgrade.backup")
    cluster.admin.must(f"PATH={RUN}/OLD/bin:$PATH\n" + UPGRADE.block("beachctl backup"))
    for node in nodes:
        deliver_archive(node, "NEW")
        node.must(UPGRADE.block("tar -xf"))
        node.must(UPGRADE.block("readyz"))
        cluster.write()


def upgrade(cluster: Cluster) -> None:
    upgrade_nodes(cluster, cluster.nodes)
    cluster.admin.must(UPGRADE.inline("beachctl status"))
    check_programs(cluster, "NEW")


def downgrade(cluster: Cluster) -> None:
    """The way back before the last node is upgraded."""
    upgrade_nodes(cluster, cluster.nodes[:-1])
    for node in cluster.nodes[:-1]:
        unpack = deliver_archive(node, "OLD")
        node.must(replace(UPGRADING["Downgrade"].block(), {"dpkg -i beachdb_OLD_amd64.deb": unpack}))
        cluster.write()
    check_programs(cluster, "OLD")


def downgrade_by_restore(cluster: Cluster) -> None:
    """The way back if the old version refuses the data."""
    keys = set(cluster.keys)
    upgrade(cluster)
    cluster.keys = keys
    for node in cluster.nodes:
        node.must(deliver_archive(node, "OLD"))
    backup = UPGRADING["Downgrade"].inline("before-upgrade")
    prepare_restore(cluster, backup)
    cluster.nodes[0].must(replace(RECOVERY["Restore three nodes"].block("beachd restore"), {"monday.backup": backup}))
    finish_restore(cluster, cluster.nodes)
    check_programs(cluster, "OLD")


def add_user_again(cluster: Cluster) -> None:
    admin = cluster.admin
    admin.must("beachctl cert certs --client reader; etcdctl role add readers; etcdctl role grant-permission readers read beach")
    admin.must("etcdctl user add reader --no-password; etcdctl user grant-role reader readers")
    admin.must(replace(OLDER_UPGRADES["Files and users of 0.2.0"].block(), {"NAME": "reader", "ROLE": "readers"}))
    admin.must("beachctl --tls-cert certs/reader.pem --tls-key certs/reader.key get beach")
