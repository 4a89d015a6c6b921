#!/usr/bin/env python3
"""Holds a timeline against what the Trace Event Format asks for, by which Perfetto and Chrome read it.

    check_timeline.py TRACE.json NODE...        prints how many slices and instants there are

Every node is a process with a name, every event is in a thread with a name, and the slices of a thread do not overlap.
"""
import json, sys

trace = json.load(open(sys.argv[1], encoding="utf-8"), parse_constant=lambda word: sys.exit(f"{word} is no JSON"))
nodes, names, threads, ends, count = {int(node) for node in sys.argv[2:]}, {}, set(), {}, {"X": 0, "i": 0}
for event in trace["traceEvents"]:
    where = event["pid"], event["tid"]
    assert all(type(number) is int and 0 < number < 2**32 for number in where), event
    assert type(event["ts"]) in (int, float) and event["ts"] >= 0 and type(event["name"]) is str, event
    if event["ph"] == "M":
        if event["name"] == "process_name":
            names[event["pid"]] = event["args"]["name"]
        elif event["name"] == "thread_name":
            threads.add(where)
        continue
    count[event["ph"]] += 1
    assert where in threads, event
    if event["ph"] == "i":
        assert event["s"] == "t", event
        continue
    # Microseconds with three digits: to the nanosecond.
    begin, end = round(event["ts"] * 1000), round((event["ts"] + event["dur"]) * 1000)
    assert ends.get(where, 0) <= begin <= end, (event, ends.get(where))
    ends[where] = end
assert names == {node: f"node {node}" for node in nodes}, names
print(count["X"], count["i"])
