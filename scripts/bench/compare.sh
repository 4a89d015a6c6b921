#!/usr/bin/env bash
# compare.sh: benchmarks beachd against Valkey, etcd, and an ideal server that shows the limits of this machine.
#
#   bash scripts/bench/compare.sh workloads   workloads a, b, c, and YCSB A to F, on Valkey and on one and three nodes of beachd and etcd
#   bash scripts/bench/compare.sh puts        puts and gets on one node: beachd, the ideal server, and Valkey, with up to 1,024 requests in flight
#   bash scripts/bench/compare.sh cluster     puts and gets on three nodes: beachd, the ideal server, and etcd
#   bash scripts/bench/compare.sh etcd        puts and gets on one and three nodes of beachd and etcd, both through etcd's API with the same client
#   ROUNDS=1 SECONDS_EACH=1 SIDES="beachd-1 valkey-1" CASES="a-64x1 ycsb-b-16x1" bash scripts/bench/compare.sh workloads
#
# SIDES are the servers to compare, with their number of nodes:
#   beachd-1 beachd-3   release build, default settings, BeachDB's own protocol
#   grpc-1 grpc-3       the same server through etcd's API, with the client that drives etcd
#   etcd-1 etcd-3       the etcd in PATH, default settings
#   valkey-1 redis-1    the valkey-server or redis-server in PATH, with `appendfsync always`: like the others, it replies to a write after a sync
#   inline-N helper-N   `beach-bench ideal`: only syncs each put to a log and replies; the event loop syncs (inline), or a thread (helper)
# CASES are the measurements, as WORKLOAD-CLIENTSxPIPELINE. Each uses KEYS keys, which are written first.
#
# Each round starts one side after the other, with new data on the same file system and free ports on loopback. The order changes with each round.
# beach-loadgen drives all servers with the same operations. Clients connect to the leader. Only clients of
# beachd that just read stay distributed over all nodes. Unsupported cases are skipped: the ideal server only has puts, and Valkey has no ordered scans
# (YCSB E). Servers that are not installed are skipped, too. `PATH=$(bash scripts/bench/peers.sh):$PATH` provides the newest etcd and Valkey.
# The tables name the version of each server, and the protocol that drove beachd.
#
# Reports are in $OUT (target/compare/MODE) as ROUND.SIDE.CASE.json. table.md and the plots (*.svg) include all reports there, so that you can add
# rounds later (FIRST_ROUND=2). The table has medians over the rounds, and medians of the ratios *within* a round. A * marks results that the load
# generator may have limited, because it used a whole core. The table also compares each result with the limits of the machine, which are measured
# just before each case. The script stops only processes that it started.
set -euo pipefail
. "$(dirname "$0")/../lib/launch.sh"
cd "$ROOT"

mode=${1:-}
case $mode in
  workloads)
    SIDES=${SIDES:-"valkey-1 beachd-1 grpc-1 etcd-1 beachd-3 grpc-3 etcd-3"} KEYS=${KEYS:-100000} sizes=()
    CASES=${CASES:-"a-64x1 b-64x1 c-64x1 ycsb-a-64x1 ycsb-b-64x1 ycsb-c-64x1 ycsb-d-64x1 ycsb-e-64x1 ycsb-f-64x1"} ;;
  puts)
    SIDES=${SIDES:-"inline-1 helper-1 beachd-1 valkey-1"} KEYS=${KEYS:-1000000} sizes=(--value-size 100)
    CASES=${CASES:-"put-1x1 put-64x1 put-256x1 put-64x16 get-64x1"} ;;
  cluster)
    SIDES=${SIDES:-"inline-3 helper-3 beachd-3 etcd-3"} KEYS=${KEYS:-100000} sizes=(--value-size 100)
    CASES=${CASES:-"put-64x1 put-256x1 get-64x1 put-1x1"} ;;
  etcd)
    SIDES=${SIDES:-"grpc-1 etcd-1 grpc-3 etcd-3"} KEYS=${KEYS:-100000} sizes=(--value-size 100)
    SIDES=${SIDES//beachd/grpc}
    CASES=${CASES:-"put-64x1 get-64x1"} ;;
  *) usage ;;
esac
ROUNDS=${ROUNDS:-5}
FIRST_ROUND=${FIRST_ROUND:-1}
SECONDS_EACH=${SECONDS_EACH:-3}
OUT=${OUT:-target/compare/$mode}

without() { echo "compare.sh: skipping $1, which is not installed ($2)"; SIDES=$(printf '%s\n' $SIDES | grep -v "^$3-" | tr '\n' ' ' || true); }
case $SIDES in *redis*) command -v redis-server >/dev/null || without Redis "apt-get install redis-server" redis ;; esac
case $SIDES in *valkey*) command -v valkey-server >/dev/null || without Valkey "see scripts/bench/peers.sh" valkey ;; esac
case $SIDES in *etcd*) command -v etcd >/dev/null || without etcd "see scripts/bench/peers.sh" etcd ;; esac
[ "${BUILD:-yes}" = no ] || BEACH_NAME_COMMIT=1 cargo build --release --bins # the table names the commit
bin=target/release
make_work_dir "$OUT"
for side in $SIDES; do
  case ${side%-*} in
    etcd) etcd --version | sed -n 's/^etcd Version: //p' > "$OUT/etcd.version" ;;
    valkey|redis) "${side%-*}-server" --version | sed 's/.* v=\([^ ]*\).*/\1/' > "$OUT/${side%-*}.version" ;;
  esac
done

start_servers() { # SIDE DIR: sets ENDPOINTS
  local server=${1%-*} nodes=${1#*-} dir=$2
  mkdir -p "$dir"
  case $server in
    inline|helper) start_listener "$dir/log" $bin/beach-bench ideal --sync "$server" --followers $((nodes - 1)) --dir "$dir" --listen '127.0.0.1:{port}' ;;
    valkey|redis)
      start_listener "$dir/log" "$server-server" --port '{port}' --bind 127.0.0.1 --dir "$dir" --appendonly yes --appendfsync always --save '' --maxclients 10000 ;;
    beachd|grpc) start_cluster beachd "$nodes" "$dir" "$dir" $bin/beachd --cluster-id compare ;;
    etcd) start_cluster etcd "$nodes" "$dir" "$dir" etcd --initial-cluster-token "$dir" ;;
    *) echo "compare.sh: unknown side $1; use beachd, grpc, etcd, valkey, redis, inline, or helper with a number of nodes, such as beachd-3"; exit 2 ;;
  esac
}
load() { # SERVER JSON WORKLOAD CLIENTSxPIPELINE ARGUMENTS…
  local server=$1 json=$2 workload=$3 clients=${4%x*} pipeline=${4#*x} target=beachd tries; shift 4
  case $server in valkey|redis) target=redis ;; etcd|grpc) target=etcd ;; esac
  for tries in 1 2 3; do
    $bin/beach-loadgen --target "$target" --endpoints "$ENDPOINTS" --workload "$workload" --clients "$clients" --pipeline "$pipeline" --keys "$KEYS" \
      "${sizes[@]}" --quiet --json "$json" "$@" > "$WORK_DIR/text" 2>&1 && return
    grep -qE 'INVALID: (fell behind the schedule|the load generator (itself used|stood still))' "$WORK_DIR/text" && return
    # A disk may stall for longer than a short run.
    grep -qE 'INVALID: (no operation|nothing) succeeded' "$WORK_DIR/text" || break
  done
  echo "compare.sh: beach-loadgen failed on $server ($tries attempts); its output, and the ends of the logs:"; cat "$WORK_DIR/text"; tail -n 15 "$WORK_DIR"/*/*log; exit 1
}
# Fills beachd's memtable so far that a flush happens during the measurement. Otherwise the result would not include the cost of flushes: at 4,000
# puts per second, a memtable of 64 MiB lasts two minutes.
top_up_memtable() { # CLIENTSxPIPELINE
  local room now puts tries
  case $1 in 1x1) room=2 ;; 64x1) room=20 ;; 256x1) room=24 ;; *) return ;; esac
  for tries in 1 2 3 4 5 6; do
    now=$($bin/beachctl --endpoints "$ENDPOINTS" --timeout 30s --json stats | grep -oE '"memtable_bytes":[0-9]+' | head -1 | cut -d: -f2)
    puts=$(((((64 - room) << 20) - now) / 150))
    if [ $puts -lt -5000 ]; then puts=$((((64 << 20) - now) / 140 + 10000)); fi # too full: cause a flush, then fill it
    if [ $puts -lt 3000 ]; then return; fi
    load beachd "$WORK_DIR/top-up.json" put 64x16 --no-probe --seed $((1000 + tries)) --rate 100000 --warmup 0s --duration $((puts / 100 + 1))ms
  done
}
can() { # SERVER WORKLOAD
  case $1-$2 in inline-put|helper-put) ;; inline-*|helper-*|redis-scan|redis-ycsb-e|valkey-scan|valkey-ycsb-e) return 1 ;; esac
}
measure_side() { # ROUND SIDE
  local round=$1 side=$2 server=${2%-*} dir=$WORK_DIR/$1-$2 probe=(--probe "$WORK_DIR") case workload shape json written=
  case $server in inline|helper) probe=(--no-probe --overwrite) ;; esac # the ideal server cannot list its keys
  start_servers "$side" "$dir"
  for case in $CASES; do
    workload=${case%-*} shape=${case##*-} json=$OUT/$round.$side.$case.json
    can "$server" "$workload" || continue
    # Write every key first, and again when the size of records changes.
    local records=${workload%%-*}; [ "$records" = ycsb ] || records=plain
    if [ "$records" != "$written" ] && [ "$server" != inline ] && [ "$server" != helper ]; then
      written=$records
      load "$server" "$WORK_DIR/preload.json" "$workload" 64x4 --no-probe --preload --duration 100ms --warmup 0s
    fi
    case $mode-$side-$workload in puts-beachd-1-put|puts-grpc-1-put) top_up_memtable "$shape" ;; esac
    load "$server" "$json" "$workload" "$shape" "${probe[@]}" --seed "$round" --duration "${SECONDS_EACH}s" --warmup 1s
    printf '%-3s %-9s %-13s %s\n' "$round" "$side" "$case" "$(grep -m1 throughput "$WORK_DIR/text")"
  done
  stop_all
  rm -rf "$dir"
}

read -ra order <<< "$SIDES"
[ ${#order[@]} -gt 0 ] || { echo "compare.sh: there is no server to measure"; exit 0; }
for ((round = FIRST_ROUND; round < FIRST_ROUND + ROUNDS; round++)); do
  for i in "${!order[@]}"; do
    measure_side "$round" "${order[$(((i + round) % ${#order[@]}))]}"
  done
done
python3 scripts/bench/compare_table.py "$OUT" "ROUNDS=$((FIRST_ROUND + ROUNDS - 1)) SECONDS_EACH=$SECONDS_EACH KEYS=$KEYS SIDES=\"${order[*]}\" CASES=\"$CASES\" bash scripts/bench/compare.sh $mode"
