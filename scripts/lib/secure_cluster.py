"""The cluster of procedures.py: the machines of docs/cluster.md, with the systemd units of scripts/deploy."""

import json
import os
import re
import shutil
import signal
import subprocess
import time
from pathlib import Path
from typing import Any, NamedTuple

from .hosts import BridgedHost, create_bridge
from .launch import Launcher
from .manual import Page, replace
from .script import ROOT, TARGET

BIN = Path(os.environ.get("BIN", TARGET / "release")).resolve()
OLD_BIN = Path(os.environ.get("OLD_BIN", BIN)).resolve()
RUN = Path(os.environ.get("OUT", TARGET / "procedures")).resolve() / "run"
NETWORK = "10.0.0"
LAUNCHER = Launcher(RUN)
check, wait_for = LAUNCHER.check, LAUNCHER.wait_for
SECURE, INSTALL = Page("cluster.md"), Page("install.md")
SETUP, FROM_A_LIST = SECURE["Set up three nodes"], SECURE["From a list"]

ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin", "HOME": "/root"}
# A busy machine needs more time than a reader's.
PRELUDE = 'cd; beachctl() { command beachctl --timeout 15s "$@"; }'
AS_APP = "beachctl --tls-cert certs/app.pem --tls-key certs/app.key"


class Remedy(NamedTuple):
    rule: str
    text: str


class Machine(BridgedHost):
    """A machine with the files of the archive OLD or NEW. Commands run as root in /root, and are recorded in commands.log."""

    def __init__(self, name: str, number: int, version: str) -> None:
        super().__init__(LAUNCHER, name, f"{NETWORK}.{number}", ["etc", "run", "usr/local", "var/lib", "var/log", "root"])
        self.home = self.root / "root"
        self.home.chmod(0o700)
        self.exports = ""  # What the reader has exported in this machine's shell.
        (self.root / "etc/passwd").write_text("root:x:0:0::/root:/bin/bash\n")
        (self.root / "etc/group").write_text("root:x:0:\n")
        shutil.copytree(RUN / version, self.root / "usr/local", copy_function=os.link, dirs_exist_ok=True)

    def command(self, script: str) -> list[str]:
        return [*self.enter, "bash", "-e", "-o", "pipefail", "-c", f"{PRELUDE}\n{self.exports}\n{script}"]

    def attempt(self, script: str, answer: str = "") -> subprocess.CompletedProcess[str]:
        """`answer` is what the reader types when a command asks. The result has stdout and stderr together."""
        began = time.monotonic()
        done = subprocess.run(self.command(script), env=ENVIRONMENT, input=answer, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120)
        with open(RUN / "commands.log", "a") as log:
            log.write(f"{self.name}$ {script.strip()}\n{done.stdout}[exit {done.returncode} after {time.monotonic() - began:.1f} s]\n\n")
        return done

    def must(self, script: str, answer: str = "") -> str:
        done = self.attempt(script, answer)
        check(done.returncode == 0, f"on {self.name}, this exits with {done.returncode}:\n{script}\n{done.stdout}")
        return done.stdout

    def must_fail(self, script: str, words: str) -> str:
        done = self.attempt(script)
        check(done.returncode != 0 and words in done.stdout, f"on {self.name}, this does not fail with `{words}`:\n{script}\n{done.stdout}")
        return done.stdout

    def kill(self, unit: str) -> None:
        """Returns before the process has ended."""
        os.kill(int((self.root / f"run/{unit}.service.pid").read_text()), signal.SIGKILL)

    def wait_for_end(self, unit: str) -> None:
        wait_for(f"the end of {unit} on {self.name}", lambda: not (self.root / f"run/{unit}.service.pid").exists(), limit_s=30)

    def copy_to(self, other: "Machine", *names: str) -> None:
        for name in names:
            (other.home / name).parent.mkdir(exist_ok=True)
            shutil.copy(self.home / name, other.home / name)


class Node(Machine):
    def __init__(self, number: int) -> None:
        super().__init__(f"node{number}", number, "OLD")
        self.number = number
        self.data = self.root / "var/lib/beachd"
        self.config = self.root / "etc/beachd.toml"

    def own(self, script: str) -> str:
        """The manual shows node 1, and the reader puts in each machine's number and address."""
        return replace(script, {f"{NETWORK}.1": self.address}).replace("node-id = 1", f"node-id = {self.number}")

    def crash(self) -> None:
        self.kill("beachd")
        self.wait_for_end("beachd")

    def status(self) -> Any:
        """Empty while the node does not reply."""
        reply = self.attempt("curl -s 127.0.0.1:7402/status")
        return json.loads(reply.stdout) if reply.returncode == 0 else {}

    def state(self) -> str:
        return str(self.status().get("state"))

    def wait_for_state(self, state: str) -> None:
        wait_for(f"the state {state} of {self.name}", lambda: self.state() == state, limit_s=30)


def write_archive(version: str, binaries: Path) -> None:
    programs, units, deploy = RUN / version / "bin", RUN / version / "lib/systemd/system", ROOT / "scripts/deploy"
    for directory, files in [
        (programs, [binaries / "beachd", binaries / "beachctl", deploy / "beachd-backup", deploy / "beachd-archive-upload", ROOT / "scripts/lib/systemctl"]),
        (units, [*deploy.glob("*.service"), deploy / "beachd-backup.timer"]),
    ]:
        directory.mkdir(parents=True)
        for file in files:
            Path(shutil.copy(file, directory)).chmod(0o755)


def exports_of(script: str) -> str:
    return "".join(line for line in script.splitlines(keepends=True) if line.startswith("export "))


class Cluster:
    """Three nodes, the admin's own machine, and the keys that the cluster must have."""

    def __init__(self) -> None:
        write_archive("OLD", OLD_BIN)
        write_archive("NEW", BIN)
        create_bridge(LAUNCHER, NETWORK)
        self.admin = Machine("admin", 100, "NEW")
        self.nodes = [Node(number) for number in [1, 2, 3]]
        self.keys: set[str] = set()
        self.writes = 0

    def form(self) -> None:
        self.admin.must(SETUP.block("beachctl cert"))
        for node in self.nodes:
            self.install(node)
        self.admin.must(SETUP.block(" init "))
        usage = SECURE["Use it"].block()
        self.admin.must(usage)
        self.admin.exports = exports_of(usage) + SECURE["Operate it"].block()
        self.keys.add("app/1")

    def install(self, node: Node) -> None:
        node.must(node.own(SETUP.block("cat >")))
        # The machine already has the files of the archive.
        node.must(re.sub(r"^tar .*\n", "", SETUP.block("useradd")))
        self.install_certificates(node)
        node.must(SETUP.block("systemctl"))

    def install_certificates(self, node: Node) -> None:
        self.admin.copy_to(node, "certs/ca.pem", f"certs/{node.address}.pem", f"certs/{node.address}.key")
        node.must(node.own(SETUP.block("install -D")))

    def statuses(self) -> list[Any]:
        report = self.admin.attempt("beachctl --json status 2> /dev/null").stdout
        return [node["status"] for node in json.loads(report)["nodes"] if "status" in node]

    def leader(self) -> Node:
        return wait_for("a leader", lambda: next((node for node in self.nodes if node.status().get("role") == "leader"), None), limit_s=30)

    def wait_until_whole(self) -> None:
        def is_whole(status: Any) -> bool:
            voters = [member["incarnation"] for member in status["members"] if member["role"] == "voter"]
            return bool(status["ready"] and len(voters) == len(status["members"]) == len(self.nodes) and status["incarnation"] in voters)

        wait_for(f"{len(self.nodes)} ready voters", lambda: sum(map(is_whole, self.statuses())) == len(self.nodes), limit_s=60)

    def write(self) -> str:
        """The application writes a new key."""
        self.writes += 1
        key = f"app/write-{self.writes}"
        self.admin.must(f"{AS_APP} put {key} sand")
        self.keys.add(key)
        return key

    def revision(self) -> int:
        """The revision of a new write."""
        return int(json.loads(self.admin.must("beachctl --json put beach shell"))["last_seq"])

    def findings(self, flags: str = "") -> list[Any]:
        return list(json.loads(self.admin.attempt(f"beachctl {flags} --json doctor --window 200ms 2> /dev/null").stdout)["findings"])

    def remedy(self, cause: str) -> Remedy:
        """Waits until doctor reports this cause, and returns its remedy."""
        finding: Any = wait_for(f"doctor to report `{cause}`", lambda: next((it for it in self.findings() if re.search(cause, it["what"])), None), 30)
        return Remedy(finding["rule"], finding["do"])

    def check_health(self) -> None:
        """All nodes vote, have exactly the expected keys, and require a login. No node has a key that the manual forbids there."""
        self.wait_until_whole()
        self.write()
        for node in self.nodes:
            keys = set(self.admin.must(f"{AS_APP} --endpoints {node.address}:7400 keys app/").split())
            check(keys == self.keys, f"{node.name} lacks the keys {self.keys - keys}, and should not have {keys - self.keys}")
            as_no_user = f"--tls-cert certs/{node.address}.pem --tls-key certs/{node.address}.key"
            self.admin.must_fail(f"beachctl {as_no_user} --endpoints {node.address}:7400 get app/1", "UNAUTHENTICATED")
            secrets = [*node.root.rglob("admin.key"), *node.root.rglob("ca.key")]
            check(not secrets, f"a node has {secrets}")
        # doctor reports a rival for 35 s after its end.
        wait_for("a report without urgent findings", lambda: all(finding["level"] != "now" for finding in self.findings()), limit_s=60)
