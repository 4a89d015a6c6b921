#!/usr/bin/env bash
# report-pages.sh: checks in Chromium that the plots of beach-loadgen are readable and match its JSON.
# It needs a release build. The reports and their screenshots are in target/report-pages.
set -u
. "$(dirname "$0")/lib/launch.sh"
help_if_asked "$@"
cd "$ROOT" || exit 1
need chromium python3 target/release/{beachd,beach-loadgen}
out=target/report-pages verdict=0
rm -rf $out && mkdir -p $out
make_work_dir "${TMPDIR:-/tmp}"
# A small memtable, so that the reports contain flushes and compactions.
start_beachd "$out/beachd.log" "$WORK_DIR/data" target/release/beachd --http off --memtable-size 2MiB
server=$! address=$(address_in "$out/beachd.log" listen)
echo "beachd at $address"
check_page() { # NAME ARGUMENTS…
  local name=$1; shift
  # On a busy machine a run may be INVALID, but its page must still be correct.
  target/release/beach-loadgen --endpoints "$address" --quiet --json "$out/$name.json" --html "$out/$name.html" "$@" > "$out/$name.txt" || echo "$name: no valid run"
  python3 loadgen/tests/check_page.py "$out/$name.html" "$out/$name.json" --browser "$out/$name.png" || { echo "$name FAILED"; verdict=1; }
}
check_page put --workload put --clients 64 --pipeline 4 --duration 12s
check_page mixed --workload ycsb-a --preload --keys 20000 --clients 16 --duration 5s
check_page scans --workload ycsb-e --keys 20000 --clients 4 --duration 65s --warmup 0s
check_page open --workload b --rate 500 --arrivals poisson --clients 64 --duration 3s
check_page sweep --workload b --sweep --keys 20000 --clients 64 --duration 1s --warmup 200ms
check_page short --workload get --clients 1 --duration 500ms
kill "$server" && reap "$server" || verdict=1
exit $verdict
