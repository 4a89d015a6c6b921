#!/usr/bin/env bash
# etcd-e2e.sh: runs etcd's own end-to-end tests, which use etcdctl and curl, against beachd.
#
#   bash scripts/compat/etcd-e2e.sh              all tests that are not in tests/etcd/expected-failures.txt
#   bash scripts/compat/etcd-e2e.sh --every 4    every fourth of them, always the same ones; --except-every 4 runs the others
#   bash scripts/compat/etcd-e2e.sh NAME…        these tests, even if they are expected to fail
#
# It needs the Debian packages golang-go, golang-etcd-server-dev, etcd-client, curl, and iproute2, and it exits with 3 without them. The tests
# use fixed ports, so each runs in a network namespace of its own. Variables: BEACHD (target/release/beachd), JOBS (4), OUT (target/e2e).
set -euo pipefail
. "$(dirname "$0")/../lib/launch.sh"
cd "$ROOT"
help_if_asked "$@"
SOURCE=/usr/share/gocode/src/go.etcd.io/etcd
need go etcdctl curl
[ -d $SOURCE/tests/e2e ] || cannot_run "the package golang-etcd-server-dev is missing"
need_namespaces
BEACHD=$(realpath "${BEACHD:-target/release/beachd}")
[ -x "$BEACHD" ] || { say "$BEACHD is missing: run cargo build --release"; exit 2; }
mkdir -p "${OUT:=target/e2e}"/{bin,tests/run,tmp}
OUT=$(realpath "$OUT")
export BEACHD OUT ROOT SCRIPT

[ -x "$OUT/e2e.test" ] || GOPATH=/usr/share/gocode GO111MODULE=off go test -c -vet=off -o "$OUT/e2e.test" go.etcd.io/etcd/tests/e2e
ln -sfn $SOURCE/integration "$OUT/integration" # the certificates
ln -sf "$(command -v etcdctl)" "$PWD/tests/etcd/etcd" "$OUT/bin/"
rm -rf "$OUT/logs" && mkdir "$OUT/logs"

if [ $# -gt 0 ] && [ "$1" != --every ] && [ "$1" != --except-every ]; then
  printf '%s\n' "$@"
else
  sed -n 's/^\(Test[^ ]*\).*/\1/p' tests/etcd/expected-failures.txt > "$OUT/expected"
  (cd "$OUT/tests/run" && ../../e2e.test -bin-dir ../../bin -test.list '^Test(CtlV3|V3Curl|V3Metrics)') | grep '^Test' | grep -vxEf "$OUT/expected" |
    awk -v every="${2:-1}" -v flag="${1:---every}" '((NR - 1) % every == 0) == (flag == "--every")'
fi > "$OUT/selected"

run_test() { # NAME
  # The tests give a command a few seconds, and a busy disk may stall for longer. So the data is in memory.
  mount -t tmpfs tmp "$OUT/tmp"
  cd "$OUT/tests/run"
  # -test.short omits only the test program's check for its own leaked goroutines. Some tests do not wait until etcdctl has exited, so they fail
  # this check at random.
  TMPDIR=$OUT/tmp ../../e2e.test -bin-dir ../../bin -test.short -test.v -test.timeout 90s -test.run "^$1\$"
}
report_test() { # NAME
  if isolated run_test "$1" > "$OUT/logs/$1" 2>&1 && grep -q "^--- PASS: $1 " "$OUT/logs/$1"; then
    echo "ok $1"
  else
    tail -n 20 "$OUT/logs/$1" | sed 's/^/    /' >&2
    echo "FAILED $1"
  fi
}
export -f isolated run_test report_test
# shellcheck disable=SC2016 # the inner shell expands it
xargs -P "${JOBS:-4}" -n 1 bash -c 'report_test "$0"' < "$OUT/selected" | tee "$OUT/results"
passed=$(grep -c '^ok' "$OUT/results" || true) failed=$(grep -c '^FAILED' "$OUT/results" || true)
[ "$failed" = 0 ] || echo "The output of each test is in $OUT/logs."
echo "e2e: $passed passed, $failed failed"
[ "$failed" = 0 ] && [ "$passed" -gt 0 ]
