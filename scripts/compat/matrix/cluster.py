"""Three members with etcd's flags, and a name for their addresses. They need `launch.isolate`."""

import json
import signal
import ssl
import urllib.request
from base64 import b64decode, b64encode
from typing import Any

from lib.hosts import run
from lib.launch import Launcher, member_flags
from lib.script import ROOT

# Resolvers sort addresses by the prefix that they share with 127.0.0.1. These three are tied.
HOSTS = ["127.0.0.11", "127.0.0.12", "127.0.0.13"]
NAME, PORT = "cluster.test", 2379


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


class Cluster:
    def __init__(self, launcher: Launcher, server: list[str], has_tls: bool) -> None:
        self.launcher, self.server = launcher, server
        self.running: frozenset[str] = frozenset()
        self.scheme = "https" if has_tls else "http"
        self.certs = launcher.logs / "certs"
        self.ca = str(self.certs / "ca.pem") if has_tls else None
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if has_tls:
            run(launcher, "bash", ROOT / "scripts/certs.sh", self.certs, NAME, *HOSTS)
            self.tls.load_verify_locations(self.ca)

        self.replace_file("resolv.conf", "nameserver 127.0.0.1\noptions attempts:1\n")
        self.start(*HOSTS)

        # Most libraries use the first address that works. The leader is first, so they lose it.
        leader = self.leader()
        self.hosts = [leader, *(host for host in HOSTS if host != leader)]
        self.endpoints = [f"{host}:{PORT}" for host in self.hosts]
        self.replace_file("hosts", "127.0.0.1 localhost\n" + "".join(f"{host} {NAME}\n" for host in self.hosts))

    def replace_file(self, name: str, text: str) -> None:
        """Hides a file of /etc, only in this mount namespace."""
        file = self.launcher.logs / name
        file.write_text(text)
        run(self.launcher, "mount", "--no-mtab", "--bind", file, f"/etc/{name}")

    def flags(self, host: str) -> list[str]:
        flags = member_flags("etcd", HOSTS.index(host) + 1, f"{host}:{PORT}", [f"{peer}:2380" for peer in HOSTS])
        if self.ca:
            flags = [flag.replace("client-urls=http:", "client-urls=https:") for flag in flags]
            flags += [f"--cert-file={self.certs}/server.pem", f"--key-file={self.certs}/server.key"]
        return [*flags, f"--data-dir={self.launcher.logs / host}"]

    def start(self, *hosts: str) -> None:
        """Returns when each of these members serves a linearizable read."""
        for host in hosts:
            self.launcher.start(host, *self.server, *self.flags(host))
        for host in hosts:
            self.launcher.wait_until_ready(host, lambda: "header" in self.call(host, "kv/range", key=encode("ready")))
            self.running |= {host}

    def stop(self, host: str, how: signal.Signals) -> None:
        process = self.launcher.processes[host]
        self.launcher.check(process.poll() is None, f"{host} has exited by itself")
        self.running -= {host}
        process.send_signal(how)
        self.launcher.wait_for(f"{host} to exit", lambda: process.poll() is not None)

    def call(self, host: str, path: str, **request: str) -> Any:
        """Uses JSON, so that the checks do not depend on the libraries under test."""
        url = f"{self.scheme}://{host}:{PORT}/v3/{path}"
        with urllib.request.urlopen(url, json.dumps(request).encode(), timeout=5, context=self.tls) as response:
            return json.load(response)

    def leader(self) -> str:
        def find() -> str | None:
            for host in self.running:
                status = self.call(host, "maintenance/status")
                if status.get("leader") == status["header"]["member_id"]:
                    return host
            return None

        return self.launcher.wait_for("a leader", find)

    def put(self, key: str, value: str) -> None:
        self.call(min(self.running), "kv/put", key=encode(key), value=encode(value))

    def values(self, host: str, start: str, end: str) -> list[bytes]:
        """The values of a range of keys at this member, in the order in which they were written."""
        pairs = self.call(host, "kv/range", key=encode(start), range_end=encode(end)).get("kvs", [])
        return [b64decode(pair["value"]) for pair in sorted(pairs, key=lambda pair: int(pair["mod_revision"]))]
