#!/usr/bin/env python3
"""compose.py: runs the services of scripts/deploy/compose.yaml and the commands in its comments, and uses each published port from the host.

    /usr/bin/python3 scripts/compat/compose.py

No engine runs. Each service has its own namespaces, and a relay stands in for each published port. As with Docker, the host cannot resolve the services'
names. The script needs the Debian packages curl, iproute2, and python3-yaml. It exits with 3 without the programs.

Variables: BIN (target/release, with beachd and beachctl), and OUT (target/compose, for the logs).
"""
import contextlib
import json
import os
import re
import shutil
import socket
import sys
import threading
from pathlib import Path

from lib.containers import BIN, DEPLOY, Json, Mount, in_container, read_yaml
from lib.hosts import BridgedHost, attempt, create_bridge, run
from lib.launch import Launcher, isolate
from lib.script import TARGET, help_if_asked, need

RUN = Path(os.environ.get("OUT", TARGET / "compose")).resolve() / "run"
LAUNCHER = Launcher(RUN)
check = LAUNCHER.check
NETWORK = "192.0.2"
FILE = (DEPLOY / "compose.yaml").read_text()
COMMANDS = re.findall(r"^#   (.*)", FILE, re.MULTILINE)
# The manual promises these ports.
CLIENT_PORTS, PAGE_PORTS = [7410, 7420, 7430], [7412, 7422, 7432]


def copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_WR)


def relay(listener: socket.socket, address: tuple[str, int]) -> None:
    while True:
        client, _ = listener.accept()
        try:
            server = socket.create_connection(address)
        except OSError:
            client.close()
            continue
        for ends in [(client, server), (server, client)]:
            threading.Thread(target=copy, args=ends, daemon=True).start()


class Service:
    def __init__(self, name: str, number: int, settings: Json) -> None:
        self.name, self.settings = name, settings
        self.host = BridgedHost(LAUNCHER, f"host{number}", f"{NETWORK}.{number}", ["etc"])
        for published in settings["ports"]:
            address, outer, inner = published.split(":")
            listener = socket.create_server((address, int(outer)))
            threading.Thread(target=relay, args=(listener, (self.host.address, int(inner))), daemon=True).start()

    def command_line(self, command: list[str]) -> list[str]:
        mounts = [Mount(RUN / "volumes" / volume.split(":")[0], volume.split(":")[1]) for volume in self.settings["volumes"]]
        for mount in mounts:
            mount.source.mkdir(parents=True, exist_ok=True)
        return in_container(self.host, command, self.settings["environment"], mounts)

    def start(self, flags: list[str]) -> None:
        LAUNCHER.start(self.name, *self.command_line(["beachd", *flags]))


def run_comment(services: dict[str, Service], words: str) -> str:
    """Runs the only command in the comments that has these words."""
    [command] = [command for command in COMMANDS if words in command]
    COMMANDS.remove(command)
    if " exec " not in command:
        return run(LAUNCHER, BIN / command.split()[0], *command.split()[1:])
    name, *inside = command.split(" exec ")[1].split()
    return run(LAUNCHER, *services[name].command_line(inside))


def wait_until_ready() -> None:
    for port in PAGE_PORTS:
        LAUNCHER.wait_for(f"port {port}", lambda: attempt("curl", "--fail", "--noproxy", "*", f"http://127.0.0.1:{port}/readyz").returncode == 0)


def beachctl(port: int, *words: str) -> str:
    return run(LAUNCHER, BIN / "beachctl", "--timeout=15s", f"--endpoints=127.0.0.1:{port}", *words)


def use_from_host() -> None:
    """Uses each port while it belongs to a follower, which must redirect the last command."""
    node = json.loads(beachctl(CLIENT_PORTS[0], "--json", "member", "list"))["leader"]
    for _ in CLIENT_PORTS:
        node = node % 3 + 1
        port = CLIENT_PORTS[node - 1]
        beachctl(port, "put", "key", str(port))
        check(beachctl(port, "get", "key") == f"{port}\n", f"port {port} returns another value")
        status = beachctl(port, "status")
        check(status.count(" leader ") == 1 and status.count(" follower ") == 2, f"port {port} shows the status {status}")
        beachctl(port, "transfer-leader", str(node))


def main() -> None:
    help_if_asked(__doc__, len(sys.argv) > 1)
    need("curl", BIN / "beachd", BIN / "beachctl")
    isolate("--mount-proc")
    shutil.rmtree(RUN, ignore_errors=True)
    RUN.mkdir(parents=True)

    with LAUNCHER:
        create_bridge(LAUNCHER, NETWORK)
        services = {name: Service(name, number, it) for number, (name, it) in enumerate(read_yaml(FILE)[0]["services"].items(), 1)}
        for service in services.values():
            (service.host.root / "etc/hosts").write_text("".join(f"{it.host.address} {it.name}\n" for it in services.values()))
            service.start(service.settings["command"])
        wait_until_ready()

        status = run_comment(services, " status")
        check(status.count(" leader ") == 1 and status.count(" follower ") == 2 and "unreachable" not in status, f"the status is {status}")
        check(run_comment(services, "member list").count(" voter ") == 3, "the host does not see three voters")
        use_from_host()
        # Inside, the three names lead to the leader, although its advertised address does not.
        inside = ["beachctl", "--timeout=15s", "--endpoints=beach1:7400,beach2:7400,beach3:7400", "transfer-leader"]
        node = json.loads(beachctl(CLIENT_PORTS[0], "--json", "member", "list"))["leader"]
        for _ in CLIENT_PORTS:
            node = node % 3 + 1
            run(LAUNCHER, *services["beach1"].command_line([*inside, str(node)]))
        for port in PAGE_PORTS:
            page = run(LAUNCHER, "curl", "--fail", "--noproxy", "*", "--header", "Accept: text/html", f"http://localhost:{port}/")
            check("<html" in page, f"port {port} does not serve the live page")

        # The comments also describe a start with `init`.
        for service in services.values():
            LAUNCHER.stop(service.name)
        shutil.rmtree(RUN / "volumes")
        for service in services.values():
            flags = [flag for flag in service.settings["command"] if not flag.startswith("--initial-cluster")]
            service.start([*flags, "--join", f"--advertise-peer={service.name}:7401"])
        run_comment(services, " init ")
        use_from_host()
    check(len(COMMANDS) == 1 and " up " in COMMANDS[0], f"these commands have not run: {COMMANDS}")
    print("the compose file works from the host")


if __name__ == "__main__":
    main()
