#!/usr/bin/env bash
# etcd-versions.sh: runs scripts/compat/etcd-compare.py with etcdctl 3.4 and with etcdctl 3.5.
#
#   bash scripts/compat/etcd-versions.sh
#
# It downloads etcd-client of Debian 12 and of Debian 13 from this system's Debian mirror, and unpacks them in OUT. It installs nothing. It
# needs Debian with the package etcd-server, and it exits with 3 without it. Variables: BEACHD (target/release/beachd), OUT (target/etcd-versions).
set -euo pipefail
. "$(dirname "$0")/../lib/script.sh"
cd "$ROOT"
help_if_asked "$@"
mkdir -p "${OUT:=target/etcd-versions}"
OUT=$(realpath "$OUT")

programs=
for release in bookworm trixie; do
  program=$OUT/$release/usr/bin/etcdctl
  [ -x "$program" ] || bash scripts/lib/debian-unpack.sh $release etcd-client "$OUT/$release" ||
    cannot_run "etcd-client of Debian $release could not be downloaded"
  programs+=${programs:+:}$program
done
ETCDCTL=$programs exec python3 scripts/compat/etcd-compare.py
