#!/usr/bin/env bash
# demo.sh: loads the Unicode database into a cluster of three nodes, kills the leader under load, and prints the end of its log.
#
#   bash scripts/demo.sh            takes about half a minute after the build; needs curl and unicode-data
#   SECONDS_OF_LOAD=30 CLIENTS=64 bash scripts/demo.sh
#
# It starts and stops its own cluster in target/demo, with cluster.sh. The exit code is 1 if loaded data is missing at the end, if a reply under load
# was wrong, or if the report does not contain the change of leader.
set -euo pipefail
. "$(dirname "$0")/lib/script.sh"
cd "$ROOT"
help_if_asked "$@"
export DIR=target/demo BASE_PORT=${BASE_PORT:-7500} BIN=${BIN:-target/release}
SECONDS_OF_LOAD=${SECONDS_OF_LOAD:-10} CLIENTS=${CLIENTS:-16}
UNICODE=/usr/share/unicode/UnicodeData.txt
[ -e "$UNICODE" ] || { echo "demo.sh: $UNICODE is missing: apt-get install unicode-data" >&2; exit 1; }
cluster() { bash scripts/cluster.sh "$@"; }
heading() { printf '\n== %s\n' "$*"; }

for program in beachd beachctl beach-loadgen wal_dump; do
  [ -x "$BIN/$program" ] || cargo build --release --workspace --bins
done
rm -rf "$DIR"
trap 'cluster down > /dev/null 2>&1 || true' EXIT
heading "three nodes"
cluster up
cluster ctl --timeout 30s status
endpoints=$(cluster endpoints)

heading "UnicodeData.txt, keyed by code point, in exactly-once batches"
awk -F';' '{ printf "u/%s\t%s\n", substr("000000" $1, length($1) + 1), $2 }' "$UNICODE" > "$DIR/unicode.tsv"
cluster ctl --timeout 30s load --exactly-once --tsv "$DIR/unicode.tsv" 2> "$DIR/load.log"
cluster ctl --timeout 30s get u/01F3D6

heading "$SECONDS_OF_LOAD s of puts and gets by $CLIENTS clients; the leader is killed, and every reply is verified"
cluster run "$BIN/beach-loadgen" --endpoints "$endpoints" --workload ycsb-a --keys 10000 --value-size 256 --check --no-probe \
  --clients "$CLIENTS" --duration "${SECONDS_OF_LOAD}s" --warmup 1s --json "$DIR/loadgen.json" \
  > "$DIR/loadgen.txt" 2> "$DIR/loadgen.log" &
load=$! begun=$SECONDS
sleep $((1 + SECONDS_OF_LOAD / 2))
for _ in $(seq 50); do # a busy node may not reply, or may not know the leader
  leader=$(cluster ctl --json status | grep -o '"leader":[0-9]*' | head -1 | cut -d: -f2) || true
  [ -z "$leader" ] || break
  sleep 0.2
done
[ -n "$leader" ] || { echo "demo.sh: the cluster has no leader" >&2; exit 1; }
killed=$(date +%s%N)
cluster kill "$leader"
cluster ctl --timeout 30s put demo/after-the-kill yes
led=$((SECONDS - begun))
echo "the leader, node $leader, was killed; the next write was acknowledged $((($(date +%s%N) - killed) / 1000000)) ms later (including the start of beachctl)"
verdict=0
wait "$load" || verdict=$?
cat "$DIR/loadgen.txt"
# A slow election and a busy machine are no failures here, but wrong replies and lost keys are.
invalid=$(grep 'INVALID: ' "$DIR/loadgen.txt" || true)
failed=$(grep -vE 'INVALID: (nothing succeeded for|all connections were lost|[0-9.]+ % of the operations succeeded|the load generator )' <<< "$invalid" || true)
if [ "$verdict" != 0 ] && { [ -z "$invalid" ] || [ -n "$failed" ]; }; then tail -5 "$DIR/loadgen.log" >&2; exit "$verdict"; fi
# The report cannot contain a leader that was elected after the load.
[ "$led" -ge "$SECONDS_OF_LOAD" ] || grep -q '"event":"leader"' "$DIR/loadgen.json" || { echo "demo.sh: the report does not contain the change of leader" >&2; exit 1; }
cluster status || true

heading "node $leader starts again"
cluster start "$leader"
cluster ctl --timeout 30s scan --prefix u/ > "$DIR/after.txt"
expected=$(wc -l < "$DIR/unicode.tsv") found=$(wc -l < "$DIR/after.txt")
echo "found $found of $expected code points"
[ "$found" = "$expected" ]

heading "the last records in the log of node $leader"
cluster down
"$BIN/wal_dump" --decode "$DIR/n$leader/data/raft" > "$DIR/wal.txt"
tail -12 "$DIR/wal.txt"
heading "done; data, logs, and dumps are in $DIR"
