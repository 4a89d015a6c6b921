#!/usr/bin/env bash
# etcd-kube.sh: replays the calls of kube-apiserver against three beachd, and checks every answer against a model (tests/etcd/kube).
#
#   bash scripts/compat/etcd-kube.sh              about 15 s, and the time to build the program
#   bash scripts/compat/etcd-kube.sh --etcd       against three etcd, as a control
#   bash scripts/compat/etcd-kube.sh --prepare    only build the program
#
# It needs the Debian packages golang-go, golang-etcd-server-dev, curl, and iproute2, and it exits with 3 without them. --etcd also needs
# etcd-server. Everything runs in a network namespace. Variables: BEACHD (target/release/beachd), ETCD (etcd), LOAD (8s), OUT (target/etcd-kube).
set -euo pipefail
cd "$(dirname "$0")/../.."
case "${1:-}" in
  '' | --prepare) SERVER=beachd PROGRAM=${BEACHD:-target/release/beachd} ;;
  --etcd) SERVER=etcd PROGRAM=${ETCD:-etcd} ;;
  -h | --help) sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "scripts/compat/${0##*/}"; exit 0 ;;
  *) echo "etcd-kube.sh: there is no option $1; see --help" >&2; exit 2 ;;
esac
missing() { echo "etcd-kube.sh: $*; see --help" >&2; exit 3; }
for program in go curl ip unshare; do
  command -v $program > /dev/null || missing "$program is missing"
done
[ -d /usr/share/gocode/src/go.etcd.io/etcd/clientv3 ] || missing "the package golang-etcd-server-dev is missing"
unshare --map-root-user --net true || missing "this user may not create a network namespace"
mkdir -p "${OUT:=target/etcd-kube}"
OUT=$(realpath "$OUT")
GOPATH=/usr/share/gocode GO111MODULE=off go build -o "$OUT/kube.$$" ./tests/etcd/kube
mv "$OUT/kube.$$" "$OUT/kube"
[ "${1:-}" != --prepare ] || exit 0
if ! command -v "$PROGRAM" > /dev/null; then
  [ $SERVER = beachd ] || missing "$PROGRAM is missing"
  echo "etcd-kube.sh: $PROGRAM is missing: run cargo build --release" >&2
  exit 2
fi

# shellcheck disable=SC2317 # the shell in the namespace calls it
replay() { # the end of its process namespace ends the servers
  local n flags
  ip link set lo up
  for n in 1 2 3; do
    if [ "$SERVER" = beachd ]; then
      flags=(--node-id "$n" --listen "127.0.0.$n:2379" --peer-listen "127.0.0.$n:2380" --http off
        --initial-cluster "1=127.0.0.1:2380,2=127.0.0.2:2380,3=127.0.0.3:2380")
    else
      flags=(--name "$n" --{listen,advertise}-client-urls="http://127.0.0.$n:2379" --{listen,initial-advertise}-peer-urls="http://127.0.0.$n:2380"
        --initial-cluster "1=http://127.0.0.1:2380,2=http://127.0.0.2:2380,3=http://127.0.0.3:2380" --experimental-watch-progress-notify-interval 5s)
    fi
    "$PROGRAM" --data-dir "$OUT/data/$n" "${flags[@]}" > "$OUT/$SERVER$n.log" 2>&1 &
  done
  for n in 1 2 3; do
    curl -sf --max-time 10 --retry 30 --retry-delay 1 --retry-all-errors "http://127.0.0.$n:2379/health" > /dev/null
  done
  "$OUT/kube" -load "${LOAD:-8s}" 127.0.0.{1,2,3}:2379
}
export -f replay
export SERVER PROGRAM OUT no_proxy=127.0.0.1,127.0.0.2,127.0.0.3
rm -rf "$OUT/data"
if ! unshare --map-root-user --net --pid --kill-child bash -ec replay; then
  echo "The logs and the data of the servers are in $OUT."
  exit 1
fi
rm -rf "$OUT/data"
