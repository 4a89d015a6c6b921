"""The procedures of docs/kubernetes.md, and the mistakes that the chart must survive. Each one leaves a serving cluster."""

import re
import time

from lib.manual import Page, replace

from .world import HOSTS, check, erase_released_volumes, get, refused, repeat, run, volume_of
from .writer import Writer

PAGE = Page("kubernetes.md")
MEMBERS = "-l app.kubernetes.io/instance=beachdb,app.kubernetes.io/component=member"
UPGRADE = "helm upgrade beachdb scripts/deploy -f my-values.yaml"
INSTALL = "helm install beachdb scripts/deploy -f my-values.yaml --wait"
UNINSTALL = PAGE["Uninstall"].inline("helm uninstall")
DELETE_DATA = PAGE["Uninstall"].inline("kubectl delete")


def wait_for_voters(count: int, release: str = "beachdb") -> None:
    repeat(f"kubectl exec {release}-1 -- beachctl member list | grep -c voter | grep -x {count}")
    repeat(f"kubectl get statefulset {release} -o jsonpath='{{.status.readyReplicas}} {{.status.replicas}}' | grep -x '{count} {count}'")


def containers() -> set[str]:
    """They change with each restart of a member."""
    return {pod["status"]["containerStatuses"][0]["containerID"] for pod in get(f"pods {MEMBERS}")["items"]}


def secrets(release: str = "beachdb") -> dict[str, dict[str, str]]:
    return {secret["metadata"]["name"]: secret["data"] for secret in get(f"secrets -l app.kubernetes.io/instance={release}")["items"]}


def run_repeating(block: str) -> None:
    """The page lets the reader repeat a command that cannot reach a new pod."""
    for line in block.splitlines():
        repeat(line, limit_s=90)


def upgrade_old_chart(version: str) -> None:
    """The release has a truncated name, which a new release cannot get. Both charts run the current image."""
    release = "payments-reconciliation-preview-environment-pr-101"
    name, labels = release[:40], f"-l app.kubernetes.io/instance={release}"

    def selectors() -> dict[str, object]:
        return {it["metadata"]["uid"]: it["spec"]["selector"] for it in get(f"statefulsets,services,pdb {labels}")["items"]}

    run(f'helm install {release} "$K/chart/old" --set image.tag={version} --wait --wait-for-jobs')
    run(f"kubectl exec {name}-1 -- beachctl put a old")
    old_selectors, old_secrets = selectors(), secrets(release)
    run(f"kubectl delete job {name}-init-1; helm upgrade {release} scripts/deploy --reuse-values --wait --timeout 10m")
    check(selectors() == old_selectors and secrets(release) == old_secrets, "the upgrade has changed a name, a selector, or a certificate")
    check(not get("jobs")["items"], "the upgrade forms a cluster")
    run(f"kubectl exec {name}-3 -- beachctl get a | grep -x old")
    run(f"helm uninstall {release}; kubectl delete pvc,secret,configmap {labels}")


def correct_refused_install() -> None:
    """Kubernetes refuses the first installation. The user forms the cluster by hand, with tokens, after a wrong cluster domain."""
    deploy = "helm upgrade --install beachdb scripts/deploy --set tls.requireClientCertificates=false"
    refused(f"{deploy},resources.limits.memory=256Mi,clusterDomain=wrong.example", "memory limit")
    refused(deploy, "formCluster=false")
    run(f"{deploy},formCluster=false")
    for number in [1, 2, 3]:
        repeat(f"kubectl exec beachdb-{number} -- beachd health")
    check_only_joins(1)
    token = run(PAGE["Install"].block(" init ")).splitlines()[0]
    check(" " not in token, f"init prints `{token}` instead of a token")
    run(f"kubectl wait --for condition=ready pods {MEMBERS} --timeout 2m; {UNINSTALL}; {DELETE_DATA}")


def apply_rendered_output() -> None:
    """The output forms no cluster, so the user does that once. Kubernetes then accepts the output for another image."""
    render = "helm template beachdb scripts/deploy --set tls.source=secret,tls.nodeSecret=own-node,tls.adminSecret=own-admin"
    run(f"{render} | kubectl apply -f -")
    for number in [1, 2, 3]:
        repeat(f"kubectl exec beachdb-{number} -- beachd health")
    check_only_joins(1)
    run(PAGE["Install"].block(" init "))
    wait_for_voters(3)
    run(f"{render},image.tag=next | kubectl apply -f -")
    check(not get("jobs")["items"], "the rendered output has a Job")
    run(f"{render} | kubectl delete --cascade=foreground -f -; {DELETE_DATA}")


def install(version: str) -> None:
    """The first attempt names an image that does not exist, and an upgrade repairs it."""
    run(replace(PAGE["Install"].block("cat >"), {"REPOSITORY": "beachdb"}))
    run("helm install beachdb-repaired scripts/deploy --set image.tag=missing,image.pullPolicy=Never")
    run("helm upgrade beachdb-repaired scripts/deploy --reset-values")
    run("kubectl delete pods -l app.kubernetes.io/instance=beachdb-repaired")
    wait_for_voters(3, "beachdb-repaired")
    roll_back_on_empty_volumes("beachdb-repaired", 2)
    run("helm uninstall beachdb-repaired; kubectl delete pvc,secret,configmap -l app.kubernetes.io/instance=beachdb-repaired")

    status = run(PAGE["Install"].block("helm install"))
    check(status.count(" leader ") == 1 and status.count(" follower ") == 2, f"the status is {status}")
    hosts = {pod["spec"]["nodeName"] for pod in get(f"pods {MEMBERS}")["items"]}
    check(len(hosts) == 3, f"the members run only on {hosts}")

    run(PAGE["Connect"].block("user add"))
    run(replace(PAGE["Connect"].block("kind: Pod"), {"REPOSITORY:VERSION": f"beachdb:{version}"}))
    run("kubectl exec beachdb-2 -- beachctl get app/hello | grep -x world")


def roll_back_on_empty_volumes(release: str, revision: int) -> None:
    """That revision has formed the cluster, and must not form another one."""
    members = MEMBERS.replace("=beachdb,", f"={release},")
    run(f"kubectl wait --for condition=complete job/{release}-init-{revision} --timeout 2m; helm upgrade {release} scripts/deploy")
    run(f"kubectl delete pvc {members} --wait=false; kubectl delete pods {members}")
    for number in [1, 2, 3]:
        repeat(f"kubectl exec {release}-{number} -- beachd health")
    run(f"helm rollback {release} {revision}; kubectl wait --for condition=complete job/{release}-init-{revision} --timeout 2m")
    for number in [1, 2, 3]:
        check_only_joins(number, release)


def delete_all_pods(_: Writer) -> None:
    run(f"kubectl delete pods {MEMBERS}")
    wait_for_voters(3)
    # The same without a clean shutdown.
    for host in HOSTS:
        run("kill -KILL $(pgrep -x beachd)", host)
    time.sleep(5)
    wait_for_voters(3)


def drain(_: Writer) -> None:
    """The volumes are local, so an evicted member stays down until its host returns."""
    first, second = (get(f"pod beachdb-{number}")["spec"]["nodeName"] for number in [2, 3])
    run(f"kubectl drain {first} --pod-selector app.kubernetes.io/component=member")
    refused(f"kubectl drain {second} --pod-selector app.kubernetes.io/component=member --timeout 8s", "disruption budget")
    run(f"kubectl uncordon {first} {second}")
    wait_for_voters(3)


def outlast_lost_majority(_: Writer) -> None:
    probe = get("pod beachdb-1")["spec"]["containers"][0]["livenessProbe"]
    run("kubectl cordon n1 n2 n3; kubectl delete pod beachdb-2 beachdb-3; kubectl wait --for condition=ready=false pod/beachdb-1")
    survivor = get("pod beachdb-1")["status"]["containerStatuses"][0]["containerID"]
    time.sleep(probe["periodSeconds"] * (probe["failureThreshold"] + 2))
    run(replace(PAGE["Restore"].inline("kubectl exec"), {"beachdb-N": "beachdb-1", "FILE": "stale.backup"}) + "; beachd verify stale.backup")
    run("kubectl uncordon n1 n2 n3")
    wait_for_voters(3)
    check(survivor in containers(), "Kubernetes has restarted the member that lacked a majority")


def upgrade(_: Writer) -> None:
    old_containers, old_secrets = containers(), secrets()
    run(PAGE["Upgrade"].block("before-upgrade"))
    image = get("pod beachdb-1")["spec"]["containers"][0]["image"]
    for host in HOSTS:
        run(f"ctr -n k8s.io images tag docker.io/library/{image} docker.io/library/beachdb:next", host)
    run("sed -i 's/^image:/&\\n  tag: next/' my-values.yaml")
    run(PAGE["Upgrade"].block("helm upgrade"))
    check(not containers() & old_containers, "the upgrade has not restarted every member")
    check(secrets() == old_secrets, "the upgrade has changed a certificate")
    check(not get("jobs")["items"], "the Job that forms a cluster still exists")


def survive_bad_upgrade(_: Writer) -> None:
    old_containers = containers()
    refused(f"{UPGRADE} --set settings.history=nonsense --wait --timeout 45s", "UPGRADE FAILED")
    check(len(containers() & old_containers) == 2, "the bad setting has not stopped exactly one member")
    run(PAGE["Upgrade"].block("helm upgrade"))


def renew(_: Writer) -> None:
    old_containers, old_secrets = containers(), secrets()
    run(PAGE["Certificates"].block("kubectl delete secret"))
    kept = [name for name, data in secrets().items() if data == old_secrets[name]]
    check(kept == ["beachdb-ca"], f"the renewal has kept {kept}")

    run("kubectl get secret beachdb-node -o 'go-template={{index .data \"tls.crt\" | base64decode}}' | openssl x509 > renewed.crt")
    for number in [1, 2, 3]:
        address = f"beachdb-{number}.beachdb-members.default.svc.cluster.local:7400"
        repeat(f"(openssl s_client -connect {address} -cert login/tls.crt -key login/tls.key || true) | openssl x509 | cmp - renewed.crt")
    check(containers() == old_containers, "the renewal has restarted a member")


def grow_and_shrink(_: Writer) -> None:
    old_containers = containers()
    run("echo 'replicas: 5' >> my-values.yaml")
    run(PAGE["Grow"].block("helm upgrade"))
    run_repeating(PAGE["Grow"].block("member add"))
    wait_for_voters(5)

    refused(f"{UPGRADE} --set replicas=1", "replicas")
    refused(f"{UPGRADE} --set replicas=3", "beachdb-remove-members-first")
    wait_for_voters(5)

    run(PAGE["Shrink"].block("member remove"))
    run("sed -i 's/^replicas: 5/replicas: 3/' my-values.yaml")
    run(PAGE["Shrink"].block("helm upgrade"))
    wait_for_voters(3)
    check(containers() == old_containers, "a change of the size has restarted a member")


def lose_volume(_: Writer, number: int = 3) -> None:
    def adapted(words: str) -> str:
        block = PAGE["A lost volume"].block(words).replace("exec beachdb-1", f"exec beachdb-{number % 3 + 1}")
        return re.sub(r"(beachdb-|replace )3\b", rf"\g<1>{number}", block) if number != 3 else block

    old_volume = volume_of(f"data-beachdb-{number}")
    run(adapted("member list"))
    run(adapted("delete pvc"))
    check(volume_of(f"data-beachdb-{number}") != old_volume, "the member has its old volume")
    check_only_joins(number)
    run_repeating(adapted("member replace"))
    wait_for_voters(3)


def check_only_joins(number: int, release: str = "beachdb") -> None:
    time.sleep(5)
    status = repeat(f"kubectl get --raw /api/v1/namespaces/default/pods/{release}-{number}:7402/proxy/status")
    check(re.search(r'"state": ?"joining"', status) is not None, f"the empty member {number} does not wait: {status}")


def reinstall(_: Writer) -> None:
    ca = secrets()["beachdb-ca"]
    run(UNINSTALL)
    check(secrets() == {"beachdb-ca": ca}, "uninstalling has not left exactly the CA")
    refused(f"{INSTALL} --set restore.claim=backups,restore.file=any", "never overwrites data")
    run(INSTALL)
    wait_for_voters(3)


def back_up_and_restore(writer: Writer) -> None:
    run(PAGE["Back up"].block("PersistentVolumeClaim"))
    run(PAGE["Back up"].block("cat >>"))
    saved = len(writer.pause())
    file = re.findall(r"/backups/(\S+) is .* no damage", run(PAGE["Back up"].block("kubectl create job")))[0]
    writer.resume()

    # The next backup must remove only the old file.
    host, directory = volume_of("backups")
    run(f"touch -d '8 days ago' {directory}/beachdb-old.backup", host)
    run(PAGE["Back up"].block("kubectl create job").replace("first", "second"))
    files = run(f"cd {directory}; ls *.backup", host).split()
    check(len(files) == 2 and file in files, f"the volume has the backups {files}")
    run("kubectl delete job beachdb-first-backup beachdb-second-backup")

    keys = run(replace(PAGE["Restore"].block("beachdb-trial"), {"FILE": file}))
    check("app/hello" in keys, f"the trial has the keys {keys}")

    writer.rewound = {write.number for write in writer.pause()[saved:]}
    remove, restore = PAGE["Restore"].block("helm uninstall beachdb\n"), PAGE["Restore"].block("helm install beachdb ")
    run(remove)
    erase_released_volumes()
    refused(replace(restore, {"FILE": "missing.backup"}), "beachdb-restore")
    run(PAGE["Restore"].inline("kubectl logs job/beachdb-restore") + " | grep missing.backup; kubectl delete job beachdb-restore")
    run(remove)
    run(replace(restore, {"FILE": file}))
    wait_for_voters(3)
    writer.resume()


def lose_restored_volume(writer: Writer) -> None:
    """The restore values are still set."""
    run("helm upgrade beachdb scripts/deploy --reuse-values; helm get values beachdb | grep restore:")
    lose_volume(writer, 1)


def keep_archive(_: Writer) -> None:
    """The trial restores from the archiver's volume while the archiver runs."""
    run(PAGE["Keep an archive"].block("user add"))
    run(PAGE["Keep an archive"].block("cat >>"))
    run(PAGE["Keep an archive"].inline("kubectl rollout") + "; kubectl rollout status deployment beachdb-archiver")
    repeat("kubectl exec beachdb-1 -- beachctl status 2>&1 | grep 'current; a restore would lose'")

    from_archive = {"restore.claim=backups,restore.file=FILE": PAGE["Restore"].inline("restore.claim=")}
    keys = run(replace(PAGE["Restore"].block("beachdb-trial"), from_archive))
    check("app/hello" in keys, f"the trial has the keys {keys}")


def lose_all_volumes() -> None:
    """This ends the cluster."""
    run(f"kubectl delete pvc {MEMBERS} --wait=false; kubectl delete pods {MEMBERS}; helm upgrade beachdb scripts/deploy --reuse-values")
    for number in [1, 2, 3]:
        repeat(f"kubectl exec beachdb-{number} -- beachd health")
    time.sleep(30)  # Until then, DNS may hide the members from each other.
    for number in [1, 2, 3]:
        check_only_joins(number)
    run(f"{UNINSTALL}; {DELETE_DATA}")
    check(not secrets() and not get(f"pvc {MEMBERS}")["items"], "a Secret or a claim is left")


def use_own_secrets_and_tokens() -> None:
    run(PAGE["Certificates"].block("beachctl cert"))
    apply_rendered_output()
    erase_released_volumes()
    run("helm install beachdb scripts/deploy --wait --set tls.source=secret,tls.nodeSecret=own-node,tls.adminSecret=own-admin")
    run("kubectl exec beachdb-1 -- beachctl put a b")
    run(f"{UNINSTALL}; {DELETE_DATA}")

    run("helm install beachdb scripts/deploy --wait --wait-for-jobs --set tls.requireClientCertificates=false")
    run(PAGE["Without client certificates"].block())
    repeat("kubectl exec beachdb-1 -- beachctl put a b", limit_s=120)
