"""One run of client-matrix.sh: all clients work on one cluster while its members stop and start."""

import os
import shutil
import signal
import sys
import time
from pathlib import Path

from lib.launch import Launcher, isolate
from matrix.applications import CoreDns, SeaweedFs, Traefik
from matrix.client import REQUEST_ERRORS, Client
from matrix.cluster import Cluster
from matrix.libraries import start_libraries

# All libraries but tonic wait 1 s after a refused connection, and then 1.6 times longer each time.
# A member stays down for a few seconds, so the limit leaves room for this backoff.
RECOVERY_LIMIT_S = 30


def expect_service(cluster: Cluster, clients: list[Client], when: str) -> None:
    """Each client that has a running endpoint must complete a write that begins after this call."""
    began = time.monotonic()
    waiting = {client: client.attempts for client in clients if cluster.running.intersection(client.hosts)}
    while waiting and time.monotonic() < began + RECOVERY_LIMIT_S:
        time.sleep(0.1)
        waiting = {client: last for client, last in waiting.items() if not client.fault and client.last_completed() <= last}

    for client in waiting:
        client.fail(f"no service {when}; the last error is: {client.last_error}")
    print(f"{when}: waited {time.monotonic() - began:.1f} s for the clients", flush=True)


def restart(cluster: Cluster, clients: list[Client], host: str, how: signal.Signals) -> None:
    # The member stays down until the clients work without it, so that they have to fail over.
    cluster.stop(host, how)
    expect_service(cluster, clients, f"after {how.name} for {host}")
    cluster.start(host)
    expect_service(cluster, clients, f"after the restart of {host}")


def exercise(cluster: Cluster, clients: list[Client]) -> None:
    for client in clients:
        client.start()
    expect_service(cluster, clients, "at the start")
    for client in clients:
        if client.errors:
            client.fail(f"a request failed before the first fault: {client.last_error}")

    restart(cluster, clients, cluster.leader(), signal.SIGKILL)
    for host in cluster.hosts:
        restart(cluster, clients, host, signal.SIGTERM)

    for client in clients:
        client.finish()


def report(clients: list[Client]) -> None:
    print(f"{'client':<16} {'writes':>6} {'errors':>6} {'longest pause':>13}")
    for client in clients:
        verdict = f"FAILED: {client.fault}" if client.fault else "ok"
        print(f"{client.name:<16} {len(client.acknowledged):6} {client.errors:6} {client.longest_pause_s:11.1f} s  {verdict}")


def main(name: str) -> None:
    isolate()
    print(f"=== {name}", flush=True)
    out = Path(os.environ["OUT"])
    logs = out / "runs" / name
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)

    server = [os.environ["ETCD"]] if name.startswith("etcd") else [os.environ["BEACHD"], "etcd"]
    with Launcher(logs, REQUEST_ERRORS) as launcher:
        cluster = Cluster(launcher, server, has_tls=name.endswith("-tls"))
        programs = out / "applications/bin"
        clients = [Traefik(cluster, programs), SeaweedFs(cluster, programs), CoreDns(cluster, programs), *start_libraries(cluster, out)]
        exercise(cluster, clients)
        report(clients)
        failed = [client.name for client in clients if client.fault]
        launcher.check(not failed, f"{', '.join(failed)} on {name}")


if __name__ == "__main__":
    main(sys.argv[1])
