#!/usr/bin/env bash
# archive.sh: archives three nodes at full load, and measures the replay of that archive.
#
#   bash scripts/bench/archive.sh      about 3 minutes
#
# Clients overwrite KEYS (100000) keys with values of VALUE_SIZE (256) bytes, until they have made
# WRITES (3600000) writes. That is as many as in an hour at 1,000 writes per second. Meanwhile, each
# node in turn is compacted, and is then stopped or killed and started again. The exit code is 1 if
# the archive has a gap, or if its restore needs more than a minute or 128 MiB.
#
# `cost.sh archive` measures what the archiver costs a node. Other variables: BIN (target/release),
# OUT (target/archive). The script stops only processes that it started.
set -euo pipefail
# shellcheck source=../lib/launch.sh
. "$(dirname "$0")/../lib/launch.sh"
cd "$ROOT"
help_if_asked "$@"
BIN=${BIN:-target/release} OUT=${OUT:-target/archive}
KEYS=${KEYS:-100000} VALUE_SIZE=${VALUE_SIZE:-256} WRITES=${WRITES:-3600000}
need "$BIN/beachd" "$BIN/beachctl" "$BIN/beach-loadgen" python3
make_work_dir "$OUT"
rm -f "$OUT"/*.log
mapfile -t addresses < <(free_ports 9 | sed 's/^/127.0.0.1:/')
clients=("${addresses[@]:0:3}") peers=("${addresses[@]:3:3}") probes=("${addresses[@]:6}")
endpoints=$(IFS=,; echo "${clients[*]}")
pids=()

start_node() { # NUMBER
  member_flags beachd "$1" "${clients[$1 - 1]}" "${peers[@]}"
  launch "$OUT/beachd$1.log" "$BIN/beachd" --data-dir "$WORK_DIR/$1" --http "${probes[$1 - 1]}" \
    --expect-archive "${MEMBER_FLAGS[@]}"
  pids[$1]=$!
}
wait_for_node() { wait_for "node $1" answers_ok "${probes[$1 - 1]}" /readyz; }
ctl() { "$BIN/beachctl" --endpoints "$endpoints" --timeout 30s "$@"; }
revision() { ctl put probe 1 | sed 's/.*seq=\([0-9]*\).*/\1/'; }

for node in 1 2 3; do start_node $node; done
for node in 1 2 3; do wait_for_node $node; done
launch "$OUT/archiver.log" "$BIN/beachctl" --endpoints "$endpoints" backup --follow "$WORK_DIR/archive"
archiver=$!
wait_for "the first base" grep -q 'is a base' "$OUT/archiver.log"

launch "$OUT/loadgen.log" "$BIN/beach-loadgen" --endpoints "$endpoints" --workload put --keys "$KEYS" \
  --value-size "$VALUE_SIZE" --clients 16 --pipeline 32 --warmup 0s --duration 1h --quiet --no-probe
load=$! began=$SECONDS restarts=0 signals=(TERM KILL)
while [ "$(revision)" -lt "$WRITES" ]; do
  node=$((restarts % 3 + 1))
  sleep 2
  "$BIN/beachctl" --endpoints "${clients[node - 1]}" --timeout 60s compact > /dev/null 2>&1
  stop "${signals[restarts++ % 2]}" "${pids[node]}"
  start_node $node
  wait_for_node $node
done
stop KILL $load
writes=$(revision)
echo "$writes writes in $((SECONDS - began)) s, with $restarts compactions and restarts"
stop TERM $archiver
stop KILL "${pids[@]}"

"$BIN/beachd" verify "$WORK_DIR/archive" | tee "$OUT/verify.log"
! grep gap "$OUT/verify.log" "$OUT/archiver.log" || fail_with_logs "the archive has a gap"
grep -q "revisions .* to $writes," "$OUT/verify.log" || fail_with_logs "the archive lacks the last write"
echo "the archive has $(du -sm "$WORK_DIR/archive" | cut -f1) MiB"

python3 - "$writes" "$BIN/beachd" restore --no-start --from "$WORK_DIR/archive" \
  --data-dir "$WORK_DIR/restored" << 'PY'
import resource, subprocess, sys, time
began = time.monotonic()
subprocess.run(sys.argv[2:], check=True, stdout=subprocess.DEVNULL)
seconds = time.monotonic() - began
mib = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss / 1024
print(f"restore: {seconds:.1f} s, {int(sys.argv[1]) / seconds:,.0f} writes per second, {mib:.0f} MiB")
sys.exit(seconds * 3_600_000 / int(sys.argv[1]) > 60 or mib > 128)
PY
