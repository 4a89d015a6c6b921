#!/usr/bin/env bash
# profile.sh: records which paths beachd takes under several workloads. The compiler then optimizes for them. scripts/release.sh calls it.
#
#   bash scripts/release/profile.sh BIN FILE    write the profile to FILE; BIN has the release's beach-loadgen
#
# No two runs give the same profile. It fits only this commit, this compiler, and this kind of processor.
# The script needs the Debian packages golang-go, golang-etcd-server-dev, and openssl. It installs rustup's llvm-tools,
# unless the system has the llvm-N that `rustc -vV` names.
set -euo pipefail
. "$(dirname "$0")/../lib/launch.sh"
. "$(dirname "$0")/../lib/llvm.sh"
help_if_asked "$@"
[ $# = 2 ] || usage
bin=$(realpath "$1") out=$(realpath -m "$2")
need go openssl
use_llvm_tools
cd "$ROOT"
make_work_dir target

BEACH_PROFILE=record bash scripts/release/programs.sh "$WORK_DIR/bin" beachd
beachd=$WORK_DIR/bin/beachd
# Each server writes its counts when it exits.
export LLVM_PROFILE_FILE=$WORK_DIR/counts/%p.profraw

load() { # TARGET WORKLOAD CLIENTS ARGUMENT…
  # The profile needs no valid figures, so an INVALID run is no failure.
  "$bin/beach-loadgen" --target "$1" --workload "$2" --clients "$3" --endpoints "$ENDPOINTS" --keys 200000 --duration 2s --warmup 0s --no-probe "${@:4}" \
    > "$WORK_DIR/load.log" 2>&1 || grep -q INVALID "$WORK_DIR/load.log" || fail_with_logs "$(cat "$WORK_DIR/load.log")"
}

# Lone requests and bursts, through both protocols. The small sizes cause flushes, compactions, and reads of sstables.
for nodes in 1 3; do
  start_cluster beachd $nodes "$WORK_DIR" "$WORK_DIR/data$nodes" "$beachd" --memtable-size 8MiB --cache 32MiB
  load beachd a 64 --pipeline 4 --preload
  for target in beachd etcd; do
    for workload in put get; do
      load $target $workload 1
      load $target $workload 64
    done
  done
  load beachd scan 16
  stop_all
  rm -r "$WORK_DIR/data$nodes"
done

# Transactions, watches, and lists, with TLS.
BEACHD=$beachd SERVERS=beachd ROUNDS=1 MEMBERS=3 TLS=1 OBJECTS=10000 OUT=$WORK_DIR/kube \
  PHASES='many_watchers watch_* update_* paced count_pods list_500' bash scripts/bench/kube.sh compare -updates 1 -nodes 1000 -stops-gently > /dev/null

llvm-profdata merge --output "$out" "$WORK_DIR"/counts/*.profraw
