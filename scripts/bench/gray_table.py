#!/usr/bin/env python3
"""gray_table.py: prints the results of gray.sh as Markdown tables, and checks BeachDB's targets.

    python3 scripts/bench/gray_table.py FILE...

Each cell is BeachDB / etcd. The first table of faults describes the clients that know all nodes,
and the second one those with one endpoint. A return time of "inf" means that a client has not
returned, for example because its node has exited. If a scenario has several runs with the same
options, the last one counts. The exit code is 1 if BeachDB misses a target.
"""

import json
import math
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from enum import Enum, auto
from pathlib import Path
from typing import Any, NamedTuple

from lib.script import help_if_asked

Figures = dict[str, Any]  # The field "figures" of one run.
Pair = dict[str, Figures]  # By server.


class Target(Enum):
    """What clients can expect during a fault. Each target includes the ones before it."""

    AS_ETCD = auto()  # No figure is worse than etcd's.
    LEASES = auto()  # No lease is lost.
    UNHARMED = auto()  # No request fails after the first 3 s, and no watch is silent for longer.


class Fault(NamedTuple):
    target: Target
    # One of these doctor rules must name the sick node. With no rules, only notes are allowed.
    rules: list[str]


FAULTS = {
    "healthy": Fault(Target.UNHARMED, []),
    "disks-of-all-stutter": Fault(Target.AS_ETCD, ["slow_disk", "disk_stall"]),
    "rolling-restart": Fault(Target.AS_ETCD, []),
    "disk-slow": Fault(Target.UNHARMED, ["slow_disk"]),
    "disk-syncs-hang": Fault(Target.UNHARMED, ["slow_disk"]),
    "disk-all-hangs": Fault(Target.UNHARMED, ["slow_disk"]),
    "disk-stutters": Fault(Target.UNHARMED, ["slow_disk", "disk_stall"]),
    "nearly-full": Fault(Target.UNHARMED, ["low_disk", "read_only"]),
    "full": Fault(Target.UNHARMED, ["low_disk", "read_only"]),
    "throttled": Fault(Target.UNHARMED, ["throttled"]),
    "frozen": Fault(Target.AS_ETCD, ["down"]),
    "killed": Fault(Target.AS_ETCD, ["down"]),
    "one-link-cut": Fault(Target.UNHARMED, ["cut_link"]),
    "port-blocked": Fault(Target.UNHARMED, ["cut_link"]),
    "deaf": Fault(Target.AS_ETCD, ["cut_link"]),
    "mute": Fault(Target.AS_ETCD, ["cut_link"]),
    "isolated": Fault(Target.AS_ETCD, ["cut_link"]),
    "blackholed": Fault(Target.AS_ETCD, ["down"]),
    "loss-5": Fault(Target.UNHARMED, ["lossy_link"]),
    "loss-20": Fault(Target.UNHARMED, ["lossy_link"]),
    "far": Fault(Target.UNHARMED, ["distant", "slow_link"]),
    "link-400k": Fault(Target.LEASES, ["distant", "slow_link"]),
    "link-1m": Fault(Target.UNHARMED, []),  # The load needs only half of this link.
    "link-10m-burst": Fault(Target.LEASES, ["distant", "slow_link"]),
    "wall-clock": Fault(Target.UNHARMED, ["clocks"]),
    "boot-clock": Fault(Target.UNHARMED, ["stood_still"]),
}

# Every run forms a new cluster, so this finding is always true.
IGNORED_RULES = {"new_cluster"}

MAX_SILENCE_SECONDS = 3
NOISE_FACTOR = 1.2


class Column(NamedTuple):
    title: str
    read: Callable[[Figures], Any]  # Returns a number.
    decimals: int = 0
    # A figure is worse than etcd's if it exceeds etcd's * factor + slack.
    slack: float = math.inf
    factor: float = NOISE_FACTOR

    def cell(self, pair: Pair) -> str:
        return " / ".join(f"{self.read(pair[server]):,.{self.decimals}f}" if server in pair else "–" for server in ("beachd", "etcd"))

    def is_worse(self, pair: Pair) -> bool:
        return "etcd" in pair and self.read(pair["beachd"]) > self.read(pair["etcd"]) * self.factor + self.slack


def total(group: Figures, field: str) -> int:
    return int(group["put"][field] + group["get"][field])


def round_trips(kind: str) -> Column:
    return Column(kind.replace("_", " ").capitalize(), lambda f: f["round_trips"][kind], decimals=1, slack=0)


LATE = Column("Failed after 3 s", lambda f: total(f["spread"], "failed_late"), slack=0)
LEASES = Column("Lost leases", lambda f: f["spread"]["lost_leases"], slack=0)
SILENCE = Column("Watch silence, s", lambda f: f["spread"]["watch_silence_ms"] / 1000, decimals=1, slack=1)
TERMS = Column("Term changes", lambda f: f["term_changes"])
FAILED = Column("Failed requests", lambda f: total(f, "failed"))
SENT_AWAY = Column("Clients sent away", lambda f: f["sent_away"])

FAULT_COLUMNS = [
    Column("Failed puts", lambda f: f["spread"]["put"]["failed"], slack=5),
    Column("Failed gets", lambda f: f["spread"]["get"]["failed"], slack=5),
    LATE,
    LEASES,
    SILENCE,
    Column("Put p50, ms", lambda f: f["spread"]["put"].get("p50_ms", math.inf), decimals=1, slack=5),
    TERMS,
]
ONE_ENDPOINT_COLUMNS = [
    Column("Failed requests", lambda f: f["failed"], slack=0, factor=1.1),
    Column("Return after the fault, s", lambda f: f.get("return_ms", math.inf) / 1000, decimals=1, slack=2, factor=1),
]
ROUND_TRIP_COLUMNS = [
    *(round_trips(kind) for kind in ("single_put", "single_get", "paced_put", "paced_get", "flood_put")),
    Column("Flood, puts/s", lambda f: f["flood_puts_per_s"]),
    Column("Failed requests", lambda f: f["failed"], slack=0),
]
FULL_LOAD_COLUMNS = [Column("Requests", lambda f: total(f, "sent")), FAILED, TERMS, SENT_AWAY]


def check_doctor(rules: list[str], figures: Figures) -> Iterator[str]:
    findings = figures["doctor"]["findings"]
    if findings is None:
        yield "doctor has failed"
    elif not rules:
        for rule in sorted({finding["rule"] for finding in findings if finding["level"] != "note"} - IGNORED_RULES):
            yield f"doctor reports `{rule}`"
    elif not any(finding["rule"] in rules and figures["sick_node"] in finding["nodes"] for finding in findings):
        yield f"doctor lacks `{rules[0]}`"


def check_fault(scenario: str, figures: Figures) -> Iterator[str]:
    fault = FAULTS[scenario.removeprefix("leader-").removeprefix("follower-")]
    if fault.target != Target.AS_ETCD and LEASES.read(figures) > 0:
        yield "lost leases"
    if fault.target == Target.UNHARMED:
        if LATE.read(figures) > 0:
            yield "late failures"
        if SILENCE.read(figures) > MAX_SILENCE_SECONDS:
            yield "silent watch"
    yield from check_doctor(fault.rules, figures)


def check_full_load(_scenario: str, figures: Figures) -> Iterator[str]:
    for column in (FAILED, TERMS, SENT_AWAY):
        if column.read(figures) > 0:
            yield column.title.lower()


class Table:
    def __init__(self, columns: list[Column], check: Callable[[str, Figures], Iterator[str]] | None = None) -> None:
        self.columns = columns
        self.check = check
        self.rows: dict[str, Pair] = defaultdict(dict)

    def misses(self, name: str) -> list[str]:
        pair = self.rows[name]
        if "beachd" not in pair:
            return []

        misses = list(self.check(name, pair["beachd"])) if self.check else []
        worse = [column.title.split(",")[0].lower() for column in self.columns if column.is_worse(pair)]
        if worse:
            misses.append("worse than etcd: " + ", ".join(worse))
        return misses

    def show(self) -> None:
        print_row(["Scenario", *(column.title for column in self.columns), "Missed targets"])
        print("|---" * (len(self.columns) + 2) + "|")
        for name, pair in sorted(self.rows.items()):
            verdict = "; ".join(self.misses(name)) or ("none" if len(pair) == 2 else "not compared")
            print_row([name, *(column.cell(pair) for column in self.columns), verdict])


def print_row(cells: Sequence[str]) -> None:
    print("| " + " | ".join(cells) + " |")


def add_run(tables: dict[str, Table], run: dict[str, Any]) -> None:
    scenario, server, figures = run["scenario"], run["server"], run["figures"]
    options = f"{run['nodes']} nodes" + (", TLS" if run["tls"] else "")

    if scenario.startswith("rtt-"):
        table = tables.setdefault(f"Median latency in round trips, {options}", Table(ROUND_TRIP_COLUMNS))
        for role in figures:
            table.rows[f"{scenario}, {role}"][server] = figures[role]
    elif scenario == "full-load":
        table = tables.setdefault(f"Full load for {run['seconds']} s, {options}", Table(FULL_LOAD_COLUMNS, check_full_load))
        table.rows[scenario][server] = figures
    else:
        options += ", native client" if run["native"] else ""
        table = tables.setdefault(f"Faults of {run['seconds']} s, {options}", Table(FAULT_COLUMNS, check_fault))
        table.rows[scenario][server] = figures
        # The file may also have runs of an older version.
        if "one_endpoint" in figures:
            table = tables.setdefault(f"Faults of {run['seconds']} s, {options}, clients with one endpoint", Table(ONE_ENDPOINT_COLUMNS))
            table.rows[scenario][server] = figures["one_endpoint"]


def main() -> int:
    help_if_asked(__doc__)
    tables: dict[str, Table] = {}
    for file in sys.argv[1:]:
        for line in Path(file).read_text().splitlines():
            add_run(tables, json.loads(line))
    if not tables:
        sys.exit("gray_table.py: there are no results; see --help")

    for title, table in sorted(tables.items()):
        print(f"{title} (BeachDB / etcd):\n")
        table.show()
        print()

    missed = [bool(table.misses(name)) for table in tables.values() for name in table.rows]
    print(f"{sum(missed)} of {len(missed)} rows miss a target.")
    return int(any(missed))


if __name__ == "__main__":
    sys.exit(main())
