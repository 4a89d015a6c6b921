"""The procedures of docs/security.md."""

import json
import re
import shutil

from ..manual import replace
from ..secure_cluster import AS_APP, ENVIRONMENT, LAUNCHER, Cluster, Node, check, wait_for
from .steps import OPERATIONS, SECURITY, added_settings, advised, restart


def renew_certificates(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    cluster.admin.must(f"beachctl cert certs {node.address} --renew --days 1")
    cluster.install_certificates(node)
    remedy = cluster.remedy("the certificate that node 1 presents to clients expires soon")

    cluster.admin.must(SECURITY["Renew the certificates"].block())
    for each in cluster.nodes:
        cluster.install_certificates(each)
    node.must(advised(remedy, "kill -HUP") + ' "$(cat /run/beachd.service.pid)"')
    wait_for("the new certificates", lambda: all(finding["rule"] != "certificate" for finding in cluster.findings()), limit_s=30)


def publish_revocations(cluster: Cluster, *certificates: str) -> None:
    """Gives each node a new list, which has only these certificates."""
    admin = cluster.admin
    *prepare, revoke, publish = SECURITY["Certificates"].block("-gencrl").splitlines()
    revocations = [replace(revoke, {"certs/app.pem": certificate}) for certificate in certificates]
    admin.must("\n".join(["rm -f certs/revoked", *prepare, *revocations, publish]))
    for node in cluster.nodes:
        shutil.copy(admin.home / "certs/crl.pem", node.root / "etc/beachd")


def revoke_certificate(cluster: Cluster) -> None:
    admin, section = cluster.admin, SECURITY["Certificates"]
    as_retired = "beachctl --tls-cert certs/retired.pem --tls-key certs/retired.key"
    admin.must("beachctl cert certs --client retired; beachctl user add retired --certificate retired")
    publish_revocations(cluster)
    name = section.inline("--tls-client-crl FILE").split()[0].removeprefix("--")

    def connections() -> list[str]:
        nodes = json.loads(admin.must("beachctl --json clients"))["nodes"]
        return [it["client"] for node in nodes for it in node["clients"]["connections"] if it.get("user") == "retired"]

    with added_settings(cluster, f'{name} = "/etc/beachd/crl.pem"\n'):
        LAUNCHER.start("retired", *admin.command(f"(echo ping; sleep 60) | {as_retired}"), env=ENVIRONMENT)
        addresses = wait_for("a connection with the certificate", connections, limit_s=10)
        publish_revocations(cluster, "certs/retired.pem")
        for node in cluster.nodes:
            node.must("systemctl reload beachd")
        wait_for("the refusal of the certificate", lambda: admin.attempt(f"{as_retired} ping").stdout.count("does not accept the certificate") == 3, 10)
        for address in addresses:
            admin.must(replace(section.inline("beachctl clients kill"), {"ADDRESS": address}))
        wait_for("the end of its connections", lambda: not connections(), limit_s=10)
        LAUNCHER.stop("retired")
        cluster.check_health()


def revoke_node(cluster: Cluster) -> None:
    *others, node = cluster.nodes
    name = SECURITY["Certificates"].inline("--peer-tls-crl").removeprefix("--")
    publish_revocations(cluster)
    with added_settings(cluster, f'{name} = "/etc/beachd/crl.pem"\n'):
        publish_revocations(cluster, f"certs/{node.address}.pem")
        for other in others:
            other.must(OPERATIONS["Restart a node"].block())
        node.wait_for_state("unhealthy")
        cluster.write()

        cluster.admin.must(f"beachctl cert certs {node.address} --renew")
        cluster.install_certificates(node)
        cluster.check_health()


def switch_peer_tls(cluster: Cluster) -> None:
    with_tls = {node: node.config.read_text() for node in cluster.nodes}
    without_tls = {node: re.sub("peer-tls-.*\n", "", text) + "insecure = true\n" for node, text in with_tls.items()}
    for settings in [without_tls, with_tls]:
        for node in cluster.nodes:
            node.config.write_text(settings[node])
            node.must("systemctl restart beachd")
        cluster.check_health()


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


def audit_delete(cluster: Cluster) -> None:
    node, section = cluster.nodes[0], SECURITY["The audit file"]
    settings = node.config.read_text()
    node.config.write_text(settings + section.inline("audit-log =") + "\n")
    restart(cluster, node)
    key = cluster.write()
    cluster.admin.must(f"{AS_APP} --endpoints {node.address}:7400 del {key}")
    cluster.keys.remove(key)

    line = wait_for("the line of the delete", lambda: node.must(section.block()), limit_s=10)
    check(all(part in line for part in ['"app"', cluster.admin.address, key]), f"the line does not show who deleted {key}: {line}")
    node.config.write_text(settings)
    restart(cluster, node)


def grant_role(cluster: Cluster) -> None:
    """The users root and reporter exist. Only the last command of the block must fail."""
    block = replace(SECURITY["Users and roles in etcd's API"].block(), {"grant-role app": "grant-role reporter", '"app:': '"reporter:'})
    *allowed, denied = block.splitlines()
    cluster.admin.must("\n".join(allowed))
    cluster.admin.must_fail(denied, "permission denied")
    cluster.admin.must("beachctl del jobs/1")


def regain_access(cluster: Cluster) -> None:
    admin, section = cluster.admin, SECURITY["Regain access"]
    admin.must("rm certs/admin.key")
    admin.must(section.inline("beachctl cert"))

    # These commands add an admin with a token, which is then lost. The user app already exists, and has a certificate.
    admin.must(replace(SECURITY["Users"].block("user add root"), {"user add app": "user add reporter"}))
    admin.must("export BEACHCTL_USER=root BEACHCTL_TOKEN_FILE=root.token\n" + SECURITY["Users"].block("root.token.new"))
    grant_role(cluster)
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
