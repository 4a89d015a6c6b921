"""The procedures of docs/moving.md. Their cluster has etcd's flags, and runs on the same machines as the one under systemd."""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager

from ..manual import Page, replace
from ..secure_cluster import ENVIRONMENT, LAUNCHER, Cluster, Node, Remedy, check, wait_for
from .steps import FIXED_JUMP, advised, check_fixed_jump

MOVING = Page("moving.md")
DATA_DIR = "/var/lib/etcd"
BEACHD = "beachd etcd"
# Before 3.5, etcdctl has the commands of etcdutl.
ETCDUTL = 'command -v etcdutl || etcdutl() { etcdctl "$@"; }\n'


def peer_url(node: Node) -> str:
    return f"https://{node.address}:2380"


def initial_cluster(nodes: list[Node]) -> str:
    return ",".join(f"{node.name}={peer_url(node)}" for node in nodes)


def flags(node: Node, members: list[Node], data_dir: str = DATA_DIR, certs: str = "/etc/beachd") -> str:
    client_url, own = f"https://{node.address}:2379", f"{certs}/{node.address}"
    return (
        f"--name {node.name} --data-dir {data_dir} --initial-cluster {initial_cluster(members)} "
        f"--listen-client-urls {client_url} --advertise-client-urls {client_url} "
        f"--listen-peer-urls {peer_url(node)} --initial-advertise-peer-urls {peer_url(node)} "
        f"--cert-file {own}.pem --key-file {own}.key --trusted-ca-file {certs}/ca.pem --client-cert-auth "
        f"--peer-cert-file {own}.pem --peer-key-file {own}.key --peer-trusted-ca-file {certs}/ca.pem --peer-client-cert-auth"
    )


class EtcdCluster:
    """Three members with certificates on both ports. The admin logs in with a certificate, and root with a password."""

    def __init__(self, cluster: Cluster) -> None:
        self.admin, self.nodes = cluster.admin, cluster.nodes
        self.keys: set[str] = set()
        self.writes = 0
        self.root_password = "sand"

    def command(self, node: Node, program: str = BEACHD) -> str:
        return f"{program} {flags(node, self.nodes)}"

    def start(self, node: Node, command: str, exports: str = "") -> None:
        LAUNCHER.start(f"etcd-{node.name}", *node.command(f"{exports}exec {command}"), env=ENVIRONMENT)

    def start_all(self, program: str = BEACHD, exports: str = "") -> None:
        for node in self.nodes:
            self.start(node, self.command(node, program), exports)

    def stop(self, *nodes: Node) -> None:
        for node in nodes:
            LAUNCHER.stop(f"etcd-{node.name}")

    def at(self, node: Node) -> str:
        """The beginning of a script in which the admin's clients use this member."""
        return f"export ETCDCTL_ENDPOINTS=https://{node.address}:2379 ETCDCTL_COMMAND_TIMEOUT=15s BEACHCTL_ENDPOINTS={node.address}:2379\n"

    def run(self, script: str) -> str:
        return self.admin.must(self.at(self.nodes[0]) + script)

    def wait_until_serving(self, *nodes: Node) -> None:
        for node in nodes:
            health = f"curl -sf --cacert certs/ca.pem --cert certs/admin.pem --key certs/admin.key https://{node.address}:2379/health"
            LAUNCHER.wait_until_ready(f"etcd-{node.name}", lambda: self.admin.attempt(health).returncode == 0, limit_s=60)

    def wait_for_voters(self, count: int = 3) -> None:
        command = replace(MOVING["Three nodes"].inline("beachctl --endpoints"), {"HOST": self.nodes[0].address})
        wait_for(f"{count} voters", lambda: len(re.findall(r"^\d+ +voter ", self.admin.attempt(command).stdout, re.MULTILINE)) == count, limit_s=60)

    def write(self) -> int:
        """Writes a new key, and returns its revision."""
        self.writes += 1
        key = f"app/write-{self.writes}"
        self.keys.add(key)
        return int(json.loads(self.run(f"etcdctl put {key} sand --write-out json"))["header"]["revision"])

    def save_snapshot(self, section: str) -> None:
        self.run("rm -f keys.db; " + MOVING[section].inline("etcdctl snapshot save"))
        for node in self.nodes:
            self.admin.copy_to(node, "keys.db")

    def restore_on_each(self, block: str) -> None:
        for node in self.nodes:
            values = {"DIR": DATA_DIR, "NAME": node.name, "LIST": initial_cluster(self.nodes), "URL": peer_url(node)}
            node.must(ETCDUTL + replace(block, values))

    def add(self, node: Node, members: list[Node]) -> None:
        """`members` includes the new one."""
        self.run(f"etcdctl member add {node.name} --peer-urls {peer_url(node)}")
        node.must(f"rm -r {DATA_DIR}")
        self.start(node, f"{BEACHD} {flags(node, members)} --initial-cluster-state existing")
        self.wait_for_voters(len(members))

    def check_health(self) -> int:
        """All members have exactly the expected keys, and require a login. Returns the revision of a new write."""
        self.wait_until_serving(*self.nodes)
        revision = self.write()
        for node in self.nodes:
            keys = set(self.admin.must(self.at(node) + "etcdctl get --prefix app/ --keys-only").split())
            check(keys == self.keys, f"{node.name} lacks the keys {self.keys - keys}, and should not have {keys - self.keys}")
            as_no_user = f"export ETCDCTL_CERT=certs/{node.address}.pem ETCDCTL_KEY=certs/{node.address}.key\n"
            refusal = self.admin.must_fail(self.at(node) + as_no_user + "etcdctl get app/", "etcdserver: ")
            check("permission denied" in refusal or "user name is empty" in refusal, f"{node.name} fails for a different reason: {refusal}")
        self.run(as_no_user + f"etcdctl --user root:{self.root_password} get app/")
        return revision


@contextmanager
def moved_from_etcd(cluster: Cluster) -> Iterator[EtcdCluster]:
    """Starts a cluster of etcd, and follows "Three nodes"."""
    etcd, first = EtcdCluster(cluster), cluster.nodes[0]
    etcd.start_all("etcd --bcrypt-cost 4")
    etcd.wait_until_serving(first)
    etcd.run("etcdctl user add root:sand; etcdctl user add admin --no-password; etcdctl role add root")
    etcd.run("etcdctl user grant-role root root; etcdctl user grant-role admin root; etcdctl auth enable")
    revision = etcd.write()

    etcd.save_snapshot("Three nodes")
    etcd.stop(*etcd.nodes)
    for node in etcd.nodes:
        node.must(f"mv {DATA_DIR} {DATA_DIR}.old; mkdir {DATA_DIR}")
    first.must(replace(MOVING["Three nodes"].inline("beachd restore"), {"FLAGS…": flags(first, etcd.nodes)}))
    etcd.start_all()
    etcd.wait_for_voters()
    check(etcd.check_health() == revision + 1, "the revision does not continue after the move")

    yield etcd
    etcd.stop(*etcd.nodes)
    for node in etcd.nodes:
        node.must(f"rm -r {DATA_DIR}*")


def lose_all_data(etcd: EtcdCluster, exports: str = "") -> tuple[int, int]:
    """Returns the revisions of the last write in the snapshot, and of the first write after the restore."""
    revision = etcd.write()
    etcd.save_snapshot("Three nodes")
    etcd.run("etcdctl put app/lost sand")
    etcd.stop(*etcd.nodes)
    for node in etcd.nodes:
        node.must(f"rm -r {DATA_DIR}")

    etcd.restore_on_each(MOVING["Recover"].block())
    etcd.start_all(exports=exports)
    etcd.wait_for_voters()
    for node in etcd.nodes:
        node.must(f"rm -r {DATA_DIR}/" + MOVING["Recover"].inline("member.etcd"))
    return revision, etcd.check_health()


def lose_majority(etcd: EtcdCluster) -> None:
    admin, (survivor, second, third) = etcd.admin, etcd.nodes
    forced = etcd.command(survivor) + " " + MOVING["Force a new cluster"].inline("--force-new-cluster")
    revision = etcd.write()
    etcd.stop(survivor)
    etcd.wait_until_serving(second, third)
    survivor.must_fail(forced, "--force-new-cluster is refused")
    etcd.stop(second, third)

    # Nodes with another CA take over the old addresses. Two of them could be the old majority.
    admin.must(f"rm -rf other; beachctl cert other {second.address} {third.address}")
    for node in [second, third]:
        admin.copy_to(node, "other/ca.pem", f"other/{node.address}.pem", f"other/{node.address}.key")
        etcd.start(node, f"{BEACHD} {flags(node, [node], f'{DATA_DIR}.other', 'other')}")
    for node in [second, third]:
        status = f"beachctl --tls-ca other/ca.pem --tls-cert other/admin.pem --tls-key other/admin.key --endpoints {node.address}:2379 ping"
        wait_for(f"the other cluster on {node.name}", lambda: admin.attempt(status).returncode == 0, limit_s=30)
    survivor.must_fail(forced, "a running majority that has another CA")

    etcd.stop(third)
    etcd.start(survivor, forced, FIXED_JUMP.block())
    etcd.wait_until_serving(survivor)
    log = LAUNCHER.log(f"etcd-{survivor.name}").read_text()
    check(f"ignored a program at an old address at={second.address}:2380" in log, "the forced start has not met the node with another CA")
    # A recovery may renumber the last writes.
    check_fixed_jump(revision, etcd.write(), slack=10)

    etcd.stop(second)
    etcd.add(second, [survivor, second])
    etcd.add(third, etcd.nodes)

    # A flag that stays in the command must not split the cluster.
    for command in [forced, etcd.command(survivor)]:
        etcd.stop(survivor)
        etcd.start(survivor, command)
        etcd.wait_until_serving(survivor)
    etcd.check_health()


def move_back(etcd: EtcdCluster) -> None:
    etcd.run("beachctl user add keeper --admin")
    report = etcd.admin.attempt(etcd.at(etcd.nodes[0]) + "beachctl --json doctor --window 200ms 2> /dev/null").stdout
    finding = next(it for it in json.loads(report)["findings"] if it["rule"] == "etcd_logins")
    check("keeper" in json.dumps(finding) and "root" not in json.dumps(finding), f"doctor names the wrong users: {finding}")
    command = advised(Remedy(finding["rule"], finding["do"]), "etcdctl user passwd")
    etcd.run(replace(MOVING["Move back"].block(command), {"passwd root": "passwd keeper --interactive=false <<< shell"}))
    etcd.save_snapshot("Move back")
    etcd.stop(*etcd.nodes)
    etcd.restore_on_each(MOVING["Move back"].block("mv DIR"))
    etcd.start_all("etcd")
    etcd.wait_until_serving(*etcd.nodes)
    etcd.run("etcdctl --user keeper:shell user list; etcdctl user delete keeper")


def recover_under_etcds_flags(cluster: Cluster) -> None:
    with moved_from_etcd(cluster) as etcd:
        lose_majority(etcd)
        _, revision = lose_all_data(etcd)
        check(revision >= 2**32, f"the revision has jumped only to {revision}")
        move_back(etcd)
        check(etcd.check_health() > revision, "etcd repeats a revision")


def operate_under_etcds_flags(cluster: Cluster) -> None:
    with moved_from_etcd(cluster) as etcd:
        before, after = lose_all_data(etcd, FIXED_JUMP.block())
        check_fixed_jump(before, after)

        # etcd's program returns.
        third = etcd.nodes[2]
        etcd.stop(third)
        third.must_fail(etcd.command(third, "etcd"), MOVING["If etcd's program returns"].inline("cannot access"))
        etcd.start(third, etcd.command(third))
        etcd.check_health()

        # A removed member exits, and its replacement gets the same id.
        def member_id() -> str:
            return etcd.run(f"etcdctl member list | grep {third.name} | cut -d, -f1").strip()

        old_id = member_id()
        etcd.run(f"etcdctl member remove {old_id}")
        check(LAUNCHER.processes[f"etcd-{third.name}"].wait(timeout=30) == 0, "the removed member exits with an error")
        etcd.add(third, etcd.nodes)
        check(member_id() == old_id, "the replacement has a different id")
        etcd.check_health()

        # etcd can use a password that was set in BeachDB.
        etcd.root_password = "shell"
        etcd.run(f"echo {etcd.root_password} | etcdctl user passwd root --interactive=false")
        move_back(etcd)
        etcd.check_health()
