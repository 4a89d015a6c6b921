#!/usr/bin/env bash
# backup.sh: measures how much a running backup changes the p99 latency of other clients.
#
#   bash scripts/bench/backup.sh              1 GiB of data, 5 rounds: about 6 minutes
#   RATE=off bash scripts/bench/backup.sh     with this --rate instead of the default of beachctl
#
# One node gets MB (1024) MiB of 4 KiB values. Each of ROUNDS (5) rounds then runs the same paced
# load twice for SECONDS_EACH (30) seconds: alone, and during a backup. That is about as long as one
# backup, and includes the flush with which it begins. The backup is discarded, because a real one
# is written on another machine. The result is the median ratio of the two p99 latencies, for each
# kind of request. The exit code is 1 if a median is 1.5 or more.
#
# The load has OPS (2000) requests per second from CLIENTS (16) clients, with the WORKLOAD (a) of
# beach-loadgen: half reads, half writes. Other variables: BEACHD, BEACHCTL, LOADGEN (those in BIN),
# BIN (target/release), OUT (target/backup). The script stops only processes that it started.
set -euo pipefail
# shellcheck source=../lib/launch.sh
. "$(dirname "$0")/../lib/launch.sh"
cd "$ROOT"
help_if_asked "$@"
BIN=${BIN:-target/release} OUT=${OUT:-target/backup}
BEACHD=${BEACHD:-$BIN/beachd} BEACHCTL=${BEACHCTL:-$BIN/beachctl}
LOADGEN=${LOADGEN:-$BIN/beach-loadgen}
MB=${MB:-1024} ROUNDS=${ROUNDS:-5} SECONDS_EACH=${SECONDS_EACH:-30} RATE=${RATE:-}
OPS=${OPS:-2000} CLIENTS=${CLIENTS:-16} WORKLOAD=${WORKLOAD:-a}
need "$BEACHD" "$BEACHCTL" "$LOADGEN" python3
make_work_dir "$OUT"

ctl() { "$BEACHCTL" --endpoints "$listen" --timeout 20s "$@"; }
load() { # NAME ARGS…: writes the report NAME.json
  rm -f "$OUT/$1.json"
  # A delayed request can make a run invalid, but that delay is the subject of this measurement.
  "$LOADGEN" --endpoints "$listen" --keys $((MB << 8)) --value-size 4096 --clients "$CLIENTS" \
    --quiet --no-probe --json "$OUT/$1.json" "${@:2}" > "$OUT/loadgen.log" 2>&1 || true
  [ -s "$OUT/$1.json" ] || { cat "$OUT/loadgen.log" >&2; fail_with_logs "beach-loadgen failed"; }
}
back_up_repeatedly() { # begins after the warmup, and continues until SIGTERM
  local child=
  trap '[ -z "$child" ] || kill "$child" 2> /dev/null; wait; exit 0' TERM
  sleep 1
  while :; do
    "$BEACHCTL" --endpoints "$listen" --timeout 20s backup - ${RATE:+--rate "$RATE"} > /dev/null &
    child=$!
    wait "$child" || exit 1
  done
}
measure() { # ROUND quiet|busy
  local backups=
  if [ "$2" = busy ]; then
    launch "$OUT/beachctl.log" back_up_repeatedly
    backups=$!
  fi
  load "$1-$2" --workload "$WORKLOAD" --rate "$OPS" --seed "$1" --warmup 1s \
    --duration "${SECONDS_EACH}s"
  [ -n "$backups" ] || return 0
  kill -0 "$backups" 2> /dev/null || fail_with_logs "a backup failed"
  stop TERM "$backups"
}

start_beachd "$OUT/beachd.log" "$WORK_DIR/data" "$BEACHD" --http off
listen=$(address_in "$OUT/beachd.log" listen)
: > "$OUT/beachctl.log"
load preload --workload put --preload --pipeline 16 --duration 1s --warmup 0s
# The compactions after the preload must not delay the first rounds.
ctl compact > /dev/null 2>&1
ctl backup - --rate off 2>&1 > /dev/null | tail -n 1

for round in $(seq "$ROUNDS"); do
  # The order alternates, so that neither kind always follows the flush of the other.
  if ((round % 2)); then kinds=(quiet busy); else kinds=(busy quiet); fi
  for kind in "${kinds[@]}"; do measure "$round" "$kind"; done
done

python3 - "$OUT" "$ROUNDS" << 'PY'
import json, statistics, sys
out, rounds = sys.argv[1], range(1, int(sys.argv[2]) + 1)
def p99s(round, kind):
    report = json.load(open(f"{out}/{round}-{kind}.json"))
    if report["first_error"]:
        sys.exit(f"backup.sh: a request failed in round {round}, {kind}: {report['first_error']}")
    return {name: latency["p99_us"] for name, latency in report["ops"].items()}
runs = [(p99s(round, "quiet"), p99s(round, "busy")) for round in rounds]
print("| request | p99 alone, µs | p99 during a backup, µs | median ratio | ratio of each round |")
print("|---|---|---|---|---|")
worst = 0
for name in runs[0][0]:
    quiet, busy = ([run[side][name] for run in runs] for side in (0, 1))
    ratios = [during / alone for alone, during in zip(quiet, busy)]
    alone, during, ratio = map(statistics.median, (quiet, busy, ratios))
    each = " ".join(f"{one:.2f}" for one in ratios)
    print(f"| {name} | {alone:,.0f} | {during:,.0f} | {ratio:.2f} | {each} |")
    worst = max(worst, ratio)
if worst >= 1.5:
    sys.exit("backup.sh: a backup increases p99 by a half or more")
PY
