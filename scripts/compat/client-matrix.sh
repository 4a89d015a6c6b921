#!/usr/bin/env bash
# client-matrix.sh: runs real gRPC libraries and applications against beachd, and against etcd.
#
#   bash scripts/compat/client-matrix.sh               all four runs, in about two minutes
#   bash scripts/compat/client-matrix.sh beachd-tls    only some of etcd beachd etcd-tls beachd-tls
#
# Each run starts three members, kills the leader, and then restarts each member in turn. Meanwhile,
# grpc-go, grpcio, grpc-js, and tonic each write and watch with one endpoint, with several, and with
# a name that has several addresses. Traefik, SeaweedFS, and CoreDNS use all three endpoints.
#
# - No request fails before the first fault.
# - After each stop and each start, every client with a running endpoint works again within 30 s.
# - Every acknowledged write exists at the end, and each watch has seen each write once, in order.
#
# etcd is the control: it gets the same flags, and must pass the same checks.
#
# The script needs cargo, micromamba, Node.js 26, and the Debian packages python3-venv, openssl, and
# iproute2. It exits with 3 without them. It installs everything else in OUT and in matrix/grpc-js.
# Variables: BEACHD (target/release/beachd), ETCD (that of Debian 13), OUT (target/client-matrix).
set -euo pipefail
. "$(dirname "$0")/../lib/launch.sh"
help_if_asked "$@"
[ $# -gt 0 ] || set -- etcd beachd etcd-tls beachd-tls
for run; do [[ $run =~ ^(etcd|beachd)(-tls)?$ ]] || usage; done
need apt-get cargo micromamba node npm openssl python3 "${BEACHD:=$ROOT/target/release/beachd}" ${ETCD:+"$ETCD"}
python3 -c 'import ensurepip' || cannot_run "the package python3-venv is missing"
need_namespaces
OUT=$(realpath -m "${OUT:-$ROOT/target/client-matrix}")
SOURCES=$ROOT/scripts/compat/matrix GO=1.24

install_debian() { bash "$ROOT/scripts/lib/debian-unpack.sh" trixie "$*" "$OUT/debian"; }
install_applications() { micromamba create -q -y -p "$OUT/applications" -c conda-forge "$@"; }
install_venv() { python3 -m venv "$OUT/venv" && "$OUT/venv/bin/pip" install -q "$@"; }
provide() { # DIRECTORY PACKAGE…: installs again after an interruption, or if the packages differ
  ! grep -qsxF "${*:2}" "$OUT/$1/installed" || return 0
  rm -rf "${OUT:?}/$1"
  "install_$1" "${@:2}"
  echo "${*:2}" > "$OUT/$1/installed"
}
provide debian etcd-server golang-$GO-{go,src} golang-google-{grpc,genproto,protobuf}-dev \
  golang-golang-x-{net,sys,text}-dev golang-github-golang-protobuf-1-5-dev
provide applications traefik=3.7.1 seaweedfs=4.18 coredns=1.8.4
provide venv grpcio==1.86.1
[ "$SOURCES/grpc-js/node_modules/.package-lock.json" -nt "$SOURCES/grpc-js/package-lock.json" ] ||
  npm ci --prefix "$SOURCES/grpc-js" --no-audit --no-fund --ignore-scripts

export GOROOT=$OUT/debian/usr/lib/go-$GO GOPATH=$OUT/debian/usr/share/gocode
GO111MODULE=off GOTOOLCHAIN=local CGO_ENABLED=0 "$GOROOT/bin/go" build -o "$OUT/grpc-go-relay" "$SOURCES/grpc-go/relay.go"
cargo build -q --locked --manifest-path "$SOURCES/tonic/Cargo.toml" --target-dir "$OUT/tonic"

export BEACHD OUT ETCD=${ETCD:-$OUT/debian/usr/bin/etcd} PYTHONPATH=$ROOT/scripts/compat
export RESOLV_MULTI=on # Otherwise, glibc may return only a name's first address in /etc/hosts.
unset {grpc,http,https}_proxy {HTTP,HTTPS}_PROXY
failed=0
for run; do
  python3 -B "$SOURCES/run.py" "$run" || failed=$((failed + 1))
done
echo "$(($# - failed)) passed, $failed failed"
[ $failed = 0 ]
