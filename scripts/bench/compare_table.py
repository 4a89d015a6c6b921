#!/usr/bin/env python3
"""Makes table.md, throughput.svg, and latency.svg of the reports that compare.sh left in a directory (ROUND.SIDE.CASE.json).

    compare_table.py DIRECTORY COMMAND      COMMAND repeats the measurement: it stands below the tables

Figures are medians over the rounds, ratios medians of the ratios within a round. "ideal" is the better of its two kinds in each round.
"""
import collections, json, os, statistics, sys

NAMES = {"beachd": "beachd, native", "grpc": "beachd, gRPC", "etcd": "etcd", "valkey": "Valkey", "redis": "Redis", "ideal": "the ideal"}
COLORS = {"beachd": "#3b7ddd", "grpc": "#2fa39a", "etcd": "#e0702f", "valkey": "#d0506a", "redis": "#a0405a", "ideal": "#8a8f98"}
ORDER = ["ideal", "beachd", "grpc", "valkey", "redis", "etcd"]


def read(directory):
    """The reports as {case: {side: {round: report}}}; cases in the order in which they were measured first."""
    runs = collections.defaultdict(lambda: collections.defaultdict(dict))
    paths = [os.path.join(directory, name) for name in os.listdir(directory) if name.endswith(".json")]
    for path in sorted(paths, key=os.path.getmtime):
        number, side, case, _ = os.path.basename(path).split(".")
        with open(path) as file:
            report = json.load(file)
        server, _, nodes = side.partition("-")
        if server in ("inline", "helper"):
            side = "ideal-" + nodes
            other = runs[case][side].get(number)
            if other and other["throughput_ops_s"] > report["throughput_ops_s"]:
                continue
        runs[case][side][number] = report
    return runs


def name(side):
    server, _, nodes = side.partition("-")
    path = os.path.join(directory, server + ".version")
    version = " " + open(path).read().strip() if os.path.exists(path) else ""
    return NAMES[server] + version + ("" if nodes == "1" else f", {nodes} nodes")


def label(runs, case):
    """The workload exactly, with version and hash, and the shape."""
    report = next(report for side in runs[case].values() for report in side.values())
    clients, _, pipeline = case.rpartition("-")[2].partition("x")
    return report["workload_id"], f"{clients} × {pipeline}"


def short(value):
    return f"{value / 1e3:.1f} k" if value >= 1000 else f"{value:.0f}"


def median(reports, figure):
    return statistics.median(figure(report) for report in reports.values())


def main_op(report):
    """The figures of the operation that there was the most of."""
    return max(report["ops"].values(), key=lambda op: op["count"])


def ratio(runs, a, b):
    both = [r for r in runs.get(a, {}) if r in runs.get(b, {})]
    if not both:
        return "–"
    return f"{statistics.median(runs[a][r]['throughput_ops_s'] / runs[b][r]['throughput_ops_s'] for r in both):.2f}"


def share(report):
    """Of what the machine could do at all just before the run; None where nobody looked, and for scans and batches."""
    return report.get("of_echo" if report.get("probe_row") == "echo" else "of_ideal")


def table(head, rows):
    lines = ["| " + " | ".join(head) + " |", "|" + "---|" * len(head)]
    return "\n".join(lines + ["| " + " | ".join(row) + " |" for row in rows]) + "\n"


def tables(runs, sides):
    """Throughput with ratios, as a share of what the machine can do, latency, and what it cost the processors."""
    rivals = {"beachd": ("ideal", "valkey", "redis", "etcd"), "grpc": ("etcd",)}
    pairs = [(a, b) for a in sides for b in sides if b.partition("-")[0] in rivals.get(a.partition("-")[0], ())
             and a.partition("-")[2] == b.partition("-")[2]]
    head = ["workload", "clients × in flight"]

    def cells(case, cell):
        return [*label(runs, case), *(cell(runs[case][side]) if side in runs[case] else "–" for side in sides)]

    def cores(reports):
        servers = median(reports, lambda r: sum(server["cpu"] or 0 for server in r["servers"]))
        return f"{servers:.2f} + {median(reports, lambda r: r['client_cpu']):.2f}"

    def rate(reports):
        bound = any(not report["valid"] for report in reports.values())
        return short(median(reports, lambda r: r["throughput_ops_s"])) + ("*" if bound else "")

    def possible(reports):
        shares = [s for s in map(share, reports.values()) if s is not None]
        return f"{statistics.median(shares):.2f}" if shares else "–"

    throughput = [cells(case, rate) + [ratio(runs[case], *p) for p in pairs] for case in runs]
    latency = [cells(case, lambda r: f"{median(r, lambda r: main_op(r)['p50_us']):.0f} / {median(r, lambda r: main_op(r)['p99_us']):.0f}") for case in runs]
    cost = [cells(case, cores) for case in runs]
    names = [name(side) for side in sides]
    yield "Operations a second:\n", table(head + names + [f"{name(a)} ÷ {name(b)}" for a, b in pairs], throughput)
    if any(share(report) is not None for case in runs.values() for side in case.values() for report in side.values()):
        probed = [side for side in sides if not side.startswith("ideal")]
        rows = [[*label(runs, case), *(possible(runs[case].get(side, {})) for side in probed)] for case in runs]
        title = ("Throughput as a share of the machine's limit, which a server without storage measured just before each run. If at least 10 % of the "
                 "operations are reads, this server only echoes requests. Otherwise, it syncs each put on the same number of nodes. Scans and batches "
                 "have no limit to compare with:\n")
        yield title, table(head + [name(side) for side in probed], rows)
    yield "Latency of the most frequent operation, p50 / p99 in µs:\n", table(head + names, latency)
    yield "Processor time, in cores: the servers + the load generator:\n", table(head + names, cost)


def bars(runs, sides, title, figure, text):
    """Groups of horizontal bars, one for each side, with their values written beside them."""
    left, width, bar, gap = 185, 895, 11, 10
    values = {(case, side): median(runs[case][side], figure) for case in runs for side in sides if side in runs[case]}
    most = max(values.values())
    out, y, x = [], 32, left
    for side in sides:
        if x + 16 + 7 * len(name(side)) > width:
            x, y = left, y + 18
        out.append(f'<rect x="{x}" y="{y}" width="11" height="11" rx="2" fill="{color(side)}" fill-opacity="{opacity(side)}"/><text x="{x + 16}" y="{y + 10}">{name(side)}</text>')
        x += 40 + 7 * len(name(side))
    y += 30
    for case in runs:
        there = [side for side in sides if (case, side) in values]
        out.append(f'<text x="{left - 10}" y="{y + bar * len(there) / 2 + 4}" text-anchor="end">{" ".join(label(runs, case))}</text>')
        for side in there:
            value = values[case, side]
            long = max(value / most * (width - left - 70), 1)
            out.append(f'<rect x="{left}" y="{y}" width="{long:.1f}" height="{bar - 1}" fill="{color(side)}" fill-opacity="{opacity(side)}"/>'
                       f'<text class="value" x="{left + long + 5:.1f}" y="{y + 8.5}">{text(value)}</text>')
            y += bar
        y += gap
    style = ("text{font:12px system-ui,sans-serif;fill:#222}.value{font-size:10px}.title{font-weight:600;font-size:13px}"
             "@media(prefers-color-scheme:dark){text{fill:#ddd}}")
    return (f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {y}" width="{width}" height="{y}"><style>{style}</style>'
            f'<text class="title" x="{left}" y="18">{title}</text>\n' + "\n".join(out) + "\n</svg>\n")


def color(side):
    return COLORS[side.partition("-")[0]]


def opacity(side):
    return 1 if side.endswith("-1") else 0.55


directory, command = sys.argv[1:]
runs = read(directory)
if not runs:
    sys.exit(f"{directory} has no reports")
sides = sorted({side for case in runs.values() for side in case},
               key=lambda side: (side.partition("-")[2], ORDER.index(side.partition("-")[0])))
reports = [report for case in runs.values() for side in case.values() for report in side.values()]
rounds = max(len(side) for case in runs.values() for side in case.values())
environment = reports[0]["environment"]
with open(os.path.join(directory, "table.md"), "w") as out:
    for title, text in tables(runs, sides):
        out.write(f"{title}\n{text}\n")
    out.write(f"Medians of {rounds} rounds of {reports[0]['duration_s']:g} s; {reports[0]['keys']} keys; commit {environment['commit']}, {environment['cores']} cores of "
              f"{environment['cpu']}, Linux {environment['kernel']}, {environment['filesystem']}. \\* The load generator used more than 90 % of a core.\n\n"
              f"```\n{command}\n```\n")
plots = {
    "throughput": ("Operations a second", lambda r: r["throughput_ops_s"], short),
    "latency": ("99th percentile of the most frequent operation, ms", lambda r: main_op(r)["p99_us"], lambda us: f"{us / 1e3:.1f}"),
}
for file, (title, figure, text) in plots.items():
    with open(os.path.join(directory, file + ".svg"), "w") as out:
        out.write(bars(runs, sides, title, figure, text))
print(open(os.path.join(directory, "table.md")).read())
