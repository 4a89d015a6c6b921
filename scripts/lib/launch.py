"""The launcher of the Python scripts: it starts servers, waits until they are ready, and stops them. launch.sh does the same for bash."""

import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

from .script import cannot_run, need

T = TypeVar("T")
LOG_TAIL_LINES = 15
REGION_PORT_STEP = 100
RESERVATIONS: list[socket.socket] = []


class Launcher:
    """Runs processes by name, each with the log NAME.log. The end of a `with` block kills those that still run."""

    def __init__(self, logs: Path, passing_errors: tuple[type[Exception], ...] = ()) -> None:
        self.logs = logs
        self.passing_errors = passing_errors  # A probe that raises one of these is repeated.
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> "Launcher":
        return self

    def __exit__(self, *_: object) -> None:
        for name in self.processes:
            self.stop(name)

    def log(self, name: str) -> Path:
        return self.logs / f"{name}.log"

    def start(self, name: str, *command: str | Path, env: Mapping[str, str] | None = None) -> None:
        """A restart under the same name continues the log."""
        with self.log(name).open("ab") as log:
            self.processes[name] = subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def start_beachd(self, name: str, *command: str | Path, env: Mapping[str, str] | None = None) -> tuple[str, int]:
        """Starts a new single node on ports that the system chooses. Returns its client address when it is ready."""
        self.start(name, *command, f"--data-dir={self.logs / name}", "--listen=127.0.0.1:0", "--peer-listen=127.0.0.1:0", "--http=off", env=env)
        ready = self.wait_until_ready(name, lambda: re.search(r"^beachd ready .* listen=(\S+):(\d+) ", self.log(name).read_text(), re.MULTILINE))
        return ready[1], int(ready[2])

    def stop(self, name: str, how: signal.Signals = signal.SIGKILL) -> None:
        self.processes[name].send_signal(how)
        self.processes[name].wait()

    def check(self, holds: bool, otherwise: str) -> None:
        if not holds:
            sys.exit(f"FAILED: {otherwise}. The logs are in {self.logs}.")

    def wait_for(self, what: str, probe: Callable[[], T | None], limit_s: float = 120) -> T:
        deadline = time.monotonic() + limit_s
        while True:
            with contextlib.suppress(*self.passing_errors):
                if result := probe():
                    return result
            self.check(time.monotonic() < deadline, f"waited {limit_s} s for {what}")
            time.sleep(0.2)

    def wait_until_ready(self, name: str, probe: Callable[[], T | None], limit_s: float = 120) -> T:
        """Like `wait_for`, but fails with the end of the log as soon as the process has exited."""

        def probe_process() -> T | None:
            if (code := self.processes[name].poll()) is not None:
                tail = self.log(name).read_text().splitlines()[-LOG_TAIL_LINES:]
                sys.exit("\n".join([f"FAILED: {name} has exited with {code}. The end of its log:", *tail]))
            return probe()

        return self.wait_for(name, probe_process, limit_s)


def reserve_port(host: str, port: int = 0) -> int:
    """Binds a socket that never listens. Until the script ends, only a server that names the port and sets SO_REUSEADDR gets it."""
    reservation = socket.socket()
    RESERVATIONS.append(reservation)
    reservation.bind((host, port))
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # After `bind`, which must fail for a reserved port.
    return int(reservation.getsockname()[1])


def free_ports(count: int, host: str = "127.0.0.1") -> list[int]:
    """Reserves ports that the system chooses, each together with its port for a second region."""
    ports: list[int] = []
    for _ in range(1_000):
        port = reserve_port(host)
        with contextlib.suppress(OSError, OverflowError):
            reserve_port(host, port + REGION_PORT_STEP)
            ports.append(port)
        if len(ports) == count:
            return ports
    sys.exit(f"FAILED: {host} has no {count} free ports")


def member_flags(kind: str, number: int, client: str, peers: Sequence[str], forms: bool = True) -> list[str]:
    """The flags of the node of `beachd` or `etcd` that has the number-th peer address. Unless it `forms` the cluster, it gets no list of members."""
    scheme, peer = "http://" if kind == "etcd" else "", peers[number - 1]
    if kind == "etcd":
        flags = [f"--name={number}", f"--listen-client-urls=http://{client}", f"--advertise-client-urls=http://{client}"]
        flags += [f"--listen-peer-urls=http://{peer}", f"--initial-advertise-peer-urls=http://{peer}"]
    else:
        flags = [f"--node-id={number}", f"--listen={client}", f"--peer-listen={peer}"]
    if forms:
        flags.append("--initial-cluster=" + ",".join(f"{n}={scheme}{address}" for n, address in enumerate(peers, 1)))
    return flags


def isolate(*unshare_flags: str, env: Mapping[str, str] = os.environ, keeps_users: bool = False) -> None:
    """Runs the script again in new namespaces, and returns only there. They have only a loopback interface, and their end kills every process.

    With `keeps_users`, the script can run programs as other users, and only root can start it.
    """
    if os.environ.get("BEACH_SCRIPT_IS_ISOLATED"):
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        return
    need("ip", "unshare")
    unshare = ["unshare", *([] if keeps_users else ["--map-root-user"]), "--net", "--mount", "--pid", "--kill-child", *unshare_flags]
    if subprocess.run([*unshare, "true"]).returncode:
        cannot_run("this user may not create a network namespace")
    os.execvpe("unshare", [*unshare, sys.executable, "-B", *sys.argv], {**env, "BEACH_SCRIPT_IS_ISOLATED": "yes"})
