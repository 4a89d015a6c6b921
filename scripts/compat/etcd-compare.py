#!/usr/bin/env python3
"""etcd-compare.py: sends the same commands of etcdctl to etcd and to beachd, and compares the answers.

    python3 scripts/compat/etcd-compare.py                                          with the etcdctl in PATH
    ETCDCTL=etcdctl:other/bin/etcdctl python3 scripts/compat/etcd-compare.py         with each of these programs

Ids, terms, the time left of a lease, gaps between revisions, and the grouping of events into responses may differ. A few known differences are
printed with their reasons. The script then copies keys with `etcdctl make-mirror` from etcd to beachd and back while they change, and compares
all keys and values.

It needs etcd and etcdctl (Debian: etcd-server, etcd-client), and it exits with 3 without them. Variables: BEACHD (target/release/beachd),
ETCD (etcd), ETCDCTL (etcdctl).

scripts/compat/etcd-versions.sh runs it with etcdctl 3.4 and 3.5.
"""
import base64
import contextlib
import itertools
import json
import os
import random
import re
import shlex
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from lib.launch import Launcher, free_ports, member_flags
from lib.script import TARGET, help_if_asked, need

BEACHD = os.environ.get("BEACHD", str(TARGET / "release/beachd"))
ETCD = os.environ.get("ETCD", "etcd")
ETCDCTLS = os.environ.get("ETCDCTL", "etcdctl").split(":")
# The programs take variables with these prefixes for their settings.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "BEACHD"))}
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
IGNORED_FIELDS = {"cluster_id", "member_id", "raft_term"}
KNOWN_DIFFERENCES = {
    **{f"get '' --prefix --sort-by {target} --limit 2": "without an order, etcd sorts only the first keys" for target in ["MODIFY", "VERSION", "VALUE"]},
}
WATCH_START_S, WATCH_SILENCE_S = 3, 0.5  # how long a watch may take for its first response, and for each later one
MIRROR_KEYS, MIRROR_WRITES = 1_100, 300  # make-mirror reads pages of 1,000 keys


def commands() -> Iterator[str]:
    """@N is etcd's revision N, and %N is the N-th lease. A transaction is `txn COMPARES | THEN | ELSE`, with `;` between lines.

    A watch that ends with `&` runs beside the next commands, and `wait N` returns the events of the N-th such watch.
    """
    yield from ["get a", "get '' --prefix", "del a"]
    background = ["a", "b/ --prefix --prev-kv", "t u --prev-kv", "l/ --prefix", "a z", "a z --prev-kv", "none"]
    yield from (f"watch {keys} &" for keys in background)
    for key, value in zip("a b/1 b/2 b/3 c d b/2 a b/2 bb".split(), "5 9 1 7 3 8 2 4 6 0".split()):
        yield f"put {key} {value} --prev-kv"  # revisions 2 to 11
    ranges = ["a", "none", "a c", "c a", "b b", "b/ --prefix", "b --from-key", "'' --prefix", "'' --from-key", "z --prefix"]
    options = ["", "--limit 1", "--limit 3", "--keys-only", "--consistency s", "--rev @5", "--rev @9 --limit 2"]
    yield from (f"get {keys} {option}" for keys, option in itertools.product(ranges, options))
    sorts = itertools.product(["KEY", "CREATE", "MODIFY", "VERSION", "VALUE"], ["", "--order ASCEND", "--order DESCEND"], ["", "--limit 2", "--keys-only"])
    yield from (f"get '' --prefix --sort-by {target} {order} {option}" for target, order, option in sorts)
    yield from (f"get '' --prefix --rev @{revision}" for revision in range(1, 12))
    operands = [("ver", "2"), ("ver", "0"), ("create", "@2"), ("mod", "@9"), ("mod", "@10"), ("val", "4"), ("val", "")]
    compares = itertools.product(["a", "none"], operands, ["=", "!=", "<", ">"])
    yield from (f'txn {target}("{key}") {relation} "{value}" | get a | get c' for key, (target, value), relation in compares)
    yield from ["get a --rev 1000000", "get ''", "put '' v", "del ''", "put e ''", "get e", "put 'späť €' 'x y'", "get sp --prefix"]
    yield from [f"put {'k' * 8192} v", "get k --prefix", f"put large {'v' * 100_000}", "get large", "del k m"]
    for transaction in [
        "| |",
        "| put t 1 |",
        "| get t; put t 2; get t |",
        "| put t/1 1; put t/2 2; put t/3 3; get t/ --prefix |",
        "| del t/1; get t/ --prefix; put t/4 4 |",
        "| put t 3 --prev-kv; del t/2 --prev-kv |",
        "| del none; get t |",
        "| put t 1; put t 2 |",
        "| put t 1; del t |",
        "| put t/9 1; del t/ --prefix |",
        "| del t; del t |",
        "| get a | put t 1; put t 2",
        "| put u 1; put none --ignore-value |",
        "| put u 1; put v 1 --lease 7fff |",
        "| put u 1; get a --rev 1000000 |",
        "| get a --rev @2; put a 10; get a --rev @9 |",
        'create("lock") = "0" | put lock me | get lock',
        'create("lock") = "0" | put lock you | get lock',
        'val("lock") = "me"; ver("lock") = "1" | put lock again | del lock',
        'val("lock") = "again"; ver("lock") = "1" | put lock third | del lock',
        "| " + "; ".join(f"put many/{n} {n}" for n in range(128)) + " |",
        "| " + "; ".join(f"put many/{n} {n}" for n in range(129)) + " |",
    ]:
        yield from [f"txn {transaction}", "get l v"]
    yield from ["lease list", "lease grant 600", "lease grant 900", "lease grant 9000000001", "lease list"]
    yield from ["put l/1 1 --lease %1", "put l/2 2 --lease %1", "put l/3 3 --lease %2", "put l/4 4 --lease %2", "put l/5 5 --lease 7fff"]
    for change in ["l/1 6 --ignore-lease", "l/2 --ignore-value --lease %2", "l/3 7", "l/4 --ignore-value --ignore-lease --prev-kv"]:
        yield from [f"put {change}", "get l/ --prefix", "lease timetolive %2 --keys"]
    yield from ["put none --ignore-value", "put none v --ignore-lease", "put l/1 v --ignore-lease --lease %1"]
    for lease in ["%1", "%1", "%2", "7fff"]:
        yield from [f"lease keep-alive --once {lease}", f"lease timetolive {lease}", f"lease revoke {lease}", "get l/ --prefix"]
    watched = ["a", "b/ --prefix", "t u", "l/ --prefix", "'' --prefix"]
    yield from (f"watch {keys} {option}" for keys, option in itertools.product(watched, ["--rev @1", "--rev @9", "--rev @3 --prev-kv"]))
    yield from ["watch none --rev @2", "watch a --rev 1000000", "watch c a --rev @2", "watch b b --rev @2"]
    yield from ["lease list", "compaction 1000000", "compaction @6", "compaction @6", "compaction @3", "get a --rev @5", "get a --rev @6"]
    yield from (f"watch a e --rev @{revision} {option}" for revision, option in itertools.product([5, 6, 7], ["", "--prev-kv"]))
    yield from ["compaction @10 --physical", "get '' --prefix --rev @9", "get '' --prefix --rev @10", "txn | get a --rev @9 |", "alarm list"]
    for keys in ["a", "a", "c a", "b/1 b/3 --prev-kv", "many/1 --prefix", "many/ --prefix --prev-kv", "s --from-key --prev-kv", "'' --prefix"]:
        yield from [f"del {keys}", "get '' --prefix --keys-only"]
    yield from ["put a again", "get a", "get a --user nobody:secret", "watch '' --prefix --rev @11 --prev-kv"]
    yield from (f"wait {number}" for number in range(1, len(background) + 1))
    yield from auth_commands()


def auth_commands() -> Iterator[str]:
    yield from ["user list", "role list", "user add app:shell", "user add app:other", "user get app", "user get none", "user delete none"]
    yield from ["role add r", "role add r", "role get r", "role get none", "role delete none", "role grant-permission none read a"]
    yield from ["user grant-role app none", "user grant-role none r", "user revoke-role app r", "user grant-role app r", "user grant-role app r"]
    for permission in ["read a", "readwrite a", "write b d", "readwrite p/ --prefix", "read x --from-key"]:
        yield from [f"role grant-permission r {permission}", "role get r"]
    yield from ["auth enable", "user add root:sand", "auth enable", "get a", "get a --user app:wrong", "user list --user app:shell"]
    uses = ["get a", "put a 1", "get a0", "get b", "put c 1", "put d 1", "get p/ --prefix", "get p --prefix", "get y --from-key", "put y 1"]
    yield from (f"{use} --user app:shell" for use in uses)
    changes = ["user list", "role list", "user get root", "user delete root", "user revoke-role root root", "role delete root"]
    changes += ["role revoke-permission r b", "role revoke-permission r b d", "role get r", "role delete r", "user get app"]
    yield from (f"{change} --user root:sand" for change in changes)
    yield from ["get a --user app:shell", "auth disable --user root:sand", "role delete root", "user get root", "user delete app", "get a"]


def becomes_true(condition: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + 180
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if condition():
                return True
        time.sleep(0.5)
    return False


class Watch:
    """`etcdctl watch`, which runs until `end` or until `stack` closes."""

    def __init__(self, stack: contextlib.ExitStack, arguments: list[str]) -> None:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.output, self.errors = directory / "output", directory / "errors"
        with self.output.open("w") as output, self.errors.open("w") as errors:
            self.process = stack.enter_context(subprocess.Popen(arguments, env=ENVIRONMENT, stdin=subprocess.PIPE, stdout=output, stderr=errors, bufsize=0))
        stack.callback(self.process.kill)

    def begin_interactive(self, command: str) -> bool:
        """etcdctl does not print that a watch has begun, but it prints the answer to a later progress request."""
        assert self.process.stdin
        self.process.stdin.write(f"{command}\nprogress\n".encode())
        return becomes_true(lambda: self.output.stat().st_size > 0)

    def end(self) -> dict[str, Any]:
        """Waits until the output stops growing. The exit code is 0 if the watch is still running then."""
        size, deadline = 0, time.monotonic() + WATCH_START_S
        while time.monotonic() < deadline and self.process.poll() is None:
            time.sleep(0.1)
            if size < (size := self.output.stat().st_size):
                deadline = time.monotonic() + WATCH_SILENCE_S
        code = self.process.poll() or 0
        self.process.kill()
        responses = [json.loads(line) for line in self.output.read_text().splitlines() if line.startswith("{")]
        events = [event for response in responses for event in response["Events"] or []]
        canceled = [{"compact_revision": response["CompactRevision"]} for response in responses if response["Canceled"]]
        return {"exit": code, "output": {"events": events, "canceled": canceled}, "errors": without_log(self.errors.read_text())}


def without_log(errors: str) -> list[str]:
    """The client's log has times and addresses."""
    return [line for line in errors.splitlines() if not line.startswith('{"level"')]


class Server:
    """An empty etcd or beachd, which runs until `stack` closes."""

    def __init__(self, stack: contextlib.ExitStack, name: str) -> None:
        self.stack, self.name = stack, name
        self.address, peer = (f"127.0.0.1:{port}" for port in free_ports(2))
        self.revisions = {1: 1}  # from etcd's revision to the one of this server
        self.leases: list[int] = []
        self.watches: list[Watch] = []
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.launcher = stack.enter_context(Launcher(work, (OSError,)))
        command = [ETCD] if name == "etcd" else [BEACHD, "--http=off"]
        self.launcher.start(name, *command, f"--data-dir={work}/data", *member_flags(name, 1, self.address, [peer]), env=ENVIRONMENT)
        self.launcher.wait_until_ready(name, lambda: self.contents() == {})

    def post(self, call: str, **fields: str) -> Any:
        body = json.dumps({name: base64.b64encode(text.encode()).decode() for name, text in fields.items()})
        with HTTP.open(f"http://{self.address}/v3/kv/{call}", body.encode(), timeout=10) as response:
            return json.load(response)

    def contents(self) -> dict[str, str]:
        return {entry["key"]: entry["value"] for entry in self.post("range", key="\0", range_end="\0").get("kvs", [])}

    def ask(self, etcdctl: str, command: str) -> dict[str, Any]:
        command = re.sub(r"@(\d+)", lambda found: str(self.revisions[int(found[1])]), command)
        command = re.sub(r"%(\d+)", lambda found: f"{self.leases[int(found[1]) - 1]:x}", command)
        program, lines = [etcdctl, "--endpoints", self.address, "--write-out", "json"], ""
        if command.startswith("wait"):
            return self.watches[int(command.split()[1]) - 1].end()
        if command.endswith("&"):
            self.watches.append(Watch(self.stack, [*program, "watch", "--interactive"]))
            return {"exit": 0, "output": self.watches[-1].begin_interactive(command.removesuffix(" &"))}
        if command.startswith("watch"):
            return Watch(self.stack, [*program, *shlex.split(command)]).end()
        if command.startswith("txn"):
            for part in command.removeprefix("txn").split("|"):
                lines += "".join(f"{line.strip()}\n" for line in part.split(";") if line.strip()) + "\n"
            command = "txn"
        result = subprocess.run([*program, *shlex.split(command)], input=lines, env=ENVIRONMENT, capture_output=True, text=True, timeout=30)
        output: Any = json.loads(result.stdout) if result.stdout.startswith("{") else re.sub(r"\d+", "N", result.stdout)
        if command.startswith("lease grant") and result.returncode == 0:
            self.leases.append(output["ID"])
        return {"exit": result.returncode, "output": output, "errors": without_log(result.stderr)}

    def normalized(self, value: Any, field: str = "") -> Any:
        """The answer with etcd's revisions, and with the numbers of the leases instead of their ids."""
        if isinstance(value, dict):
            return {name: self.normalized(inner, name) for name, inner in value.items() if name not in IGNORED_FIELDS}
        if isinstance(value, list):
            items = [self.normalized(inner) for inner in value]
            return sorted(items, key=str) if field in ("keys", "leases") else items
        if field in ("create_revision", "mod_revision", "compact_revision") and value:
            return next((common for common, own in self.revisions.items() if own == value), f"unknown revision {value}")
        if field == "revision":  # A header may name a revision in a gap.
            return max((common for common, own in self.revisions.items() if own <= value), default=0)
        if field in ("ID", "id", "lease") and value in self.leases:
            return f"lease {self.leases.index(value) + 1}"
        return "positive" if field == "ttl" and value > 0 else value


def revision_of(answer: dict[str, Any]) -> int:
    output = answer["output"]
    return int(output.get("header", output).get("revision", 0)) if isinstance(output, dict) else 0


def without_headers(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: without_headers(field) for name, field in value.items() if name != "header"}
    return [without_headers(item) for item in value] if isinstance(value, list) else value


def compare(etcdctl: str) -> bool:
    different = known = refused = events = 0
    with contextlib.ExitStack() as stack:
        servers = [Server(stack, "etcd"), Server(stack, "beachd")]
        for count, command in enumerate(commands(), 1):
            answers = [server.ask(etcdctl, command) for server in servers]
            if (revision := revision_of(answers[0])) > max(servers[0].revisions):
                for server, answer in zip(servers, answers):
                    # If the revision of this server has not grown, the answers differ below.
                    server.revisions[revision] = max(revision_of(answer), max(server.revisions.values()) + 1)
            expected, actual = (server.normalized(answer) for server, answer in zip(servers, answers))
            refused += expected["exit"] != 0
            events += json.dumps(expected).count('"kv":')
            if command == "alarm list":  # etcd 3.4 sends no header here
                expected, actual = (without_headers(answer) for answer in (expected, actual))
            if expected != actual and actual["exit"] == 0 and (reason := KNOWN_DIFFERENCES.get(" ".join(command.split()))):
                known += 1
                print(f"known: {command}: {reason}", flush=True)
            elif expected != actual:
                different += 1
                print(f"DIFFERENT {command:.200}\n  etcd:   {json.dumps(expected):.1500}\n  beachd: {json.dumps(actual):.1500}", flush=True)
    print(f"{count} commands with {events} watch events; {refused} of the commands fail with etcd: {known} known and {different} other differences", flush=True)
    return different == 0


def write(server: Server, count: int, dice: random.Random) -> None:
    for _ in range(count):
        key, kind = f"key/{dice.randrange(MIRROR_KEYS):04}", dice.random()
        if kind < 0.8:
            server.post("put", key=key, value=str(dice.random()))
        else:
            server.post("deleterange", key=key, range_end="" if kind < 0.98 else key[:-1] + ":")


def mirror(etcdctl: str) -> bool:
    dice, all_equal = random.Random(1), True
    with contextlib.ExitStack() as stack:
        servers = [Server(stack, name) for name in ["etcd", "beachd", "etcd"]]
        for number in range(MIRROR_KEYS):
            servers[0].post("put", key=f"key/{number:04}", value="first")
        for source, target in itertools.pairwise(servers):
            source.launcher.start("mirror", etcdctl, "--endpoints", source.address, "make-mirror", target.address, env=ENVIRONMENT)
            # The writes begin after make-mirror has chosen its revision, so that its watch must deliver them.
            has_begun = becomes_true(lambda: bool(target.contents()))
            write(source, MIRROR_WRITES, dice)
            expected = source.contents()
            is_equal = has_begun and becomes_true(lambda: target.contents() == expected)
            source.launcher.stop("mirror")
            verdict = "equal" if is_equal else f"DIFFERENT: {len(expected.items() - target.contents().items())} of them are missing or old"
            print(f"make-mirror from {source.name} to {target.name} during {MIRROR_WRITES} writes: {len(expected)} keys, {verdict}", flush=True)
            all_equal &= is_equal
    return all_equal


def main() -> int:
    help_if_asked(__doc__, is_usage_error=bool(sys.argv[1:]))
    need(BEACHD, ETCD, *ETCDCTLS)
    results = []
    for etcdctl in ETCDCTLS:
        print(subprocess.check_output([etcdctl, "version"], env=ENVIRONMENT, text=True).splitlines()[0], flush=True)
        results += [compare(etcdctl), mirror(etcdctl)]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
