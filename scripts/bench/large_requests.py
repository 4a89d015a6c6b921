#!/usr/bin/env python3
"""large_requests.py: measures the time and the server's memory for very large requests of etcd's API.

    python3 scripts/bench/large_requests.py [BEACHD [KEYS]]     default: target/release/beachd 1000000

One node with `--cache 64MiB` gets keys with random values of 1 KiB. Then etcdctl reads all of them, asks for the newest one, and deletes
them with their previous values, while a second etcdctl watches them with `--prev-kv`. The exit code is 1 if an answer is incomplete.
Each etcdctl holds a whole response in its memory.
"""

import base64
import http.client
import json
import random
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path

from lib.launch import Launcher
from lib.script import TARGET, help_if_asked, need

PREFIX = b"large/"
VALUE_BYTES = 1024
TXN_OPS = 128


def key_of(number: int) -> bytes:
    return PREFIX + b"%08d" % number


def fill(address: tuple[str, int], keys: int) -> None:
    server, values = http.client.HTTPConnection(*address), random.Random(1)
    for first in range(0, keys, TXN_OPS):
        pairs = [(key_of(n), base64.b64encode(values.randbytes(VALUE_BYTES * 3 // 4))) for n in range(first, min(first + TXN_OPS, keys))]
        puts = [{"request_put": {"key": base64.b64encode(key).decode(), "value": base64.b64encode(value).decode()}} for key, value in pairs]
        server.request("POST", "/v3/kv/txn", json.dumps({"success": puts}))
        reply = server.getresponse()
        body = reply.read()
        if reply.status != 200:
            sys.exit(f"FAILED: a transaction got {body!r}")


def keys_in(etcdctl: "subprocess.Popen[bytes]") -> Iterator[bytes]:
    """The keys that etcdctl prints."""
    assert etcdctl.stdout
    return (line.strip() for line in etcdctl.stdout if line.startswith(PREFIX) and len(line) < VALUE_BYTES)


@contextmanager
def measured(name: str, pid: int) -> Iterator[None]:
    """Prints the time of the block, and the resident memory of the server before it and at its peak."""
    def mib(field: str) -> int:
        return int(re.findall(rf"{field}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) >> 10

    Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak
    before, began = mib("VmRSS"), time.monotonic()
    yield
    print(f"| {name} | {time.monotonic() - began:.1f} | {before} | {mib('VmHWM')} |", flush=True)


def main() -> None:
    help_if_asked(__doc__, len(sys.argv) > 3)
    beachd = sys.argv[1] if len(sys.argv) > 1 else str(TARGET / "release/beachd")
    keys = int(sys.argv[2]) if len(sys.argv) > 2 else 1_000_000
    need(beachd, "etcdctl")
    TARGET.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=TARGET) as work, Launcher(Path(work)) as launcher:
        address = launcher.start_beachd("beachd", beachd, "--cache=64MiB")  # A larger cache would hide the memory of the requests.
        pid = launcher.processes["beachd"].pid

        def etcdctl(command: str, *flags: str) -> "subprocess.Popen[bytes]":
            arguments = ["etcdctl", "--endpoints=%s:%d" % address, "--command-timeout=10m", command, "--prefix", PREFIX.decode(), *flags]
            launcher.processes[command] = subprocess.Popen(arguments, stdout=subprocess.PIPE)
            return launcher.processes[command]

        def expect(found: Iterator[bytes], numbers: range, what: str) -> None:
            launcher.check(all(next(found, None) == key_of(number) for number in numbers), f"{what} lacks keys")

        fill(address, keys)
        print("| Request | Seconds | MiB before | MiB at the peak |\n|---|---|---|---|")
        with measured("Range of all keys", pid):
            expect(keys_in(etcdctl("get")), range(keys), "the range")
        with measured("The newest key", pid):
            newest = list(keys_in(etcdctl("get", "--sort-by=MODIFY", "--order=DESCEND", "--limit=1")))
            launcher.check(len(newest) == 1 and newest[0] >= key_of((keys - 1) // TXN_OPS * TXN_OPS), f"the newest key is not {newest}")
        # A new cluster is at revision 1, and each transaction has added one.
        watch = etcdctl("watch", "--prev-kv", f"--rev={2 + -(-keys // TXN_OPS)}")
        with measured("Delete with `prev_kv`, and its events", pid):
            expect(keys_in(etcdctl("del", "--prev-kv")), range(keys), "the delete")
            # An event has the key twice: with its previous value, and without a value.
            expect(islice(keys_in(watch), 0, None, 2), range(keys), "the watch")
        launcher.check(not list(keys_in(etcdctl("get", "--keys-only"))), "keys are left")


if __name__ == "__main__":
    main()
