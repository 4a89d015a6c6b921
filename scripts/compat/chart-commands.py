#!/usr/bin/env python3
"""chart-commands.py: lints and renders the Helm chart, and runs the commands of its pods in namespaces. chart-kubelets.py uses real kubelets instead.

    /usr/bin/python3 scripts/compat/chart-commands.py

The script checks what the chart renders or refuses for each state of a cluster. It then forms a cluster, and loses volumes.
It restores the cluster from a backup, and from the archiver's volume.
It needs Helm 4, and the Debian packages curl, iproute2, openssl, and python3-yaml. It exits with 3 without the programs.

Variables: BIN (target/release, with beachd and beachctl), and OUT (target/chart, for the logs).
"""
import base64
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from chart import mistakes
from chart.pods import MEMBERS, NETWORK, SHELL_IMAGE, Pods
from chart.render import Helm
from lib.containers import BIN, DEPLOY, Json, read_yaml
from lib.hosts import attempt
from lib.launch import Launcher, isolate
from lib.manual import Page
from lib.script import ROOT, TARGET, help_if_asked, need

RUN = Path(os.environ.get("OUT", TARGET / "chart")).resolve() / "run"
LAUNCHER = Launcher(RUN)
check = LAUNCHER.check

OWN_SECRETS = "tls.source=secret,tls.nodeSecret=own-node,tls.adminSecret=own-admin"
BACKUP = "backup.enabled=true,backup.claim=backups"
RESTORE = "restore.claim=backups,restore.file=monday.backup"
ARCHIVE = "archive.enabled=true,archive.claim=archive"
RESTORE_ARCHIVE = "restore.claim=archive,restore.file=archive"
# YAML, Helm, or Kubernetes would change this text if the chart did not quote it.
AWKWARD_TEXT = """$(BEACHCTL_TLS_CA) $$ $$(a) "b": #c \\n {{ d }} <no value> é\n  e"""
OPTIONS = f"{BACKUP},backup.afterwards.image=mine,monitoring.podMonitor=true,monitoring.alerts=true,monitoring.dashboard=true,monitoring.labels.a=b"


def of_kind(objects: dict[str, Json], kind: str) -> list[str]:
    return sorted(name.removeprefix(f"{kind}/") for name in objects if name.startswith(f"{kind}/"))


def claim(number: int) -> Json:
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": f"data-beachdb-{number}"}}


def five_members(ready: int) -> Json:
    return {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "beachdb"}, "spec": {"replicas": 5}, "status": {"readyReplicas": ready}}


def check_files(helm: Helm) -> None:
    for values in ["", f"{OPTIONS},{ARCHIVE},{RESTORE},tls.source=cert-manager"]:
        done = helm.attempt("lint", "--strict", DEPLOY, "--set", values)
        check(done.returncode == 0, f"helm lint fails: {done.stdout}")

    chart = read_yaml((DEPLOY / "Chart.yaml").read_text())[0]
    version = re.findall(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[0]
    check(chart["version"] == chart["appVersion"] == version, f"scripts/deploy/Chart.yaml does not have the version {version}")


def check_options(helm: Helm) -> None:
    objects = helm.render(f"{OPTIONS},formCluster=true,tls.source=cert-manager,tls.clients={{app}}", existing=None)
    check(objects["PrometheusRule/beachdb"]["spec"] == read_yaml((DEPLOY / "alerts.yaml").read_text())[0], "the alerts differ from their file")
    dashboard = objects["ConfigMap/beachdb-dashboard"]["data"]["beachdb.json"]
    check(json.loads(dashboard) == json.loads((DEPLOY / "grafana.json").read_text()), "the dashboard differs from its file")

    template = objects["StatefulSet/beachdb"]["spec"]["template"]
    monitor = objects["PodMonitor/beachdb"]
    check(monitor["spec"]["selector"]["matchLabels"] == template["metadata"]["labels"], "the PodMonitor does not select the members")
    check(monitor["metadata"]["labels"]["a"] == "b", "the PodMonitor lacks its label")

    requests = {it["spec"]["secretName"]: it["spec"] for it in objects.values() if it["kind"] == "Certificate"}
    check(all(volume["secret"]["secretName"] in requests for volume in template["spec"]["volumes"]), "no Certificate creates a Secret of the members")
    check(all(f"Issuer/{request['issuerRef']['name']}" in objects for request in requests.values()), "a Certificate has no Issuer")
    for_peers = [name for name, request in requests.items() if "beachdb-node" in request.get("dnsNames", [])]
    check(for_peers == ["beachdb-node"] and "beachdb-client-app" in requests, f"the Certificates are {requests}")

    backup = objects["CronJob/beachdb-backup"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    check([it["name"] for it in backup["initContainers"]] == ["download", "verify"], "the user's container does not wait for the verification")

    check(of_kind(objects, "ConfigMap") == ["beachdb-dashboard"], "without a cluster, the chart has the hooks of init")

    objects = helm.render(f"{OWN_SECRETS},formCluster=false", existing=None)
    check(not of_kind(objects, "Secret") and not of_kind(objects, "Job"), f"with own Secrets and without formCluster, the chart has {list(objects)}")


def check_refusals(helm: Helm, installed: dict[str, Json]) -> None:
    helm.refuses("Supply a Secret", existing=None)
    helm.refuses("A restore needs `helm install`", f"{OWN_SECRETS},{RESTORE}", existing=None)
    helm.refuses("needs both", "restore.claim=backups")
    helm.refuses("replicas", "replicas=1")
    helm.refuses("replica", "replica=5")
    helm.refuses("initial-cluster", "settings.initial-cluster=1=a:1")
    helm.refuses("act as a member", "tls.clients={beachdb-node}")
    helm.refuses("never overwrites data", RESTORE, [claim(2)])
    helm.refuses("may have five members", existing=[claim(4)])
    helm.refuses("beachdb-ca is missing", existing=[installed["Secret/beachdb-node"], claim(1)], is_upgrade=True)
    helm.refuses("beachdb-ca is missing", "replicas=5", [five_members(ready=5)], is_upgrade=True)
    helm.refuses("can shrink only", existing=[five_members(ready=2), installed["Secret/beachdb-ca"]], is_upgrade=True)


def check_upgrade(helm: Helm, installed: dict[str, Json]) -> None:
    secrets = [it for it in installed.values() if it["kind"] == "Secret"]
    members = installed["StatefulSet/beachdb"]
    check(installed["Secret/beachdb-ca"]["metadata"]["annotations"] == {"helm.sh/resource-policy": "keep"}, "uninstalling deletes the CA")
    job = installed["Job/beachdb-init-1"]

    upgraded = helm.render(f"{RESTORE},replicas=5", [*secrets, {**job, "status": {"succeeded": 1}}], is_upgrade=True)
    check(all(upgraded[f"Secret/{it['metadata']['name']}"] == it for it in secrets if "app" not in it["metadata"]["name"]), "an upgrade changes a Secret")
    check(not of_kind(upgraded, "Job") and not of_kind(upgraded, "PersistentVolumeClaim"), "an upgrade forms or restores a cluster")
    templates = [objects["StatefulSet/beachdb"]["spec"]["template"] for objects in [installed, upgraded]]
    check(templates[0] == templates[1], "a change of replicas or restore restarts the members")

    check(bool(of_kind(helm.render("", [*secrets, job], is_upgrade=True), "Job")), "an upgrade drops the unfinished init")
    disarmed = helm.render("", secrets, is_rollback=True)["ConfigMap/beachdb-init"]
    check(not of_kind(helm.render("", [*secrets, members, job, disarmed], is_upgrade=True), "Job"), "an upgrade repeats the init of a rollback")
    on_old_volumes = helm.render("", [*secrets, claim(1)])["Job/beachdb-init-1"]
    check(not of_kind(helm.render("", [*secrets, members, on_old_volumes], is_upgrade=True), "Job"), "an upgrade repeats the init of a reinstallation")


def check_archive_options(helm: Helm) -> None:
    objects = helm.render(f"{OPTIONS},{ARCHIVE},tls.source=cert-manager", existing=None)
    template = objects["Deployment/beachdb-archiver"]["spec"]["template"]
    for name in ["Service/beachdb", "Service/beachdb-members", "StatefulSet/beachdb", "PodDisruptionBudget/beachdb", "PodMonitor/beachdb"]:
        selector = objects[name]["spec"]["selector"]
        check(not selector.get("matchLabels", selector).items() <= template["metadata"]["labels"].items(), f"{name} selects the archiver")
    check(not of_kind(objects, "PersistentVolumeClaim"), "uninstalling deletes the archive's claim")
    check("Certificate/beachdb-client-archiver" in objects, "no Certificate creates the archiver's Secret")
    check("--keep=7d" in template["spec"]["containers"][0]["command"], "the archiver does not keep seven days")

    helm.refuses("needs archive.claim", "archive.enabled=true")
    helm.refuses("needs archive.secret", f"{ARCHIVE},{OWN_SECRETS}")
    helm.refuses("needs archive.secret", f"{ARCHIVE},tls.requireClientCertificates=false")
    helm.refuses("has no /bin/sh", f"{ARCHIVE},archive.after.command=sync")

    # `helm upgrade --reuse-values` does not add the defaults of a newer chart.
    check(helm.render(f"{OWN_SECRETS},archive=null") == helm.render(OWN_SECRETS), "the values of an older chart give other objects")

    # A trial restore must run on the machine that has the volume, and must leave the archive alone.
    archiver: Json = {"apiVersion": "v1", "kind": "Pod", "metadata": {**template["metadata"], "name": "old"}, "spec": {**template["spec"], "nodeName": "n2"}}
    ending: Json = {**archiver, "metadata": {**archiver["metadata"], "deletionTimestamp": "2027-01-01T00:00:00Z"}}
    for values, pod, is_bound in [(RESTORE_ARCHIVE, archiver, True), (RESTORE, archiver, False), (f"{RESTORE_ARCHIVE},{ARCHIVE}", ending, False)]:
        affinity = helm.render(values, [pod])["Job/beachdb-restore"]["spec"]["template"]["spec"].get("affinity")
        check(('["n2"]' in json.dumps(affinity)) == is_bound, f"with `{values}`, the restore has the affinity {affinity}")
    helm.refuses("For a trial", f"{RESTORE_ARCHIVE},{ARCHIVE}", [archiver])


def succeeds(done: subprocess.CompletedProcess[str], what: str) -> str:
    check(done.returncode == 0, f"{what} exits with {done.returncode}: {done.stderr}")
    return done.stdout


def start_on_empty_volumes(pods: Pods, numbers: list[int]) -> None:
    """Such members are alive, but only wait."""
    for number in numbers:
        if f"beachdb-{number}" in LAUNCHER.processes:
            LAUNCHER.stop(f"beachdb-{number}")
        shutil.rmtree(pods.claim(f"data-beachdb-{number}"))
        pods.start(number)
    for number in numbers:
        LAUNCHER.wait_until_ready(f"beachdb-{number}", lambda: pods.passes(number, "startupProbe") and pods.passes(number, "livenessProbe"))
        check_only_joins(pods, number)


def check_only_joins(pods: Pods, number: int) -> None:
    status = succeeds(attempt("curl", "--noproxy", "*", f"http://{NETWORK}.{number}:7402/status"), "curl")
    check(json.loads(status)["state"] == "joining" and not pods.passes(number, "readinessProbe"), f"the empty member {number} does not wait")


def roll_back(helm: Helm, pods: Pods, installed: dict[str, Json]) -> None:
    """The first revision's Job must leave empty members alone."""
    pods.apply(helm.render("", [it for it in installed.values() if it["kind"] == "Secret"], is_rollback=True))
    succeeds(pods.run_job(pods.objects["Job/beachdb-init-1"]), "init after a rollback")
    for number in MEMBERS:
        check_only_joins(pods, number)
    pods.apply(installed)


def wait_until_ready(pods: Pods) -> None:
    for number in MEMBERS:
        LAUNCHER.wait_until_ready(f"beachdb-{number}", lambda: pods.passes(number, "readinessProbe"))


def check_ports(pods: Pods) -> None:
    def as_client(secret: str, *words: str) -> subprocess.CompletedProcess[str]:
        files = pods.secret(secret)
        tls = [f"--tls-ca={files}/ca.crt", f"--tls-cert={files}/tls.crt", f"--tls-key={files}/tls.key"]
        return attempt(*pods.hosts[2].enter, BIN / "beachctl", "--timeout=15s", "--endpoints=beachdb:7400", *tls, *words)

    succeeds(pods.exec(1, "beachctl", "--timeout=15s", "user", "add", "app", "--certificate=app", "--write=app/"), "user add")
    succeeds(as_client("beachdb-client-app", "put", "app/a", "saved"), "the application's put")
    check(as_client("beachdb-client-app", "put", "other", "b").returncode == 1, "the application writes outside its prefix")
    ca = pods.secret("beachdb-node") / "ca.crt"
    check(attempt(*pods.hosts[2].enter, BIN / "beachctl", "--endpoints=beachdb:7400", f"--tls-ca={ca}", "ping").returncode != 0, "no certificate is needed")

    # `init` talks to the peer ports, and changes nothing in an existing cluster.
    init = ["init", "--wait=15s", *(f"{number}={NETWORK}.{number}:7401" for number in MEMBERS)]
    succeeds(as_client("beachdb-node", *init), "init with the members' certificate")
    for secret in ["beachdb-client-app", "beachdb-client-admin"]:
        check("certificate of a node" in as_client(secret, *init).stderr, f"{secret} opens the peer port")


def check_shrink(helm: Helm, pods: Pods) -> None:
    """The Job must pass exactly if members 1 to 3 are the voters."""
    job = helm.render("", [five_members(ready=3), pods.objects["Secret/beachdb-ca"]], is_upgrade=True)["Job/beachdb-remove-members-first"]
    succeeds(pods.run_job(job), "the check before shrinking")
    succeeds(pods.exec(1, "beachctl", "--timeout=15s", "member", "remove", "3"), "member remove")
    check(pods.run_job(job).returncode == 1, "the check before shrinking accepts other voters")


def back_up(pods: Pods, name: str) -> None:
    verified = succeeds(pods.run_job(pods.objects["CronJob/beachdb-backup"]["spec"]["jobTemplate"], name), "the backup")
    check("no damage" in verified, f"the backup is not verified: {verified}")


def restore(helm: Helm, pods: Pods) -> None:
    pods.apply(helm.render(RESTORE, [pods.objects["Secret/beachdb-ca"]]))
    check(of_kind(pods.objects, "Job") == ["beachdb-restore"], "a restore also runs init")
    job = pods.objects["Job/beachdb-restore"]
    for number in MEMBERS:
        LAUNCHER.stop(f"beachdb-{number}")
    check("not empty" in pods.run_job(job).stderr, "a restore overwrites data")

    shutil.rmtree(pods.claim("data-beachdb-1"))
    succeeds(pods.run_job(job), "the restore")
    start_on_empty_volumes(pods, [2, 3])
    pods.start(1)
    wait_until_ready(pods)
    check(succeeds(pods.exec(3, "beachctl", "--timeout=15s", "get", "app/a"), "get") == "saved\n", "the restored cluster has another value")


def archive_status(pods: Pods, number: int) -> Json:
    status = succeeds(attempt("curl", "--noproxy", "*", f"http://{NETWORK}.{number}:7402/status"), "curl")
    archive: Json = json.loads(status).get("archive", {})
    return archive


def wait_until_archived(pods: Pods) -> None:
    """Every member must have heard from the archiver that it has the whole log."""
    LAUNCHER.wait_until_ready("archiver", lambda: all(archive_status(pods, number).get("lag_entries") == 0 for number in MEMBERS), limit_s=60)


def restore_archive(helm: Helm, pods: Pods, values: str) -> subprocess.CompletedProcess[str]:
    """Deletes the members' volumes, and runs the restore Job of a new installation. The archiver still runs, as during a trial."""
    for number in MEMBERS:
        LAUNCHER.stop(f"beachdb-{number}")
        shutil.rmtree(pods.claim(f"data-beachdb-{number}"))
    pods.apply(helm.render(f"{ARCHIVE},{values}", [pods.objects["Secret/beachdb-ca"]]))
    return pods.run_job(pods.objects["Job/beachdb-restore"])


def start_restored(pods: Pods) -> str:
    """The new release's archiver may start before the members. Returns the value of app/a."""
    LAUNCHER.stop("archiver", signal.SIGTERM)
    LAUNCHER.start("archiver", *pods.in_archiver())
    for number in MEMBERS:
        pods.start(number)
    wait_until_ready(pods)
    wait_until_archived(pods)
    return succeeds(pods.exec(3, "beachctl", "--timeout=15s", "get", "app/a"), "get")


def keep_archive(helm: Helm, pods: Pods) -> int:
    """Turns the archiver on by an upgrade, with a command that copies its files. Returns the revision of the first of two writes."""
    after = {
        "command": f"""install -D "$BEACH_PATH" "/copy/$BEACH_NAME" &&\nprintf '%s|' '{AWKWARD_TEXT}' "$PLAIN" "$SECRET" > "/copy/$BEACH_NAME.text\"""",
        "image": SHELL_IMAGE,
        "env": {"PLAIN": AWKWARD_TEXT},
        "envFrom": [{"secretRef": {"name": "upload"}}],
        "volumes": [{"name": "copy", "persistentVolumeClaim": {"claimName": "copy"}}],
        "volumeMounts": [{"name": "copy", "mountPath": "/copy"}],
    }
    values = RUN / "archive.json"
    values.write_text(json.dumps({"archive": {"enabled": True, "claim": "archive", "after": after}}))
    add_user = Page("kubernetes.md")["Keep an archive"].block("user add").splitlines()[0].split(" -- ")[1]
    succeeds(pods.exec(1, *add_user.split(), "--timeout=15s"), "user add")
    pods.apply(helm.render(values, [it for it in pods.objects.values() if it["kind"] in ["Secret", "StatefulSet"]], is_upgrade=True))
    pods.objects["Secret/upload"] = {"data": {"SECRET": base64.b64encode(b"key")}}
    for number in MEMBERS:
        LAUNCHER.stop(f"beachdb-{number}")
        pods.start(number)
    wait_until_ready(pods)
    check(all(archive_status(pods, number).get("expected") for number in MEMBERS), "a member does not expect the archive")

    LAUNCHER.start("archiver", *pods.in_archiver())
    wait_until_archived(pods)
    refused = attempt(*pods.in_archiver("beachctl", "--timeout=15s", "put", "app/a", "forbidden"))
    check("PERMISSION_DENIED" in refused.stderr, f"the archiver's write is not refused: {refused.stderr}")

    # The base is complete, so only pieces have these writes.
    revision = int(json.loads(succeeds(pods.exec(1, "beachctl", "--timeout=15s", "--json", "put", "app/a", "earlier"), "put"))["last_seq"])
    succeeds(pods.exec(1, "beachctl", "--timeout=15s", "put", "app/a", "newest"), "put")
    wait_until_archived(pods)

    copy = pods.claim("copy")
    texts = {file.read_text() for file in copy.glob("*/*.backup.text")}
    check(texts == {f"{AWKWARD_TEXT}|{AWKWARD_TEXT}|key|"}, f"the shell has received {texts}")
    check(f"to {revision + 1}" in succeeds(attempt(BIN / "beachd", "verify", copy), "verify"), "the command has not copied the newest write")
    return revision


def use_archive(helm: Helm, pods: Pods) -> None:
    revision = keep_archive(helm, pods)
    [folder] = [it.parent for it in pods.claim("archive").glob("archive/*/*.backup")]

    succeeds(restore_archive(helm, pods, RESTORE_ARCHIVE), "the restore from the archive")
    check(start_restored(pods) == "newest\n", "the restored cluster lacks the newest write")

    # The restored cluster has added its own uid to the archive.
    refused = restore_archive(helm, pods, RESTORE_ARCHIVE)
    check(refused.returncode == 1 and f"archive/{folder.name}" in refused.stderr, f"the restore does not list the uids: {refused.stderr}")
    succeeds(restore_archive(helm, pods, f"{RESTORE_ARCHIVE}/{folder.name},restore.at={revision}"), "the restore of one uid")
    check(start_restored(pods) == "earlier\n", "the restored cluster is not rewound")
    LAUNCHER.stop("archiver")


def use_tokens(helm: Helm, pods: Pods) -> None:
    pods.apply(helm.render(f"tls.requireClientCertificates=false,{BACKUP},backup.secret=login,{ARCHIVE},archive.secret=archiver"))
    pods.objects["Secret/beachdb-admin-token"] = {"data": {}}
    start_on_empty_volumes(pods, MEMBERS)
    token = succeeds(pods.run_job(pods.objects["Job/beachdb-init-1"]), "init").splitlines()[0]
    anonymous = ["--timeout=15s", "--endpoints=beachdb:7400", f"--tls-ca={pods.secret('beachdb-node')}/ca.crt", "put", "a", "b"]
    check("UNAUTHENTICATED" in attempt(*pods.hosts[2].enter, BIN / "beachctl", *anonymous).stderr, "no login is needed")

    login = {key: base64.b64encode(value.encode()) for key, value in [("user", "admin"), ("token", token)]}
    pods.objects["Secret/login"] = {"data": {**login, "ca.crt": pods.objects["Secret/beachdb-node"]["data"]["ca.crt"]}}
    pods.objects["Secret/beachdb-admin-token"] = {"data": {"token": login["token"]}}
    succeeds(pods.exec(1, "beachctl", "--timeout=15s", "put", "a", "b"), "the admin's put")
    back_up(pods, "tuesday")

    token = succeeds(pods.exec(1, "beachctl", "--timeout=15s", "user", "add", "archiver", "--backup"), "user add").splitlines()[0]
    login = {key: base64.b64encode(value.encode()) for key, value in [("user", "archiver"), ("token", token)]}
    pods.objects["Secret/archiver"] = {"data": {**pods.objects["Secret/login"]["data"], **login}}
    LAUNCHER.start("archiver", *pods.in_archiver())
    wait_until_archived(pods)


def main() -> None:
    help_if_asked(__doc__, len(sys.argv) > 1)
    need("curl", "helm", "openssl", BIN / "beachd", BIN / "beachctl")
    isolate("--mount-proc")
    shutil.rmtree(RUN, ignore_errors=True)
    RUN.mkdir(parents=True)

    helm = Helm(LAUNCHER)
    installed = helm.render(f"{BACKUP},tls.clients={{app}}")
    check_files(helm)
    check_options(helm)
    check_refusals(helm, installed)
    check_upgrade(helm, installed)
    check_archive_options(helm)
    mistakes.check_all(helm, installed)

    with LAUNCHER:
        pods = Pods(LAUNCHER)
        pods.apply(installed)
        start_on_empty_volumes(pods, MEMBERS)
        roll_back(helm, pods, installed)
        succeeds(pods.run_job(installed["Job/beachdb-init-1"]), "init")
        wait_until_ready(pods)
        check_ports(pods)
        back_up(pods, "monday")
        check_shrink(helm, pods)
        restore(helm, pods)
        use_archive(helm, pods)
        use_tokens(helm, pods)
    print("the chart's commands work")


if __name__ == "__main__":
    main()
