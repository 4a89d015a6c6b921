#!/usr/bin/env python3
"""patroni.py: lets three PostgreSQL servers fail over with Patroni, on three beachd in the place of etcd.

    sudo python3 scripts/compat/patroni.py
    sudo python3 scripts/compat/patroni.py --from-etcd    begins on etcd, and first moves to beachd as docs/moving.md describes

Each of three network namespaces has one beachd, one Patroni, and one PostgreSQL in synchronous mode. A client inserts rows into every server
that accepts them. The script kills the primary, kills the leader of beachd, and cuts the primary's host off from the other two. It checks:

- There are never two primaries. The client asks each server 20 times per second, and reaches the isolated host too.
- A new primary takes over within ttl + loop_wait + retry_timeout. The primary stays the same when only the leader of beachd fails.
- The last primary has every acknowledged row.

It needs root and the Debian packages postgresql, iproute2, and python3-venv, and it exits with 3 without them. --from-etcd also needs
etcd-server and etcd-client. The script installs Patroni from PyPI into OUT, where the logs are too. Variables: BEACHD and BEACHCTL (in
target/release), PG_BIN (the newest in /usr/lib/postgresql), OUT (target/patroni).
"""
import contextlib
import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

from lib.launch import Launcher, member_flags
from lib.script import ROOT, TARGET, cannot_run, help_if_asked, need

BEACHD = os.environ.get("BEACHD", str(TARGET / "release/beachd"))
BEACHCTL = os.environ.get("BEACHCTL", str(TARGET / "release/beachctl"))
PG_BIN = os.environ.get("PG_BIN") or str(max(Path("/usr/lib/postgresql").glob("*/bin"), default="/usr/bin"))
OUT = Path(os.environ.get("OUT", TARGET / "patroni")).resolve()
RUN, VENV_BIN = OUT / "run", OUT / "venv/bin"
NETWORK, HOSTS, CLIENT = "10.78.0", [1, 2, 3], 4
BEACHD_ENDPOINTS, ETCD_ENDPOINT = [f"{NETWORK}.{host}:7400" for host in HOSTS], f"{NETWORK}.{CLIENT}:2379"
# An isolated Patroni may wait for three requests in a row before it stops its primary. Without a watchdog, the TTL must be longer than that.
TTL_S, LOOP_WAIT_S, RETRY_TIMEOUT_S = 30, 2, 5
TAKEOVER_S = TTL_S + LOOP_WAIT_S + RETRY_TIMEOUT_S
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
LAUNCHER = Launcher(RUN, (OSError,))
check, wait_for = LAUNCHER.check, LAUNCHER.wait_for


def get(host: int, port: int, path: str) -> Any:
    with HTTP.open(f"http://{NETWORK}.{host}:{port}{path}", timeout=5) as response:
        return json.load(response)


def patroni_settings(host: int, endpoints: list[str]) -> dict[str, Any]:
    address = f"{NETWORK}.{host}"
    return {
        "scope": "beach",
        "name": str(host),
        "etcd3": {"hosts": endpoints},
        "restapi": {"listen": f"{address}:8008", "connect_address": f"{address}:8008"},
        "bootstrap": {
            "dcs": {
                "ttl": TTL_S,
                "loop_wait": LOOP_WAIT_S,
                "retry_timeout": RETRY_TIMEOUT_S,
                "synchronous_mode": True,
                "synchronous_mode_strict": True,
                "postgresql": {"use_pg_rewind": True},
            },
            "initdb": ["data-checksums", "no-sync"],
        },
        "postgresql": {
            "listen": f"{address}:5432",
            "connect_address": f"{address}:5432",
            "bin_dir": PG_BIN,
            "data_dir": str(RUN / f"postgres{host}"),
            "pgpass": str(RUN / f"pgpass{host}"),
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
            "pg_hba": [f"host {database} all {NETWORK}.0/24 trust" for database in ["all", "replication"]],
            "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB"},
            "basebackup": {"checkpoint": "fast"},
        },
        "watchdog": {"mode": "off"},
    }


class Cluster:
    """The three hosts. Their processes end with the namespaces."""

    def __init__(self, namespaces: list[str]) -> None:
        self.namespaces = namespaces

    def start(self, name: str, host: int, *command: str) -> None:
        LAUNCHER.start(f"{name}{host}", "ip", "netns", "exec", self.namespaces[host - 1], *command, env={"PATH": os.environ["PATH"]})

    def start_beachd(self, host: int) -> None:
        flags = member_flags("beachd", host, BEACHD_ENDPOINTS[host - 1], [f"{NETWORK}.{n}:7401" for n in HOSTS])
        self.start("beachd", host, BEACHD, f"--data-dir={RUN}/beachd{host}", f"--http={NETWORK}.{host}:7402", "--insecure", *flags)

    def start_etcd(self) -> None:
        self.start("etcd", CLIENT, "etcd", f"--data-dir={RUN}/etcd", *member_flags("etcd", 1, ETCD_ENDPOINT, ["127.0.0.1:2380"]))

    def start_patroni(self, host: int, endpoints: list[str] = BEACHD_ENDPOINTS) -> None:
        settings = RUN / f"patroni{host}.yml"
        settings.write_text(json.dumps(patroni_settings(host, endpoints)))
        # PostgreSQL refuses to run as root.
        self.start("patroni", host, "unshare", "--map-user=65534", "--map-group=65534", str(VENV_BIN / "patroni"), str(settings))

    def kill_database(self, host: int) -> None:
        """Kills Patroni and all processes of PostgreSQL."""
        LAUNCHER.stop(f"patroni{host}")
        for pid in map(int, subprocess.check_output(["ip", "netns", "pids", self.namespaces[host - 1]]).split()):
            if pid != LAUNCHER.processes[f"beachd{host}"].pid:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)


def switch(command: str) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as control:
        control.bind(str(RUN / "client.sock"))
        control.settimeout(5)
        control.sendto(command.encode(), str(RUN / "switch.sock"))
        answer = control.recv(4096).decode()
    (RUN / "client.sock").unlink()
    check(not answer.startswith("error"), f"the switch refused `{command}`: {answer}")


def beachd_leader() -> int:
    return wait_for("a leader of beachd", lambda: next((n for n in HOSTS if get(n, 7402, "/status")["role"] == "leader"), None))


def connect(host: int) -> Any:
    import psycopg  # type: ignore[import]  # only the virtual environment has it

    return psycopg.connect(host=f"{NETWORK}.{host}", user="postgres", autocommit=True, connect_timeout=5)


def started_at(host: int) -> Any:
    with connect(host) as connection:
        return connection.execute("SELECT pg_postmaster_start_time()").fetchone()[0]


class Client:
    """Two threads for each server: one inserts rows, and one asks whether the server is a primary."""

    def __init__(self) -> None:
        self.rows = itertools.count()
        self.acknowledged: list[tuple[int, int]] = []  # host, row
        self.primaries: list[int] = []  # the hosts that have answered as a primary, in the order of the answers
        for host, step in itertools.product(HOSTS, [self.insert, self.observe]):
            threading.Thread(target=self.repeat, args=(host, step), daemon=True).start()

    def repeat(self, host: int, step: Callable[[int, Any], None]) -> None:
        import psycopg

        while True:
            with contextlib.suppress(psycopg.Error), connect(host) as connection:
                while True:
                    step(host, connection)
                    time.sleep(0.05)
            time.sleep(0.2)

    def insert(self, host: int, connection: Any) -> None:
        row = next(self.rows)
        if connection.execute("SELECT NOT pg_is_in_recovery()").fetchone()[0]:
            connection.execute("INSERT INTO rows VALUES (%s)", [row])
            self.acknowledged.append((host, row))

    def observe(self, host: int, connection: Any) -> None:
        if connection.execute("SELECT NOT pg_is_in_recovery()").fetchone()[0]:
            self.primaries.append(host)

    def wait_for_rows(self, host: int) -> None:
        before = len(self.acknowledged)
        wait_for(f"20 more rows on host {host}", lambda: sum(n == host for n, _ in self.acknowledged[before:]) >= 20)

    def wait_for_takeover(self, old: int, fault: str) -> int:
        began = time.monotonic()
        new = wait_for("a new primary", lambda: self.primaries[-1] if self.primaries[-1] != old else None, TAKEOVER_S)
        print(f"{fault}: host {new} is the primary after {time.monotonic() - began:.1f} s (limit {TAKEOVER_S} s)", flush=True)
        self.wait_for_rows(new)
        return new


def wait_until_complete() -> int:
    """Waits for a primary and two streaming standbys, of which one is synchronous. Returns the primary."""

    def primary() -> int | None:
        members = get(1, 8008, "/cluster")["members"]
        states = sorted((member["role"], member["state"]) for member in members)
        if states != [("leader", "running"), ("replica", "streaming"), ("sync_standby", "streaming")]:
            return None
        return next(int(member["name"]) for member in members if member["role"] == "leader")

    return wait_for("a primary with two standbys", primary)


def move_from_etcd(cluster: Cluster) -> None:
    def patronictl(action: str) -> None:
        command = [str(VENV_BIN / "patronictl"), "--config-file", str(RUN / "patroni1.yml"), action, "--wait"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=120)

    def etcdctl(endpoint: str, *arguments: str) -> set[bytes]:
        return set(subprocess.check_output(["etcdctl", "--endpoints", endpoint, *arguments]).splitlines())

    prefix, target = "/service/beach/", BEACHD_ENDPOINTS[0]
    patronictl("pause")
    for host in HOSTS:
        LAUNCHER.processes[f"patroni{host}"].terminate()
    for host in HOSTS:
        LAUNCHER.processes[f"patroni{host}"].wait(60)
    cluster.start("mirror", CLIENT, "etcdctl", "--endpoints", ETCD_ENDPOINT, "make-mirror", "--prefix", prefix, target)
    wait_for("the copy", lambda: etcdctl(ETCD_ENDPOINT, "get", "--prefix", prefix) == etcdctl(target, "get", "--prefix", prefix))
    LAUNCHER.stop(f"mirror{CLIENT}")
    LAUNCHER.stop(f"etcd{CLIENT}")
    # The copies of these keys have no leases.
    etcdctl(target, "del", f"{prefix}leader")
    etcdctl(target, "del", "--prefix", f"{prefix}members/")
    for host in HOSTS:
        cluster.start_patroni(host)
    wait_until_complete()
    patronictl("resume")


def scenario(cluster: Cluster, from_etcd: bool) -> None:
    if from_etcd:
        cluster.start_etcd()
    for host in HOSTS:
        cluster.start_beachd(host)
    beachd_leader()
    for host in HOSTS:
        cluster.start_patroni(host, [ETCD_ENDPOINT] if from_etcd else BEACHD_ENDPOINTS)
    first = wait_until_complete()
    with connect(first) as connection:
        connection.execute("CREATE TABLE rows (id bigint PRIMARY KEY)")
    client = Client()
    client.wait_for_rows(first)
    print(f"started: host {first} is the primary", flush=True)

    if from_etcd:
        since = started_at(first)
        move_from_etcd(cluster)
        client.wait_for_rows(first)
        check(started_at(first) == since, "the move restarted the primary")
        print(f"moved from etcd to beachd: host {first} is still the primary, without a restart", flush=True)

    cluster.kill_database(first)
    second = client.wait_for_takeover(first, "killed the primary")
    cluster.start_patroni(first)
    wait_until_complete()

    leader = beachd_leader()
    LAUNCHER.stop(f"beachd{leader}")
    time.sleep(TTL_S + 2 * LOOP_WAIT_S)  # a lease that is not renewed would end
    client.wait_for_rows(second)
    check("demot" not in LAUNCHER.log(f"patroni{second}").read_text().lower(), "the primary stepped down while beachd had a majority")
    print(f"killed the leader of beachd on host {leader}: host {second} is still the primary", flush=True)
    cluster.start_beachd(leader)
    wait_for("the restarted beachd", lambda: bool(get(leader, 7400, "/health")))
    wait_until_complete()

    # In the hardest case, the isolated host also has the leader of beachd.
    transfer = [BEACHCTL, "--endpoints", f"{NETWORK}.{second}:7400", "transfer-leader", str(second)]
    wait_for("the transfer of leadership", lambda: beachd_leader() == second or subprocess.run(transfer, capture_output=True).returncode == 0)
    for other in set(HOSTS) - {second}:
        switch(f"cut {second} {other}")
        switch(f"cut {other} {second}")
    third = client.wait_for_takeover(second, "isolated the primary and the leader of beachd")
    switch("heal")
    wait_until_complete()
    client.wait_for_rows(third)

    # Two primaries at one time would answer in turn.
    order = [host for host, _ in itertools.groupby(client.primaries)]
    check(order == [first, second, third], f"the hosts answered as primaries in the order {order}")
    acknowledged = {row for _, row in list(client.acknowledged)}
    with connect(third) as connection:
        lost = acknowledged - {row for (row,) in connection.execute("SELECT id FROM rows")}
    check(not lost, f"{len(lost)} acknowledged rows are lost")
    print(f"ok: never two primaries in {len(client.primaries)} answers; none of {len(acknowledged)} acknowledged rows is lost")


def main() -> int:
    from_etcd = "--from-etcd" in sys.argv
    if sys.argv[1:2] == ["--in-namespaces"]:
        scenario(Cluster(sys.argv[2].split(",")), from_etcd)
        return 0
    help_if_asked(__doc__, is_usage_error=sys.argv[1:] not in ([], ["--from-etcd"]))
    need(BEACHD, BEACHCTL, f"{PG_BIN}/postgres", "ip", "unshare", *(["etcd", "etcdctl"] if from_etcd else []))
    if os.geteuid() != 0:
        cannot_run("network namespaces require root")
    if not (VENV_BIN / "patroni").exists():
        for step in [sys.executable, "-m", "venv", str(VENV_BIN.parent)], [str(VENV_BIN / "pip"), "install", "-q", "patroni[etcd3,psycopg3]==4.1.5"]:
            if subprocess.run(step).returncode != 0:
                cannot_run("Patroni is missing and could not be installed")
    shutil.rmtree(RUN, ignore_errors=True)
    RUN.mkdir()
    namespaces = [f"beach-patroni-{os.getpid()}-{host}" for host in [*HOSTS, CLIENT]]
    # At the end of its input, the switch removes the namespaces and kills all that runs in them.
    command = [sys.executable, str(ROOT / "scripts/lib/netswitch.py"), "--own", str(RUN), NETWORK, *namespaces]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as network:
        check(network.stdout is not None and b"ready" in network.stdout.readline(), "the switch did not start")
        inner = [str(VENV_BIN / "python"), __file__, "--in-namespaces", ",".join(namespaces), *sys.argv[1:]]
        return subprocess.run(["ip", "netns", "exec", namespaces[-1], *inner]).returncode


if __name__ == "__main__":
    sys.exit(main())
