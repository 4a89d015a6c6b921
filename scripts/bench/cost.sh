#!/usr/bin/env bash
# cost.sh: measures the cost of a feature: the throughput of a server with it, divided by that of a server without it.
#
#   bash scripts/bench/cost.sh            monitoring: all requests in the slow log (--slow-log 0ms), a latency bound (--p99-bound 1s), and one read of
#                                         /metrics per round. Exit code 1 if the ratio is below 0.97
#   bash scripts/bench/cost.sh viewers    ten viewers of the live page (needs curl). Noise hides
#                                         their cost in the throughput, so this also prints their
#                                         processor time without load. Exit code 1 if it is 1 % of
#                                         a core or more
#   bash scripts/bench/cost.sh tls        TLS for clients, with a new certificate (needs openssl)
#   bash scripts/bench/cost.sh history    the default history, beside the shortest one.
#                                         BASE=FILE compares with that beachd instead
#   bash scripts/bench/cost.sh io-uring   batches of socket calls; they matter with CLIENTS=64 PIPELINE=1
#   bash scripts/bench/cost.sh archive    an archiver. Its own process competes for the cores, so
#                                         the processor time is the better figure
#   bash scripts/bench/cost.sh audit      the audit file, with puts
#   bash scripts/bench/cost.sh nothing    two equal servers, to see the noise of the machine
#
# Both servers run at the same time, and are loaded in turn for SECONDS_EACH (2) seconds in each of ROUNDS (21) rounds. The result is the median of
# the ratios. Processor time is also printed. It is more reliable than throughput if other programs use the machine, or if the load generator used a
# whole core (then there is a message on stderr). Both servers count stages and metrics. Other variables: BIN (target/release), CLIENTS (16),
# PIPELINE (32), OUT (target/cost). The script stops only processes that it started.
set -euo pipefail
. "$(dirname "$0")/../lib/launch.sh"
cd "$ROOT"
help_if_asked "$@"
what=${1:-observed}
BIN=${BIN:-target/release} BASE=${BASE:-} ROUNDS=${ROUNDS:-21} SECONDS_EACH=${SECONDS_EACH:-2} CLIENTS=${CLIENTS:-16} PIPELINE=${PIPELINE:-32}
OUT=${OUT:-target/cost}
make_work_dir "$OUT"
declare -A pid=()

start() { # NAME BEACHD ARGS…: starts a new server
  start_beachd "$OUT/$1.log" "$WORK_DIR/$1" "${@:2}"
  pid[$1]=$!
}
cpu() { cat /proc/"${pid[$1]}"/task/*/schedstat | awk '{ ns += $1 } END { printf "%.0f", ns }'; } # NAME: processor time of its threads, in ns
scrape() { # reads /metrics during a round, without curl: starting it would cost more than the request
  local http status
  http=$(address_in "$OUT/on.log" http)
  sleep 0.7
  exec 3<> "/dev/tcp/${http%:*}/${http##*:}"
  printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3
  read -r status <&3
  [[ $status = *" 200 "* ]] || echo "cost.sh: /metrics: $status" >&2
  cat <&3 > "$WORK_DIR/metrics"
}
load() { # NAME WORKLOAD ARGS…: prints operations per second, and the server's processor time per operation in ns
  local listen before tls=()
  [ "$what/$1" != tls/on ] || tls=(--tls-ca "$WORK_DIR/certs/ca.pem")
  listen=$(address_in "$OUT/$1.log" listen)
  rm -f "$WORK_DIR/report.json"
  if [ "$what/$1" = observed/on ]; then scrape & fi
  before=$(cpu "$1")
  "$BIN/beach-loadgen" --endpoints "$listen" "${tls[@]}" --workload "$2" --keys 100000 --value-size 100 --clients "$CLIENTS" --pipeline "$PIPELINE" --quiet --no-probe \
    --warmup 0ms --duration "${SECONDS_EACH}s" --json "$WORK_DIR/report.json" "${@:3}" > "$OUT/loadgen.log" 2>&1 \
    || grep 'INVALID: the load generator itself used' "$OUT/loadgen.log" >&2 || { cat "$OUT/loadgen.log" >&2; exit 1; }
  python3 -c '
import json, sys
per_s = json.load(open(sys.argv[1]))["throughput_ops_s"]
print(per_s, (int(sys.argv[3]) - int(sys.argv[2])) / (per_s * float(sys.argv[4])))' "$WORK_DIR/report.json" "$before" "$(cpu "$1")" "$SECONDS_EACH"
}

start off "${BASE:-$BIN/beachd}" --http off $([ -n "$BASE" ] || [ "$what" = history ] || echo --slow-log off --p99-bound off) \
  $([ "$what" != io-uring ] || echo --io-uring=false) $([ -n "$BASE" ] || [ "$what" != history ] || echo --history 0s)
least=0
case $what in
  observed)
    least=0.97
    start on "$BIN/beachd" --slow-log 0ms --p99-bound 1s --http 127.0.0.1:0
    ;;
  viewers)
    start on "$BIN/beachd" --slow-log off --p99-bound off --http 127.0.0.1:0
    for viewer in $(seq 10); do # each one ends with the server
      curl --silent --no-buffer --noproxy '*' --output "$OUT/viewer-$viewer.txt" "http://$(address_in "$OUT/on.log" http)/events" &
    done
    ;;
  tls)
    bash scripts/certs.sh "$WORK_DIR/certs" > /dev/null
    start on "$BIN/beachd" --http off --slow-log off --p99-bound off --tls-cert "$WORK_DIR/certs/server.pem" --tls-key "$WORK_DIR/certs/server.key"
    ;;
  history)
    start on "$BIN/beachd" --http off
    ;;
  archive)
    start on "$BIN/beachd" --http off --slow-log off --p99-bound off
    launch "$OUT/archiver.log" "$BIN/beachctl" --endpoints "$(address_in "$OUT/on.log" listen)" backup --follow "$WORK_DIR/archive"
    ;;
  audit)
    start on "$BIN/beachd" --http off --slow-log off --p99-bound off --audit-log "$WORK_DIR/audit.log" --audit-log-puts
    ;;
  io-uring | nothing) start on "$BIN/beachd" --http off --slow-log off --p99-bound off ;;
  *) echo "cost.sh: unknown feature $what; see --help" >&2; exit 2 ;;
esac
# Reads come first, while both servers have the same data in the same tables.
for name in on off; do load "$name" get --preload > "$WORK_DIR/preload"; done
for workload in get put; do
  for round in $(seq "$ROUNDS"); do
    if [ $((round % 2)) = 0 ]; then order="on off"; else order="off on"; fi
    for name in $order; do
      figures=$(load "$name" "$workload")
      echo "$workload $round $name $figures"
    done
  done
done | tee "$OUT/rounds.txt"
if [ "$what" = viewers ]; then
  sleep 10 # compactions end
  before=$(($(cpu on) - $(cpu off)))
  sleep 20
  awk -v ns=$(($(cpu on) - $(cpu off) - before)) 'BEGIN { printf "ten viewers: %.2f %% of a core\n", ns / 2e8; exit ns >= 2e8 }'
fi
python3 - "$OUT/rounds.txt" "$what" "$least" <<'PY'
import sys
rounds = {}
for line in open(sys.argv[1]):
    workload, number, name, *figures = line.split()
    rounds.setdefault(workload, {}).setdefault(number, {})[name] = [float(figure) for figure in figures]
good = True
for workload, each in rounds.items():
    for at, figure in enumerate(["throughput", "processor time for each request"]):
        ratios = sorted(one["on"][at] / one["off"][at] for one in each.values())
        low, median, high = (ratios[round(part * (len(ratios) - 1))] for part in (0.25, 0.5, 0.75))
        good &= at > 0 or median >= float(sys.argv[3])
        print(f"{workload}: {sys.argv[2]}: {median:.3f} of the {figure} without (half of {len(ratios)} rounds: {low:.3f} to {high:.3f})")
sys.exit(not good)
PY
