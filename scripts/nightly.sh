#!/usr/bin/env bash
# nightly.sh: runs open-ended searches, soaks, and the tests that need large outside programs. `.ci/run` has all other tests.
#
#   bash scripts/nightly.sh                       run all parts: the first seven for an hour, the others once; with a random seed
#   bash scripts/nightly.sh --hours 8 --seed 7    use this time and seed; after an interruption, the same command skips finished steps
#   bash scripts/nightly.sh --hours 1 swarm       run only the given parts
#   bash scripts/nightly.sh --hours 8 --dry-run   print the commands without running them
#   0 22 * * * cd /srv/beachdb && git pull -q && bash scripts/nightly.sh --hours 8 > nightly.log 2>&1     line for root's crontab, to run every night
#
# Parts:
# kill      beach-crash kills the engine and the daemon under load
# power     the same, with simulated power loss of the file system (as root)
# swarm     simulated clusters
# soak      clusters of real nodes under faults; the histories of their clients are verified
# fuzz      coverage-guided fuzzing of every decoder, a client's connection, and the engine
# socket    random and nearly valid bytes for the client, node, and HTTP ports of real daemons
# mutants   mutation tests: a unit test must fail for each change of the code
# histories the histories of real clusters, and the incidents, with new seeds (as root)
# limits    the benchmarks that have limits: overload, and one sick node (as root, on an idle machine)
# miri      unit tests in Miri, to find undefined behavior (in the background, while other parts wait)
# endurance the memory, files, and disk use of three nodes must stop growing (for two hours, with little CPU time)
# arm64     the quick start, some seeds, and the released data on arm64, under QEMU; then the files of its release (in a clean checkout)
# dist      the files of a release are built, and each way to install BeachDB is tested (as root, in a clean checkout)
# kube      a Kubernetes cluster moves from etcd to BeachDB, through faults and a restore, and back; then kube-apiserver runs alone
# kubeadm   kubeadm and real kubelets use the image that dist has built (as root)
# chart     Helm and real kubelets follow docs/kubernetes.md with the image that dist has built (as root)
# storage   the storage tests of Kubernetes
# clients   real gRPC libraries and applications, through restarts, with etcd as the control
# patroni   Patroni moves from etcd to BeachDB, and PostgreSQL fails over (as root)
# coverage  the tests must cover 90 % of all lines
#
# The parts `faults`, `planted`, `wire`, `exercises`, `extras`, and `browser` repeat tests of `.ci/run` and its full check. They run only if they are named.
#
# The first seven parts share the time. They run every hour, with new seeds. The other parts run once, in addition to that time, and take at most two
# hours each, except for miri and endurance. A step fails if it takes two hours more than twice its time. Results are in $OUT/SEED (target/nightly/SEED): a directory for each
# step, and `summary.md` with the results and the reasons why steps could not run. A finished step has a file `verdict` and is not repeated, even if
# it failed. To repeat it, remove its directory. A failed step does not stop the others. The last line is `N passed, N failed, N could not run`, and
# the exit code is 1 if a step failed.
set -u
export PATH="$PATH:$HOME/.cargo/bin:/usr/local/sbin:/usr/sbin:/sbin" # cron sets a shorter PATH
. "$(dirname "$0")/lib/script.sh"
. "$(dirname "$0")/lib/test-skips.sh"
cd "$ROOT" || exit 1

ALL=(kill power swarm soak fuzz socket mutants histories limits miri endurance arm64 dist kube kubeadm chart storage clients patroni coverage)
ON_REQUEST=(faults planted wire exercises extras browser)
declare -A SHARE=([kill]=10 [power]=10 [swarm]=30 [soak]=20 [fuzz]=15 [socket]=5 [mutants]=10) # percent of the time
CRASH_CYCLES=${CRASH_CYCLES:-50} # cycles of the engine, and the same number of the daemon, on the same files
HOURS=1 SEED=$((RANDOM + 1)) DRY=no PARTS=()
while [ $# -gt 0 ]; do
  case $1 in
    --hours) [[ ${2:-} =~ ^[0-9]{1,3}(\.[0-9]+)?$ ]] || usage; HOURS=$2; shift 2 ;;
    --seed) [[ ${2:-} =~ ^[1-9][0-9]{0,5}$ ]] || usage; SEED=$2; shift 2 ;;
    --dry-run) DRY=yes; shift ;;
    -h | --help) print_help; exit 0 ;;
    *) [[ " ${ALL[*]} ${ON_REQUEST[*]} " = *" $1 "* ]] || usage; PARTS+=("$1"); shift ;;
  esac
done
[ ${#PARTS[@]} -gt 0 ] || PARTS=("${ALL[@]}")
TOTAL=$(awk "BEGIN { print int($HOURS * 3600) }")
[ "$TOTAL" -gt 0 ] || usage
ROUNDS=$(((TOTAL + 3599) / 3600))
shares=0
for part in "${PARTS[@]}"; do shares=$((shares + ${SHARE[$part]:-0})); done

# Runs a command, or prints it with --dry-run.
execute() { if [ $DRY = yes ]; then printf '  %s\n' "$*"; else "$@"; fi; }

test_program() { # PROGRAM 'FILTER…' ARGUMENTS…
  execute run_tests "$2" cargo test --locked --workspace --test "$1" -- --include-ignored --nocapture "${@:3}"
}
ci_parts() { # PART…: .ci/run reports a skip only in its summary
  # Without BUILD=no, the benchmarks would replace the programs with CI's less optimized ones.
  execute env BUILD=no bash .ci/run "$@" || return 1
  [ $DRY = yes ] || ! grep SKIPPED target/skips.log || return 3
}

# Each part gets its directory, its time in seconds, and the number of the hour. All seeds follow from SEED and the hour. If a part cannot run here,
# it prints the reason as the last line and returns 3.
crash() { # MODE DIRECTORY SECONDS SEED ARGUMENTS…
  local end=$((SECONDS + $3)) seed=$4
  [ $DRY = yes ] || mkdir -p "$2/files"
  while :; do
    execute env TMPDIR="$(realpath -m "$2/files")" target/release/beach-crash run --mode "$1" --cycles "$CRASH_CYCLES" --seed "$seed" "${@:5}" || return
    seed=$((seed + 1))
    [ $DRY = no ] && [ $SECONDS -lt $end ] || return 0
  done
}
part_kill() {
  crash kill "$1" "$2" $((SEED * 1000000 + $3 * 1000)) || return
  # Once a night, crash ten times at each point. It is an error if no crash reaches the point.
  [ "$3" = 1 ] || return 0
  local point
  for point in $([ $DRY = yes ] || target/release/beach-crash points | sed -n '/^snapshot_/!s/^\([a-z_0-9]*\).*/\1/p'); do
    execute env TMPDIR="$(realpath -m "$1/files")" target/release/beach-crash run --seed $((SEED * 1000000 + 999)) --cycles 10 --at "$point" || return
  done
  # Only a follower that receives a snapshot reaches the remaining points, which a test with clusters covers.
  BEACH_SEED=$((SEED * 1000000 + 999)) BEACH_SNAPSHOT_ROUNDS=10 test_program black_box a_follower_that_is_killed_at_each_step_of_a_snapshot_catches_up
}
part_power() {
  # A run without cycles checks whether this is possible on this machine.
  if [ $DRY = no ]; then target/release/beach-crash run --mode power --cycles 0 --seed 1 || return; fi
  local seed=$((SEED * 1000000 + $3 * 1000)) xfs=0
  [ $DRY = yes ] || command -v mkfs.xfs >/dev/null || { apt-get update -qq && apt-get install -y -qq --no-install-recommends xfsprogs; }
  ! command -v mkfs.xfs >/dev/null || xfs=$(($2 / 5))
  crash power "$1" $(($2 - xfs)) $seed || return 1
  # 3: the kernel has no XFS.
  [ $xfs = 0 ] || echo "on XFS:"
  [ $xfs = 0 ] || crash power "$1" $xfs $((seed + 500)) --file-system xfs || [ $? = 3 ]
}
part_swarm() { execute env BUILD=no OUT="$1" SECONDS_TOTAL="$2" START_SEED=$(((SEED * 1000 + $3) * 5000000)) bash scripts/swarm.sh; }
part_soak() { execute env OUT="$1" bash scripts/soak.sh --seed $((SEED * 1000000 + $3 * 1000)) --minutes $((($2 + 59) / 60)); }
part_fuzz() {
  local targets=(tests/fuzz/fuzz_targets/*.rs)
  execute bash scripts/fuzz.sh --seed $((SEED * 1000 + $3)) --seconds $(($2 / ${#targets[@]} + 1))
}
part_socket() {
  BEACH_SEED=$((SEED * 1000 + $3)) BEACH_SOCKET_SECONDS="$2" test_program black_box random_bytes:: --test-threads 3
}
part_mutants() { # small samples until the time is over
  local end=$((SECONDS + $2)) seed=$((SEED * 1000000 + $3 * 1000))
  while :; do
    execute bash scripts/mutants.sh --seed "$seed" --sample 5 || return
    seed=$((seed + 1))
    [ $DRY = no ] && [ $SECONDS -lt $end ] || return 0
  done
}
part_faults() { test_program black_box 'syscalls:: full_disk:: bad_data::' && test_program cluster_history 'disks:: rot::'; }
part_histories() { BEACH_SEED=$SEED ci_parts histories && execute env -u OUT python3 -B scripts/incidents.py --seed "$SEED"; }
part_limits() { # the limits of gray.sh compare with etcd 3.5
  execute env OUT="$1/overload" bash scripts/bench/overload.sh &&
    execute bash scripts/lib/debian-unpack.sh trixie etcd-server "$1/debian" &&
    execute env OUT="$1/gray" ETCD_BIN="$(realpath -m "$1/debian/usr/bin/etcd")" bash scripts/bench/gray.sh faults
}
part_planted() { ci_parts planted planted_unit planted_crash; }
part_wire() { ci_parts wire; }
part_exercises() { ci_parts exercises; }
part_extras() { ci_parts tools long guide_planted peers bench last_release upgrade incidents procedures_slow; }
part_browser() { ci_parts tools browser; }
part_miri() { execute chrt --idle 0 bash scripts/miri.sh; }
part_endurance() { execute env OUT="$1" python3 -B scripts/endurance.py; }
part_arm64() { execute bash scripts/cross/arm64.sh; }
part_dist() {
  [ $DRY = yes ] || unshare --net --mount --pid --fork true || { echo "this part needs root, and namespaces"; return 3; }
  execute bash .ci/run dist
}
part_kube() { ci_parts kubernetes_full && execute env -u OUT python3 -B scripts/compat/kube-apiserver.py; }
part_kubeadm() { execute bash scripts/compat/kubeadm.sh; }
part_chart() { execute python3 -B scripts/compat/chart-kubelets.py; }
part_storage() { execute bash scripts/compat/kube-storage.sh; }
part_clients() { execute env OUT=target/client-matrix bash scripts/compat/client-matrix.sh; }
part_patroni() { execute env -u OUT python3 -B scripts/compat/patroni.py --from-etcd; }
part_coverage() { execute bash scripts/coverage.sh; }

# Summarizes the logs of a part.
count() { # PART LOG…
  local part=$1; shift
  case $part in
    kill | power) awk 'FNR == 1 { xfs = 0 } /^on XFS:$/ { xfs = 1 } /^[0-9]+ passed, [0-9]+ failed$/ { p += $1; f += $3; x += xfs * $1 }
      /^[0-9]+ operations acknowledged$/ { n += $1 }
      END { if (p + f) printf "%d cycles passed%s, %d failed; %.0f operations acknowledged", p, x ? " (" x " on XFS)" : "", f, n }' "$@" ;;
    swarm) awk '/^[0-9]+ seeds in .* cluster-hours\/min/ { h += $8 * $4 / 60 } /^[0-9]+ passed, [0-9]+ failed$/ { p += $1; f += $3 }
      END { if (p + f) printf "%d clusters passed, %d failed; %.1f cluster-hours", p, f, h }' "$@" ;;
    soak) awk '/^round [0-9]+: passed in / { p++; if (p == 1 || $7 < least) least = $7 } /^round [0-9]+ failed/ { f++ } sub(/^[0-9]+ passed, 0 failed, .*; left out/, "; left out") { out = $0 }
      END { if (p + f) printf "%d histories of %d operations or more passed, %d failed%s", p, least, f, out }' "$@" ;;
    fuzz) awk '/ Done [0-9]+ runs in / { n[$1] += $3; all += $3 } / FAILED$/ { f++ }
      END { for (t in n) if (t != "frame" && (!least || n[t] < n[least])) least = t
        if (all + f) printf "%.0f executions: %.0f of frame, %.0f of %s, more of each other target; %d failed", all, n["frame"], n[least], least, f }' "$@" ;;
    socket) awk '/[0-9]+ rounds of random bytes$/ { n += $(NF - 4) } END { if (n) printf "%d connections", n }' "$@" ;;
    mutants) awk '/^[0-9]+ caught, [0-9]+ missed of [0-9]+ mutants$/ { c += $1; m += $3 } END { if (c + m) printf "%d of %d mutants caught, %.1f %%", c, c + m, 100 * c / (c + m) }' "$@" ;;
    faults) awk '/^test result: / { p += $4; f += $6 } /SKIPPED / { s++ } END { if (p + f) printf "%d tests passed, %d failed, %d skipped", p - s, f, s }' "$@" ;;
    miri | endurance | clients) awk '/^[0-9]+ passed, [0-9]+ failed$/ { p += $1; f += $3 } END { if (p + f) printf "%d passed, %d failed", p, f }' "$@" ;;
    coverage) awk '/^\| [a-z].* % \|$/ { each = each ", " $2 " " $6 } /^\| \*\*all\*\* / { gsub(/[*|]/, ""); printf "%s %% of %s lines%s", $3, $2, each }' "$@" ;;
    planted | wire) awk '/^[0-9]+ found, [0-9]+ not found(,|$)/ { some += $1; none += $3 } END { if (some + none) printf "%d found, %d not found", some, none }' "$@" ;;
  esac
}

state=${OUT:-target/nightly}/$SEED
commit=$(git describe --always --dirty --exclude '*')
night="nightly.sh --hours $HOURS --seed $SEED ${PARTS[*]} # $commit"
again="bash scripts/nightly.sh --hours $HOURS --seed $SEED"
[ "${PARTS[*]}" = "${ALL[*]}" ] || again+=" ${PARTS[*]}"
if [ $DRY = no ]; then
  if [ -e "$state/night" ] && [ "$(cat "$state/night")" != "$night" ]; then
    printf '%s\n' "nightly.sh: $state belongs to a run with other options:" "  $(cat "$state/night")" "Use another seed, or remove the directory." >&2
    exit 2
  fi
  mkdir -p "$state" && echo "$night" > "$state/night" || exit 1
  echo "results are in $state; to continue after an interruption: $again"
  [ "${BUILD:-yes}" = no ] || cargo build --locked --release --workspace --bins || exit 1
fi

running='' background=''
trap 'kill $background 2>/dev/null' EXIT
trap 'kill $running 2>/dev/null; echo "nightly.sh: interrupted; to continue: $again"; exit 130' INT TERM
export SEED DRY CRASH_CYCLES
export -f execute run_tests test_program ci_parts crash "${PARTS[@]/#/part_}"

step() { # HOUR PART [MORE_SECONDS]
  local dir seconds verdict start=$SECONDS
  dir=$state/$(printf '%03d' "$1")-$2
  seconds=$((TOTAL / ROUNDS * ${SHARE[$2]:-0} / (shares > 0 ? shares : 1)))
  if [ $DRY = yes ]; then echo "$dir: $seconds s"; "part_$2" "$dir" "$seconds" "$1"; return; fi
  [ ! -e "$dir/verdict" ] || return 0
  printf '%s: ' "$dir"
  rm -rf "$dir" && mkdir -p "$dir" || exit 1
  # In the background, so that this shell can handle signals.
  timeout --kill-after=60 $((2 * seconds + 7200 + ${3:-0})) bash -uc '. scripts/lib/launch.sh; "part_$@"' "$SCRIPT" "$2" "$dir" "$seconds" "$1" > "$dir/log" 2>&1 &
  running=$!
  wait $running
  case $? in
    0) verdict=passed ;;
    3) verdict=skipped ;;
    124 | 137) verdict=FAILED; echo "nightly.sh: the step was stopped because it took too long" >> "$dir/log" ;;
    *) verdict=FAILED ;;
  esac
  echo "$verdict in $((SECONDS - start)) s"
  echo "$verdict $((SECONDS - start))" > "$dir/verdict.new" && mv "$dir/verdict.new" "$dir/verdict" || exit 1
}
# Miri's tests have no deadlines, so they can run whenever a processor is idle. That may be late in the night, so the step has more time.
if [[ " ${PARTS[*]} " = *" miri "* ]]; then
  exec 3< <(trap 'kill $running; exit' INT TERM; step 1 miri $((TOTAL + 7200)))
  background=$!
fi
for hour in $(seq "$ROUNDS"); do
  for part in "${PARTS[@]}"; do
    [ "$part" != miri ] || continue
    more=0; [ "$part" != endurance ] || more=7200
    [ "$hour" -gt 1 ] && [ -z "${SHARE[$part]:-}" ] || step "$hour" "$part" $more 3<&-
  done
done
[ -z "$background" ] || { wait "$background" && background='' && cat <&3; } || exit 1
[ $DRY = no ] || exit 0

# Prints the commands that repeat a failure, and the end of the log. A part may continue for a long time after a failure.
what_failed() { { grep -E '^seed [0-9]+: |^beach-[a-z]+ replay |BEACH_SEED=[0-9]' "$1" | head -n 12; tail -n 8 "$1"; } | cut -c 1-300; }
total() { cat "$state"/*/verdict | grep -c "^$1"; }
{
  printf '# A night of seed %s\n\n' "$SEED"
  printf '`%s`, commit %s, %s processors, Linux %s, ended %s.\n\n' "$again" "$commit" "$(nproc)" "$(uname -r)" "$(date -u '+%F %H:%M UTC')"
  printf '| part | steps | failed | minutes | what ran |\n|---|---|---|---|---|\n'
  for part in "${PARTS[@]}"; do
    verdicts=$(cat "$state"/*-"$part"/verdict)
    ran=$(count "$part" "$state"/*-"$part"/log)
    minutes=$(awk '{ s += $2 } END { printf "%.1f", s / 60 }' <<< "$verdicts")
    ! grep -q ^skipped <<< "$verdicts" || ran="could not run: $(tail -n 2 "$state/001-$part/log" | paste -sd ' ')"
    printf '| %s | %s | %s | %s | %s |\n' "$part" "$(wc -l <<< "$verdicts")" "$(grep -c ^FAILED <<< "$verdicts")" "$minutes" "$ran"
  done
  for dir in "$state"/*-*/; do
    ! grep -q ^FAILED "$dir/verdict" || printf '\n## %s failed\n\n```text\n%s\n```\n' "$(basename "$dir")" "$(what_failed "$dir/log")"
  done
} > "$state/summary.md"
echo "==="
cat "$state/summary.md"
echo "$(total passed) passed, $(total FAILED) failed, $(total skipped) could not run"
[ "$(total FAILED)" = 0 ]
