#!/usr/bin/env bash
# peers.sh: downloads the newest etcd of Debian and the newest Valkey of conda-forge, and prints the directory with their servers and clients.
#
#   PATH=$(bash scripts/bench/peers.sh):$PATH
#
# It installs nothing, and downloads nothing that is already in OUT. It needs Debian after `apt-get update`, and micromamba.
# Variables: RELEASE (testing), OUT (target/peers).
set -euo pipefail
. "$(dirname "$0")/../lib/script.sh"
cd "$ROOT"
help_if_asked "$@"
mkdir -p "${OUT:=target/peers}/bin"
OUT=$(realpath "$OUT")

etcd=$OUT/${RELEASE:=testing}/usr/bin/etcd valkey=$OUT/valkey/bin/valkey
unpack() { bash scripts/lib/debian-unpack.sh "$RELEASE" "$1" "$OUT/$RELEASE" >&2 || cannot_run "$1 of Debian $RELEASE could not be downloaded"; }
[ -x "$etcd" ] || unpack etcd-server
[ -x "${etcd}ctl" ] || unpack etcd-client
[ -x "$valkey-server" ] || micromamba create -q -y -p "$OUT/valkey" -c conda-forge valkey-server >&2 || cannot_run "Valkey could not be downloaded"
ln -sf "$etcd"{,ctl} "$valkey"-{server,cli} "$OUT/bin/"
echo "$OUT/bin"
