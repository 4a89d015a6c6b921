#!/usr/bin/env bash
# peers.sh: downloads the newest etcd of Debian and the newest Valkey of conda-forge, and prints the directory that has both.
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

etcd=$OUT/${RELEASE:=testing}/usr/bin/etcd valkey=$OUT/valkey/bin/valkey-server
[ -x "$etcd" ] || bash scripts/lib/debian-unpack.sh "$RELEASE" etcd-server "$OUT/$RELEASE" >&2 ||
  cannot_run "etcd of Debian $RELEASE could not be downloaded"
[ -x "$valkey" ] || micromamba create -q -y -p "$OUT/valkey" -c conda-forge valkey-server >&2 || cannot_run "Valkey could not be downloaded"
ln -sf "$etcd" "$valkey" "$OUT/bin/"
echo "$OUT/bin"
