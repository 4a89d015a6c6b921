#!/usr/bin/env bash
# etcd-kube.sh: replays the calls of kube-apiserver against three beachd, and checks every answer against a model (tests/etcd/kube).
#
#   bash scripts/compat/etcd-kube.sh              about 15 s, and the time to build the program
#   bash scripts/compat/etcd-kube.sh --etcd       against three etcd, as a control
#   bash scripts/compat/etcd-kube.sh --prepare    only build the program
#
# It needs the Debian packages golang-go, golang-etcd-server-dev, and iproute2, and it exits with 3 without them. --etcd also needs
# etcd-server. Everything runs in a network namespace. Variables: BEACHD (target/release/beachd), ETCD (etcd), LOAD (8s), OUT (target/etcd-kube).
set -euo pipefail
. "$(dirname "$0")/../lib/launch.sh"
cd "$ROOT"
help_if_asked "$@"
case "${1:-}" in
  '' | --prepare) SERVER=beachd PROGRAM=${BEACHD:-target/release/beachd} ;;
  --etcd) SERVER=etcd PROGRAM=${ETCD:-etcd} ;;
  *) say "there is no option $1; see --help"; exit 2 ;;
esac
need go
[ -d /usr/share/gocode/src/go.etcd.io/etcd/clientv3 ] || cannot_run "the package golang-etcd-server-dev is missing"
need_namespaces
mkdir -p "${OUT:=target/etcd-kube}"
OUT=$(realpath "$OUT")
GOPATH=/usr/share/gocode GO111MODULE=off go build -o "$OUT/kube.$$" ./tests/etcd/kube
mv "$OUT/kube.$$" "$OUT/kube"
[ "${1:-}" != --prepare ] || exit 0
if ! command -v "$PROGRAM" > /dev/null; then
  [ $SERVER = beachd ] || cannot_run "$PROGRAM is missing"
  say "$PROGRAM is missing: run cargo build --release"
  exit 2
fi

flags=(-load "${LOAD:-8s}")
[ $SERVER = beachd ] || flags+=(-etcd)
export no_proxy=127.0.0.1
rm -rf "$OUT/data" "$OUT"/member?.log
if ! isolated "$OUT/kube" "${flags[@]}" "$PROGRAM" "$OUT"; then
  echo "The logs and the data of the servers are in $OUT."
  exit 1
fi
rm -rf "$OUT/data"
