#!/usr/bin/env bash
# etcd-clients.sh: runs the integration tests of two Python clients for etcd against beachd.
#
#   bash scripts/compat/etcd-clients.sh            both suites
#   bash scripts/compat/etcd-clients.sh aetcd      only this one, which uses gRPC
#   bash scripts/compat/etcd-clients.sh etcd3gw    only this one, which uses JSON
#
# It needs the Debian packages python3-venv, etcd-client, and iproute2, and it exits with 3 without them. It installs the clients and their
# tests from PyPI into OUT. Each suite runs in a network namespace of its own, with beachd on etcd's port. Variables: BEACHD
# (target/release/beachd), OUT (target/etcd-clients).
set -euo pipefail
. "$(dirname "$0")/../lib/launch.sh"
cd "$ROOT"
help_if_asked "$@"
AETCD=1.0.0 ETCD3GW=2.8.0
need python3 etcdctl "${BEACHD:=target/release/beachd}"
need_namespaces
mkdir -p "${OUT:=target/etcd-clients}"
BEACHD=$(realpath "$(command -v "$BEACHD")") OUT=$(realpath "$OUT")
export BEACHD OUT

install_suites() { # only the source packages have the tests
  python3 -m venv "$OUT/venv" &&
    "$OUT/venv/bin/pip" install -q --upgrade "aetcd==$AETCD" "etcd3gw==$ETCD3GW" pytest pytest-asyncio pytest-cov pytest-mock oslotest \
      setuptools setuptools-scm &&
    "$OUT/venv/bin/pip" download -q --no-deps --no-build-isolation --no-binary aetcd,etcd3gw --dest "$OUT" "aetcd==$AETCD" "etcd3gw==$ETCD3GW" &&
    tar -C "$OUT" -xf "$OUT/aetcd-$AETCD.tar.gz" && tar -C "$OUT" -xf "$OUT/etcd3gw-$ETCD3GW.tar.gz"
}
[ -d "$OUT/aetcd-$AETCD" ] && [ -d "$OUT/etcd3gw-$ETCD3GW" ] || install_suites || cannot_run "the clients could not be installed"

# shellcheck disable=SC2317 # the shell in the namespace calls it
test_beachd() { # NAME PYTEST_ARGUMENT…
  rm -rf "$OUT/$1".{data,beachd.log}
  launch "$OUT/$1.beachd.log" "$BEACHD" --data-dir "$OUT/$1.data" --listen 127.0.0.1:2379 --http off
  wait_for beachd answers_ok 127.0.0.1:2379 /health
  TEST_ETCD_HTTP_URL=http://127.0.0.1:2379 TOOZ_TEST_ETCD_PORT=2379 no_proxy=127.0.0.1,localhost \
    timeout 600 "$OUT/venv/bin/python" -m pytest -v -rfEs "${@:2}"
}
export -f test_beachd

[ $# -gt 0 ] || set -- aetcd etcd3gw
status=0
for name; do
  # The suites skip tests if they find no server. So the number of passed tests is checked too.
  case $name in
    aetcd) source=aetcd-$AETCD passes=61 arguments=(--no-cov tests/integration) ;;
    etcd3gw) source=etcd3gw-$ETCD3GW passes=23 arguments=(etcd3gw/tests/test_etcd3gw.py) ;;
    *) say "there is no suite $name; see --help"; exit 2 ;;
  esac
  if (cd "$OUT/$source" && isolated test_beachd "$name" "${arguments[@]}") > "$OUT/$name.log" 2>&1 &&
    grep -q " $passes passed" "$OUT/$name.log"; then
    echo "$name: ok:$(tail -1 "$OUT/$name.log" | tr -d =)"
  else
    grep -E '^(FAILED|ERROR) ' "$OUT/$name.log" || true
    echo "$name: FAILED:$(tail -1 "$OUT/$name.log" | tr -d =); the output is in $OUT/$name.log"
    status=1
  fi
done
exit $status
