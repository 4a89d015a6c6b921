"""The cluster of incidents.py: three beachd with TLS and logins, in the network and mount namespaces of that script."""

import json
import os
import shutil
import signal
import subprocess
import threading
import time
from pathlib import Path
from typing import Any

from .launch import Launcher, member_flags
from .script import ROOT, TARGET

BIN = Path(os.environ.get("BIN", TARGET / "release")).resolve()
OUT = Path(os.environ.get("OUT", TARGET / "incidents")).resolve()
RUN = OUT / "run"
NODES = [1, 2, 3]
SMALL_DISK_NODE = 3
LAUNCHER = Launcher(RUN)
check, wait_for = LAUNCHER.check, LAUNCHER.wait_for

# Each sync takes 400 ms longer while the file $SLOW_DISK exists.
SLOW_SYNCS = """
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
int fdatasync(int file) {
  if (access(getenv("SLOW_DISK"), F_OK) == 0) usleep(400000);
  return syscall(SYS_fdatasync, file);
}
"""


def address(node: int, port: int = 7400) -> str:
    return f"127.0.0.{node}:{port}"


def data_dir(node: int) -> Path:
    return RUN / f"disk{node}/data"


def issue_certificate(client: str, days: int = 30) -> dict[str, str]:
    """Returns the environment of a client with this certificate. It is made in a copy, because certs.sh also replaces that of the server."""
    copy = RUN / "client-certs"
    shutil.copytree(RUN / "certs", copy, dirs_exist_ok=True)
    variables = {**os.environ, "CLIENT": client, "DAYS": str(days)}
    subprocess.run(["bash", ROOT / "scripts/certs.sh", copy], env=variables, check=True, stdout=subprocess.DEVNULL)
    return {"BEACHCTL_TLS_CERT": f"{copy}/{client}.pem", "BEACHCTL_TLS_KEY": f"{copy}/{client}.key"}


def login(user: str) -> dict[str, str]:
    return {"BEACHCTL_USER": user, "BEACHCTL_TOKEN_FILE": str(RUN / f"{user}.token")}


class Cluster:
    """The nodes, the operator's beachctl, and an application that writes all the time. The processes end with the namespaces."""

    def __init__(self) -> None:
        self.acknowledged: set[str] = set()
        certs = RUN / "certs"
        self.environment = {
            "BEACHCTL_ENDPOINTS": ",".join(map(address, NODES)),
            "BEACHCTL_TLS_CA": f"{certs}/ca.pem",
            "BEACHCTL_TLS_CERT": f"{certs}/client.pem",
            "BEACHCTL_TLS_KEY": f"{certs}/client.key",
        }

    def form(self) -> None:
        hosts = [f"127.0.0.{node}" for node in NODES]
        subprocess.run(["bash", ROOT / "scripts/certs.sh", RUN / "certs", *hosts], check=True, stdout=subprocess.DEVNULL)
        subprocess.run(["cc", "-shared", "-fPIC", "-x", "c", "-", "-o", RUN / "slow.so"], input=SLOW_SYNCS, text=True, check=True)
        data_dir(SMALL_DISK_NODE).parent.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=6g", "disk", data_dir(SMALL_DISK_NODE).parent], check=True)
        for node in NODES:
            self.start(node, forms=True)
        self.wait_until_whole()
        for user, *rights in [["root", "--admin"], ["app", "--read=app/", "--write=app/"], ["team", "--read=team/", "--write=team/"]]:
            (RUN / f"{user}.token").write_text(self.must("user", "add", user, *rights))
        self.environment |= login("root")
        self.must("auth", "enable")
        for node in NODES:
            self.stop(node, signal.SIGTERM)
            self.start(node)
            self.wait_until_whole()
        threading.Thread(target=self.write_forever, daemon=True).start()

    def start(self, node: int, directory: Path | None = None, forms: bool = False) -> None:
        certs = RUN / "certs"
        settings = {
            "data-dir": directory or data_dir(node), "http": "off", "segment-size": "8MiB",
            "tls-cert": certs / "server.pem", "tls-key": certs / "server.key", "tls-client-ca": certs / "ca.pem",
            "peer-tls-cert": certs / "node.pem", "peer-tls-key": certs / "node.key", "peer-tls-ca": certs / "ca.pem",
        }
        flags = member_flags("beachd", node, address(node), [address(n, 7401) for n in NODES], forms) + ([] if forms else ["--join"])
        variables = {"LD_PRELOAD": str(RUN / "slow.so"), "SLOW_DISK": str(RUN / f"slow{node}")}
        LAUNCHER.start(f"node{node}", BIN / "beachd", *flags, *(f"--{name}={value}" for name, value in settings.items()), env=variables)

    def stop(self, node: int, how: signal.Signals = signal.SIGKILL) -> None:
        LAUNCHER.stop(f"node{node}", how)

    def ctl(self, *words: str, variables: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        environment = self.environment | (variables or {})
        return subprocess.run([BIN / "beachctl", *words], env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)

    def must(self, *words: str, variables: dict[str, str] | None = None) -> str:
        done = self.ctl(*words, variables=variables)
        check(done.returncode == 0, f"beachctl {' '.join(words)} exits with {done.returncode}: {done.stderr.strip()}")
        return done.stdout

    def statuses(self) -> list[Any]:
        return [node["status"] for node in json.loads(self.ctl("--json", "status").stdout)["nodes"] if "status" in node]

    def leader(self) -> int:
        return wait_for("a leader", lambda: next((int(status["node"]) for status in self.statuses() if status["role"] == "leader"), None))

    def follower(self) -> int:
        return self.leader() % len(NODES) + 1

    def wait_until_whole(self) -> None:
        def is_whole(status: Any) -> bool:
            voters = [member["incarnation"] for member in status["members"] if member["role"] == "voter"]
            return bool(status["ready"] and not status["read_only"] and len(voters) == len(NODES) and status["incarnation"] in voters)

        wait_for("three ready voters", lambda: sum(map(is_whole, self.statuses())) == len(NODES), limit_s=60)

    def write_forever(self) -> None:
        for number in range(100_000):
            if self.ctl("put", f"app/{number}", "sand", variables=login("app")).returncode == 0:
                self.acknowledged.add(f"app/{number}")
            time.sleep(0.1)

    def check_data(self) -> None:
        """A new write succeeds, and every acknowledged one is there."""
        before = len(self.acknowledged)
        wait_for("a write of the application", lambda: len(self.acknowledged) > before, limit_s=30)
        lost = set(self.acknowledged) - set(self.must("--timeout=10s", "keys", "app/").split())
        check(not lost, f"{len(lost)} acknowledged writes are lost")
