#!/usr/bin/env bash
# like-macos.sh: runs a command on Linux under some conditions of a Mac, to find tests that would fail there.
#
#   bash scripts/cross/like-macos.sh cargo test --workspace
#
# - 127.0.0.1 is the only IPv4 address, and a listener queues at most 128 connections.
# - The soft open-file limit is 256.
# - TMPDIR is long, leads through a symbolic link, and ends with a slash. It also contains a space.
#
# The command has no network, so build first. The exit code is 3 if this user may not create a network namespace.
set -euo pipefail
. "$(dirname "$0")/../lib/launch.sh"
help_if_asked "$@"
[ $# != 0 ] || usage
need_namespaces

make_work_dir "${TMPDIR:-/tmp}"
mkdir "$WORK_DIR/private files"
export TMPDIR="$WORK_DIR/a link to the temporary files/"
ln -s "private files" "${TMPDIR%/}"
ulimit -Sn 256

unshare --map-root-user --net bash -ec '
  ip link set lo up
  ip address del 127.0.0.1/8 dev lo
  ip address add 127.0.0.1/32 dev lo
  # A container may forbid this setting.
  echo 128 > /proc/sys/net/core/somaxconn || true
  exec "$@"' "$SCRIPT" "$@"
