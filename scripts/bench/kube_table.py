#!/usr/bin/env python3
"""kube_table.py: prints the figures of kube.sh and steady.sh as Markdown tables.

    python3 scripts/bench/kube_table.py DIR 'SERVER VERSION'...

DIR has the files ROUND.SERVER.tsv. Each value is the median of the rounds. With two servers, the
ratio is the median of the ratios within a round. The exit code is 1 if beachd has failed a crowd.
"""

import sys
from collections import defaultdict
from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import median

from lib.script import help_if_asked

Rounds = dict[str, str]  # The value in each round.
Figures = dict[str, dict[str, dict[str, Rounds]]]  # By phase, name, and server.

INTERVAL_COLUMNS = (
    "writes_per_s", "failed_writes", "write_p99_ms", "event_p50_ms", "event_p99_ms",
    "events_behind", "cpu_cores", "cpu_per_client_cpu", "peak_heap_mib", "cgroup_mib", "disk_mib",
)
CROWD_FAILURES = (
    "lost_events", "repeated_events", "missing_prev_kv",
    "closed_connections", "leader_changes", "failed_lists",
    "unserved_watchers",
)
FAILURES = ("failed_writes", *CROWD_FAILURES)


def read_figures(directory: Path) -> Figures:
    figures: Figures = defaultdict(lambda: defaultdict(lambda: defaultdict(dict)))
    for path in sorted(directory.glob("*.tsv")):
        number, server = path.stem.split(".")
        for line in path.read_text().splitlines():
            phase, name, value = line.split("\t")
            figures[phase][name][server][number] = value
    return figures


def format_median(values: Sequence[float]) -> str:
    if not values:
        return "–"
    value = median(values)
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def cell(name: str, rounds: Rounds) -> str:
    """A median would hide failures in a few rounds, so failures are summed."""
    if name == "error":
        return "; ".join(f"round {number}: {error}" for number, error in rounds.items())
    values = [float(value) for value in rounds.values()]
    return f"{sum(values):,.0f}" if name in FAILURES else format_median(values)


def ratio(name: str, ours: Rounds, theirs: Rounds) -> str:
    if name in ("error", *FAILURES):
        return ""
    pairs = [(float(ours[number]), float(theirs[number])) for number in ours if number in theirs]
    # Leaving out only the rounds in which the peer has 0 would hide its best rounds.
    return format_median([a / b for a, b in pairs] if all(b for _, b in pairs) else [])


def print_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    print()
    for row in (header, ["---"] * len(header), *rows):
        print(f"| {' | '.join(row)} |")


def print_phases(figures: Figures, titles: dict[str, str]) -> None:
    has_ratio = len(titles) == 2
    rows = []
    for phase, names in figures.items():
        for name, by_server in names.items():
            sides = [by_server[server] for server in titles]
            cells = [cell(name, rounds) for rounds in sides]
            if name != "failed_writes" or set(cells) != {"0"}:
                rows.append([phase, name, *cells, *([ratio(name, *sides)] if has_ratio else [])])
    ratio_title = [" ÷ ".join(titles)] if has_ratio else []
    print_table(["Phase", "Figure", *titles.values(), *ratio_title], rows)


def print_intervals(intervals: Figures, server: str, title: str) -> None:
    rows = (
        [phase, *(cell(name, names[name][server]) for name in INTERVAL_COLUMNS)]
        for phase, names in intervals.items()
    )
    print_table([title, *INTERVAL_COLUMNS], rows)


def main() -> None:
    help_if_asked(__doc__, len(sys.argv) < 3)
    figures = read_figures(Path(sys.argv[1]))
    titles = {title.split()[0]: title for title in sys.argv[2:]}
    intervals = {p: figures.pop(p) for p in list(figures) if p.startswith("interval_")}
    print_phases(figures, titles)
    if intervals:
        for server, title in titles.items():
            print_intervals(intervals, server, title)

    failed = [name for name in CROWD_FAILURES if cell(name, figures["crowd"][name]["beachd"]) != "0"]
    if failed:
        print(f"\nbeachd has FAILED: {', '.join(failed)}")
        sys.exit(1)


if __name__ == "__main__":
    main()
