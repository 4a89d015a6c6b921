#!/usr/bin/env bash
# etcd-mirror.sh: copies keys with `etcdctl make-mirror` from etcd to beachd, and from there to a
# second etcd, while they change. It uses etcdctl 3.4 and 3.5, from Debian 12 and 13.
#
# It needs the Debian package etcd-server, and it exits with 3 without it.
# Variables: BEACHD (target/release/beachd), OUT (target/etcd-mirror).
set -euo pipefail
. "$(dirname "$0")/../lib/launch.sh"
cd "$ROOT"
help_if_asked "$@"
need etcd "${BEACHD:=target/release/beachd}"
make_work_dir "${OUT:=target/etcd-mirror}"

start() { # KIND PROGRAM
  local at
  at=$(mktemp -d -p "$WORK_DIR")
  start_cluster "$1" 1 "$at" "$at" "$2"
}
ctl() { "$etcdctl" --endpoints "$@"; }
has_keys() { [ -n "$(ctl "$ENDPOINTS" get --prefix key/)" ]; }
is_copied() { [ "$(ctl "$ENDPOINTS" get --prefix key/)" = "$expected" ]; }
mirror_to() { # KIND PROGRAM: from the server that was started last
  local source=$ENDPOINTS n key
  start "$@"
  launch "$WORK_DIR/mirror.log" "$etcdctl" --endpoints "$source" make-mirror "$ENDPOINTS"
  # The writes begin after make-mirror has chosen its revision, so its watch must deliver them.
  wait_for "the first key in $1" has_keys
  for n in {1..300}; do
    key=key/$((1000 + RANDOM % 1200))
    case $n in
      *[05]0) ctl "$source" del --prefix "${key%?}" ;;
      *[05]) ctl "$source" del $key ;;
      *) ctl "$source" put $key "$1-$n" ;;
    esac > /dev/null
  done
  expected=$(ctl "$source" get --prefix key/)
  wait_for "equal keys in $1" is_copied
  stop TERM $!
  echo "etcdctl of $release has copied $(grep -c ^key/ <<< "$expected") keys to $1"
}

RANDOM=1
for release in bookworm trixie; do
  etcdctl=$OUT/$release/usr/bin/etcdctl
  [ -x "$etcdctl" ] || bash scripts/lib/debian-unpack.sh $release etcd-client "$OUT/$release"
  start etcd etcd
  # make-mirror reads pages of 1,000 keys.
  for n in {10..21}; do printf '%s\n' '' "put key/$n"{00..99}' first' '' '' | ctl "$ENDPOINTS" txn > /dev/null; done
  mirror_to beachd "$BEACHD"
  mirror_to etcd etcd
  stop_all
done
