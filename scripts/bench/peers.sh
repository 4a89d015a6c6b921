#!/usr/bin/env bash
# peers.sh: downloads the newest etcd of Debian and the newest Valkey of conda-forge, and prints the directory that has both.
#
#   PATH=$(bash scripts/bench/peers.sh):$PATH
#
# It installs nothing, and downloads nothing that is already in OUT. It needs Debian after `apt-get update`, and micromamba.
# Variables: RELEASE (testing), OUT (target/peers).
set -euo pipefail
cd "$(dirname "$0")/../.."
case "${1:-}" in -h | --help) sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "scripts/bench/${0##*/}"; exit 0 ;; esac
mkdir -p "${OUT:=target/peers}/bin"
OUT=$(realpath "$OUT")
missing() { echo "peers.sh: $* could not be downloaded; see --help" >&2; exit 3; }

etcd=$OUT/${RELEASE:=testing}/usr/bin/etcd valkey=$OUT/valkey/bin/valkey-server
[ -x "$etcd" ] || bash scripts/lib/debian-unpack.sh "$RELEASE" etcd-server "$OUT/$RELEASE" >&2 || missing "etcd of Debian $RELEASE"
[ -x "$valkey" ] || micromamba create -q -y -p "$OUT/valkey" -c conda-forge valkey-server >&2 || missing Valkey
ln -sf "$etcd" "$valkey" "$OUT/bin/"
echo "$OUT/bin"
