"""A Kubernetes cluster of three hosts in the namespaces of kubeadm/world.sh, with CoreDNS, kube-proxy, and local volumes.

Commands run on the first host, in a directory that has the chart as `scripts/deploy`. The namespace `default` admits only restricted pods.
"""

import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from lib.script import ROOT

K = Path(os.environ.setdefault("K", "/srv/beachdb-kubeadm"))
SCRIPTS = ROOT / "scripts/compat/kubeadm"
HOSTS = [1, 2, 3]
OLD_CHART = "8cbce7e31a7c6ae245c87f55bdc971090325e198:scripts/deploy"  # 0.5.0, the last chart that installs a truncated name
VOLUMES_PER_HOST = 18  # A released volume is never used again.

Json = dict[str, Any]


def world(*words: str) -> None:
    subprocess.run([K / "bin/world.sh", *words], check=True)


def attempt(commands: str, host: int = 1) -> subprocess.CompletedProcess[str]:
    command = [str(K / "bin/world.sh"), "on", str(host), "bash", "-euo", "pipefail", "-c", f"cd /var/root\n{commands}"]
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=900)


def check(holds: bool, otherwise: str) -> None:
    if not holds:
        state = attempt("kubectl get pods,pvc -o wide; kubectl get events | tail -n 20; kubectl logs -l app.kubernetes.io/name=beachdb --prefix")
        sys.exit(f"{state.stdout}\nFAILED: {otherwise}")


def run(commands: str, host: int = 1) -> str:
    done = attempt(commands, host)
    check(done.returncode == 0, f"{commands}\nexits with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


def refused(commands: str, reason: str) -> None:
    done = attempt(commands)
    check(done.returncode != 0 and reason in done.stdout + done.stderr, f"{commands}\nis not refused with `{reason}`: {done.stdout}{done.stderr}")


def repeat(commands: str, limit_s: float = 300) -> str:
    """Repeats the commands until they succeed."""
    deadline = time.monotonic() + limit_s
    while (done := attempt(commands)).returncode != 0:
        check(time.monotonic() < deadline, f"{commands}\nstill fails after {limit_s} s: {done.stdout}{done.stderr}")
        time.sleep(2)
    return done.stdout


def get(what: str) -> Json:
    found: Json = json.loads(run(f"kubectl get {what} -o json"))
    return found


def prepare(image: Path, archive: Path) -> None:
    """Puts all that the hosts need into K, because they may be unable to read the checkout."""
    if not (K / "version").exists() or not (K / "bin/helm").exists():
        subprocess.run(["bash", SCRIPTS / "prepare.sh"], check=True)
    subprocess.run(["install", "-t", K / "bin", SCRIPTS / "systemctl", SCRIPTS / "world.sh"], check=True)
    subprocess.run(["tar", "-xf", archive, "-C", K, "--strip-components=1", "--wildcards", "*/bin/beachd", "*/bin/beachctl"], check=True)

    shutil.rmtree(K / "chart", ignore_errors=True)
    shutil.copytree(ROOT / "scripts/deploy", K / "chart/scripts/deploy")
    old_chart = subprocess.check_output(["git", "-C", ROOT, "archive", "--prefix=old/", OLD_CHART])
    subprocess.run(["tar", "-x", "-C", K / "chart"], input=old_chart, check=True)
    shutil.copy(image, K / "chart/beachdb.tar")
    # The manual's example needs only this program of busybox.
    subprocess.run([sys.executable, SCRIPTS / "image.py", K / "chart/find.tar", "/usr/bin/find", "docker.io/library/busybox:1.37"], check=True)
    subprocess.run(["chmod", "-R", "a+rX", K / "chart"], check=True)


def start() -> None:
    """The caller has run `world("up")`."""
    for host in HOSTS:
        world("host", str(host))
        run('for image in "$K"/chart/*.tar; do ctr -n k8s.io images import --no-unpack "$image"; done', host)
        connect(host)

    run('ln -s "$K/chart/scripts" .; echo "clusterDNS: [192.0.2.1]" >> /etc/init.yaml; kubeadm init --config /etc/init.yaml')
    for host in HOSTS[1:]:
        run("sed -i /^controlPlane/d /etc/join.yaml; kubeadm join --config /etc/join.yaml", host)
    start_services()
    for host in HOSTS:
        create_volumes(host)
    run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted; kubectl wait --for condition=ready nodes --all --timeout 5m")


def connect(host: int) -> None:
    """Routes the addresses of pods and services."""
    run("echo 1 > /proc/sys/net/ipv4/ip_forward; ip route add 10.96.0.0/12 dev eth0", host)
    for other in HOSTS:
        if other != host:
            run(f"ip route add 198.51.100.{other * 32}/27 via 192.0.2.{other}", host)


def start_services() -> None:
    """CoreDNS caches for 30 s, as under kubeadm. It has no upstream."""
    run("""printf '. {\\n kubernetes cluster.local {\\n  kubeconfig %s\\n  ttl 30\\n }\\n cache 30\\n}\\n' "$KUBECONFIG kubernetes-admin@kubernetes" > Corefile
        setsid coredns < /dev/null > /var/log/coredns.log 2>&1 &""")
    config = run('cat "$KUBECONFIG"')
    for host in HOSTS:
        run(f"""cat > proxy.conf <<'END'\n{config}END
            setsid kube-proxy --kubeconfig proxy.conf --proxy-mode nftables --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 \
              --conntrack-tcp-timeout-close-wait 0 < /dev/null > /var/log/kube-proxy.log 2>&1 &""", host)


def create_volumes(host: int) -> None:
    objects: list[Json] = [{
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer",
        "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
    }]
    here = {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [f"n{host}"]}]}]}}
    for number in range(VOLUMES_PER_HOST):
        spec = {"capacity": {"storage": "50Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "local", "nodeAffinity": here,
                "local": {"path": f"/var/volumes/{number}"}}
        objects.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"n{host}-{number}"}, "spec": spec})
    run(f"mkdir -p /var/volumes/{{0..{VOLUMES_PER_HOST - 1}}}/lost+found", host)
    run(f"kubectl apply -f - <<'END'\n{json.dumps({'apiVersion': 'v1', 'kind': 'List', 'items': objects})}\nEND")


def locate(volume: str) -> tuple[int, str]:
    """The host and the directory of a volume."""
    host, number = volume.removeprefix("n").split("-")
    return int(host), f"/var/volumes/{number}"


def volume_of(claim: str) -> tuple[int, str]:
    return locate(get(f"pvc {claim}")["spec"]["volumeName"])


def erase_released_volumes() -> None:
    """The hosts' files are in memory, which would otherwise fill up."""
    for volume in get("pv")["items"]:
        if volume["status"]["phase"] == "Released":
            host, directory = locate(volume["metadata"]["name"])
            run(f"rm -rf {directory}/beachd", host)
