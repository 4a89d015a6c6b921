#!/usr/bin/env bash
# steady.sh: measures what the history costs the gets of the present, and the heap.
#
#   bash scripts/bench/steady.sh
#
# Each server stores a million keys of 256 bytes. 64 clients get random keys before 45 s of
# pipelined overwrites, right after them, and at rest. The servers alternate, and each takes about
# 100 s in a round. The tables have medians, and medians of the ratios within a round.
#
# Variables, with their defaults:
#   SIDES   "beachd valkey no-history"   the first is compared with each of the others
#   ROUNDS  5
#   B (target/release), OUT (target/steady)
#
# beachd has its default settings, no-history is beachd with `--history 0s`, and Valkey syncs each
# write. `PATH=$(bash scripts/bench/peers.sh):$PATH` provides Valkey.
set -euo pipefail
. "$(dirname "$0")/../lib/launch.sh"
cd "$ROOT"
help_if_asked "$@"

: "${SIDES:=beachd valkey no-history}" "${ROUNDS:=5}" "${B:=target/release}" "${OUT:=target/steady}"
[[ $# = 0 && $ROUNDS =~ ^[1-9][0-9]*$ ]] || usage
read -ra sides <<< "$SIDES"
need python3 "$B/beachd" "$B/beach-loadgen"
[[ $SIDES != *valkey* ]] || need valkey-server
make_work_dir "$OUT"
rm -f "$OUT"/*.tsv

start_side() { # SIDE DIR: sets ENDPOINTS and target
  target=beachd
  case $1 in
    beachd) start_cluster beachd 1 "$OUT" "$2" "$B/beachd" ;;
    no-history) start_cluster beachd 1 "$OUT" "$2" "$B/beachd" --history 0s ;;
    valkey)
      target=redis
      start_listener "$OUT/valkey.log" valkey-server --port '{port}' --bind 127.0.0.1 --dir "$2" \
        --appendonly yes --appendfsync always --save '' ;;
    *) usage ;;
  esac
}
measure() { # PHASE WORKLOAD DURATION ARGUMENTS…: prints the rate
  local report=$WORK_DIR/report
  # A busy load generator makes a run invalid for latencies, but its rate is still a lower bound.
  "$B/beach-loadgen" --target "$target" --endpoints "$ENDPOINTS" --no-probe --quiet --warmup 0s \
    --keys 1000000 --value-size 256 --clients 64 --workload "$2" --duration "$3" "${@:4}" \
    > "$report" 2>&1 || grep -q 'INVALID: the load generator' "$report" ||
    fail_with_logs "the phase $1 failed: $(cat "$report")"
  awk -v name="$1\t$2s_per_s" '/^throughput/ { gsub(",", ""); print name "\t" $2 }' "$report"
}
run_side() { # SIDE
  local target dir=$WORK_DIR/data
  mkdir "$dir"
  start_side "$1" "$dir"
  measure preload get 1s --preload > /dev/null
  sleep 4

  measure before get 4s
  measure overwrites put 45s --pipeline 16
  measure right_after get 4s
  sleep 15
  measure at_rest get 8s
  awk '/RssAnon/ { print "at_rest\theap_mib\t" $2 / 1024 }' "/proc/$!/status"

  stop KILL $!
  rm -rf "$dir"
}

for ((round = 1; round <= ROUNDS; round++)); do
  for i in "${!sides[@]}"; do
    side=${sides[(i + round - 1) % ${#sides[@]}]}
    say "round $round of $side"
    run_side "$side" > "$OUT/$round.$side.tsv"
  done
done
{
  [ ${#sides[@]} -gt 1 ] || python3 -B scripts/bench/kube_table.py "$OUT" "${sides[0]}"
  for side in "${sides[@]:1}"; do
    python3 -B scripts/bench/kube_table.py "$OUT" "${sides[0]}" "$side"
  done
} | tee "$OUT/table.md"
