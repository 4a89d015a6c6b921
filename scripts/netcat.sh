#!/usr/bin/env bash
# netcat.sh: runs the commands of docs/netcat.md with each netcat, and checks their output.
#
#   bash scripts/netcat.sh                    with each installed netcat
#   bash scripts/netcat.sh nc.openbsd ncat    with these, which must be installed
#
# BIN (target/debug) has beachd and beachctl. Port 7443 must be free. A free port replaces 7400, so
# that a running node is not changed. The last line is `N passed, N failed`.
set -u
. "$(dirname "$0")/lib/script.sh"
. "$(dirname "$0")/lib/walk-through.sh"
help_if_asked "$@"
cd "$ROOT" || exit 1
BIN=${BIN:-target/debug}
page=docs/netcat.md

if [ $# = 0 ]; then
  set -- nc
  for name in nc.openbsd nc.traditional ncat; do
    if path=$(command -v $name) && [ ! "$path" -ef "$(command -v nc)" ]; then set -- "$@" $name; fi
  done
fi
need "$@" openssl xxd "$BIN/beachd" "$BIN/beachctl"
PATH=$(realpath "$BIN"):$PATH
unset "${!BEACHD_@}" "${!BEACHCTL_@}"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

failed=0
for name; do
  verdict=passed blocks=$(mktemp -d "$work/XXXXXX")
  cat > "$blocks/prelude" <<'END'
cd "$(dirname "$0")"
beachd --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --http off --log error > first-node &
until grep -qs '^beachd ready' first-node; do kill -0 $!; sleep 0.1; done
port=$(sed 's/.* listen=[0-9.]*:\([0-9]*\).*/\1/' first-node)
nc() { command "$NETCAT" "${@/#7400/$port}"; }
at_end() { kill $(jobs -p); wait; }
END
  export NETCAT=$name
  if ! { split_blocks $page "$blocks" && run_blocks "$blocks" && check_blocks $page "$blocks"; }; then
    verdict=FAILED failed=$((failed + 1))
  fi
  echo "$page with $name: $verdict"
done
echo "$(($# - failed)) passed, $failed failed"
[ $failed = 0 ]
