"""The fields of JSON output. The same commands run with the programs of a release and with the present ones."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

# Each line is a command of bash. They run in this order. Node 1 starts alone, and node 2 waits to be added.
COMMANDS = r"""
ctl put a 1
ctl put a 2 --if-absent
ctl put a 2 --explain 2>&1
ctl get a --with-seq
ctl get a --stale
ctl get --prefix a
ctl mget a none
ctl scan
ctl scan --count
ctl keys
ctl batch - <<< 'put b 1'
ctl lease grant 1h | tee lease
ctl put c 1 --lease $(number lease < lease)
ctl txn - <<< $'put d 1\ndel b\nget c'
ctl lease show $(number lease < lease)
ctl lease renew $(number lease < lease)
ctl lease list
ctl del a
ctl delete-range x y
ctl watch --prefix c --all --count 1
ctl history c
ctl lease revoke $(number lease < lease)
ctl history trim $(ctl put e 1 | number last_seq)
ctl load --tsv - <<< $'f\t1'
ctl export f | tee exported
ctl import exported
ctl elect chief --leader
until_first_line lock door
until_first_line elect chief me
ctl table create t --key id:int
ctl table put t 1 '{"a": 1}'
ctl table set t 1 b=2
ctl table get t 1
ctl table load t --ndjson <<< '{"id": 2, "a": 1}'
ctl table scan t
ctl table describe t
ctl table list
ctl table del t 1
ctl table drop t
ctl frame encode put a 1
ctl frame decode $(beachctl frame encode put a 1)
ctl user add root --admin
ctl user add app --read a --certificate app.invalid
ctl user grant app b --write
ctl user list
ctl user revoke app b
ctl user token app
ctl clients kill --of-user app
ctl user delete app
ctl auth disable
ctl auth status
ctl ping
ctl compact
ctl verify
ctl checkpoint copy
ctl backup saved
ctl trace dump events
ctl member add 2=$PEER
ctl member list
ctl member promote 2
after_a_ping ctl status
ctl stats
ctl clients
ctl slowlog
ctl doctor --window 100ms
ctl top --once
while_writing ctl monitor --keys --requests put --count 1
curl -s --noproxy '*' $HTTP/status
etcd kv/put '{"key": "YQ==", "value": "YQ=="}'
etcd kv/range '{"key": "YQ=="}'
etcd cluster/member/list '{}'
etcd maintenance/status '{}'
beach-loadgen --workload c --keys 10 --clients 1 --warmup 0s --duration 2s --no-probe --quiet --preload --check --key-prefix k --json - --endpoints $CLIENT
beachd print-config --json
wal_dump --json --decode 70f3bfb/history
manifest_dump --json 70f3bfb/alone
sst_dump --json --entries 70f3bfb/history/engine/*.sst
sst_dump --json --properties 70f3bfb/alone/engine/*.sst
beach-bench --workload fillrandom --num 100 --dir bench --json bench.json > /dev/null && cat bench.json
beach-sim run --seed 1 --minutes 0.01 --json
"""
# These follow the scrape of the metrics, which needs both nodes.
LAST_COMMANDS = """
ctl transfer-leader 2 && ctl transfer-leader 1
ctl member remove 2
ctl region split m --yes
ctl region list
"""
FUNCTIONS = r"""
ctl() { beachctl --json --timeout 60s --endpoints $CLIENT "$@"; }
etcd() { curl -s --noproxy '*' $CLIENT/v3/$1 -d "$2"; }
# Only 1 % of the operations in workload c are puts, so a slow run may have none. With this seed, the first operation is a put.
beach-loadgen() { command beach-loadgen --seed 46 "$@"; }
number() { grep -oP "\"$1\":\K[0-9]+"; }
while_writing() { "$@" & while kill -0 $! 2> /dev/null; do ctl put busy 1 > /dev/null; done; }
until_first_line() { exec 3< <(exec beachctl --json --timeout 60s --endpoints $CLIENT "$@"); head -1 <&3; kill $!; wait $! || true; }
after_a_ping() { until ctl status | grep -q '"round_trip_us":[0-9]'; do sleep 0.1; done; "$@"; }
"""
# What these fields contain depends on timing, on the requests that a client chooses, or on the simulator's internals.
VARYING = {"events", "syncs", "outcomes", "marks"}


def fields_of(value: object, path: str = "") -> Iterator[str]:
    if isinstance(value, list):
        for element in value:
            yield from fields_of(element, f"{path}[]")
    elif isinstance(value, dict):
        for name, element in value.items():
            yield f"{path}.{name}"
            if name not in VARYING:
                yield from fields_of(element, f"{path}.{name}")


def documents_in(text: str) -> Iterator[object]:
    while text := text.lstrip():
        document, end = json.JSONDecoder().raw_decode(text)
        yield document
        text = text[end:]


def list_fields(commands: str, env: dict[str, str], work: Path) -> dict[str, set[str]]:
    """`env` has the PATH of the programs, and the addresses that the commands name."""
    surface = {}
    for command in commands.strip().splitlines():
        shell = ["bash", "-c", FUNCTIONS + command]
        result = subprocess.run(shell, cwd=work, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)
        # A negative result has the exit code 1. The output of an unexpected one lacks the recorded fields.
        if result.returncode not in (0, 1) or not result.stdout:
            raise SystemExit(f"FAILED: {command} has exited with {result.returncode}:\n{result.stdout}{result.stderr}")
        surface[command] = {field for document in documents_in(result.stdout) for field in fields_of(document)}
    return surface
