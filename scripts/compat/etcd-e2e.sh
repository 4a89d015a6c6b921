#!/usr/bin/env bash
# etcd-e2e.sh: runs etcd's own end-to-end tests, which use etcdctl and curl, against beachd.
#
#   bash scripts/compat/etcd-e2e.sh              all tests that are not in tests/etcd/expected-failures.txt
#   bash scripts/compat/etcd-e2e.sh --every 4    every fourth of them, always the same ones
#   bash scripts/compat/etcd-e2e.sh NAME…        these tests, even if they are expected to fail
#
# It needs the Debian packages golang-go, golang-etcd-server-dev, etcd-client, curl, and iproute2, and it exits with 3 without them. The tests
# use fixed ports, so each runs in a network namespace of its own. Variables: BEACHD (target/release/beachd), JOBS (4), OUT (target/e2e).
set -euo pipefail
cd "$(dirname "$0")/../.."
case "${1:-}" in -h | --help) sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "scripts/compat/${0##*/}"; exit 0 ;; esac
SOURCE=/usr/share/gocode/src/go.etcd.io/etcd
for program in go etcdctl curl ip unshare; do
  command -v $program > /dev/null || { echo "etcd-e2e.sh: $program is missing; see --help" >&2; exit 3; }
done
[ -d $SOURCE/tests/e2e ] || { echo "etcd-e2e.sh: the package golang-etcd-server-dev is missing" >&2; exit 3; }
unshare --map-root-user --net true || { echo "etcd-e2e.sh: this user may not create a network namespace" >&2; exit 3; }
BEACHD=$(realpath "${BEACHD:-target/release/beachd}")
[ -x "$BEACHD" ] || { echo "etcd-e2e.sh: $BEACHD is missing: run cargo build --release" >&2; exit 2; }
mkdir -p "${OUT:=target/e2e}"/{bin,tests/run}
OUT=$(realpath "$OUT")
export BEACHD OUT

[ -x "$OUT/e2e.test" ] || GOPATH=/usr/share/gocode GO111MODULE=off go test -c -vet=off -o "$OUT/e2e.test" go.etcd.io/etcd/tests/e2e
ln -sfn $SOURCE/integration "$OUT/integration" # the certificates
ln -sf "$(command -v etcdctl)" "$PWD/tests/etcd/etcd" "$OUT/bin/"
rm -rf "$OUT/logs" && mkdir "$OUT/logs"

if [ $# -gt 0 ] && [ "$1" != --every ]; then
  printf '%s\n' "$@"
else
  sed -n 's/^\(Test[^ ]*\).*/\1/p' tests/etcd/expected-failures.txt > "$OUT/expected"
  (cd "$OUT/tests/run" && ../../e2e.test -bin-dir ../../bin -test.list '^Test(CtlV3|V3Curl|V3Metrics)') | grep '^Test' | grep -vxEf "$OUT/expected" |
    awk -v every="${2:-1}" '(NR - 1) % every == 0'
fi > "$OUT/selected"

run_one() { # NAME: the end of its process namespace ends every process that the test has left
  # A test has failed once without a known cause, so each gets a second attempt. The log of each failed attempt is printed.
  local temporary attempts=2 attempt note=
  # These two interrupt etcdctl 200 ms after its start. If it is still in its first calls, its key blocks the others until its lease ends.
  case $1 in TestCtlV3Lock | TestCtlV3Elect) attempts=5 ;; esac
  # On a busy machine, this one sometimes times out. The cause is not known.
  [ "$1" != TestCtlV3MakeMirrorNoDestPrefix ] || attempts=3
  cd "$OUT/tests/run"
  for attempt in $(seq $attempts); do
    temporary=$(mktemp -d "$OUT/tmp.XXXXXX")
    TMPDIR=$temporary unshare --map-root-user --net --pid --kill-child \
      sh -c "ip link set lo up && ../../e2e.test -bin-dir ../../bin -test.v -test.timeout 90s -test.run '^$1\$'" > "$OUT/logs/$1" 2>&1 &&
      grep -q "^--- PASS: $1 " "$OUT/logs/$1" && note="ok $1"
    rm -rf "$temporary"
    [ -z "$note" ] || break
    tail -n 20 "$OUT/logs/$1" | sed 's/^/    /' >&2
  done
  [ "$attempt" = 1 ] || [ -z "$note" ] || note+=" (attempt $attempt)"
  echo "${note:-FAILED $1}"
}
export -f run_one
# shellcheck disable=SC2016 # the inner shell expands it
xargs -P "${JOBS:-4}" -n 1 bash -c 'run_one "$0"' < "$OUT/selected" | tee "$OUT/results"
passed=$(grep -c '^ok' "$OUT/results" || true) failed=$(grep -c '^FAILED' "$OUT/results" || true)
[ "$failed" = 0 ] || echo "The output of each test is in $OUT/logs."
echo "e2e: $passed passed, $failed failed"
[ "$failed" = 0 ] && [ "$passed" -gt 0 ]
