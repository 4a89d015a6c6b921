#!/usr/bin/env python3
"""A model of regions on more machines than this one. docs/internals/measurements.md#what-fails-first has its limits.

    python3 scripts/bench/scaling_model.py [COSTS]       default: scripts/bench/region-costs.json

COSTS has the measured costs of one put. `python3 scripts/bench/regions.py speed` writes those of your machine to target/region-costs.json.
None of the printed figures is a measurement.
"""

import json
import math
import sys
from pathlib import Path

from lib.script import help_if_asked

# The assumed hardware.
MACHINES, CORES = 3, 8
DISK_BYTES_PER_S = 2e9
NETWORK_BYTES_PER_S = 10e9 / 8
DISK_BYTES = 16e12  # the part of a machine's disks that tables may fill

ROW_BYTES = 16 + 256
MESSAGE_BYTES = ROW_BYTES + 40  # with the headers of a batch and a log entry
SNAPSHOT_BYTES_PER_S = 288e6  # measured by scripts/bench/catch-up.sh
WANTED_REGION_BYTES = 250e9

# Limits and sizes of the program.
REPLICAS, MAX_REGIONS, MAX_HOSTED = 3, 256, 32
TABLE_BYTES, MAX_SNAPSHOT_TABLES = 64 << 20, 139_000
BUFFER_BYTES = (5 * 64 + 160) << 20  # of each region: five memtables of 64 MiB, and the least share of --request-memory
INDEX_SHARE = 10 / 8 / ROW_BYTES + (16 + 12) / 4096  # ten bits of a filter per row, and an index entry per block


def bounds(costs: dict[str, int], regions: int, overhead: float) -> dict[str, float]:
    """The puts per second that each resource allows. Leaders and keys are spread evenly, and the busiest machine counts."""
    led = math.ceil(regions / MACHINES) / regions
    machine_ns = led * costs["leader_all_ns"] + (1 - led) * costs["follower_all_ns"]
    return {
        "Event loops": regions * 1e9 / (overhead * costs["leader_loop_ns"]),
        "Cores": CORES * 1e9 / (overhead * machine_ns),
        "Disks": DISK_BYTES_PER_S / (overhead * costs["leader_disk_bytes"]),
        "Network": NETWORK_BYTES_PER_S / (led * (REPLICAS - 1) * MESSAGE_BYTES),
    }


def print_throughput(costs: dict[str, int]) -> None:
    # With the same clients, several regions have smaller groups of writes, so a put costs more.
    split_overhead = costs["split_all_ns"] / (costs["leader_all_ns"] + 2 * costs["follower_all_ns"])
    print(f"| Regions | Puts per second at the cost of one region | Bound | At {split_overhead:.2f} times this cost | Bound |\n|---|---|---|---|---|")
    one = min(bounds(costs, 1, 1).values())
    for regions in (1, 3, 6, 9, 12):
        cells = [str(regions)]
        for overhead in (1, split_overhead if regions > 1 else 1):
            resource, rate = min(bounds(costs, regions, overhead).items(), key=lambda bound: bound[1])
            cells += [f"{round(rate, -3):,.0f} ({rate / one:.1f} ×)", resource]
        print(f"| {' | '.join(cells)} |")


def size(amount: float) -> str:
    unit, name = next(pair for pair in ((1e15, "PB"), (1e12, "TB"), (1e9, "GB"), (1e6, "MB")) if amount >= pair[0])
    return f"{float(f'{amount / unit:.2g}'):g} {name}"


def duration(seconds: float) -> str:
    return f"{seconds:.0f} s" if seconds < 90 else f"{seconds / 60:.0f} min" if seconds < 5400 else f"{seconds / 3600:.1f} h"


def print_capacity() -> None:
    print("| Data | Regions | Size of a region | Machines | Buffers per machine | Indexes and filters per machine | Rebuild of a machine |")
    print("|---|---|---|---|---|---|---|")
    for data in (1e11, 1e12, 1e13, 1e14, 1e15):
        regions = min(MAX_REGIONS, max(6, math.ceil(data / WANTED_REGION_BYTES)))
        per_machine = min(MAX_HOSTED, int(DISK_BYTES * regions / data))
        machines = max(MACHINES, math.ceil(REPLICAS * regions / per_machine))
        hosted = math.ceil(REPLICAS * regions / machines)
        stored = hosted * data / regions
        # `member replace` rebuilds one region after the other.
        rebuild = duration(stored / SNAPSHOT_BYTES_PER_S)
        cells = [size(data), regions, size(data / regions), machines, size(hosted * BUFFER_BYTES), size(stored * INDEX_SHARE), rebuild]
        print(f"| {' | '.join(map(str, cells))} |")
    largest = MAX_SNAPSHOT_TABLES * TABLE_BYTES
    print(f"\nA snapshot can describe {size(largest)}, so {MAX_REGIONS} regions hold at most {size(MAX_REGIONS * largest)}.")


def main() -> int:
    help_if_asked(__doc__)
    path = Path(sys.argv[1]) if len(sys.argv) > 1 else Path(__file__).with_name("region-costs.json")
    print_throughput(json.loads(path.read_text()))
    print()
    print_capacity()
    return 0


if __name__ == "__main__":
    sys.exit(main())
