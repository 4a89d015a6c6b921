#!/usr/bin/env bash
# etcd-differential.sh: sends the same random requests to etcd 3.5 and to three beachd, and compares
# the answers (tests/etcd/differential).
#
#   bash scripts/compat/etcd-differential.sh                      runs for one minute
#   bash scripts/compat/etcd-differential.sh --requests 1000000   or --seconds N
#   bash scripts/compat/etcd-differential.sh --seed 7 --jobs 1    repeats the round with this seed
#   bash scripts/compat/etcd-differential.sh --failures 20        continues after a difference
#   bash scripts/compat/etcd-differential.sh --control            compares etcd with a second etcd
#
# It needs the Debian packages golang-go and golang-etcd-server-dev, and it exits with 3 without
# them. Unless ETCD is set, it unpacks etcd-server of Debian 13 in OUT. The servers' data is in
# memory if possible, and is kept after a failure.
# Variables: BEACHD (target/release/beachd), ETCD, OUT (target/etcd-differential).
set -euo pipefail
. "$(dirname "$0")/../lib/script.sh"
cd "$ROOT"
help_if_asked "$@"
need go "${BEACHD:=target/release/beachd}"
[ -d /usr/share/gocode/src/go.etcd.io/etcd/clientv3 ] || cannot_run "the package golang-etcd-server-dev is missing"
mkdir -p "${OUT:=target/etcd-differential}"
OUT=$(realpath "$OUT")
if [ -z "${ETCD:-}" ]; then
  ETCD=$OUT/trixie/usr/bin/etcd
  [ -x "$ETCD" ] || bash scripts/lib/debian-unpack.sh trixie etcd-server "$OUT/trixie" || cannot_run "etcd-server of Debian 13 could not be downloaded"
fi
GOPATH=/usr/share/gocode GO111MODULE=off go build -o "$OUT/differential" ./tests/etcd/differential

# Each concurrent round needs about 200 MB. A container's /dev/shm is often smaller.
parent=$OUT
[ ! -w /dev/shm ] || [ "$(df --output=avail -BG /dev/shm | tr -dc 0-9)" -lt 3 ] || parent=/dev/shm
data=$(mktemp -d "$parent/etcd-differential.XXXXXX")
trap 'rmdir "$data" 2> /dev/null || echo "The logs and the data of the servers are in $data."' EXIT
"$OUT/differential" --etcd "$ETCD" --beachd "$BEACHD" --data "$data" "$@"
