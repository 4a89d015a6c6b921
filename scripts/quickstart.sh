#!/usr/bin/env bash
# quickstart.sh: runs the commands of the tutorial and checks their output.
#
#   bash scripts/quickstart.sh           run the commands
#   bash scripts/quickstart.sh --print   print the commands without running them
#
# scripts/lib/walk-through.sh explains how the output is compared.
# The ports and the data directory are those of the tutorial (127.0.0.1:7400-7432, ./beachd-data). The script does not run if
# the directory exists, or if a server uses port 7400.
set -eu
# shellcheck source=lib/script.sh
. "$(dirname "$0")/lib/script.sh"
. "$ROOT/scripts/lib/walk-through.sh"
help_if_asked "$@"
cd "$ROOT"

work=$(mktemp -d)
export DIR=$work/cluster # for the tutorial's cluster.sh, which must not find or stop a cluster of the user
clean_up() {
  [ ! -e "$DIR/nodes" ] || bash scripts/cluster.sh down || true
  rm -rf "$work"
  [ "${owns_data:-no}" = yes ] && rm -rf beachd-data
  return 0
}
trap clean_up EXIT

split_blocks docs/tutorial.md "$work"
if [ "${1:-}" = --print ]; then cat "$work"/*.sh; exit 0; fi

[ ! -e beachd-data ] || { echo "quickstart.sh: ./beachd-data already exists; move it away first"; exit 1; }
if (exec 3<>/dev/tcp/127.0.0.1/7400) 2>/dev/null; then echo "quickstart.sh: another server listens on 127.0.0.1:7400; stop it first"; exit 1; fi
owns_data=yes

# On a busy machine commands follow faster than a reader would type them. So nc waits longer, and each block waits until a running
# daemon has finished its flushes and compactions. One block stops the daemon and examines its sstables.
cat > "$work/prelude" <<'EOF'
nc() { command nc "${@/#-w1/-w5}"; }
before_block() {
  local stats
  while curl -sf 127.0.0.1:7402/readyz > /dev/null; do
    stats=$(beachctl --endpoints 127.0.0.1:7400 --json stats)
    case $stats in
      *'"frozen_memtables":'[1-9]* | *'"flush_state":"'[!i]* | *'"compaction_state":"'[!i]*) sleep 0.1 ;;
      *) break ;;
    esac
  done
}
EOF

run_blocks "$work"
check_blocks docs/tutorial.md "$work"
blocks=("$work"/*.sh) outputs=("$work"/*.expected)
echo "quickstart.sh: ${#blocks[@]} blocks succeeded, and the output of ${#outputs[@]} matched the tutorial"
