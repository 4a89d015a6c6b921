"""The three members that store a Kubernetes cluster, and the operator's commands for them.

The members always run the commands of kubeadm's manifests. A symbolic link decides whether the
program `etcd` in these commands is etcd or beachd.
"""

import base64
import json
import os
import shutil
import socket
import ssl
from pathlib import Path
from typing import Any

from .hosts import attempt, run
from .kube_hosts import Host, extra_args, flag_value
from .launch import Launcher

CLIENT_PORT, PEER_PORT = 2379, 2380
# kube-apiserver's own key has a lease of 15 s, which may end during a move.
SHORT_LIVED = "/registry/masterleases/"


def client_url(host: Host) -> str:
    return f"https://{host.address}:{CLIENT_PORT}"


def peer_url(host: Host) -> str:
    return f"https://{host.address}:{PEER_PORT}"


def data_dir(host: Host) -> Path:
    return host.root / "data"


def process_name(host: Host) -> str:
    return f"{host.name}-member"


class Store:
    """The first host is the first member of --initial-cluster. The operator uses its certificates."""

    def __init__(self, launcher: Launcher, hosts: list[Host]) -> None:
        self.launcher, self.hosts = launcher, hosts
        self.link = launcher.logs / "bin/etcd"
        self.link.parent.mkdir()
        self.is_beachdb = False
        self.certificates = hosts[0].pki / "etcd"
        self.ca = self.certificates / "ca.crt"
        self.certificate = self.certificates / "healthcheck-client.crt"
        self.key = self.certificates / "healthcheck-client.key"

    def generate_manifests(self) -> None:
        # kubeadm chooses its flags by the version in the image's tag.
        version = run(self.launcher, "etcd", "--version").split()[2]
        members = extra_args({"initial-cluster": ",".join(f"{host.name}={peer_url(host)}" for host in self.hosts)})
        for host in self.hosts:
            host.configure_kubeadm({"etcd": {"local": {"dataDir": str(data_dir(host)), "imageTag": f"{version}-0", **members}}})
            if host is self.hosts[0]:
                for certificate in ["etcd-ca", "etcd-healthcheck-client", "apiserver-etcd-client"]:
                    host.kubeadm("init", "phase", "certs", certificate)
            else:
                for file in ["ca.crt", "ca.key"]:
                    shutil.copy(self.certificates / file, host.pki / "etcd")
            host.kubeadm("init", "phase", "certs", "etcd-server")
            host.kubeadm("init", "phase", "certs", "etcd-peer")
            host.kubeadm("init", "phase", "etcd", "local")

    def start(self, host: Host, *more_flags: str) -> None:
        environment = {**os.environ, "PATH": f"{self.link.parent}:{os.environ['PATH']}"}
        self.launcher.start(process_name(host), *host.enter, *host.pod_command("etcd"), *more_flags, env=environment)

    def start_all(self, program: str) -> None:
        self.link.unlink(missing_ok=True)
        self.link.symlink_to(shutil.which(program) or program)
        self.is_beachdb = program == "beachd"
        for host in self.hosts:
            self.start(host)
            # Members of etcd that start together wait 14 s for each other's corruption check.
            if not self.is_beachdb:
                self.wait_for_probe(host, "/livez")
        self.wait_until_whole()

    def kill(self, host: Host) -> None:
        self.launcher.stop(process_name(host))

    def erase(self, host: Host) -> None:
        """Kills a member, and replaces its data directory with an empty one."""
        self.kill(host)
        shutil.rmtree(data_dir(host))
        data_dir(host).mkdir(mode=0o700)

    def wait_for_probe(self, host: Host, path: str) -> None:
        url = flag_value(host.pod_command("etcd"), "--listen-metrics-urls") + path
        self.launcher.wait_until_ready(process_name(host), lambda: host.responds(url))

    def wait_until_whole(self) -> None:
        """Waits until every member passes the probes of its pod and votes."""
        for host in self.hosts:
            self.wait_for_probe(host, "/livez")
            self.wait_for_probe(host, "/readyz")
        # etcd's API lists a member of BeachDB as a voter before the leader has promoted it.
        if self.is_beachdb:
            self.launcher.wait_for("three voters", self.has_three_voters)

    def has_three_voters(self) -> bool:
        done = attempt(*self.beachctl_command(), "--json", "member", "list")
        if done.returncode:
            return False
        document = json.loads(done.stdout)
        return bool(document["committed"]) and [member["role"] for member in document["members"]] == ["voter"] * 3

    def beachctl_command(self) -> list[str]:
        endpoints = ",".join(f"{host.address}:{CLIENT_PORT}" for host in self.hosts)
        return ["beachctl", f"--endpoints={endpoints}", f"--tls-ca={self.ca}", f"--tls-cert={self.certificate}", f"--tls-key={self.key}"]

    def etcdctl_command(self, host: Host) -> list[str]:
        return ["etcdctl", f"--endpoints={client_url(host)}", f"--cacert={self.ca}", f"--cert={self.certificate}", f"--key={self.key}"]

    def etcdctl(self, host: Host, *words: str) -> Any:
        return json.loads(run(self.launcher, *self.etcdctl_command(host), "--command-timeout=60s", "--write-out=json", *words))

    def leader(self, among: list[Host] | None = None) -> Host:
        def leads(host: Host) -> bool:
            status = self.etcdctl(host, "endpoint", "status")[0]["Status"]
            return bool(status.get("leader") == status["header"]["member_id"])

        return self.launcher.wait_for("a leader", lambda: [host for host in among or self.hosts if leads(host)])[0]

    def others(self, host: Host) -> list[Host]:
        return [other for other in self.hosts if other is not host]

    def dump(self, host: Host) -> tuple[int, dict[str, Any]]:
        """The current revision, and all objects with their bytes, revisions, versions, and leases."""
        response = self.etcdctl(host, "get", "--prefix", "/registry/")
        pairs = {base64.b64decode(pair["key"]).decode(): pair for pair in response["kvs"]}
        return response["header"]["revision"], {key: pair for key, pair in pairs.items() if not key.startswith(SHORT_LIVED)}

    def save_snapshot(self, file: Path) -> None:
        run(self.launcher, *self.etcdctl_command(self.leader()), "snapshot", "save", file)

    def restore_as_beachdb(self, file: Path, *options: str) -> None:
        for host in self.hosts:
            self.erase(host)
        first = self.hosts[0]
        first.run("beachd", "restore", "--from", file, *options, "--no-start", "--", *first.pod_command("etcd")[1:])
        self.start_all("beachd")

    def restore_as_etcd(self, file: Path) -> None:
        for host in self.hosts:
            self.erase(host)
            command = host.pod_command("etcd")
            flags = ["--name", "--data-dir", "--initial-cluster", "--initial-advertise-peer-urls"]
            host.run("etcdutl", "snapshot", "restore", file, *(f"{flag}={flag_value(command, flag)}" for flag in flags))
        self.start_all("etcd")

    def replace(self, host: Host) -> None:
        """Replaces a member that has lost its disk, with the calls of `kubeadm reset` and `kubeadm join`."""
        self.erase(host)
        self.leader(self.others(host))
        helper = self.others(host)[0]
        old = next(member for member in self.etcdctl(helper, "member", "list")["members"] if member["name"] == host.name)
        self.etcdctl(helper, "member", "remove", f"{old['ID']:x}")
        new = self.etcdctl(helper, "member", "add", host.name, "--learner", f"--peer-urls={peer_url(host)}")["member"]
        self.launcher.check(new.get("isLearner", False), f"the new member is not a learner: {new}")
        self.start(host, "--initial-cluster-state=existing")

        def promote() -> bool:
            done = attempt(*self.etcdctl_command(helper), "--command-timeout=60s", "member", "promote", f"{new['ID']:x}")
            self.launcher.check(done.returncode == 0 or "in sync with leader" in done.stderr, f"member promote: {done.stderr.strip()}")
            return done.returncode == 0

        self.launcher.wait_until_ready(process_name(host), promote)
        self.wait_until_whole()

    def renew_certificates(self) -> None:
        """Waits until all ports serve the new certificates. The members get no signal."""
        files = {(host, port): host.pki / f"etcd/{name}.crt" for host in self.hosts for port, name in [(CLIENT_PORT, "server"), (PEER_PORT, "peer")]}
        old = {file: file.read_text() for file in files.values()}
        self.hosts[0].kubeadm("certs", "renew", "etcd-healthcheck-client")
        for host in self.hosts:
            host.kubeadm("certs", "renew", "etcd-server")
            host.kubeadm("certs", "renew", "etcd-peer")
        for (host, port), file in files.items():
            self.launcher.check(file.read_text() != old[file], f"kubeadm has not renewed {file}")
            new = ssl.PEM_cert_to_DER_cert(file.read_text())
            self.launcher.wait_for(f"the new certificate at port {port} of {host.name}", lambda: self.served_certificate(host, port) == new)

    def served_certificate(self, host: Host, port: int) -> bytes | None:
        context = ssl.create_default_context(cafile=self.ca)
        context.load_cert_chain(self.certificates / "peer.crt", self.certificates / "peer.key")
        with socket.create_connection((host.address, port), timeout=5) as plain, context.wrap_socket(plain, server_hostname=host.address) as secure:
            return secure.getpeercert(binary_form=True)
