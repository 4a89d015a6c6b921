"""The real applications. Each gets all endpoints, and is checked through its own interface."""

import ipaddress
import json
import socket
import time
import urllib.error
import urllib.request
from pathlib import Path

from .client import PAUSE_S, Client
from .cluster import Cluster


def http(method: str, url: str, body: bytes | None = None) -> bytes:
    request = urllib.request.Request(url, body, {"Content-Type": "text/plain"}, method=method)
    with urllib.request.urlopen(request, timeout=5) as response:
        return bytes(response.read())


class Traefik(Client):
    """Each write changes the path of a route. Traefik must notice the change through its watch."""

    ADDRESS, ROUTER = "127.0.0.1:8000", "traefik/http/routers/test"

    def __init__(self, cluster: Cluster, programs: Path) -> None:
        super().__init__("traefik", cluster, cluster.hosts)
        cluster.put(f"{self.ROUTER}/service", "ping@internal")
        self.set_route(0)

        flags = [f"--providers.etcd.endpoints={','.join(cluster.endpoints)}", "--providers.providersThrottleDuration=100ms"]
        flags += [f"--entryPoints.web.address={self.ADDRESS}", "--ping.manualRouting=true"]
        flags += ["--global.checkNewVersion=false", "--global.sendAnonymousUsage=false"]
        if cluster.ca:
            flags.append(f"--providers.etcd.tls.ca={cluster.ca}")
        cluster.launcher.start(self.name, programs / "traefik", *flags)
        cluster.launcher.wait_until_ready(self.name, lambda: self.has_route(0))

    def set_route(self, number: int) -> None:
        self.cluster.put(f"{self.ROUTER}/rule", f"Path(`/{number}`)")

    def has_route(self, number: int) -> bool:
        try:
            return http("GET", f"http://{self.ADDRESS}/{number}") == b"OK"
        except urllib.error.HTTPError:
            return False

    def write(self, number: int) -> None:
        self.set_route(number)
        # A further write would hide a lost event. So this one waits, and the run reports the stall.
        while not self.has_route(number):
            time.sleep(PAUSE_S)

    def verify(self) -> None:
        if self.has_route(0) or not self.has_route(self.attempts):
            self.fail("the routes are out of date")


class SeaweedFs(Client):
    """Each write uploads a file. There is no volume server, so the cluster stores the contents."""

    URL = "http://127.0.0.1:8888"

    def __init__(self, cluster: Cluster, programs: Path) -> None:
        super().__init__("seaweedfs", cluster, cluster.hosts)
        launcher = cluster.launcher
        home = launcher.logs / self.name
        home.mkdir()
        settings = ["[etcd]", "enabled = true", f"servers = '{','.join(cluster.endpoints)}'", "key_prefix = 'seaweedfs.'"]
        if cluster.ca:
            settings.append(f"tls_ca_file = '{cluster.ca}'")
        (home / "filer.toml").write_text("\n".join(settings))

        weed = ["env", f"--chdir={home}", str(programs / "weed"), "-logtostderr"]
        launcher.start("seaweedfs-master", *weed, "master", "-ip=127.0.0.1", "-mdir=.", "-peers=none", "-telemetry=false")
        launcher.wait_until_ready("seaweedfs-master", lambda: http("GET", "http://127.0.0.1:9333/cluster/status"))
        launcher.start(self.name, *weed, "filer", "-ip=127.0.0.1", "-master=127.0.0.1:9333", "-saveToFilerLimit=1024", "-localSocket=socket")
        launcher.wait_until_ready(self.name, lambda: http("GET", self.URL))

    def write(self, number: int) -> None:
        http("PUT", f"{self.URL}/files/{number}", b"file %d" % number)

    def verify(self) -> None:
        for number in self.acknowledged:
            if http("GET", f"{self.URL}/files/{number}") != b"file %d" % number:
                self.fail(f"file {number} has the wrong contents")

        # SeaweedFS uses a local store if it does not find its settings.
        if len(self.cluster.values(self.hosts[0], "seaweedfs./files", "seaweedfs./files0")) < len(self.acknowledged):
            self.fail("the files are not in the cluster")


class CoreDns(Client):
    """Each write adds a record, and resolves it. CoreDNS is the namespace's name server."""

    FIRST_ADDRESS = ipaddress.IPv4Address("127.1.0.0")

    def __init__(self, cluster: Cluster, programs: Path) -> None:
        super().__init__("coredns", cluster, cluster.hosts)
        plugin = ["endpoint " + " ".join(f"{cluster.scheme}://{endpoint}" for endpoint in cluster.endpoints)]
        if cluster.ca:
            plugin.append(f'tls "{cluster.ca}"')
        settings = cluster.launcher.logs / "Corefile"
        settings.write_text("\n".join(["records.test {", "bind 127.0.0.1", "errors", "etcd {", *plugin, "}", "}"]))

        self.add_record(0)
        cluster.launcher.start(self.name, programs / "coredns", "-conf", settings)
        cluster.launcher.wait_until_ready(self.name, lambda: socket.gethostbyname("host0.records.test."))

    def add_record(self, number: int) -> None:
        self.cluster.put(f"/skydns/test/records/host{number}", json.dumps({"host": str(self.FIRST_ADDRESS + number)}))

    def check_record(self, number: int) -> None:
        address = socket.gethostbyname(f"host{number}.records.test.")
        if address != str(self.FIRST_ADDRESS + number):
            self.fail(f"record {number} has the wrong address {address}")

    def write(self, number: int) -> None:
        self.add_record(number)
        self.check_record(number)

    def verify(self) -> None:
        for number in self.acknowledged:
            self.check_record(number)
