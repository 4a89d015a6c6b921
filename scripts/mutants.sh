#!/usr/bin/env bash
# mutants.sh: mutation tests of the most critical code. Each mutant changes one expression, and a unit test must fail.
#
#   bash scripts/mutants.sh --seed 1 --sample 200             half of the mutants in raft, the others in the log and the engine's recovery
#   bash scripts/mutants.sh --seed 1 --sample 60 raft         only mutants of one group: raft, wal, or engine
#
# The seed selects the mutants. A mutant also counts as caught if the tests take ten times as long as usual, and at least 20 seconds. Missed mutants are
# printed as `MISSED file:line: change`. The last line is `N caught, N missed of N mutants`, and the exit code is 1 if one was missed.
# scripts/mutants.toml excludes mutants that no test can catch, with the reason for each. All files are in target/mutants. The script installs
# cargo-mutants if it is missing. Exit code 3: mutation tests are not possible on this machine.
set -uo pipefail
. "$(dirname "$0")/lib/script.sh"
. "$(dirname "$0")/lib/test-skips.sh"
cd "$ROOT" || exit 1
SEED=1 SAMPLE=200 groups=()
while [ $# -gt 0 ]; do
  case "$1:${2:-}" in
    --seed:[0-9]*) SEED=$2; shift 2 ;;
    --sample:[1-9]*) SAMPLE=$2; shift 2 ;;
    raft:* | wal:* | engine:*) groups+=("$1"); shift ;;
    *) usage ;;
  esac
done
share=(1)
[ ${#groups[@]} -gt 0 ] || { groups=(raft wal engine); share=(2 1 1); }
export CARGO_PROFILE_DEV_DEBUG=0 BEACH_SWEEP=full
export CARGO_INCREMENTAL=1 # each mutant changes one function
# The mutants depend on the version of cargo-mutants.
command -v cargo-mutants > /dev/null || cargo install --quiet --locked --debug --version 27.1.0 cargo-mutants ||
  { echo "cargo-mutants is missing and could not be installed"; exit 3; }

ulimit -d $((4 << 20)) # 4 GiB for each process, because a mutant may allocate in an endless loop

declare -A FILES=([raft]="raft/*.rs" [wal]="wal/*.rs" [engine]="engine/{recovery,manifest,edit,version,visible,gc}.rs")
# Only those of the engine's tests that take a second or two.
ENGINE_TESTS=(tests::{compaction,core,counts,covered,dense,estimate,figures,history,lazy,levels,manifests,open,ranges,reclaim,rows,snapshot,txns,usage,versions}
  gc edit db::tests::{api,unsynced})
declare -A TESTS=([raft]="" [wal]="" [engine]="${ENGINE_TESTS[*]}")
all=0; for s in "${share[@]}"; do all=$((all + s)); done
caught=0 missed=0
for i in "${!groups[@]}"; do
  group=${groups[i]} dir=target/mutants/tree
  # A copy of the sources, where they are changed; what was built for it stays.
  mkdir -p $dir && find $dir -mindepth 1 -maxdepth 1 ! -name target -exec rm -rf {} + &&
    git ls-files -z --cached --others --exclude-standard | xargs -0 cp --no-dereference --parents -t $dir || exit 1
  draw=(--dir "$dir" --package "beachdb-$group" --config "$PWD/scripts/mutants.toml" --file "src/${FILES[$group]}" --exclude 'src/**/*tests*')
  there=$(cargo mutants --list "${draw[@]}" | wc -l)
  [ "$there" -gt 0 ] || { echo "mutants.sh: there are no mutants in $group"; exit 1; }
  wanted=$(((SAMPLE * ${share[i]:-1} + all - 1) / all))
  every=$((there / wanted)); [ $every -gt 0 ] || every=1
  from=$((SEED * 7919 % every)) # consecutive seeds select distant mutants
  echo "== $group: 1 in $every of $there mutants, starting with number $from"
  rm -rf "$dir/mutants.out"
  # shellcheck disable=SC2086
  cargo mutants --in-place --no-shuffle --sharding round-robin --shard $from/$every --minimum-test-timeout 20 --timeout-multiplier 10 \
    --colors never --no-times "${draw[@]}" -- --lib -- --include-ignored "${MEASURED_QUICK[@]/#/--skip=}" ${TESTS[$group]}
  verdict=$?
  case $verdict in 0 | 2 | 3) ;; *) echo "mutants.sh: cargo mutants failed with exit code $verdict"; exit 1 ;; esac
  found=$(python3 -c '
import json, sys
o = json.load(open(sys.argv[1]))
print(o["caught"] + o["timeout"], o["missed"])' "$dir/mutants.out/outcomes.json") || exit 1
  caught=$((caught + ${found% *})) missed=$((missed + ${found#* }))
done
echo "$caught caught, $missed missed of $((caught + missed)) mutants"
[ $missed = 0 ]
