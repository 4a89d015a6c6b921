"""Checks what the chart renders or refuses after the mistakes of its users, and that existing releases keep their names and selectors."""

import base64
import json
import re
import shutil
import subprocess

from lib.containers import BIN, DEPLOY, Json

from .render import Helm

Objects = dict[str, Json]

OWN_SECRETS = "tls.source=secret,tls.nodeSecret=own-node,tls.adminSecret=own-admin"
ALL_PARTS = "backup.enabled=true,backup.claim=backups,archive.enabled=true,archive.claim=archive,monitoring.podMonitor=true"
LONG_RELEASE = "payments-reconciliation-preview-environment-pr-101"


def stored(kind: str, name: str, **metadata: object) -> Json:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name, **metadata}}


def has_job(objects: Objects) -> bool:
    return any(name.startswith("Job/") for name in objects)


def selectors(objects: Objects) -> dict[str, Json]:
    found = {name: it["spec"]["selector"] for name, it in objects.items() if "selector" in it.get("spec", {})}
    return {name: selector.get("matchLabels", selector) for name, selector in found.items()}


def old_selectors(release: str, name: str) -> dict[str, Json]:
    """The chart of 0.5.0 renders these, under any alias."""
    labels = {"app.kubernetes.io/name": "beachdb", "app.kubernetes.io/instance": release, "app.kubernetes.io/component": "member"}
    return dict.fromkeys([f"StatefulSet/{name}", f"Service/{name}", f"Service/{name}-members", f"PodDisruptionBudget/{name}"], labels)


def check_formation(helm: Helm, installed: Objects) -> None:
    check = helm.launcher.check
    ca, members, job = (installed[name] for name in ["Secret/beachdb-ca", "StatefulSet/beachdb", "Job/beachdb-init-1"])

    def forms(*existing: Json, values: str = "") -> bool:
        return has_job(helm.render(values, [ca, *existing], is_upgrade=True))

    def claim(created: str) -> Json:
        return stored("PersistentVolumeClaim", "data-beachdb-1", creationTimestamp=created)

    # A parent chart enables this one in an upgrade.
    helm.refuses("formCluster=false", is_upgrade=True)
    check(not forms(values="formCluster=false"), "an upgrade forms a cluster against formCluster")
    check(not forms(members) and not forms(members, values="formCluster=true"), "a missing Job counts as evidence")
    check(not forms(claim("2020-01-01T00:00:00Z")), "an upgrade forms a cluster on old volumes")

    failed: Json = {**job, "status": {"failed": 7, "conditions": [{"type": "Failed", "lastTransitionTime": "2020-01-02T00:00:00Z"}]}}
    check(forms(members, failed, claim("2020-01-01T00:00:00Z")), "an upgrade does not repeat a failed init")
    check(not forms(members, failed, claim("2020-01-03T00:00:00Z")), "an upgrade repeats init on replaced volumes")
    helm.refuses("neither members nor volumes", existing=[ca, failed], is_upgrade=True)

    def beside_sidecar(init: Json) -> Json:
        containers = [{"name": job["spec"]["template"]["spec"]["containers"][0]["name"], "state": init}, {"name": "proxy", "state": {"running": {}}}]
        return {**stored("Pod", "beachdb-init-1-x", labels={"job-name": "beachdb-init-1"}), "status": {"containerStatuses": containers}}

    check(forms(members, job, beside_sidecar({"waiting": {}})), "an upgrade does not repeat an init that has never run")
    check(not forms(members, job, beside_sidecar({"terminated": {"exitCode": 0}})), "an upgrade repeats an init that has succeeded beside a sidecar")
    check(not forms({**members, "status": {"replicas": 3, "readyReplicas": 2}}, failed), "an upgrade repeats init although the cluster serves")

    check(not has_job(helm.render(OWN_SECRETS, existing=None)), "helm template renders a Job by default")
    check(has_job(helm.render(f"{OWN_SECRETS},formCluster=true", existing=None)), "helm template ignores formCluster")
    check(not has_job(helm.render("", [ca, members])), "helm template with a cluster renders a Job for existing members")


def check_failed_install(helm: Helm, installed: Objects) -> None:
    """`helm template` always renders revision 1, so this copy of the chart takes the revision from a template that Helm renders first."""
    chart = helm.launcher.logs / "second-revision"
    shutil.copytree(DEPLOY, chart)
    (chart / "templates/zz.yaml").write_text('{{- $_ := set .Release "Revision" 2 -}}')
    second = helm.of("beachdb", chart)
    ca, members = installed["Secret/beachdb-ca"], installed["StatefulSet/beachdb"]
    failed, deployed = (stored("Secret", "sh.helm.release.v1.beachdb.v1", labels={"status": status}) for status in ["failed", "deployed"])

    # Kubernetes has refused both objects or only the Job, or a restore has failed.
    failures: list[list[Json]] = [[], [members], [stored("PersistentVolumeClaim", "data-beachdb-1")]]
    for remains in failures:
        second.refuses("helm uninstall", existing=[ca, failed, *remains], is_upgrade=True)

    # An installation also fails if --wait ends too early. Such a release may have served.
    unready: Json = {**members, "status": {"replicas": 3}}
    succeeded: Json = {**installed["Job/beachdb-init-1"], "status": {"succeeded": 1}}
    for served in [[failed, unready], [failed, members, succeeded], [deployed, members]]:
        helm.launcher.check(not has_job(second.render("", [ca, *served], is_upgrade=True)), "an upgrade forms a cluster that may have served")


def check_cluster_domain(helm: Helm, installed: Objects) -> None:
    check = helm.launcher.check

    def upgrade(before: Objects, values: str) -> Objects:
        return helm.render(values, [it for it in before.values() if it["kind"] in ["Secret", "StatefulSet"]], is_upgrade=True)

    # The new domain is a prefix of the old one.
    corrected = upgrade(installed, "clusterDomain=cluster")
    wildcards = [f"*.beachdb-members.default.svc.{domain}" for domain in ["cluster", "cluster.local"]]
    certificate = base64.b64decode(corrected["Secret/beachdb-node"]["data"]["tls.crt"]).decode()
    names = subprocess.check_output(["openssl", "x509", "-noout", "-ext", "subjectAltName"], input=certificate, text=True)
    check(all(f"DNS:{it}," in names for it in wildcards), f"the corrected certificate has {names}")
    check(all(corrected[name] == installed[name] for name in ["Secret/beachdb-ca", "Secret/beachdb-client-admin"]), "a new domain changes other Secrets")
    check(upgrade(corrected, "clusterDomain=cluster")["Secret/beachdb-node"] == corrected["Secret/beachdb-node"], "each upgrade renews the certificate")

    objects = helm.render("clusterDomain=cluster,tls.source=cert-manager", [installed["Secret/beachdb-node"]])
    check(set(wildcards) <= set(objects["Certificate/beachdb-node"]["spec"]["dnsNames"]), "cert-manager drops the domain of running members")


def check_pods(helm: Helm, installed: Objects) -> None:
    check = helm.launcher.check
    upload = "backup.afterwards.image=mine,backup.afterwards.volumeMounts[0].name=keys,backup.afterwards.volumeMounts[0].mountPath=/keys"
    helm.refuses("add it to backup.volumes", f"{ALL_PARTS},{upload}")
    values = f"{ALL_PARTS},{upload},backup.volumes[0].name=keys,backup.volumes[0].secret.secretName=keys"
    values += r",serviceAccountName=mine,podAnnotations.a=b,podLabels.c=d,podLabels.app\.kubernetes\.io/component=member"
    five: Json = {**installed["StatefulSet/beachdb"], "spec": {"replicas": 5}, "status": {"replicas": 5, "readyReplicas": 5}}
    objects = helm.render(values) | helm.render(f"{values},restore.claim=backups,restore.file=any")
    objects |= helm.render(values, [five, installed["Secret/beachdb-ca"]], is_upgrade=True)

    specs = {name: it["spec"].get("jobTemplate", it)["spec"] for name, it in objects.items() if "spec" in it}
    pods = {name: spec["template"] for name, spec in specs.items() if "template" in spec}
    check(len(pods) == 6, f"the pods are those of {list(pods)}")
    for name, pod in pods.items():
        labels, is_member = pod["metadata"]["labels"], name == "StatefulSet/beachdb"
        own = [pod["metadata"].get("annotations"), labels.get("c"), pod["spec"].get("serviceAccountName")]
        check(own == [{"a": "b"}, "d", "mine"], f"{name} has {own} of the user's values")
        check((selectors(objects)["Service/beachdb"].items() <= labels.items()) == is_member, f"{name} has the labels {labels}")
        # Kubernetes refuses this policy in the pod of a Job.
        policy = pod["spec"]["containers"][0].get("resizePolicy")
        check(policy == ([{"resourceName": "memory", "restartPolicy": "RestartContainer"}] if is_member else None), f"{name} has the resize policy {policy}")

    backup = pods["CronJob/beachdb-backup"]["spec"]
    check([it["mountPath"] for it in backup["containers"][0]["volumeMounts"]] == ["/backups", "/keys"], "the user's container lacks a mount")
    check({"name": "keys", "secret": {"secretName": "keys"}} in backup["volumes"], "the backup lacks the user's volume")


def check_settings(helm: Helm) -> None:
    """beachd's help shows which settings are switches, and which take `off`."""
    reserved = json.loads((DEPLOY / "values.schema.json").read_text())["properties"]["settings"]["propertyNames"]["not"]["enum"]
    usage = subprocess.check_output([BIN / "beachd", "--help"], text=True)
    expected = dict.fromkeys(re.findall(r"--([\w-]+)\[=<", usage), "false") | dict.fromkeys(["log", *re.findall(r"--([\w-]+) <\S*\|off>", usage)], "off")
    expected = {name: value for name, value in expected.items() if name not in reserved}
    helm.launcher.check({"slow-log", "io-uring"} <= expected.keys(), f"beachd's help has only {expected}")

    values = helm.launcher.logs / "off.yaml"
    values.write_text("settings:\n" + "".join(f"  {name}: off\n" for name in expected))
    env = helm.render(values)["StatefulSet/beachdb"]["spec"]["template"]["spec"]["containers"][0]["env"]
    for name, value in expected.items():
        helm.launcher.check({"name": f"BEACHD_{name.upper().replace('-', '_')}", "value": value} in env, f"`{name}: off` does not give {value}")
    helm.refuses("settings.audit-log", "settings.audit-log=false")
    helm.refuses("settings.slow-log", "settings.slow-log=true")


def check_names(helm: Helm) -> None:
    check = helm.launcher.check
    for release in [LONG_RELEASE, "2027-shop", "shop.v2"]:
        helm.of(release).refuses("fullnameOverride")
        helm.of(release).refuses("fullnameOverride", OWN_SECRETS, existing=None)
    check(selectors(helm.of("shop.v2").render("fullnameOverride=on")) == old_selectors("shop.v2", "on"), "fullnameOverride does not give the names")
    check(selectors(helm.of(LONG_RELEASE[:36]).render()) == old_selectors(LONG_RELEASE[:36], f"{LONG_RELEASE[:36]}-bea"), "a cut suffix changes the names")

    # An existing release keeps its truncated name, and a similar release does not get it.
    long, name = helm.of(LONG_RELEASE), LONG_RELEASE[:40]
    running = long.render(f"fullnameOverride={name}")
    check(selectors(long.render("", list(running.values()), is_upgrade=True)) == old_selectors(LONG_RELEASE, name), "an upgrade changes a truncated name")
    claim = stored("PersistentVolumeClaim", f"data-{name}-1", labels={"app.kubernetes.io/instance": LONG_RELEASE})
    check(f"StatefulSet/{name}" in long.render("", [claim]), "a reinstallation leaves its volumes")
    helm.of(f"{LONG_RELEASE}0").refuses("fullnameOverride", existing=[*running.values(), claim])
    long.refuses("cannot change", f"fullnameOverride={name},nameOverride=other", list(running.values()), is_upgrade=True)
    own = stored("StatefulSet", "beachdb", annotations={"meta.helm.sh/release-name": "beachdb"}) | {"apiVersion": "apps/v1"}
    helm.refuses("cannot be renamed", "nameOverride=cache,formCluster=false", [own], is_upgrade=True)


def check_aliases(helm: Helm) -> None:
    check = helm.launcher.check
    chart = helm.launcher.logs / "parent"
    shutil.copytree(DEPLOY, chart / "charts/beachdb")
    dependencies = [{"name": "beachdb", "version": ">0.0.0-0", "alias": alias, "condition": f"{alias}.enabled"} for alias in ["orders", "sessions"]]
    (chart / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": dependencies}))
    parent = helm.of("shop", chart)

    apart = selectors(parent.render("orders.nameOverride=orders,sessions.nameOverride=sessions"))
    check(len(apart) == 8 and all(f"/shop-{it['app.kubernetes.io/name']}" in name for name, it in apart.items()), f"the aliases have the selectors {apart}")
    named = "orders.fullnameOverride=orders,sessions.fullnameOverride=sessions"
    parent.refuses("each other's pods", named)
    parent.refuses("share the name", "orders.nameOverride=orders,orders.fullnameOverride=shop-beachdb")

    single = parent.render(f"{named},sessions.enabled=false")
    check(selectors(single) == old_selectors("shop", "orders"), "a single alias has new selectors")
    parent.refuses("each other's pods", f"{named},sessions.formCluster=false", list(single.values()), is_upgrade=True)
    both = parent.render(f"{named},orders.nameOverride=beachdb,sessions.nameOverride=beachdb")
    upgraded = parent.render(named, list(both.values()), is_upgrade=True)
    check(selectors(upgraded) == old_selectors("shop", "orders") | old_selectors("shop", "sessions"), "an upgrade changes the selectors of two aliases")


def check_all(helm: Helm, installed: Objects) -> None:
    check_formation(helm, installed)
    check_failed_install(helm, installed)
    check_cluster_domain(helm, installed)
    check_pods(helm, installed)
    check_settings(helm)
    check_names(helm)
    check_aliases(helm)
