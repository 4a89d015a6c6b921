#!/usr/bin/env bash
# swarm.sh: runs many simulated clusters with faults (beach-sim) for a fixed time.
#
#   bash scripts/swarm.sh                          run for one hour, with a random seed
#   SECONDS_TOTAL=600 START_SEED=1 bash scripts/swarm.sh
#
# Three rounds have 1, 5, and 0.3 virtual minutes of faults, a fourth one splits and moves regions, and a fifth one has the operator.
# The output is also in $OUT/swarm.log (target/swarm), and files about failures are in $OUT/artifacts. Exit code 1: a round failed.
set -euo pipefail
. "$(dirname "$0")/lib/script.sh"
cd "$ROOT"
help_if_asked "$@"

SECONDS_TOTAL=${SECONDS_TOTAL:-3600}
START_SEED=${START_SEED:-$(( (RANDOM << 15 | RANDOM) * 1000 ))}
JOBS=${JOBS:-2}
OUT=${OUT:-target/swarm}

[ "${BUILD:-yes}" = no ] || cargo build --release --package beach-sim
mkdir -p "$OUT"
echo "start seed $START_SEED, $SECONDS_TOTAL s, $JOBS processes, log in $OUT/swarm.log" | tee "$OUT/swarm.log"
verdict=0 seed=$START_SEED share=$((SECONDS_TOTAL / 5))
for round in 1 5 0.3 "0.07 --begin regions" "0.25 --begin operator"; do
  read -ra flags <<< "--minutes $round"
  target/release/beach-sim swarm --seconds "$share" --jobs "$JOBS" --start-seed "$seed" "${flags[@]}" \
    --artifacts "$OUT/artifacts" 2>&1 | tee -a "$OUT/swarm.log" || verdict=1
  seed=$((seed + 1000000))
done
exit $verdict
