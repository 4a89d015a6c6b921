#!/usr/bin/env bash
# gray.sh: measures what one sick node costs the clients of BeachDB and of etcd (loadgen/gray).
#
#   bash scripts/bench/gray.sh                             runs all scenarios, and prints the tables
#   bash scripts/bench/gray.sh leader-far '*-disk-*'       runs only these
#   bash scripts/bench/gray.sh faults                      runs all but rtt-TIME and full-load
#   bash scripts/bench/gray.sh list                        prints the names of all scenarios
#
# Scenarios:
#   leader-FAULT, follower-FAULT    one node is sick under a light load; see loadgen/gray/faults.go
#   healthy, disks-of-all-stutter, rolling-restart    the same load, and all nodes are treated alike
#   rtt-TIME     all nodes are healthy and have this round-trip time, such as rtt-30ms
#   full-load    all nodes are healthy and under closed-loop load, beside two busy loops
# The last two saturate the cores, so they always run alone. Clock faults run only on BeachDB.
#
# Each fault has clients that know all nodes, and clients with one endpoint. Each kind has a table.
# The load continues until the latter have returned, but at most for 30 s after the fault.
#
# Variables, with their defaults:
#   SECONDS_EACH  60              the length of a fault
#   LOAD_SECONDS  600             the length of full-load
#   JOBS          4               faults that run at the same time
#   SERVERS       "beachd etcd"
#   NODES         3               or 5
#   TLS           0               1: clients and peers use mutual TLS
#   NATIVE        0               1: during faults, our clients that know all nodes are beachctl
#                                 processes. They wait for each reply, unlike etcd's Go client.
#   B             target/release  the directory with beachd and beachctl
#   ETCD_BIN      etcd            version 3.5
#   OUT           target/gray
#
# Each run appends a line to OUT/results.jsonl and keeps the nodes' logs in OUT/logs. The tables in
# OUT/table.md show the last run of each scenario in that file. The exit code is 1 if a run fails
# or if BeachDB misses a target of gray_table.py.
#
# Each run has its own network, mount, and PID namespaces without a route out, and its disks are in
# memory. The script needs root, Linux 5.19, /dev/net/tun, python3, and the Debian packages gcc,
# golang-go, golang-etcd-server-dev, iproute2, and nftables. It exits with 3 if one is missing.
set -euo pipefail
. "$(dirname "$0")/../lib/script.sh"
cd "$ROOT"
help_if_asked "$@"

: "${SECONDS_EACH:=60}" "${LOAD_SECONDS:=600}" "${JOBS:=4}" "${SERVERS:=beachd etcd}"
: "${NODES:=3}" "${TLS:=0}" "${NATIVE:=0}" "${B:=target/release}" "${ETCD_BIN:=etcd}" "${OUT:=target/gray}"
for number in "$SECONDS_EACH" "$LOAD_SECONDS" "$JOBS"; do [[ $number =~ ^[1-9][0-9]*$ ]] || usage; done
[[ $NODES = [35] && $TLS = [01] && $NATIVE = [01] ]] || usage
read -ra servers <<< "$SERVERS"
PATH=$PATH:/usr/sbin:/sbin

clean_up() {
  local job
  for job in $(jobs -rp); do kill "$job" 2> /dev/null || true; done
  wait
  rm -rf "$work"
}
need go
[ -d /usr/share/gocode/src/go.etcd.io/etcd ] || cannot_run "golang-etcd-server-dev is missing"
work=$(mktemp -d)
trap clean_up EXIT
GOPATH=/usr/share/gocode GO111MODULE=off go build -o "$work/gray" ./loadgen/gray
if [ "${1:-}" = list ]; then
  "$work/gray" -list
  exit
fi
scenarios=$("$work/gray" -list -- "$@") || exit 2

need cc ip nft python3 setpriv unshare
[[ $EUID = 0 && -c /dev/net/tun ]] || cannot_run "root and /dev/net/tun are required"
for server in "${servers[@]}"; do
  case $server in
    beachd) need "$B/beachd" "$B/beachctl" ;;
    etcd) need "$ETCD_BIN" ;;
    *) usage ;;
  esac
done
cc -shared -fPIC -O2 -o "$work/shift.so" loadgen/gray/clock/shift.c

flags=(-programs "$B" -etcd "$ETCD_BIN" -clock-library "$work/shift.so" -nodes "$NODES")
variant=$NODES
if [ "$TLS" = 1 ]; then
  need openssl
  bash scripts/certs.sh "$work/certs" 10.78.{1..5}.2 10.77.0.{1..5} > /dev/null
  flags+=(-certs "$work/certs") variant+=-tls
fi
if [ "$NATIVE" = 1 ]; then flags+=(-native) variant+=-native; fi
# A proxy is unreachable from the namespaces.
unset http_proxy https_proxy all_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY

run() { # SCENARIO SERVER SECONDS: must be a background job
  local logs=$OUT/logs/$1.$2.$variant
  rm -rf "$logs"
  mkdir -p "$logs"
  say "$1 on $2"
  # Each process is killed when its parent exits, so no server outlives this job.
  setpriv --pdeathsig KILL timeout --foreground -s KILL $(($3 + 300)) \
    setpriv --pdeathsig KILL unshare --net --mount --pid --kill-child --mount-proc \
    "$work/gray" "${flags[@]}" -server "$2" -seconds "$3" -logs "$logs" "$1" >> "$OUT/results.jsonl" ||
    echo "$1 on $2 has FAILED to run; see $logs" >> "$work/failures"
}
run_on_servers() { # SCENARIO SECONDS JOBS
  local server
  for server in "${servers[@]}"; do
    [ -n "$("$work/gray" -server "$server" -list "$1")" ] || continue
    while [ "$(jobs -rp | wc -l)" -ge "$3" ]; do wait -n || true; done
    run "$1" "$server" "$2" &
  done
}

mkdir -p "$OUT"
touch "$OUT/results.jsonl" "$work/failures"
for scenario in $scenarios; do
  case $scenario in
    full-load) run_on_servers "$scenario" "$LOAD_SECONDS" 1; wait ;;
    rtt-*) run_on_servers "$scenario" "$SECONDS_EACH" 1; wait ;;
    *) run_on_servers "$scenario" "$SECONDS_EACH" "$JOBS" ;;
  esac
done
wait

status=0
python3 -B scripts/bench/gray_table.py "$OUT/results.jsonl" | tee "$OUT/table.md" || status=1
tee -a "$OUT/table.md" < "$work/failures" >&2
[[ $status = 0 && ! -s $work/failures ]]
