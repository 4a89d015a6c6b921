#!/usr/bin/env bash
# soak.sh: Jepsen-style tests of real clusters under faults. The history of each round is verified.
#
#   bash scripts/soak.sh                                       run for five minutes, with a random seed
#   bash scripts/soak.sh --seed 7 --minutes 60
#   bash scripts/soak.sh --seed 7 --rounds 1                   repeat one round: the faults are the same, but their exact timing is not
#   bash scripts/soak.sh --seed 1 --rounds 100 --operations 10000
#
# Each round has a new cluster of three to five nodes. As root, each node has its own network namespace. Clients read, write, delete, and write with
# conditions. A round ends after --operations (10,000) successful operations and at least twelve faults that took effect. The faults are:
# - Nodes are killed (even while they wait for slow disks), stopped, suspended, restarted with different clocks, removed, or wiped and replaced.
# - Nodes lag until they need a snapshot. Leadership is transferred. Wall clocks jump.
# - The network is partitioned in all ways, slow, or loses packets.
# Faults that are not possible here (without root or strace) are skipped, and the last line lists them. At the end, every acknowledged write is read
# from every node, all nodes must agree, and the history of each key must be linearizable.
#
# The output is also in $OUT/soak.log (target/soak). Exit code 1: a round failed. The log then ends with the error, the command to repeat the round,
# and the directory with its plan, history, logs, and data. Set BEACHD_BIN=target/release/beachd to test another build of beachd.
set -euo pipefail
. "$(dirname "$0")/lib/script.sh"
. "$(dirname "$0")/lib/test-skips.sh"
cd "$ROOT"

SEED=$((RANDOM << 15 | RANDOM)) MINUTES=5 ROUNDS= OPERATIONS=10000
OUT=${OUT:-target/soak}
while [ $# -gt 0 ]; do
  case "$1:${2:-}" in
    --seed:[0-9]*) SEED=$2 ;;
    --minutes:[0-9]*) MINUTES=$2 ;;
    --rounds:[0-9]*) ROUNDS=$2 ;;
    --operations:[0-9]*) OPERATIONS=$2 ;;
    *) usage ;;
  esac
  shift 2
done

mkdir -p "$OUT"
[ -z "${BEACHD_BIN:-}" ] || export BEACHD_BIN=$(realpath "$BEACHD_BIN") # cargo runs the test in a different directory
TMPDIR=$(realpath "$OUT"); export TMPDIR
export BEACH_SEED=$SEED BEACH_SOAK_SECONDS=$((MINUTES * 60)) BEACH_SOAK_ROUNDS=$ROUNDS BEACH_SOAK_OPERATIONS=$OPERATIONS
if [ -n "$ROUNDS" ]; then length="$ROUNDS rounds"; else length="$MINUTES minutes"; fi
echo "soak.sh: seed $SEED, $length, $OPERATIONS operations each, log in $OUT/soak.log"
cargo build --locked --bin beachd --bin beachctl || exit 1
run_tests soak::soak cargo test --locked --workspace --test cluster_history -- --ignored --exact --nocapture 2>&1 | tee "$OUT/soak.log" || exit 1
grep -q '^[1-9][0-9]* passed, 0 failed, ' "$OUT/soak.log" || { echo "soak.sh: no round was run"; exit 1; }
